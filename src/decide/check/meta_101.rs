//! META_101: no member of a meta group is heard any more, while other servers are. This check is in no
//! published catalogue; the code is our own.
//!
//! Without an answer from any member, nothing is known about the peers, and no other check reports anything.
//! If the other servers are in other clusters, this is a suspicion and then a warning: the group may
//! be lost, or the gateway or leaf connection to it, or our own path to it. If servers of the group's own
//! cluster answer, no such connection is between them and the group. Then this is critical.

use std::time::Duration;

use super::{CauseKind, Check, CheckResult, Context, Grounds, Problem, Severity, Subject, Verdict, Witness};
use crate::base::code;
use crate::base::rules::{STANDING_EPOCHS_MIN, UNHEARD_MIN};
use crate::base::stamp::human_duration;
use crate::observe::view::GroupView;

/// A gateway or a leaf connection that was only interrupted is back by then.
const WARNING_AFTER: Duration = Duration::from_secs(30);

pub(super) const CHECK: Check = Check {
    code: code::META_101,
    title: "NATS Meta Group Not Heard",
    category: "Health",
    severity: Severity::Warning,
    event: "group_unheard",
    usual: true,
    about: Subject::Membership,
    well: "{} answers",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<CheckResult>) {
    let lasting = group
        .unheard
        .filter(|streak| streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() >= UNHEARD_MIN);
    let verdict = match lasting {
        Some(streak) if group.neighbours_answer || streak.duration() >= WARNING_AFTER => Verdict::Fault,
        Some(_) => Verdict::Suspect,
        None if group.heard => Verdict::Clear,
        None => Verdict::Unknown,
    };
    let mut result = CheckResult::new(check, group, None, verdict);
    if let Some(streak) = lasting {
        let duration = human_duration(context.now.since(streak.since));
        let others = if group.neighbours_answer { "other servers of its cluster" } else { "other servers" };
        let because = vec![format!("no member of the group has answered for {duration}, but {others} have")];
        if group.neighbours_answer {
            result.severity = Severity::Critical;
        }
        let problem = Problem {
            grounds: (verdict == Verdict::Fault).then_some(Grounds::Observed),
            witnesses: vec![Witness::Unheard],
            since: Some(streak.since),
            ..Problem::default()
        };
        result.problem = problem.into();
        result.explain(CauseKind::GroupUnheard.into(), because);
    }
    results.push(result);
}
