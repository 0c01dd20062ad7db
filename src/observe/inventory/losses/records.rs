//! One record for each stream, from which a loss of messages and the server to blame are derived.
//!
//! Expiry, purges and acknowledgements never lower a stream's last sequence, and every quorum includes a replica that
//! has reached it. A quorum with a lower sequence has therefore lost messages, unless the stream was created again.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::by_stream::ByStream;
use super::has_working_quorum;
use crate::base::name::{Name, PeerId};
use crate::base::rules::CLOCK_MARGIN;
use crate::base::stamp::between;
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot};
use crate::observe::replication::{JudgedAsset, ReplicaState, judge};

/// How long after it was last seen a vanished stream's record is kept.
const VANISHED_KEPT: Duration = Duration::from_hours(168);
/// A power cut can empty a stream of up to this age, because nats-server syncs its files every 2 minutes by default.
const UNSYNCED_MAX: Duration = Duration::from_mins(5);

/// The peers of a stream, each with the ID of the process that listed its replica.
type Hosts = Vec<(PeerId, Name)>;

/// The records by account and stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "StoredRecords", into = "StoredRecords")]
pub(crate) struct StreamRecords(ByStream<StreamRecord>);

#[derive(Clone, Debug, Default)]
struct StreamRecord {
    /// The highest last sequence that a quorum of the replicas has held.
    sequence: u64,
    /// When a replica last reported that sequence, by its server's clock.
    seen_ns: i64,
    /// Whether the last refresh saw a lower sequence, which the next must confirm.
    has_fallen: bool,
    /// When the stream was created; 0 if that is unknown.
    created_ns: i64,
    /// The processes that held the sequence; empty if they are unknown.
    hosts: Hosts,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredRecords {
    /// The sequence, when it was seen (in milliseconds), and whether it has fallen.
    sequences: ByStream<(u64, i64, bool)>,
    /// The creation times, grouped by the hosts, because their IDs are long. Absent before release 2.1.0.
    origins: Vec<(Hosts, ByStream<i64>)>,
}

/// What has happened to a stream's servers since the last refresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosting {
    /// The stream was healthy, and the same servers have kept running.
    Unbroken,
    /// One of its servers has restarted.
    Restarted,
    /// Its only server has just restarted with a version that empties a stream whose creation time has changed.
    RestartedUnsafely,
    /// The stream is new, has moved, or was missing or unhealthy.
    Other,
}

/// A server that hosted a file stream, has restarted since, and has kept none of its messages.
pub(crate) struct EmptiedReplica {
    pub(crate) peer: PeerId,
    /// Set if the stream was so new that a power cut explains the loss. Another stream's message from before this
    /// time then shows that the store is persistent.
    pub(crate) unsynced_at_ns: Option<i64>,
}

impl StreamRecord {
    fn of(stream: &JudgedAsset<'_>, snapshot: &AssetSnapshot) -> Self {
        let host = |peer: PeerId| Some((peer, snapshot.servers.get(&peer)?.run.clone()));
        let listed = stream.members(|state| ![ReplicaState::Offline, ReplicaState::Missing].contains(&state));
        let held = stream.held_by_quorum;
        Self {
            sequence: held.map_or(0, |it| it.sequence),
            seen_ns: held.map_or(stream.listed_ns, |it| it.listed_ns),
            has_fallen: false,
            created_ns: held.map_or(stream.created_ns, |it| it.created_ns),
            hosts: listed.filter_map(host).collect(),
        }
    }

    /// Returns the hosts that have restarted since this record.
    fn restarted<'a>(&'a self, snapshot: &'a AssetSnapshot) -> impl Iterator<Item = PeerId> + 'a {
        let has_restarted =
            |(peer, run): &&(PeerId, Name)| snapshot.servers.get(peer).is_some_and(|it| it.run != *run);
        self.hosts.iter().filter(has_restarted).map(|(peer, _)| *peer)
    }

