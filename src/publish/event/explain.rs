//! A check result in words, for reports without an alert.

use super::summary;
use crate::decide::advice::{self, Advice, AdviceContext};
use crate::decide::check::{self, CheckResult, Verdict};

/// A finding in words, for reports without an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explained {
    /// What is wrong, without the numbers of the group: `s3 is offline (stopped)`.
    pub headline: String,
    /// What to do next.
    pub advice: Vec<Advice>,
}

/// Explains a fault or a suspicion. Returns `None` for any other verdict.
pub(crate) fn explain_check_result(finding: &CheckResult, around: AdviceContext<'_>) -> Option<Explained> {
    let AdviceContext { group, diagnosis, .. } = around;
    let name = finding.peer.map(|id| group.label_of(id));
    let check = check::by_code(finding.check)?;
    let headline = match (finding.verdict, name) {
        (Verdict::Fault | Verdict::Suspect, name) if check.about == check::Subject::Condition => {
            let subject = name.unwrap_or_else(|| format!("meta group {}", group.key));
            summary::condition(check, &subject, Some(finding))
        }
        (Verdict::Fault, Some(name)) => check::offline(&name, Some(finding)),
        (Verdict::Suspect, Some(name)) => summary::suspected(&name, Some(finding)),
        (Verdict::Fault | Verdict::Suspect, None) => {
            summary::group_fault(finding.check, group, Some(finding), diagnosis)
        }
        (Verdict::Clear | Verdict::Gone | Verdict::Unknown, _) => return None,
    };
    Some(Explained { headline, advice: advice::for_check_result(finding, around) })
}
