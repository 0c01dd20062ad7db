//! Describes a finding directly, for reports that can't reuse the text of an alert.

use super::summary;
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
    let check = check::by_code(result.check)?;
    let headline = match (result.verdict, name) {
        (Verdict::Fault | Verdict::Suspect, name) if check.about == check::Subject::Condition => {
            let subject = name.unwrap_or_else(|| format!("meta group {}", group.key));
            summary::with_removals(summary::condition(check, &subject, Some(result)), result, group)
        }
        (Verdict::Fault, Some(name)) => check::offline(&name, Some(result)),
        (Verdict::Suspect, Some(name)) => summary::suspected(&name, Some(result)),
        (Verdict::Fault | Verdict::Suspect, None) if check.code == code::META_101 => {
            summary::group_headline(result.check, group, Some(result), diagnosis)
        }
        (Verdict::Fault | Verdict::Suspect, None) => {
            summary::group_fault(result.check, group, Some(result), diagnosis)
        }
        (Verdict::Clear | Verdict::Gone | Verdict::Unknown, _) => return None,
    };
    Some(Explained { headline, advice: advice::for_finding(result, context) })
}
