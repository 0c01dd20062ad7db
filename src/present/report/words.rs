//! The state of a peer in a few words.

use std::time::Duration;

use super::style::ago;
use crate::base::name::{join_some, thousands};
pub use crate::compat::present::peer_state as state;
use crate::decide::asset_text::counted;
use crate::decide::check::{CauseKind, Verdict, Witness};
use crate::observe::view::{Answer, Contact, Opinion, PeerView, Route};

/// How many reporters one line names.
const NAMED_MAX: usize = 8;

/// What people read for the verdict on a peer. Documents keep the words of [`Verdict`].
pub(crate) const VERDICT_LABELS: [(Verdict, &str); 5] = [
    (Verdict::Clear, "online"),
    (Verdict::Gone, "removed"),
    (Verdict::Unknown, "unknown"),
    (Verdict::Suspect, "suspected"),
    (Verdict::Fault, "offline"),
];

/// What people read for each witness against a peer.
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
    (CauseKind::PartlyCutOff, "partial network partition"),
    (CauseKind::MonitoringStuck, "not responding to JSZ"),
    (CauseKind::TooFewMembers, "no quorum"),
    (CauseKind::GroupUnheard, "all peers unreachable"),
    (CauseKind::PendingHigh, "API request backlog"),
];

/// Returns the display text for the JSON value of a cause.
pub(crate) fn cause_label(cause: &str) -> String {
    display_text(&CAUSE_LABELS, cause).replace('_', " ")
}

/// Returns how many more peers a group can lose, or `None` if it has already lost too many.
pub(crate) fn tolerance(failures_left: i64) -> Option<String> {
    Some(match u64::try_from(failures_left).ok()? {
        0 => "cannot tolerate a failure".to_owned(),
        left => format!("can tolerate {}", counted(left, "failure")),
    })
}

/// Returns what people read for a word of the documents.
pub(crate) fn display_text<'a>(table: &[(impl ToString, &'a str)], word: &'a str) -> &'a str {
    table.iter().find(|(known, _)| known.to_string() == word).map_or(word, |(_, text)| text)
}

/// Returns which servers did not answer: `no response from s1, s2 and 8 more`. Only the first ones are named.
pub fn no_answer(named: &[String], expected: u64, heard: u64) -> String {
    let more = expected.saturating_sub(heard).saturating_sub(named.len() as u64);
    let more = if more > 0 { format!(" and {} more", thousands(more)) } else { String::new() };
    format!("no response from {}{more}", named.join(", "))
}

/// The state of a member that answers while its group has no leader, and what people read in place of its verdict.
pub(crate) const WITHOUT_LEADER: (&str, &str) = ("no leader", "running");

/// Returns what the leader's list says about a peer, and how the peer answered.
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
    let announced = peer.symptoms.announced.map_or_else(String::new, |(_, kind)| format!(", {kind}"));
    format!("{listed}{answer}{announced}").trim_start_matches(", ").to_owned()
}

/// Returns how long ago the leader heard the peer, according to its list.
pub fn contact(peer: &PeerView) -> String {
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

/// Returns what the reporters say, if they disagree, and which servers have a route to the peer, if known.
pub fn opinions(peer: &PeerView) -> String {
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
            .take(NAMED_MAX)
            .map(|(name, _)| name.to_string())
            .collect();
        match held.as_slice() {
            // A witness says this.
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
    fn counts_unnamed_silent_servers() {
        let named = ["s1".to_owned(), "s2".to_owned()];
        assert_eq!(no_answer(&named, 5, 3), "no response from s1, s2");
        assert_eq!(no_answer(&named, 10_008, 8_968), "no response from s1, s2 and 1,038 more");
    }
}