    /// Whether a message with this sequence and timestamp was stored after the sequence had been taken.
    fn is_reused(&self, sequence: u64, stored_ns: i64) -> bool {
        (1..=self.sequence).contains(&sequence) && between(self.seen_ns, stored_ns) > CLOCK_MARGIN
    }

    /// Returns the last sequence of a leader that is assigning lost sequences again. A leader that is only applying its
    /// log gives the messages their old timestamps, but an interest stream dates a skipped sequence itself.
    fn reused_by_leader(&self, stream: &JudgedAsset<'_>) -> Option<u64> {
        let leader = stream.held_by_leader.filter(|_| stream.replicas.len() > 1 && !stream.is_interest)?;
        (leader.sequence < self.sequence && self.is_reused(leader.sequence, leader.last_ns))
            .then_some(leader.sequence)
    }

    /// Returns the sequence to which the stream has fallen since this record, if it has.
    fn fallen_to(&self, stream: &JudgedAsset<'_>, hosting: impl Fn() -> Hosting) -> Option<u64> {
        if stream.replicas.len() == 1 && self.has_fallen {
            // The last refresh has seen this R1 stream empty.
            return Some(0);
        }
        // A busy stream can pass its old sequence before the next refresh, but its oldest message is then too new.
        let oldest_ns = stream.oldest_ns.filter(|_| stream.replicas.len() == 1);
        let refilled = oldest_ns.filter(|ns| self.is_reused(stream.first_sequence, *ns));
        let reused = refilled.map(|_| stream.first_sequence - 1).or_else(|| self.reused_by_leader(stream));
        // Running servers hardly ever lose messages, but their clocks can be set back.
        let reused = reused.filter(|_| hosting() != Hosting::Unbroken);
        reused.or((stream.sequence < self.sequence).then_some(stream.sequence))
    }

    /// Whether a stream with this creation time is a new one. Declaring a stream again can change that time too,
    /// so it must be later than this record, give or take `margin` for the clock of the meta leader, which sets it.
    fn is_replaced_at(&self, created_ns: i64, margin: Duration) -> bool {
        created_ns != self.created_ns
            && (created_ns > self.seen_ns || between(created_ns, self.seen_ns) < margin)
    }
}

impl StreamRecords {
    /// Returns the records of the streams that a quorum of their replicas has listed.
    pub(crate) fn of_listing(snapshot: &AssetSnapshot) -> Self {
        let mut records = Self::default();
        for stream in
            judge(snapshot, snapshot).filter(|it| it.key.consumer.is_none() && it.held_by_quorum.is_some())
        {
            records.0.insert(stream.key, StreamRecord::of(&stream, snapshot));
        }
        records
    }

    /// Returns the last sequence of a stream that has had a message.
    pub(crate) fn last(&self, key: &AssetKey) -> Option<u64> {
        self.0.get(key).map(|record| record.sequence).filter(|sequence| *sequence > 0)
    }

    /// Returns the peers that held a stream's last sequence.
    pub(crate) fn hosts(&self, key: &AssetKey) -> impl Iterator<Item = PeerId> {
        self.0.get(key).into_iter().flat_map(|record| &record.hosts).map(|(peer, _)| *peer)
    }

    /// Returns those of a stream's [hosts](Self::hosts) that have restarted since.
    pub(crate) fn restarted_hosts(&self, key: &AssetKey, snapshot: &AssetSnapshot) -> Vec<PeerId> {
        self.0.get(key).map(|record| record.restarted(snapshot).collect()).unwrap_or_default()
    }

    /// Whether none of the processes that held a stream's last sequence is in this snapshot.
    pub(crate) fn has_outlived_its_hosts(&self, key: &AssetKey, snapshot: &AssetSnapshot) -> bool {
        let is_running =
            |(peer, run): &(PeerId, Name)| snapshot.servers.get(peer).is_some_and(|it| it.run == *run);
        self.0.get(key).is_some_and(|record| !record.hosts.is_empty() && !record.hosts.iter().any(is_running))
    }

    pub(crate) fn created_ns(&self, key: &AssetKey) -> Option<i64> {
        self.0.get(key).map(|record| record.created_ns).filter(|ns| *ns > 0)
    }

