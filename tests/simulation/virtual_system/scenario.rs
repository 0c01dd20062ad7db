//! Exports a watcher's inputs as a scenario script, which can be added to `tests/data/scenarios`.
//!
//! Scripts cannot express delays, and the export gives each server either all its routes or none. The script
//! may therefore produce different events than the trial, so review it by hand.

use std::collections::BTreeSet;
use std::path::Path;

use super::system::Ms;
use crate::simulation::model::{Group, PeerRow, ReplyMode};
use crate::simulation::player::{Script, played};

/// The last contact to a healthy peer is at most this old.
const FRESH: i64 = 1_500;

/// Once the last contact with a peer is older than this many milliseconds, the exported script stops updating
/// its age.
const LONG_OVER: i64 = 12_000;

/// The replies and system events that the watcher received in one epoch.
#[derive(Default)]
pub(super) struct EpochInputs {
    pub(super) opened: Ms,
    /// The server that the watcher polled through, and whether it was still connected when the epoch ended.
    pub(super) connected_to: Option<usize>,
    pub(super) connected: bool,
    /// The servers that responded in time to JSZ and to STATSZ.
    pub(super) jsz: BTreeSet<usize>,
    pub(super) statsz: BTreeSet<usize>,
    /// The servers' system events, as script clauses such as `s1 announces SHUTDOWN`.
    pub(super) reported: Vec<String>,
}

/// Writes a scenario script. The writer also applies each clause to a model, so that it can omit clauses that
/// would change nothing.
pub(super) struct Writer {
    script: Script,
    text: String,
    /// For each epoch, the time since the previous epoch, and the script clauses that describe what changed.
    epochs: Vec<(Ms, String)>,
    /// The names of all servers in the trial. The script's header must list even those that join later.
    servers: Vec<String>,
    opened: Option<Ms>,
}

impl Writer {
    pub(super) fn new(interval: Ms, servers: Vec<String>) -> Self {
        Self {
            script: Script::default(),
            text: format!("with interval {interval}ms\n"),
            epochs: Vec::new(),
            servers,
            opened: None,
        }
    }

    /// Plays the finished script, and returns its text with each line followed by the events that it caused.
    pub(super) fn finish(mut self) -> String {
        let quiet = |(step, clauses): &(Ms, String), with: Ms| *step == with && clauses.is_empty();
        let mut rest = self.epochs.as_slice();
        while let Some(((step, clauses), others)) = rest.split_first() {
            // Merge consecutive epochs with the same spacing and no changes into one line.
            let same = others.iter().take_while(|epoch| clauses.is_empty() && quiet(epoch, *step)).count();
            let times = if same > 0 { format!("×{}", same + 1) } else { String::new() };
            self.text.push_str(&format!("+{step}ms{times} {clauses}\n"));
            rest = &others[same..];
        }
        played(Path::new("a trial"), &self.text).written
    }

    pub(super) fn epoch(&mut self, inputs: &EpochInputs, group: &Group) {
        let mut clauses = if self.opened.is_none() { self.begin(group) } else { Vec::new() };
        clauses.extend(inputs.reported.iter().cloned());
        if !inputs.connected {
            clauses.push("connection lost".to_owned());
        } else if inputs.jsz.is_empty() {
            clauses.extend(inputs.connected_to.map(|own| format!("connected to {}", self.servers[own])));
            clauses.push("nobody answers".to_owned());
        } else {
            self.leader(inputs, group, &mut clauses);
            for who in 0..group.servers.len() {
                self.server(who, inputs, group, &mut clauses);
            }
        }
        let step = inputs.opened - self.opened.unwrap_or(inputs.opened);
        self.opened = Some(inputs.opened);
        self.epochs.push((step, clauses.join("; ")));
    }

    fn begin(&mut self, group: &Group) -> Vec<String> {
        let header = format!("group {} leader {} version 2.15", self.servers.join(" "), self.servers[0]);
        assert!(self.script.header(&header));
        self.text.push_str(&format!("{header}\n"));
        let mut clauses = Vec::new();
        for server in &group.servers {
            self.add_clause(format!("{} version 2.{}", server.name, server.minor), &mut clauses);
        }
        for later in self.servers.split_off(group.servers.len()) {
            self.add_clause(format!("{later} silent"), &mut clauses);
            self.add_clause(format!("{later} is removed"), &mut clauses);
        }
        clauses
    }

    fn add_clause(&mut self, clause: String, clauses: &mut Vec<String>) {
        self.script.apply(&clause).expect("a clause");
        clauses.push(clause);
    }

    /// Adds a script clause for the leader that most responding servers report, if that leader has changed.
    fn leader(&mut self, inputs: &EpochInputs, group: &Group, clauses: &mut Vec<String>) {
        let named = |who: &usize| group.servers[*who].follows.clone().flatten();
        let all: Vec<Option<String>> = inputs.jsz.iter().map(named).collect();
        let most = all.iter().max_by_key(|one| all.iter().filter(|other| other == one).count());
        let Some(most) = most.filter(|most| **most != self.script.world.groups[0].leader) else { return };
        let clause = most.as_ref().map_or("nobody leads".to_owned(), |leader| format!("{leader} leads"));
        self.add_clause(clause, clauses);
    }

