//! Explains to the user why a verdict is unknown.

use crate::base::code;
use crate::base::text::join_some;
use crate::decide::alert::Alert;
use crate::decide::check::{Finding, Subject, Verdict, by_group};
use crate::message::State;
use crate::observe::epoch::{BYTES_MAX, Ended, REPLIES_MAX};
use crate::observe::view::{Answer, ClusterView, Contact, EpochFacts, GroupView, Part, PeerView, label};
use crate::observe::wire::ROWS_MAX;
use crate::publish::event;

const REASONS_MAX: usize = 16;
/// How many unreadable replies, and how many contradictions between replies, are quoted at most.
const QUOTED_MAX: usize = 3;
/// The message shown when a watcher knows the groups that `--group` selects, but none of their servers
/// responded.
pub(crate) const SELECTION_UNREACHABLE: &str = "no server in the selected meta group responded";

/// Returns why some verdicts are unknown; empty if everything is known.
pub(super) fn reasons(view: &ClusterView, findings: &[Finding]) -> Vec<String> {
    let mut reasons: Vec<String> = epoch_reason(view).into_iter().collect();
    for (group, found) in by_group(view, findings) {
        reasons.extend(incomplete_list_reason(group));
        // Skip findings about a peer's load. The load is always unknown for a peer that doesn't respond, and
        // the missing response is reported already.
        let unknown = |it: &&Finding| it.verdict == Verdict::Unknown && it.about() == Subject::Membership;
        for finding in found.iter().filter(unknown) {
            // Any further reasons would be truncated below.
            if reasons.len() >= REASONS_MAX {
                break;
            }
            let why = match finding.peer {
                Some(id) => {
                    // Without a leader's peer list, every peer is unknown. Report that once, for the group.
                    let has_leader = group.authority.is_some();
                    group.peer(id).filter(|_| has_leader).map(|peer| peer_reason(&view.epoch, group, peer))
                }
                None => group_reason(group, finding.check),
            };
            reasons.extend(why.filter(|why| !reasons.contains(why)));
        }
    }
    for group in view.groups.iter().filter(|group| !group.outsiders.is_empty()) {
        let names = join_some(group.outsiders.iter().map(ToString::to_string));
        reasons.push(format!("no peer in meta group {} lists {names}, which responded", group.key));
    }
    if view.epoch.informative {
        let rejects = view.epoch.rejects.iter().take(QUOTED_MAX);
        reasons.extend(rejects.map(|(_, detail)| format!("a reply cannot be read ({detail})")));
        let contradictions = view
            .inconsistent()
            .filter(|contradiction| view.warnings().all(|warning| warning != *contradiction));
        let contradictions = contradictions.take(QUOTED_MAX);
        reasons.extend(contradictions.map(|contradiction| format!("inconsistent: {contradiction}")));
    }
    reasons.truncate(REASONS_MAX);
    reasons
}

fn epoch_reason(view: &ClusterView) -> Option<String> {
    let epoch = &view.epoch;
    let why = match epoch.ended {
        Ended::NoResponders => "no responders for the request, so this is not the system account".to_owned(),
        Ended::Denied => "the user is not permitted to send the request or receive the replies".to_owned(),
        Ended::Disconnected => "the connection was lost before all servers had responded".to_owned(),
        Ended::Full => format!(
            "too many replies arrived, so some were not read (the limit is {REPLIES_MAX}, or {} MiB)",
            BYTES_MAX >> 20
        ),
        Ended::AllHeard | Ended::Quiet | Ended::Deadline if !epoch.informative => {
            match epoch.rejects.first() {
                Some((_, detail)) => format!("no reply could be read ({detail})"),
                None => "no server responded".to_owned(),
            }
        }
        Ended::AllHeard | Ended::Quiet | Ended::Deadline if epoch.counts.dropped > 0 => {
            "some replies were lost in transit".to_owned()
        }
        Ended::AllHeard | Ended::Quiet | Ended::Deadline if view.groups.is_empty() => {
            let has_other_groups = view.servers.iter().any(|server| server.part == Part::Member);
            if has_other_groups { SELECTION_UNREACHABLE.to_owned() } else { no_group(view) }
        }
        Ended::AllHeard | Ended::Quiet | Ended::Deadline => return None,
    };
    Some(why)
}

