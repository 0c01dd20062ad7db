//! Backward-compatible functions and deprecated method names of the pipeline and its stages.

pub(crate) mod check_result;

use std::sync::OnceLock;
use std::time::Duration;

use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::{AlertTable, Identity};
use crate::decide::check::{CauseKind, Finding};
use crate::decide::diagnosis::{Question, Replies};
use crate::observe::epoch::{Epoch, EpochData, EpochInput};
use crate::observe::view::{self, ClusterView, History, Streak};
use crate::pipeline::{FollowUp, Pipeline, Step};
use crate::publish::event::heartbeat::ActiveIncident;
use crate::publish::event::{AlertEvent, Outgoing};
use crate::publish::replicated_state::ReplicatedState;

/// Does the same as [`view::merge`]. The previous view is ignored, so no group is ever reported as unchanged.
pub fn merge_after(
    gathered: &EpochData,
    history: &mut History,
    rules: &Rules,
    _last: Option<ClusterView>,
) -> (ClusterView, Vec<bool>) {
    let view = view::merge(gathered, history, rules);
    let unchanged = vec![false; view.groups.len()];
    (view, unchanged)
}

impl Pipeline {
    /// Does the same as [`Self::step`]. The previous step, `_last`, is ignored.
    pub fn step_after(&mut self, gathered: &EpochData, _last: Option<Step>) -> Step {
        self.step(gathered)
    }
}

renamed! {
    ActiveIncident, "use `reported_by`": pub fn told_by(event: &AlertEvent) -> Self { Self::reported_by(event) }
    AlertTable, "use `followed_up`": pub fn asked(&mut self, finding: &Finding) { self.followed_up(finding); }
    AlertTable, "use `announced_cause`": pub fn told_cause(&self, identity: &Identity) -> Option<CauseKind> {
        self.announced_cause(identity)
    }
    CauseKind, "use `to_string`": pub fn as_str(self) -> &'static str {
        const KINDS: usize = CauseKind::Unknown as usize + 1;
        static WORDS: [OnceLock<String>; KINDS] = [const { OnceLock::new() }; KINDS];
        WORDS[self as usize].get_or_init(|| self.to_string())
    }
    Epoch, "use `receive`": pub fn hear(&mut self, at: Stamp, input: EpochInput<'_>) { self.receive(at, input); }
    EpochData, "use `proves_absence`": pub fn counts_absence(&self) -> bool { self.proves_absence() }
    Pipeline, "use `alert_table`": pub fn book(&self) -> &AlertTable { self.alert_table() }
    Pipeline, "use `follow_ups`": pub fn inquire(&mut self, step: &Step) -> Option<FollowUp> {
        self.follow_ups(step)
    }
    Pipeline, "use `replicated_state`":
    pub fn ledger<'a>(&self, waiting: impl DoubleEndedIterator<Item = &'a Outgoing>) -> ReplicatedState {
        self.replicated_state(waiting)
    }
    Pipeline, "use `set_active`": pub fn set_silent(&mut self, silent: bool) { self.set_active(!silent); }
    Replies, "use `receive`": pub fn hear(&mut self, question: &Question, payload: &[u8]) {
        self.receive(question, payload);
    }
    Streak, "use `duration`": pub fn lasted(self) -> Duration { self.duration() }
}
