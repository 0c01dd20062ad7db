//! Runs the epochs in a task of their own, so that a slow epoch delays nothing else.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::daemon::{EpochEnd, LossKind};
use crate::epoch::Plan;
use crate::shell::clock::Clock;
use crate::shell::collect::{Access, Collector, WakeReason};
use crate::shell::connect::LinkEvent;
use crate::shell::nats::detour::Detour;
use crate::shell::record::Recorder;
use crate::stamp::Stamp;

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
pub(super) struct Epochs {
    pub(super) collector: Collector,
    pub(super) detour: Detour,
    pub(super) recorder: Option<Recorder>,
    pub(super) clock: Clock,
    pub(super) inbox_prefix: String,
}

impl Epochs {
    /// Starts the task. It ends when `plans` is closed.
    pub(super) fn start(
        self,
        plans: mpsc::Receiver<Plan>,
        reports: mpsc::Sender<EpochReport>,
    ) -> JoinHandle<Self> {
        tokio::spawn(self.run(plans, reports))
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
                    let gathered = tokio::select! {
                        gathered = self.collector.epoch(plan).instrument(span) => gathered,
                        // Only one plan is sent at a time, so this means that the channel was closed: the
                        // daemon has stopped.
                        _ = plans.recv() => return self,
                    };
                    // The server sends a refusal before the reply, but it arrives over another channel: let
                    // it arrive, too.
                    tokio::task::yield_now().await;
                    self.collector.drain();
                    self.detour.epoch_ended(&gathered);
                    let raw = self.collector.take_capture();
                    if let Some(recorder) = &mut self.recorder {
                        recorder.record(&gathered, raw);
                    }
                    let generation = self.collector.generation();
                    access.take(self.collector.trouble(&gathered), generation, &self.inbox_prefix);
                    let max_payload = self.collector.client().server_info().max_payload;
                    let news = self.collector.take_news().into();
                    let end = EpochEnd { gathered, generation, max_payload, news: Vec::new() };
                    let mut lost = self.collector.lost().to_vec();
                    let recorded = self.recorder.as_ref().map(Recorder::left_out);
                    lost.extend(recorded.map(|left_out| (LossKind::Recorded, left_out)));
                    EpochReport::Ended { end: Box::new(end), news, lost }
                }
                woken = idle(&mut self.collector, until, !urgent) => match woken {
                    WakeReason::Time => continue,
                    WakeReason::Event => {
                        urgent = true;
                        EpochReport::Urgent
                    }
                    WakeReason::Connected => EpochReport::Connected(self.collector.take_news().into()),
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
