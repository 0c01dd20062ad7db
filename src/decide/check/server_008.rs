//! SERVER_008: a peer was restarted, even if that happened between two epochs. A restart with another version
//! does not count, because it was intended.
//!
//! Source: `server.id`, which changes at every start. The Synadia Insights check with this code is critical,
//! but at that severity a rolling restart would page for every server. So it is a warning here, unless it is
//! configured as critical.

use super::level::{each_peer, fault};
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::rules::CHANGE_SHOWN;
use crate::base::stamp::human_duration;
use crate::message::{CauseKind, Severity};
use crate::observe::view::{GroupView, Run};

pub(super) const CHECK: Check = Check {
    code: "SERVER_008",
    title: "NATS Server Restarted",
    category: "Change",
    severity: Severity::Warning,
    event: "server_restarted",
    usual: false,
    about: Subject::Condition,
    well: "{} is running without restarts",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let severity =
        if context.rules.limits.restarts_critical { Severity::Critical } else { Severity::Warning };
    each_peer(check, group, context, results, |mut result, peer| {
        let restart = match peer.load.as_ref()?.run {
            // There is no earlier server ID to compare with.
            Run::First => return None,
            Run::Same => return Some(result.with(Verdict::Clear)),
            Run::Restarted(restart) => restart,
        };
        let name = peer.label();
        let words = match restart.times {
            1 => format!("{name} was restarted"),
            times => {
                let within = human_duration(CHANGE_SHOWN);
                format!("{name} was restarted {times} times, each within {within} of the previous one")
            }
        };
        let away = human_duration(restart.away);
        let because = vec![
            format!("its server ID has changed to {}", peer.server_id),
            format!("before that, it had not responded for {away}"),
        ];
        result.severity = severity;
        result.problem.occurrence = Some(restart.times.into());
        Some(fault(result, CauseKind::Restarted, words, because).since(Some(restart.at)))
    });
}