    /// Updates the known streams from a listing between two refreshes, and returns whether any has advanced. Only the
    /// same processes count, because a refresh must first compare what a server has after a restart.
    pub(crate) fn advance(&mut self, listed: &Self) -> bool {
        let mut has_advanced = false;
        for (key, new) in listed.0.iter() {
            let Some(known) = self.0.get_mut(&key) else { continue };
            if !known.has_fallen
                && new.seen_ns > known.seen_ns
                && new.hosts.iter().all(|host| known.hosts.contains(host))
                && (new.sequence > known.sequence || known.is_replaced_at(new.created_ns, CLOCK_MARGIN))
            {
                (known.sequence, known.seen_ns, known.created_ns) =
                    (new.sequence, new.seen_ns, new.created_ns);
                has_advanced = true;
            }
        }
        has_advanced
    }

    /// Takes another watcher's record of each stream that it has seen more recently, unless ours would show a loss.
    pub(crate) fn add_newer(&mut self, other: &Self) {
        for (key, theirs) in other.0.iter() {
            let is_newer = |ours: &StreamRecord| {
                let is_replaced = ours.is_replaced_at(theirs.created_ns, Duration::ZERO);
                theirs.seen_ns > ours.seen_ns && (theirs.sequence >= ours.sequence || is_replaced)
            };
            if self.0.get(&key).is_none_or(|ours| ours.sequence == 0 || is_newer(ours)) {
                self.0.insert(&key, theirs.clone());
            }
        }
    }

    /// Carries over the record of a stream that this refresh cannot evaluate.
    pub(crate) fn keep(&mut self, key: &AssetKey, before: &Self) {
        if let Some(record) = before.0.get(key) {
            self.0.insert(key, StreamRecord { has_fallen: false, ..record.clone() });
        }
    }

    /// Carries over the records of the streams that vanished with their servers, because they may return empty.
    pub(crate) fn keep_vanished(
        &mut self,
        before: &Self,
        now_ns: i64,
        has_vanished: impl Fn(&AssetKey) -> bool,
    ) {
        for (key, record) in before.0.iter() {
            if record.sequence > 0 && between(record.seen_ns, now_ns) < VANISHED_KEPT && has_vanished(&key) {
                self.keep(&key, before);
            }
        }
    }

    /// Records a listed stream. Returns the sequences before and after a confirmed loss of messages. `hosting` is
    /// called only if there may be one, because it is slow.
    pub(crate) fn follow(
        &mut self,
        stream: &JudgedAsset<'_>,
        snapshot: &AssetSnapshot,
        before: &Self,
        hosting: impl Fn() -> Hosting,
    ) -> Option<(u64, u64)> {
        let mut now = StreamRecord::of(stream, snapshot);
        // Skip mirrors, which fetch lost messages from their origin again.
        let Some(known) = before.0.get(stream.key).filter(|_| !stream.is_mirror) else {
            self.0.insert(stream.key, now);
            return None;
        };
        let is_led = |peer| snapshot.servers.get(peer).is_some_and(|it| it.has_meta_leader);
        let has_meta_leader = stream.replicas.keys().any(is_led);
        let Some(lower) = known.fallen_to(stream, &hosting) else {
            if now.sequence >= known.sequence {
                // A restarted server lists what its store holds, and may drop that once it has a meta leader.
                if !has_meta_leader && known.restarted(snapshot).next().is_some() {
                    now.hosts.clone_from(&known.hosts);
                }
                self.0.insert(stream.key, now);
            } else {
                self.keep(stream.key, before);
            }
            return None;
        };
        // After a restart, a loss is likelier than a new stream, so it gets the benefit of the doubt about the clocks.
        let margin = if known.restarted(snapshot).next().is_some() { Duration::ZERO } else { CLOCK_MARGIN };
        let is_unsafe = hosting() == Hosting::RestartedUnsafely;
        if !is_unsafe && known.is_replaced_at(stream.created_ns, margin) {
            self.0.insert(stream.key, now);
            return None;
        }
        let is_confirmed = if !stream.in_memory && stream.sequence == 0 && !is_unsafe {
            // A server that is killed just after a deletion creates the stream again from its meta log, and applies
            // the deletion only once it has a meta leader (measured on 2.12.8). That must not page.
            known.has_fallen && has_meta_leader
        } else {
            // Applying the Raft log can restore the messages of a replicated stream, so look twice.
            known.has_fallen || stream.replicas.len() == 1 || known.reused_by_leader(stream).is_some()
        };
        let has_fallen = has_working_quorum(stream);
        let is_lost = has_fallen && is_confirmed;
        self.0.insert(stream.key, if is_lost { now } else { StreamRecord { has_fallen, ..known.clone() } });
        is_lost.then_some((known.sequence, lower))
    }

