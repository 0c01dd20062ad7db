//! Runs the epochs (polls of all servers) in their own task, so that a slow poll delays nothing else. The
//! main loop starts each epoch by sending a `Plan`, which says what to request and how long to wait.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::observe::epoch::Plan;
use crate::shell::clock::Clock;
use crate::shell::files::record::Recorder;
use crate::shell::nats::collect::{Access, WakeReason};
use crate::shell::nats::connect::LinkEvent;
use crate::shell::nats::poller::{PollResult, Poller};
use crate::watcher::daemon::{EpochEnd, LossKind};

/// The timeout for one idle wait between epochs. When it expires, the task simply waits again.
const IDLE: Duration = Duration::from_hours(1);

/// A message from the polling task to the main loop.
#[derive(Debug)]
pub(super) enum EpochReport {
    /// An epoch has ended.
    Ended {
        /// The replies that the epoch collected.
        end: Box<EpochEnd>,
        /// The connection events that haven't been passed to the main loop yet.
        news: Vec<LinkEvent>,
        /// How many requests, connection events and recorded items the polling task has dropped since
        /// startup.
        lost: Vec<(LossKind, u64)>,
    },
    /// A server event, such as a shutdown or a leader election, calls for an immediate poll.
    Urgent,
    /// The client has reconnected. Holds the connection events that haven't been passed to the main loop yet.
    Connected(Vec<LinkEvent>),
}

/// The polling task's resources, which it returns when it ends so that they can be closed.
#[derive(Debug)]
pub(super) struct EpochTask {
    pub(super) poller: Poller,
    pub(super) recorder: Option<Recorder>,
    pub(super) clock: Clock,
    pub(super) inbox_prefix: String,
}

impl EpochTask {
    /// Spawns the polling task. Returns its handle, a sender for epoch plans and a receiver for its reports.
    /// The task ends when the sender is dropped.
    pub(super) fn start(self) -> (JoinHandle<Self>, mpsc::Sender<Plan>, mpsc::Receiver<EpochReport>) {
        let (plans, planned) = mpsc::channel(1);
        let (ended, reports) = mpsc::channel(super::REPORTS_MAX);
        (tokio::spawn(self.run(planned, ended)), plans, reports)
    }

    async fn run(mut self, mut plans: mpsc::Receiver<Plan>, reports: mpsc::Sender<EpochReport>) -> Self {
        let mut access = Access::default();
        // Whether `EpochReport::Urgent` has been sent since the last epoch. The collector keeps signalling
        // urgency until the next epoch starts, so a reserve watcher, which never polls, would otherwise send
        // the report endlessly.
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
                        // The daemon never sends a plan during an epoch, so `recv` can only complete here if
                        // the daemon has stopped and closed the channel.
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
                woken = self.poller.collector.listen(until, !urgent) => match woken {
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