    fn server(&mut self, who: usize, inputs: &EpochInputs, group: &Group, clauses: &mut Vec<String>) {
        let server = &group.servers[who];
        let name = &server.name;
        let reply_mode = match (inputs.jsz.contains(&who), inputs.statsz.contains(&who)) {
            (true, _) => server.reply_mode,
            (false, true) => ReplyMode::OnlyStatsz,
            (false, false) => ReplyMode::Silent,
        };
        let mut others = inputs.statsz.iter().filter(|other| **other != who).peekable();
        let isolated = others.peek().is_some()
            && others.all(|other| group.servers[*other].without_route_to.contains(name));
        let before = &self.script.world.groups[0].servers[who];
        let (before, was_isolated, run) = (before.reply_mode, before.isolated, before.run);
        let words = match reply_mode {
            ReplyMode::Peer if server.run > run => Some("restarted"),
            _ if reply_mode == before && (isolated == was_isolated || reply_mode != ReplyMode::Silent) => {
                None
            }
            ReplyMode::Disabled => Some("disabled"),
            ReplyMode::OnlyStatsz => Some("loses its JSZ"),
            ReplyMode::Silent if isolated => Some("crashed"),
            ReplyMode::Silent => Some("silent"),
            ReplyMode::Peer | ReplyMode::Standalone | ReplyMode::Unreadable | ReplyMode::Error => {
                Some("well")
            }
        };
        if let Some(words) = words {
            self.add_clause(format!("{name} {words}"), clauses);
        }
        if reply_mode != ReplyMode::Peer {
            return;
        }
        let known = &self.script.world.groups[0];
        let names = known.servers[who].follows.clone().unwrap_or_else(|| known.leader.clone());
        let follows = server.follows.clone().flatten();
        let size = known.servers[who].size.unwrap_or(known.peers.len() as i64);
        if names != follows {
            self.add_clause(format!("{name} names {}", follows.as_deref().unwrap_or("nobody")), clauses);
        }
        if let Some(reported) = server.size.filter(|reported| *reported != size) {
            self.add_clause(format!("{name} gives size {reported}"), clauses);
        }
        if follows.as_ref() == Some(name) || server.minor >= 15 {
            for peer in group.servers.iter().filter(|peer| peer.name != *name) {
                let usual = if follows.as_ref() == Some(name) || follows.as_ref() == Some(&peer.name) {
                    PeerRow::HEALTHY
                } else {
                    PeerRow::FROM_FOLLOWER
                };
                self.row(name, &peer.name, group, usual, clauses);
            }
        }
    }

    /// Writes the clauses for one row of a peer list, if it differs from what the script would produce.
    fn row(&mut self, name: &str, peer: &str, group: &Group, usual: PeerRow, clauses: &mut Vec<String>) {
        let key = (name.to_owned(), peer.to_owned());
        let is_listed = group.listing.get(&key).is_some_and(|listing| !listing.omitted);
        if is_listed && !self.script.world.groups[0].peers.contains(peer) {
            self.add_clause(format!("{peer} joins"), clauses);
        }
        let listing = group.listing.get(&key).copied().unwrap_or(usual);
        let wanted = if listing.current && listing.active_ms < FRESH {
            PeerRow { active_ms: 400, ..listing }
        } else {
            listing
        };
        let before = self.script.world.groups[0].listing.get(&key).copied();
        // Don't add a clause if the only change is that a long-lost contact with the peer has become older.
        let as_before = before.is_some_and(|before| {
            let old = before.active_ms > LONG_OVER && wanted.active_ms >= before.active_ms;
            old && PeerRow { active_ms: before.active_ms, ..wanted } == before
        });
        if as_before || before.unwrap_or(usual) == wanted {
            return;
        }
        let contact = |listing: PeerRow| PeerRow { current: true, active_ms: 400, ..listing };
        let mut words = Vec::new();
        if before.is_none_or(|before| contact(before) != contact(wanted)) {
            words.push("well".to_owned());
            words.extend(wanted.omitted.then(|| "nothing".to_owned()));
            words.extend(wanted.offline.then(|| "offline".to_owned()));
            words.extend(wanted.forgot_name.then(|| "nameless".to_owned()));
            words.extend((wanted.lag > 0).then(|| format!("lag {}", wanted.lag)));
        }
        let ago = wanted.active_ms;
        match (wanted.current, ago) {
            (true, 400) if !words.is_empty() => {}
            (true, _) => words.push(format!("current {ago}ms")),
            (false, 0) => words.push("never".to_owned()),
            (false, _) => words.push(format!("lost {ago}ms")),
        }
        for words in words {
            self.add_clause(format!("{name} says {peer} {words}"), clauses);
        }
    }
}
