//! Which of the causes of one outage the history keeps.
//!
//! The last seconds of an outage often look like another fault: a frozen host that wakes up answers before its routes
//! are back, and an operator may kill a server that hangs. So the cause that was given for longest is kept, unless a
//! later one has proved it wrong.

use serde::{Deserialize, Serialize};

use super::{Description, duration_ms};
use crate::decide::check::{CauseKind, ProbableCause};

/// How many causes of one outage are compared.
const CAUSES_MAX: usize = 4;

/// The causes of an outage that is not over, in the order in which they were given.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CauseHistory(Vec<CauseSpan>);

/// The events in a row that gave one cause.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CauseSpan {
    /// The time of the first of them.
    at: String,
    /// What the last of them says.
    description: Description,
}

impl CauseHistory {
    /// Returns the cause of one event.
    pub(super) fn one(at: String, description: Description) -> Self {
        Self(vec![CauseSpan { at, description }])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the event with this seq may still come to describe the outage.
    pub(super) fn has_event(&self, seq: u64) -> bool {
        self.0.iter().any(|span| span.description.described_by == seq)
    }

    /// Adds the causes that another copy knows. The outage began with the event `first_seq`.
    pub(super) fn join(&mut self, other: Self, first_seq: u64) {
        let all = &mut self.0;
        all.extend(other.0);
        all.retain(|span| span.description.described_by >= first_seq);
        all.sort_by_key(|span| span.description.described_by);
        // What is milder never describes an outage, however long it has lasted.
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

    /// Returns the description of an outage that has `ended`; `None` if it had only one cause.
    pub(super) fn longest(self, ended: &str) -> Option<Description> {
        let ends = self.0.iter().skip(1).map(|next| next.at.as_str()).chain([ended]);
        let (longest, _) =
            self.0.iter().zip(ends).max_by_key(|(span, end)| duration_ms(&span.at, Some(end)))?;
        (self.0.len() > 1).then(|| longest.description.clone())
    }
}

impl CauseSpan {
    /// Whether it repeats the cause before it, or corrects it.
    fn replaces(&self, earlier: &Self) -> bool {
        let (cause, before) = (self.description.cause.as_deref(), earlier.description.cause.as_deref());
        let is = |cause: Option<&str>, kind: CauseKind| cause == Some(&kind.to_string());
        // A server whose routes have all closed seems to have crashed, until it answers at its own address.
        let was_running = is(before, CauseKind::Crashed) && is(cause, CauseKind::PartlyCutOff);
        let shows_with_time = [CauseKind::Replaced, CauseKind::Renamed, CauseKind::Ghost];
        cause == before
            || was_running
            || cause == Some(ProbableCause::CANNOT_WRITE)
            || shows_with_time.into_iter().any(|kind| is(cause, kind))
    }
}
