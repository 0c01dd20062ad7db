//! META_001: a peer of the meta group is offline.
//!
//! In the original definition of this check, a peer is offline if its `offline` flag is set in the servers'
//! peer list. The flag is exact after an announced stop, minutes late after a crash, and never set in some
//! failures (nats-server 2.9 to 2.15, `server/events.go`: set by SHUTDOWN and LAMEDUCK events, otherwise
//! after 150 s of silence, checked every 90 s; measured 142 to 239 s). So this check also uses other evidence
//! ([`super::Witness`]): two independent signals that agree also confirm a fault. A peer that responds counts
//! as offline too if it cannot write or its leader has lost contact with it, and so does a running
//! peer that leaves `JSZ` unanswered for a minute.
//!
//! [`facts`] defines the facts about a peer, and [`examine`] determines which hold. From these, [`table`]
//! derives the verdict and [`causes`] the likely cause, which [`reasons`] explains in text.

mod causes;
mod examine;
mod facts;
mod reasons;
mod table;
#[cfg(test)]
mod tests;

use super::{Check, Context, Finding, ProbableCause, Problem, Subject};
use crate::base::code;
use crate::message::{CauseKind, Severity};
use crate::observe::view::GroupView;
use examine::ExaminedPeer;

pub(super) use examine::{out_of_contact_for, write_error};

pub(super) const CHECK: Check = Check {
    code: code::META_001,
    title: "NATS Offline Replica",
    category: "Health",
    severity: Severity::Critical,
    event: "offline_replica",
    usual: true,
    about: Subject::Membership,
    well: "{} is healthy",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let has_majority = group.has_majority();
    // A server that is in no peer list is not a peer, even if it responds like one.
    for peer in group.peers.iter().filter(|peer| !peer.outsider) {
        let examined = ExaminedPeer::new(group, peer, has_majority, context);
        let rule = table::first_match(examined.facts);
        let (verdict, grounds) = rule.verdict(context.rules.basis);
        let mut result = Finding::new(check, group, Some(peer.id), verdict);
        if verdict.is_bad() {
            let witnesses = examined.facts.witnesses(rule.needs);
            let (probable_cause, because, words) = causes::most_likely(&examined);
            let announced = peer.symptoms.announced.map(|(at, _)| at);
            let unlisted = peer.symptoms.unlisted.map(|streak| streak.since);
            let since = [peer.symptoms.down_since, announced, unlisted].into_iter().flatten().min();
            let since = Some(since.unwrap_or(context.opened));
            result.problem = Problem { grounds, witnesses, since, words, ..Problem::default() }.into();
            result.explain(probable_cause, because);
            result.problem.occurrence = phase(probable_cause);
        }
        if context.concerns_alert(&result) {
            result.problem.rule = Some(rule.name);
        }
        results.push(result);
    }
}

/// Numbers the phases of an outage, so that each change of phase publishes an update even if the public cause
/// is unchanged or was published before. Examples are the exit at the end of lame duck mode, and the crash of
/// a server that was running without routes.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are news only once in an incident")]
fn phase(probable_cause: ProbableCause) -> Option<u64> {
    match probable_cause {
        ProbableCause::Plain(CauseKind::Stopping | CauseKind::Crashed) => Some(0),
        ProbableCause::LameDuck => Some(1),
        ProbableCause::WithoutRoutes => Some(2),
        ProbableCause::CannotWrite => Some(3),
        ProbableCause::Standalone => Some(4),
        _ => None,
    }
}
