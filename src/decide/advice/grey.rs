//! Advice on servers that are neither up nor down. The list of causes is closed, so a kind may stand for several
//! situations, which the check and the view tell apart.

use super::group::check_own_routes;
use super::{Advice, GroupCase, for_group, list, raft, run, say};
use crate::base::code;
use crate::check::{CauseKind, Finding};
use crate::view::{Answer, GroupView, PeerView};

/// Returns the advice for such a finding; `None` if its cause has the usual meaning.
pub(crate) fn for_grey_failure(finding: &Finding, group: &GroupView) -> Option<Vec<Advice>> {
    let peer = finding.peer.and_then(|id| group.peer(id));
    let name = peer.map(PeerView::label).unwrap_or_default();
    let answers = peer.is_some_and(|peer| peer.answer != Answer::None);
    Some(match (finding.check, finding.cause()?) {
        (code::META_001 | code::META_103, CauseKind::Restarted) => vec![
            say(
                "read the end of the log of the previous run, and the log of its host: look for a panic, out of \
                 memory, or a supervisor that kills the server",
            ),
            say("if it hits whichever server leads, look for a client request that sets it off"),
            say("do not stop another server until the restarts have ended"),
        ],
        (code::META_104, _) => vec![
            say(
                "check the network between the two ends in both directions: a firewall, name resolution, the \
                 advertised address, the certificates of the cluster port; their logs say why the route fails",
            ),
            run("see the routes of each server", "nats server request routes"),
        ],
        (code::META_001, CauseKind::HiddenFromUs) if group.authority.is_none() => check_own_routes().into(),
        (code::META_001, CauseKind::Renamed) => for_group(CauseKind::Renamed, &GroupCase::default()),
        (code::META_001, CauseKind::PartlyCutOff) if answers => vec![
            say(format!("{name} runs and answers metawatch: check the network between it and the leader")),
            raft(),
        ],
        (code::META_001, CauseKind::MonitoringStuck) if !peer?.symptoms.answers_statsz => vec![
            say(format!("check the load of {name}, and its log for slow consumers on routes")),
            say(format!("if it is idle, check the network between {name} and metawatch's server")),
        ],
        (code::META_001, CauseKind::Unknown) if finding.problem.words.is_some() => {
            vec![say("find out who else answers under the name of the leader"), list()]
        }
        (_, _) => return None,
    })
}