pub(crate) fn no_group(view: &ClusterView) -> String {
    let names = |part: Part| {
        let names = view.servers.iter().filter(|server| server.part == part);
        Some(join_some(names.map(|server| server.name.to_string()))).filter(|names| !names.is_empty())
    };
    let parts = [
        names(Part::Standalone).map(|names| format!("JetStream is standalone on {names}")),
        names(Part::Disabled).map(|names| format!("JetStream is disabled on {names}")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() {
        "no meta group found".to_owned()
    } else {
        format!("no meta group found: {}", parts.join(", "))
    }
}

pub(crate) fn incomplete_list_reason(group: &GroupView) -> Option<String> {
    let authority = group.authority.as_ref().filter(|authority| !authority.complete)?;
    let limit = (group.peers.len() > ROWS_MAX).then(|| format!(" (the limit is {ROWS_MAX} peers)"));
    Some(format!("the peer list from leader {} is incomplete{}", authority.name, limit.unwrap_or_default()))
}

pub(crate) fn group_reason(group: &GroupView, check: &str) -> Option<String> {
    let key = &group.key;
    if group.authority.is_none() {
        return Some(if group.answering == 0 {
            format!("no peer in meta group {key} responded")
        } else {
            missing_list_reason(group)
        });
    }
    if check == code::META_002 {
        return Some(format!("the peers in meta group {key} do not agree on their leader yet"));
    }
    if let Some(why) = incomplete_list_reason(group) {
        return Some(why);
    }
    Some(if group.led {
        format!("meta group {key} may have lost its quorum, but that is not confirmed yet")
    } else {
        format!("the leader of meta group {key} has not heard from a quorum yet")
    })
}

/// Whether the peer's silence means nothing, because it was never polled. For example, the input may be a
/// file that contains only the leader's reply.
pub(crate) fn was_not_polled(epoch: &EpochFacts, peer: &PeerView) -> bool {
    let never_responded = peer.answer == Answer::None && peer.last_heard.is_none();
    never_responded && epoch.informative && epoch.heard == epoch.expected && peer.id.is_valid()
}

pub(crate) fn peer_reason(epoch: &EpochFacts, group: &GroupView, peer: &PeerView) -> String {
    let name = peer.label();
    let flagged = peer.row.as_ref().is_some_and(|row| row.offline);
    match peer.answer {
        Answer::None if peer.last_heard.is_some() => format!("{name} did not respond to this poll"),
        Answer::None if was_not_polled(epoch, peer) => {
            format!("there is not enough data to tell whether {name} is online")
        }
        Answer::None => format!("{name} did not respond"),
        Answer::Unreadable => format!("the reply from {name} cannot be read"),
        Answer::Disabled => format!("{name} reports that JetStream is disabled"),
        Answer::Standalone => format!("{name} is responding, but is not in a meta group"),
        Answer::Member if flagged => format!("{name} is listed as offline, but is responding"),
        Answer::Member if group.authority.is_none() => {
            format!("{name} is responding, but its meta group has no leader")
        }
        Answer::Member if peer.row.is_none() => {
            format!("{name} is responding, but is not in the leader's peer list")
        }
        Answer::Member if matches!(peer.contact, Contact::Away(_)) => {
            format!("{name} is responding, but the leader has not heard from it recently")
        }
        Answer::Member => format!("the state of {name} is unknown"),
    }
}

pub(crate) fn missing_list_reason(group: &GroupView) -> String {
    format!("{} (meta group {})", event::without_a_list(group), group.key)
}

/// Describes an open alert by its last known state, for when no server in the latest poll reports its peer or
/// meta group.
pub(crate) fn last_known_state(alert: &Alert) -> String {
    let subject = match alert.identity.peer {
        Some(id) => label(Some(&alert.subject_name), id),
        None => format!("meta group {}", alert.identity.group),
    };
    let state = match alert.state {
        State::Firing if alert.identity.check == code::META_001 => "offline".to_owned(),
        State::Firing => format!("{} is firing", alert.identity.check),
        State::Suspected | State::Resolved => "suspected".to_owned(),
    };
    format!("last known state of {subject}: {state} (no server is reporting it now)")
}