    /// Returns the servers that may have lost their stores, given that a file stream has fallen from `before` to
    /// `after`. A power cut leaves the stream's older messages, and most of the sequences of a queue that has none.
    pub(crate) fn emptied_replicas(
        &self,
        stream: &JudgedAsset<'_>,
        snapshot: &AssetSnapshot,
        (before, after): (u64, u64),
    ) -> Vec<EmptiedReplica> {
        let known = self.0.get(stream.key).cloned().unwrap_or_default();
        if after > before / 2 || (after > 0 && stream.oldest_ns.is_some_and(|ns| ns <= known.seen_ns)) {
            return Vec::new();
        }
        let is_new = between(known.created_ns, known.seen_ns) < UNSYNCED_MAX && known.created_ns > 0;
        let blamed = stream.replicas.keys().filter(|peer| {
            known.hosts.is_empty() || known.restarted(snapshot).any(|restarted| restarted == **peer)
        });
        blamed
            .map(|peer| EmptiedReplica { peer: *peer, unsynced_at_ns: is_new.then_some(known.seen_ns) })
            .collect()
    }

    /// Returns the last sequence that was seen under the stream's name before its creation time.
    pub(crate) fn before_recreation(&self, stream: &JudgedAsset<'_>) -> Option<u64> {
        self.0.get(stream.key).filter(|it| it.is_replaced_at(stream.created_ns, Duration::ZERO))?;
        self.last(stream.key)
    }

    /// Whether the stream has an unconfirmed loss: its last sequence is lower than the one recorded here.
    pub(crate) fn are_ahead_of(&self, stream: &JudgedAsset<'_>) -> bool {
        self.last(stream.key) > Some(stream.sequence)
    }

    /// Whether the next refresh must confirm the loss of any stream's messages.
    pub(crate) fn has_unconfirmed_loss(&self) -> bool {
        self.0.iter().any(|(_, record)| record.has_fallen)
    }
}

impl From<StreamRecords> for StoredRecords {
    fn from(records: StreamRecords) -> Self {
        let (mut sequences, mut origins) = (ByStream::default(), BTreeMap::<&Hosts, ByStream<i64>>::new());
        for (key, record) in records.0.iter() {
            sequences.insert(&key, (record.sequence, record.seen_ns / 1_000_000, record.has_fallen));
            origins.entry(&record.hosts).or_default().insert(&key, record.created_ns);
        }
        let origins = origins.into_iter().map(|(hosts, streams)| (hosts.clone(), streams));
        Self { sequences, origins: origins.collect() }
    }
}

impl From<StoredRecords> for StreamRecords {
    fn from(StoredRecords { sequences, origins }: StoredRecords) -> Self {
        let mut records = ByStream::default();
        for (key, &(sequence, seen_ms, has_fallen)) in sequences.iter() {
            let seen_ns = seen_ms.saturating_mul(1_000_000);
            records.insert(&key, StreamRecord { sequence, seen_ns, has_fallen, ..StreamRecord::default() });
        }
        for (hosts, streams) in origins {
            for (key, created_ns) in streams.iter() {
                if let Some(record) = records.get_mut(&key) {
                    (record.created_ns, record.hosts) = (*created_ns, hosts.clone());
                }
            }
        }
        Self(records)
    }
}
