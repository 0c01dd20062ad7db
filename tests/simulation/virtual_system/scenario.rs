//! Writes what a watcher heard in the language of `tests/data/scenarios`, so that it can be kept there.
//!
//! A scenario has no delays, and a server has routes to all others or to none. So its result may differ, and
//! must be checked by a person.

use std::collections::BTreeSet;
use std::path::Path;

use super::system::Ms;
use crate::simulation::model::{Answers, Group, Said};
use crate::simulation::player::{Script, played};

/// The last contact to a healthy peer is at most this old.
const FRESH: i64 = 1_500;

/// When a contact is older than this, its exact age no longer matters.
const LONG_OVER: i64 = 12_000;

/// What one epoch received.
#[derive(Default)]
pub(super) struct Heard {
    pub(super) opened: Ms,
    /// The server that the questions went through, and whether there still was a connection at the end.
    pub(super) connected_to: Option<usize>,
    pub(super) connected: bool,
    /// The servers that answered each question in time.
    pub(super) jsz: BTreeSet<usize>,
    pub(super) statsz: BTreeSet<usize>,
    /// What servers announced, as clauses.
    pub(super) reported: Vec<String>,
}

/// Writes a script. The script is played at the same time, so that only changes are written.
pub(super) struct Writer {
    script: Script,
    text: String,
    /// For each epoch, the time since the one before and the clauses with the changes.
    epochs: Vec<(Ms, String)>,
    /// All servers that exist at some time, in order. A script names them all in its header.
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

    /// Returns the script after playing it, with the events next to its lines.
    pub(super) fn finish(mut self) -> String {
        let quiet = |(step, clauses): &(Ms, String), with: Ms| *step == with && clauses.is_empty();
        let mut rest = self.epochs.as_slice();
        while let Some(((step, clauses), others)) = rest.split_first() {
            // The following epochs have the same distance and no changes.
            let same = others.iter().take_while(|epoch| clauses.is_empty() && quiet(epoch, *step)).count();
            let times = if same > 0 { format!("×{}", same + 1) } else { String::new() };
            self.text.push_str(&format!("+{step}ms{times} {clauses}\n"));
            rest = &others[same..];
        }
        played(Path::new("a trial"), &self.text).written
    }

    pub(super) fn epoch(&mut self, heard: &Heard, group: &Group) {
        let mut clauses = if self.opened.is_none() { self.begin(group) } else { Vec::new() };
        clauses.extend(heard.reported.iter().cloned());
        if !heard.connected {
            clauses.push("connection lost".to_owned());
        } else if heard.jsz.is_empty() {
            clauses.extend(heard.connected_to.map(|own| format!("connected to {}", self.servers[own])));
            clauses.push("nobody answers".to_owned());
        } else {
            self.leader(heard, group, &mut clauses);
            for who in 0..group.servers.len() {
                self.server(who, heard, group, &mut clauses);
            }
        }
        let step = heard.opened - self.opened.unwrap_or(heard.opened);
        self.opened = Some(heard.opened);
        self.epochs.push((step, clauses.join("; ")));
    }

    fn begin(&mut self, group: &Group) -> Vec<String> {
        let header = format!("group {} leader {} version 2.15", self.servers.join(" "), self.servers[0]);
        assert!(self.script.header(&header));
        self.text.push_str(&format!("{header}\n"));
        let mut clauses = Vec::new();
        for server in &group.servers {
            self.say(format!("{} version 2.{}", server.name, server.minor), &mut clauses);
        }
        for later in self.servers.split_off(group.servers.len()) {
            self.say(format!("{later} silent"), &mut clauses);
            self.say(format!("{later} is removed"), &mut clauses);
        }
        clauses
    }

    fn say(&mut self, clause: String, clauses: &mut Vec<String>) {
        self.script.apply(&clause).expect("a clause");
        clauses.push(clause);
    }

