//! Detects a server that is shut down cleanly again and again, for example by a failing liveness probe. Each
//! stop on its own would look like planned maintenance.

use std::time::Duration;

use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, millis};
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::{GroupView, PeerView};

/// The number of consecutive clean stops at which a server's stops no longer count as planned. A
/// configuration change and its rollback take only two.
const REPEATED_MIN: usize = 3;
/// The maximum time between two stops that count as consecutive. Kubernetes waits up to 5 minutes before the
/// next start, and the liveness probe and lame duck mode take minutes too.
const APART_MAX: Duration = Duration::from_mins(10);
/// Two stops of one peer within this time are the same stop. The time may come from the leader's last
/// contact, which is up to one Raft heartbeat before the announcement.
const SAME_WITHIN: Duration = Duration::from_millis(1_500);
/// At most this many stops are remembered.
const KEPT_MAX: usize = 32;

/// The recent clean shutdowns of a group's servers, ordered by time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stops(Vec<Stop>);

#[derive(Clone, Debug)]
struct Stop {
    at: Stamp,
    peer: PeerId,
    run: Name,
    /// Whether the server came back from this stop with a different version.
    upgraded: bool,
}

impl Stops {
    /// Whether the last stop of a peer is at least its third in a row. An upgrade resets the count, and so
    /// does a rolling restart of its cluster.
    pub(crate) fn are_repeated(&self, group: &GroupView, peer: &PeerView) -> bool {
        let own: Vec<&Stop> = self.0.iter().filter(|stop| stop.peer == peer.id).collect();
        let Some(row @ [first, .., last]) = own.last_chunk::<REPEATED_MIN>() else { return false };
        let follows = |pair: &[&Stop]| !pair[0].upgraded && pair[1].at.since(pair[0].at) <= APART_MAX;
        let was_stopped = |other: &PeerView| {
            self.0.iter().any(|stop| stop.peer == other.id && (first.at..=last.at).contains(&stop.at))
        };
        let is_neighbour = |other: &&PeerView| other.id != peer.id && other.cluster == peer.cluster;
        let mut others = group.members().filter(is_neighbour).peekable();
        let is_rolled = others.peek().is_some() && others.all(was_stopped);
        row.windows(2).all(follows) && !is_rolled
    }

    pub(super) fn on_stop(&mut self, at: Stamp, peer: PeerId, run: &Name) {
        self.insert(Stop { at, peer, run: run.clone(), upgraded: false });
    }

    /// Records that the server process with the ID `run` was replaced by a different server version.
    pub(super) fn on_upgrade(&mut self, run: &Name) {
        self.0.iter_mut().filter(|stop| stop.run == *run).for_each(|stop| stop.upgraded = true);
    }

    fn insert(&mut self, stop: Stop) {
        // Also match by time, because a watcher that missed the announcement infers the stop from the
        // leader's list, and may attribute it to an older server ID.
        let is_same = |known: &&mut Stop| {
            let apart = known.at.since(stop.at).max(stop.at.since(known.at));
            known.run == stop.run || (known.peer == stop.peer && apart <= SAME_WITHIN)
        };
        match self.0.iter_mut().find(is_same) {
            Some(known) => known.upgraded |= stop.upgraded,
            None if stop.run.is_empty() => {}
            None => {
                self.0.insert(self.0.partition_point(|known| known.at <= stop.at), stop);
                self.0.drain(..self.0.len().saturating_sub(KEPT_MAX));
            }
        }
    }

    /// Adds the stops that another watcher has recorded.
    pub(super) fn add(&mut self, other: Self) {
        other.0.into_iter().for_each(|stop| self.insert(stop));
    }

    pub(super) fn save(&self, fields: &mut TrackerFields, now: Stamp) {
        let all = self.0.iter().map(|stop| (millis(now.since(stop.at)), stop.peer, &stop.run, stop.upgraded));
        fields.put("stops", all.collect::<Vec<_>>());
    }

    pub(super) fn restore(fields: &TrackerFields, at: HistoryTimes) -> Self {
        let mut stops = Self::default();
        for (age, peer, run, upgraded) in fields.get::<Vec<_>>("stops").into_iter().take(KEPT_MAX) {
            stops.insert(Stop { at: at.ago(age), peer, run, upgraded });
        }
        stops
    }
}
