//! Asks a running watcher for its alerts beside the epochs of `view --watch`.

use std::time::Duration;

use tokio::task::JoinSet;

use crate::base::stamp::Stamp;
use crate::decide::open_alert::OpenAlert;
use crate::pipeline::Step;
use crate::shell::nats::ask_watcher::{NoAnswer, open_alerts};
use crate::shell::nats::connect::FailoverHandle;

/// The time between two requests while something is wrong.
const EVERY: Duration = Duration::from_secs(2);

pub(super) struct WatcherAlerts {
    /// `None` if the login may not ask. Each further request would be a violation in the server's log.
    link: Option<FailoverHandle>,
    prefix: String,
    asked_at: Option<Stamp>,
    asking: JoinSet<Result<Vec<OpenAlert>, NoAnswer>>,
    known: Vec<OpenAlert>,
}

impl WatcherAlerts {
    /// Asks once, so that the first screen already has the causes.
    pub(super) async fn start(link: FailoverHandle, prefix: String) -> Self {
        let answer = open_alerts(&link, &prefix).await;
        let mut alerts =
            Self { link: Some(link), prefix, asked_at: None, asking: JoinSet::new(), known: Vec::new() };
        alerts.take(answer);
        alerts
    }

    fn take(&mut self, answer: Result<Vec<OpenAlert>, NoAnswer>) {
        self.link.take_if(|_| matches!(answer, Err(NoAnswer::NoPermission)));
        self.known = answer.unwrap_or_default();
    }

    /// Returns the alerts of the last answer.
    pub(super) fn current(&mut self) -> &[OpenAlert] {
        if let Some(Ok(answer)) = self.asking.try_join_next() {
            self.take(answer);
        }
        &self.known
    }

    /// Asks again if that is due after this epoch.
    pub(super) fn update(&mut self, step: &Step) {
        let now = step.view.epoch.closed;
        if step.findings.iter().all(|finding| finding.verdict.is_well()) {
            // What the watcher said about this outage must not explain the next one.
            (self.known, self.asking) = (Vec::new(), JoinSet::new());
        } else if let Some(link) = self.link.clone()
            && self.asking.is_empty()
            && self.asked_at.is_none_or(|at| now.since(at) >= EVERY)
        {
            self.asked_at = Some(now);
            let prefix = self.prefix.clone();
            self.asking.spawn(async move { open_alerts(&link, &prefix).await });
        }
    }
}