    /// Writes the leader that most of the answering servers name.
    fn leader(&mut self, heard: &Heard, group: &Group, clauses: &mut Vec<String>) {
        let named = |who: &usize| group.servers[*who].follows.clone().flatten();
        let all: Vec<Option<String>> = heard.jsz.iter().map(named).collect();
        let most = all.iter().max_by_key(|one| all.iter().filter(|other| other == one).count());
        let Some(most) = most.filter(|most| **most != self.script.world.groups[0].leader) else { return };
        let clause = most.as_ref().map_or("nobody leads".to_owned(), |leader| format!("{leader} leads"));
        self.say(clause, clauses);
    }

    fn server(&mut self, who: usize, heard: &Heard, group: &Group, clauses: &mut Vec<String>) {
        let server = &group.servers[who];
        let name = &server.name;
        let answers = match (heard.jsz.contains(&who), heard.statsz.contains(&who)) {
            (true, _) => server.answers,
            (false, true) => Answers::OnlyStatsz,
            (false, false) => Answers::Not,
        };
        let mut others = heard.statsz.iter().filter(|other| **other != who).peekable();
        let cut = others.peek().is_some()
            && others.all(|other| group.servers[*other].without_route_to.contains(name));
        let before = &self.script.world.groups[0].servers[who];
        let (before, was_cut, run) = (before.answers, before.cut, before.run);
        let words = match answers {
            Answers::Member if server.run > run => Some("restarted"),
            _ if answers == before && (cut == was_cut || answers != Answers::Not) => None,
            Answers::Disabled => Some("disabled"),
            Answers::OnlyStatsz => Some("loses its JSZ"),
            Answers::Not if cut => Some("crashed"),
            Answers::Not => Some("silent"),
            Answers::Member | Answers::Standalone | Answers::Unreadable | Answers::Error => Some("well"),
        };
        if let Some(words) = words {
            self.say(format!("{name} {words}"), clauses);
        }
        if answers != Answers::Member {
            return;
        }
        let known = &self.script.world.groups[0];
        let names = known.servers[who].follows.clone().unwrap_or_else(|| known.leader.clone());
        let follows = server.follows.clone().flatten();
        let size = known.servers[who].size.unwrap_or(known.members.len() as i64);
        if names != follows {
            self.say(format!("{name} names {}", follows.as_deref().unwrap_or("nobody")), clauses);
        }
        if let Some(reported) = server.size.filter(|reported| *reported != size) {
            self.say(format!("{name} gives size {reported}"), clauses);
        }
        if follows.as_ref() == Some(name) || server.minor >= 15 {
            for peer in group.servers.iter().filter(|peer| peer.name != *name) {
                let usual = if follows.as_ref() == Some(name) || follows.as_ref() == Some(&peer.name) {
                    Said::WELL
                } else {
                    Said::HEARD_OF
                };
                self.row(name, &peer.name, group, usual, clauses);
            }
        }
    }

    /// Writes what a server says about a peer if it differs from what the script would produce.
    fn row(&mut self, name: &str, peer: &str, group: &Group, usual: Said, clauses: &mut Vec<String>) {
        let key = (name.to_owned(), peer.to_owned());
        let is_listed = group.said.get(&key).is_some_and(|said| !said.omitted);
        if is_listed && !self.script.world.groups[0].members.contains(peer) {
            self.say(format!("{peer} joins"), clauses);
        }
        let said = group.said.get(&key).copied().unwrap_or(usual);
        let wanted =
            if said.current && said.active_ms < FRESH { Said { active_ms: 400, ..said } } else { said };
        let before = self.script.world.groups[0].said.get(&key).copied();
        // A very old contact keeps the age that was written first.
        let as_before = before.is_some_and(|before| {
            let old = before.active_ms > LONG_OVER && wanted.active_ms >= before.active_ms;
            old && Said { active_ms: before.active_ms, ..wanted } == before
        });
        if as_before || before.unwrap_or(usual) == wanted {
            return;
        }
        let contact = |said: Said| Said { current: true, active_ms: 400, ..said };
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
            self.say(format!("{name} says {peer} {words}"), clauses);
        }
    }
}
