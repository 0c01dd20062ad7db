//! Asks a running watcher for its alerts beside the epochs of `view --watch`.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::base::stamp::Stamp;
use crate::decide::open_alert::OpenAlert;
use crate::pipeline::Pipeline;
use crate::shell::nats::ask_watcher::{NoAnswer, ask};
use crate::shell::nats::connect::FailoverHandle;

/// The time between two requests.
const EVERY: Duration = Duration::from_secs(2);
/// For how long the last alerts hold while no watcher answers. A takeover must not look like a recovery.
const HELD_FOR: Duration = Duration::from_secs(10);

/// The reply on `<prefix>.alerts`. Watchers up to 0.5.0 send only the alerts.
#[derive(Default, Deserialize)]
struct Reply {
    alerts: Vec<OpenAlert>,
    system: Option<String>,
    planned_grace_ms: Option<u64>,
}

pub(super) struct WatcherAlerts {
    /// `None` if the login may not ask. Each further request would be a violation in the server's log.
    link: Option<FailoverHandle>,
    subject: String,
    asked_at: Stamp,
    answered_at: Stamp,
    asking: JoinSet<Result<Reply, NoAnswer>>,
    known: Reply,
    pub(super) has_timed_out: bool,
}

impl WatcherAlerts {
    /// Asks once, so that the first screen already has the alerts.
    pub(super) async fn start(link: FailoverHandle, prefix: String, now: Stamp) -> Self {
        let subject = prefix + ".alerts";
        let answer = ask(&link, subject.clone(), Bytes::new()).await;
        let mut alerts = Self {
            link: Some(link),
            subject,
            asked_at: now,
            answered_at: now,
            asking: JoinSet::new(),
            known: Reply::default(),
            has_timed_out: false,
        };
        alerts.take(answer, now);
        alerts
    }

    fn take(&mut self, answer: Result<Reply, NoAnswer>, now: Stamp) {
        self.has_timed_out = matches!(answer, Err(NoAnswer::TimedOut));
        match answer {
            Ok(reply) => (self.known, self.answered_at) = (reply, now),
            Err(NoAnswer::NoPermission) => (self.link, self.known) = (None, Reply::default()),
            Err(NoAnswer::NoWatcher | NoAnswer::TimedOut) if now.since(self.answered_at) < HELD_FOR => {}
            Err(NoAnswer::NoWatcher | NoAnswer::TimedOut) => self.known.alerts.clear(),
        }
    }

    /// Passes the last answer to the pipeline, for its next epoch.
    pub(super) fn tell(&mut self, pipeline: &mut Pipeline, now: Stamp) {
        if let Some(Ok(answer)) = self.asking.try_join_next() {
            self.take(answer, now);
        }
        pipeline.follow_watcher(self.system(), self.known.planned_grace_ms.map(Duration::from_millis), now);
        pipeline.hear_watcher(self.known.alerts.clone());
    }

    pub(super) fn system(&self) -> Option<&str> {
        self.known.system.as_deref()
    }

    /// Asks even if the epochs find nothing wrong, because many alerts are about what no epoch shows.
    pub(super) fn ask_if_due(&mut self, now: Stamp) {
        if let Some(link) = self.link.clone()
            && self.asking.is_empty()
            && now.since(self.asked_at) >= EVERY
        {
            self.asked_at = now;
            let subject = self.subject.clone();
            self.asking.spawn(async move { ask(&link, subject, Bytes::new()).await });
        }
    }
}
