//! Short descriptions of a peer's state, for tables and the status page.

use std::time::Duration;

use super::style::ago;
use crate::base::number::thousands;
use crate::base::text::join_some;
use crate::decide::asset_text::counted;
use crate::decide::check::{Verdict, Witness};
use crate::message::CauseKind;
use crate::observe::view::{Answer, Contact, Opinion, PeerView, Route};

/// The maximum number of reporting servers to name on one line.
const NAMED_MAX: usize = 8;

/// Display text for the verdict on a peer. JSON uses the serialized names of [`Verdict`] instead.
pub(crate) const VERDICT_LABELS: [(Verdict, &str); 5] = [
    (Verdict::Clear, "online"),
    (Verdict::Gone, "removed"),
    (Verdict::Unknown, "unknown"),
    (Verdict::Suspect, "suspected"),
    (Verdict::Fault, "offline"),
];

/// Display text for each kind of evidence that a peer or a meta group has failed.
pub(crate) const EVIDENCE_LABELS: [(Witness, &str); 14] = [
    (Witness::Flag, "the leader marked it offline"),
    (Witness::Contact, "the leader has lost contact with it"),
    (Witness::Silence, "it is not responding"),
    (Witness::Disconnected, "no server is connected to it"),
    (Witness::Disabled, "JetStream is disabled on it"),
    (Witness::Announced, "it announced a shutdown"),
    (Witness::Hearsay, "other peers list it as offline"),
    (Witness::Unlisted, "the leader does not list it"),
    (Witness::Standstill, "its followers are receiving nothing from it"),
    (Witness::OutOfStorage, "its storage is full"),
    (Witness::Leaderless, "the group has no leader"),
    (Witness::Short, "too few peers are online for a quorum"),
    (Witness::Disagreement, "the peers report different leaders"),
    (Witness::Unheard, "no peer in the group is responding"),
];

/// Display text for the causes whose JSON value is not self-explanatory.
pub(crate) const CAUSE_LABELS: [(CauseKind, &str); 14] = [
    (CauseKind::Stopping, "shutdown"),
    (CauseKind::JetstreamDisabled, "JetStream disabled"),
    (CauseKind::Ghost, "gone for a long time"),
    (CauseKind::Replaced, "possibly replaced"),
    (CauseKind::Unlisted, "not in the peer list"),
    (CauseKind::DownBeforeTerm, "down before the last election"),
    (CauseKind::DamagedId, "corrupt peer ID"),
    (CauseKind::FlagContradicted, "marked offline but responding"),
    (CauseKind::HiddenFromUs, "unreachable from metawatch"),
    (CauseKind::PartlyCutOff, "stalled disk or partial partition"),
    (CauseKind::MonitoringStuck, "not responding to JSZ"),
    (CauseKind::TooFewMembers, "no quorum"),
    (CauseKind::GroupUnheard, "all peers unreachable"),
    (CauseKind::PendingHigh, "API request backlog"),
];

/// Returns the display text for the JSON value of a cause.
pub(crate) fn cause_label(cause: &str) -> String {
    display_text(&CAUSE_LABELS, cause).replace('_', " ")
}

/// Returns how many more peers a group can lose, or `None` if it has already lost too many. The number is also
/// omitted if it may be too high, because a replica is broken or it counts on a silent peer, whose disk may be hung.
pub(crate) fn tolerance(failures_left: i64, may_be_too_high: bool) -> Option<String> {
    Some(match u64::try_from(failures_left).ok()? {
        0 => "cannot tolerate a failure".to_owned(),
        _ if may_be_too_high => return None,
        left => format!("can tolerate {}", counted(left, "failure")),
    })
}

/// Looks up the display text for a JSON value in `table`, and falls back to the value itself.
pub(crate) fn display_text<'a>(table: &[(impl ToString, &'a str)], word: &'a str) -> &'a str {
    table.iter().find(|(known, _)| known.to_string() == word).map_or(word, |(_, text)| text)
}

pub(crate) fn shown_or(value: Option<impl ToString>, unknown: &str) -> String {
    value.map_or_else(|| unknown.to_owned(), |value| value.to_string())
}

