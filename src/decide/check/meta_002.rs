//! META_002: peers of one meta group name different leaders, or two peers claim to lead it.
//!
//! This is normal for some seconds around an election, and for one poll when a frozen leader resumes
//! (measured). If it lasts longer, there is a partition or a split brain.

use std::collections::BTreeSet;

use super::{Check, Context, Finding, ProbableCause, Subject, Verdict, Witness};
use crate::base::code;
use crate::base::name::Name;
use crate::base::rules::{DISAGREEMENT_MIN, STANDING_EPOCHS_MIN};
use crate::message::{Grounds, Severity};
use crate::observe::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: code::META_002,
    title: "NATS Meta Leader Disagreement",
    category: "Health",
    severity: Severity::Critical,
    event: "leader_disagreement",
    usual: true,
    about: Subject::Membership,
    well: "the peers of {} agree on the leader",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let disagreement = group.disagreement.filter(|_| !is_only_of_offline_peers(group, results));
    let lasting = disagreement.filter(|streak| {
        group.heard && streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() > DISAGREEMENT_MIN
    });
    let mut result = Finding::new(check, group, None, Verdict::Unknown);
    // Agreement among a minority of the peers doesn't resolve an open alert, because the silent peers may
    // still follow another leader.
    let is_one_side = group.quorum_gone() && context.is_open(&result);
    let agreed = group.authority.is_some() && disagreement.is_none() && !is_one_side;
    if let Some(streak) = lasting {
        let named = group.named_leaders.iter().take(16).map(|(member, leader)| match leader {
            Some(leader) => format!("{member} reports {leader} as leader"),
            None => format!("{member} reports no leader"),
        });
        result.verdict = Verdict::Fault;
        result.problem.grounds = Some(Grounds::Observed);
        result.problem.witnesses = vec![Witness::Disagreement];
        result.problem.since = Some(streak.since);
        result.explain(ProbableCause::LeaderDisputed, named.collect());
    } else if agreed {
        result.verdict = Verdict::Clear;
    }
    results.push(result);
}

/// Whether the disagreement comes only from offline peers, none of which follows a competing leader. A server
/// whose Raft node has stopped reports its last leader forever, even if that was itself, and META_001 already
/// covers that server.
fn is_only_of_offline_peers(group: &GroupView, results: &[Finding]) -> bool {
    let faults =
        results.iter().filter(|found| found.check == code::META_001 && found.verdict == Verdict::Fault);
    let offline: BTreeSet<&Name> =
        faults.filter_map(|found| group.peer(found.peer?)?.name.as_ref()).collect();
    let named = || group.named_leaders.iter().filter_map(|(member, named)| Some((member, named.as_ref()?)));
    let counts = |(member, named): &(&Name, &Name)| {
        !offline.contains(member) || (member != named && group.claimants.contains(named))
    };
    // The leader itself need not have responded, so that one late reply doesn't page.
    let leaders: BTreeSet<&Name> = named().filter(counts).map(|(_, named)| named).collect();
    leaders.len() == 1 && named().any(|(_, named)| !leaders.contains(named))
}
