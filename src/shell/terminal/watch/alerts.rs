//! Fetches a running watcher's open alerts in the background, for `view --watch`.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::base::stamp::Stamp;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_report::{GroupNames, NoResponse, WatcherReport};
use crate::observe::view::ClusterView;
use crate::pipeline::Pipeline;
use crate::shell::nats::ask_watcher::query_watcher;
use crate::shell::nats::connect::FailoverHandle;

const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// How long to keep the last alerts while no watcher responds, so that a standby watcher taking over doesn't
/// look like a recovery.
const HELD_FOR: Duration = Duration::from_secs(10);

/// The reply on `<prefix>.alerts`.
#[derive(Default, Deserialize)]
struct Reply {
    #[serde(flatten)]
    report: WatcherReport,
    system: Option<String>,
    planned_grace_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct WatcherAlerts {
    /// The connection for querying a watcher. `None` once permission has been denied, because the server
    /// would log a violation for every retry.
    connection: Option<FailoverHandle>,
    subject: String,
    requested_at: Stamp,
    responded_at: Stamp,
    in_flight: JoinSet<Result<Reply, NoResponse>>,
    known: Reply,
    /// How the watcher's groups matched ours in the last epoch.
    names: GroupNames,
    pub(super) has_timed_out: bool,
}

impl WatcherAlerts {
    /// Requests a running watcher's alerts and waits for the reply, so that the first screen already shows
    /// them.
    pub(super) async fn start(connection: FailoverHandle, prefix: String, now: Stamp) -> Self {
        let subject = prefix + ".alerts";
        let response = query_watcher(&connection, subject.clone(), Bytes::new()).await;
        let mut alerts = Self {
            connection: Some(connection),
            subject,
            requested_at: now,
            responded_at: now,
            ..Self::default()
        };
        alerts.handle_response(response, now);
        alerts
    }

    fn handle_response(&mut self, response: Result<Reply, NoResponse>, now: Stamp) {
        self.has_timed_out = matches!(response, Err(NoResponse::TimedOut));
        match response {
            Ok(reply) => (self.known, self.responded_at) = (reply, now),
            Err(NoResponse::NoPermission) => (self.connection, self.known) = (None, Reply::default()),
            Err(NoResponse::NoWatcher | NoResponse::TimedOut) if now.since(self.responded_at) < HELD_FOR => {}
            Err(NoResponse::NoWatcher | NoResponse::TimedOut) => self.known.report.alerts.clear(),
        }
    }

    /// Passes the watcher's latest response to the pipeline, and returns the alerts for its next epoch.
    pub(super) fn update_pipeline(&mut self, pipeline: &mut Pipeline, now: Stamp) -> Vec<OpenAlert> {
        if let Some(Ok(response)) = self.in_flight.try_join_next() {
            self.handle_response(response, now);
        }
        pipeline.follow_watcher(self.system(), self.known.planned_grace_ms.map(Duration::from_millis), now);
        let alerts = self.names.rename_report(self.known.report.clone()).alerts;
        pipeline.expect_peers_of(&alerts);
        alerts
    }

    /// Returns the watcher's latest report, with the group names of this epoch's view.
    pub(super) fn report_for(&mut self, view: &ClusterView) -> WatcherReport {
        let report = self.known.report.clone().named_as_in(view);
        self.names = report.names.clone();
        report
    }

    pub(super) fn system(&self) -> Option<&str> {
        self.known.system.as_deref()
    }

    /// Requests the watcher's alerts again if that is due. This happens even while our own polls find nothing
    /// wrong, because many alerts are about faults that a poll can't show.
    pub(super) fn request_if_due(&mut self, now: Stamp) {
        if let Some(connection) = self.connection.clone()
            && self.in_flight.is_empty()
            && now.since(self.requested_at) >= REQUEST_INTERVAL
        {
            self.requested_at = now;
            let subject = self.subject.clone();
            self.in_flight.spawn(async move { query_watcher(&connection, subject, Bytes::new()).await });
        }
    }
}
