//! Describes a finding directly, for reports that can't reuse the text of an alert.

use super::summary::{self, EventText};
use crate::base::code;
use crate::decide::advice::{self, AdviceContext};
use crate::decide::check::{self, Finding, Verdict};
use crate::message::Advice;

/// The headline and advice for a finding, for status reports that have no alert event to take them from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Explained {
    /// What is wrong, without the group's peer counts: `s3 is offline (stopped)`.
    pub(crate) headline: String,
    /// What to do next.
    pub(crate) advice: Vec<Advice>,
}

/// Returns the headline and advice for a confirmed or suspected fault, or `None` for any other verdict.
pub(crate) fn explain_finding(result: &Finding, context: AdviceContext<'_>) -> Option<Explained> {
    let AdviceContext { group, diagnosis, .. } = context;
    let name = result.peer.map(|id| group.label_of(id));
    let check = check::by_code(result.check).filter(|_| result.verdict.is_bad())?;
    let headline = match name {
        _ if check.about == check::Subject::Condition => {
            let subject = name.unwrap_or_else(|| format!("meta group {}", group.key));
            let text = EventText::plain(summary::condition(check, &subject, Some(result)));
            text.with_removals(result, group).description
        }
        Some(name) if result.verdict == Verdict::Fault => check::offline(&name, Some(result)),
        Some(name) => summary::suspected(&name, Some(result)),
        None if check.code == code::META_101 => {
            summary::group_headline(check.code, group, Some(result), diagnosis)
        }
        None => summary::group_fault(check.code, group, Some(result), diagnosis),
    };
    Some(Explained { headline, advice: advice::for_finding(result, context) })
}
