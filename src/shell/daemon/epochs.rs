//! Runs the epochs in a task of their own, so that a slow epoch delays nothing else.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::base::stamp::Stamp;
use crate::observe::epoch::Plan;
use crate::shell::clock::Clock;
use crate::shell::files::record::Recorder;
use crate::shell::nats::collect::{Access, Collector, WakeReason};
use crate::shell::nats::connect::LinkEvent;
use crate::shell::nats::poller::{PollResult, Poller};
use crate::watcher::daemon::{EpochEnd, LossKind};

/// The longest single wait between two epochs. After it, the task just waits again.
const IDLE: Duration = Duration::from_secs(3_600);

/// What the task reports.
#[derive(Debug)]
pub(super) enum EpochReport {
    /// An epoch has ended.
    Ended {
        /// What was gathered.
        end: Box<EpochEnd>,
        /// What happened to the connection.
        news: Vec<LinkEvent>,
        /// What was lost since the start.
        lost: Vec<(LossKind, u64)>,
    },
    /// An event was heard that the next epoch should see soon.
    Urgent,
    /// The connection is back. Holds what happened to it since the last report.
    Connected(Vec<LinkEvent>),
}

/// What the task works with. It is returned when the task ends.
#[derive(Debug)]
pub(super) struct EpochTask {
    pub(super) poller: Poller,
    pub(super) recorder: Option<Recorder>,
    pub(super) clock: Clock,
    pub(super) inbox_prefix: String,
}

impl EpochTask {
    /// Starts the task. Returns it with the channels for its plans and its reports. It ends when the first is closed.
    pub(super) fn start(self) -> (JoinHandle<Self>, mpsc::Sender<Plan>, mpsc::Receiver<EpochReport>) {
        let (plans, planned) = mpsc::channel(1);
        let (ended, reports) = mpsc::channel(super::REPORTS_MAX);
        (tokio::spawn(self.run(planned, ended)), plans, reports)
    }

    async fn run(mut self, mut plans: mpsc::Receiver<Plan>, reports: mpsc::Sender<EpochReport>) -> Self {
        let mut access = Access::default();
        // Urgency is reported once per epoch: the collector stays urgent until the next epoch opens, and a
        // reserve opens none.
        let mut urgent = false;
        loop {
            let until = self.clock.now().plus(IDLE);
            let report = tokio::select! {
                biased;
                plan = plans.recv() => {
                    let Some(plan) = plan else { return self };
                    urgent = false;
                    let span = tracing::debug_span!("epoch", number = plan.number);
                    let PollResult { gathered, trouble } = tokio::select! {
                        polled = self.poller.run(plan).instrument(span) => polled,
                        // Only one plan is sent at a time, so this means that the channel was closed: the
                        // daemon has stopped.
                        _ = plans.recv() => return self,
                    };
                    let collector = &mut self.poller.collector;
                    let raw = collector.take_capture();
                    if let Some(recorder) = &mut self.recorder {
                        recorder.record(&gathered, raw);
                    }
                    let generation = collector.generation();
                    access.take(trouble, generation, &self.inbox_prefix);
                    let max_payload = collector.client().server_info().max_payload;
                    let news = collector.take_news().into();
                    let end = EpochEnd { gathered, generation, max_payload, news: Vec::new() };
                    let mut lost = collector.lost().to_vec();
                    let recorded = self.recorder.as_ref().map(Recorder::left_out);
                    lost.extend(recorded.map(|left_out| (LossKind::Recorded, left_out)));
                    EpochReport::Ended { end: Box::new(end), news, lost }
                }
                woken = idle(&mut self.poller.collector, until, !urgent) => match woken {
                    WakeReason::Time => continue,
                    WakeReason::Event => {
                        urgent = true;
                        EpochReport::Urgent
                    }
                    WakeReason::Connected => EpochReport::Connected(self.poller.collector.take_news().into()),
                },
            };
            if reports.send(report).await.is_err() {
                return self;
            }
        }
    }
}

/// Waits until `until` or until the connection is back. With `or_urgent`, an urgent event ends the wait, too.
async fn idle(collector: &mut Collector, until: Stamp, or_urgent: bool) -> WakeReason {
    if or_urgent { collector.idle_until(until).await } else { collector.listen_until(until).await }
}