/// Returns the part of a group's heading that names its clusters, such as `, cluster east`.
pub(crate) fn clusters(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [one] => format!(", cluster {one}"),
        several => format!(", clusters {}", several.join(" ")),
    }
}

/// Lists the servers that did not respond, such as `no response from s1, s2 and 8 more`.
pub(crate) fn no_answer(named: &[String], expected: u64, heard: u64) -> String {
    let more = expected.saturating_sub(heard).saturating_sub(named.len() as u64);
    let more = if more > 0 { format!(" and {} more", thousands(more)) } else { String::new() };
    format!("no response from {}{more}", named.join(", "))
}

/// The STATE and STATUS cells for a peer that responds while its group has no leader.
pub(crate) const WITHOUT_LEADER: (&str, &str) = ("no leader", "running");

/// Describes how the leader lists a peer and whether the peer responded, such as `offline, no reply`.
pub(crate) fn state_of(peer: &PeerView, was_polled: bool, is_leaderless: bool) -> String {
    let listed = match &peer.row {
        _ if peer.leader => "leader",
        None if is_leaderless && peer.answer == Answer::Member => WITHOUT_LEADER.0,
        None if is_leaderless => "",
        Some(row) if row.offline => "offline",
        Some(row) if row.current => "current",
        Some(_) => "not current",
        None => "not listed",
    };
    let answer = match peer.answer {
        Answer::None if was_polled => ", no reply",
        Answer::Unreadable => ", unreadable",
        Answer::Disabled => ", JetStream off",
        Answer::Standalone => ", standalone",
        Answer::None | Answer::Member => "",
    };
    let announced = peer.symptoms.announced.map_or_default(|(_, kind)| format!(", {kind}"));
    format!("{listed}{answer}{announced}").trim_start_matches(", ").to_owned()
}

/// Returns how long ago the leader heard from the peer, according to the leader's peer list.
pub(crate) fn contact(peer: &PeerView) -> String {
    match (&peer.row, peer.contact) {
        (None, _) => "–".to_owned(),
        (Some(row), Contact::Away(_)) if row.active_ns == 0 => "unknown".to_owned(),
        (Some(row), _) => match u64::try_from(row.active_ns) {
            Ok(0) => "–".to_owned(),
            Ok(active) => ago(Duration::from_nanos(active)),
            Err(_) => "?".to_owned(),
        },
    }
}

/// Describes how the other servers see a peer: which of them list it as offline (only if they disagree), and
/// which have a route to it.
pub(crate) fn opinions(peer: &PeerView) -> String {
    let offline = peer.opinions.iter().filter(|(_, opinion)| *opinion == Opinion::Offline).count();
    let mut parts: Vec<String> = Vec::new();
    if offline > 0 && offline < peer.opinions.len() {
        let word = |opinion: Opinion| if opinion == Opinion::Offline { "offline" } else { "online" };
        let named = peer.opinions.iter().take(NAMED_MAX);
        parts.extend(named.map(|(name, opinion)| format!("{name} lists it as {}", word(*opinion))));
    }
    if peer.answer == Answer::None && !peer.symptoms.routes.is_empty() {
        let held: Vec<String> = peer
            .symptoms
            .routes
            .iter()
            .filter(|(_, route)| **route == Route::Held)
            .map(|(name, _)| name.to_string())
            .collect();
        match held.as_slice() {
            // Add nothing, because the evidence on the same line already says "no server is connected to it".
            [] if peer.symptoms.disconnected_epochs > 0 => {}
            [] => parts.push("no server has a route to it".to_owned()),
            [one] => parts.push(format!("{one} has a route to it")),
            _ => parts.push(format!("{} have a route to it", join_some(held))),
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_server_list_ends_with_number_omitted() {
        let named = ["s1".to_owned(), "s2".to_owned()];
        assert_eq!(no_answer(&named, 5, 3), "no response from s1, s2");
        assert_eq!(no_answer(&named, 10_008, 8_968), "no response from s1, s2 and 1,038 more");
    }
}
