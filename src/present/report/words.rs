//! The state of a peer in a few words.

use std::time::Duration;

use super::style::ago;
pub use crate::compat::present::peer_state as state;
use crate::name::thousands;
use crate::view::{Answer, Contact, Opinion, PeerView, Route};

/// How many reporters one line names.
const NAMED_MAX: usize = 8;

/// Returns which servers did not answer: `no answer: s1, s2 and 8 more`. Only the first ones are named.
pub fn no_answer(named: &[String], expected: u64, heard: u64) -> String {
    let more = expected.saturating_sub(heard).saturating_sub(named.len() as u64);
    let more = if more > 0 { format!(" and {} more", thousands(more)) } else { String::new() };
    format!("no answer: {}{more}", named.join(", "))
}

/// Returns what the leader's list says about a peer, and how the peer answered.
pub(crate) fn state_of(peer: &PeerView, was_asked: bool) -> String {
    let listed = match &peer.row {
        _ if peer.leader => "leader",
        Some(row) if row.offline => "offline",
        Some(row) if row.current => "current",
        Some(_) => "not current",
        None => "not listed",
    };
    let answer = match peer.answer {
        Answer::None if was_asked => ", silent",
        Answer::None => ", not asked",
        Answer::Unreadable => ", unreadable",
        Answer::Disabled => ", JetStream off",
        Answer::Standalone => ", standalone",
        Answer::Member => "",
    };
    let announced = peer.symptoms.announced.map_or_else(String::new, |(_, kind)| format!(", {kind}"));
    format!("{listed}{answer}{announced}")
}

/// Returns how long ago the leader heard the peer, according to its list.
pub fn contact(peer: &PeerView) -> String {
    match (&peer.row, peer.contact) {
        (None, _) => "–".to_owned(),
        (Some(row), Contact::Away(_)) if row.active_ns == 0 => "never".to_owned(),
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
        parts.extend(
            peer.opinions.iter().take(NAMED_MAX).map(|(name, opinion)| format!("{name}: {}", word(*opinion))),
        );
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
        parts.push(if held.is_empty() {
            "no route".to_owned()
        } else {
            format!("route from {}", held.join(" "))
        });
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_did_not_answer_are_counted_if_they_are_not_named() {
        let named = ["s1".to_owned(), "s2".to_owned()];
        assert_eq!(no_answer(&named, 5, 3), "no answer: s1, s2");
        assert_eq!(no_answer(&named, 10_008, 8_968), "no answer: s1, s2 and 1,038 more");
    }
}
