//! Helpers to inspect a simulation's published events and the roles of its watchers.

use std::collections::BTreeMap;

use super::node::Node;
use super::story::Story;
use crate::message::State;
use crate::publish::event::Outgoing;

impl Story {
    /// Returns who published what about an incident, for debugging.
    pub(super) fn history_of(&self, incident: &str) -> String {
        let of = |(at, who, outgoing): &(i64, usize, Outgoing)| {
            let event = &outgoing.event;
            let reported = event.incident == incident || event.merged.iter().any(|id| id == incident);
            reported.then(|| {
                format!(
                    "{at} ms w{who}: {} {:?} {:?} {:?}",
                    event.id, event.state, event.reason, event.merged
                )
            })
        };
        let reported: Vec<_> = self.arrived.iter().filter_map(of).collect();
        format!("{}\n{}\n{:?}", reported.join("\n"), self.roles(), self.faults)
    }

    /// Returns the role of each watcher, for debugging.
    pub(super) fn roles(&self) -> String {
        let role = |node: &Node| {
            let how = if node.blind {
                " blind"
            } else if node.is_responsive() {
                ""
            } else {
                " still"
            };
            format!(
                "{}@{}: {:?}{how} {:?}",
                node.name,
                node.side,
                node.daemon.role(),
                node.daemon.election().version()
            )
        };
        self.nodes.iter().map(role).collect::<Vec<_>>().join(", ")
    }

    /// Returns what subscribers received about each incident: the peer, and the alert state at each sequence
    /// number.
    pub(super) fn reported(&self) -> BTreeMap<String, (String, BTreeMap<u64, State>)> {
        let seed = self.seed;
        let mut reported: BTreeMap<String, (String, BTreeMap<u64, State>)> = BTreeMap::new();
        for (at, who, outgoing) in &self.arrived {
            let event = &outgoing.event;
            let name = event.peer.as_ref().and_then(|peer| peer.name.clone()).expect("a known peer");
            let (_, seen) = reported.entry(event.incident.clone()).or_insert_with(|| (name, BTreeMap::new()));
            let before = seen.insert(event.seq, event.state);
            assert!(
                self.partitions || before.is_none_or(|before| before == event.state),
                "seed {seed}: {} stands for two events",
                event.id
            );
            assert!(
                self.partitions || event.seq == 1 || seen.contains_key(&(event.seq - 1)),
                "seed {seed}, {at} ms: w{who} tells {} before the one before it",
                event.id
            );
        }
        reported
    }
}
