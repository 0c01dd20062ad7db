//! Describes a finding directly, for reports that can't reuse the text of an alert.

use super::summary::{self, EventText};
use crate::base::code;
use crate::decide::check::{self, Finding, Verdict};
use crate::message::Diagnosis;
use crate::observe::view::GroupView;

/// Says what is wrong, without the group's peer counts: `s3 is offline (stopped)`. Returns `None` unless the
/// finding is a confirmed or suspected fault.
pub(crate) fn describe_fault(result: &Finding, group: &GroupView, diagnosis: &[Diagnosis]) -> Option<String> {
    // Skip the lookup for the many healthy findings.
    let check = Some(result).filter(|it| it.verdict.is_bad()).and_then(|it| check::by_code(it.check))?;
    let name = result.peer.map(|id| group.label_of(id));
    Some(match name {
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
    })
}
