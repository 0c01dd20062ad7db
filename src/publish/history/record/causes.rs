//! Chooses which cause the history records for an outage.
//!
//! The last seconds of an outage often look like another fault: a frozen host that wakes up responds before
//! its routes are back, and an operator may kill a server that hangs. So the cause that was reported for the
//! longest time is kept, unless a later one has proved it wrong.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Description, duration_ms};
use crate::decide::check::ProbableCause;
use crate::message::CauseKind;

/// The maximum number of causes kept for an ongoing outage. Beyond that, the shortest-lived cause is dropped.
const CAUSES_MAX: usize = 4;

/// The causes of an ongoing outage, in the order in which they were reported.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct CauseHistory(Vec<CauseSpan>);

/// A series of consecutive events that reported the same cause.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct CauseSpan {
    /// The timestamp of the first event that reported this cause.
    at: String,
    /// The description from the last event that reported this cause.
    description: Description,
}

impl CauseHistory {
    /// Creates a history that holds the cause from a single event.
    pub(super) fn one(at: String, description: Description) -> Self {
        Self(vec![CauseSpan { at, description }])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the event with this `seq` is still a candidate to describe the outage.
    pub(super) fn has_event(&self, seq: u64) -> bool {
        self.0.iter().any(|span| span.description.described_by == seq)
    }

    /// Merges in the causes from another copy of the incident's record, and drops any from before the
    /// outage's first event, `first_seq`.
    pub(super) fn join(&mut self, other: Self, first_seq: u64) {
        let all = &mut self.0;
        all.extend(other.0);
        all.retain(|span| span.description.described_by >= first_seq);
        all.sort_by_key(|span| span.description.described_by);
        // Keep only the most serious causes, however long the others lasted.
        let most_serious = all.iter().map(|span| span.description.seriousness()).max();
        all.retain(|span| Some(span.description.seriousness()) == most_serious);
        let mut joined: Vec<CauseSpan> = Vec::new();
        for mut span in std::mem::take(all) {
            while let Some(earlier) = joined.pop_if(|earlier| span.replaces(earlier)) {
                span.at = span.at.min(earlier.at);
            }
            joined.push(span);
        }
        *all = joined;
        while self.0.len() > CAUSES_MAX {
            let lasted = |index: &usize| duration_ms(&self.0[*index].at, Some(&self.0[index + 1].at));
            let shortest = (0..self.0.len() - 1).min_by_key(lasted).unwrap_or_default();
            self.0.remove(shortest);
        }
    }

    /// Returns the longest-lasting cause of an outage that finished at `ended`, or `None` if there were fewer
    /// than two causes.
    pub(super) fn longest(self, ended: &str) -> Option<Description> {
        let ends = self.0.iter().skip(1).map(|next| next.at.as_str()).chain([ended]);
        let (longest, _) =
            self.0.iter().zip(ends).max_by_key(|(span, end)| duration_ms(&span.at, Some(end)))?;
        (self.0.len() > 1).then(|| longest.description.clone())
    }
}

impl CauseSpan {
    /// Whether this span repeats or corrects the cause in `earlier`.
    fn replaces(&self, earlier: &Self) -> bool {
        let (cause, before) = (self.description.cause.as_deref(), earlier.description.cause.as_deref());
        let is = |cause: Option<&str>, kind: CauseKind| cause == Some(&kind.to_string());
        // A server whose routes have all closed looks crashed. If it then responds on a direct connection, it
        // was only partitioned.
        let was_running = is(before, CauseKind::Crashed) && is(cause, CauseKind::PartlyCutOff);
        let shows_with_time = [CauseKind::Replaced, CauseKind::Renamed, CauseKind::Ghost];
        cause == before
            || was_running
            || cause == Some(ProbableCause::CANNOT_WRITE)
            || shows_with_time.into_iter().any(|kind| is(cause, kind))
    }
}
