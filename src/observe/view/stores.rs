//! Detects a group that has lost all its streams in a restart. If every server comes back on an empty volume,
//! for example, the meta group elects a leader and looks healthy.
//!
//! A server loads its file streams before it joins the meta group (nats-server, `server/jetstream.go`,
//! `enableJetStream`). So a peer that responds without them has an empty store. Memory streams are created
//! again a moment later, from the log of the meta group.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::mesh::MESH_MAX;
use super::{ClusterView, Extent, GroupView, PeerView, restarted_together};
use crate::base::name::{Name, PeerId};
use crate::base::rules::CHANGE_SHOWN;
use crate::base::stamp::Stamp;

/// How long a group with a leader may take to create its memory streams again.
const RECREATED_WITHIN: Duration = Duration::from_secs(10);
/// How long a loss is reported at least. New messages can refill small streams within a second, and a receiver
/// may never notify anyone of a page that resolves so soon.
const REPORTED_MIN: Duration = Duration::from_mins(2);

/// The store usage of one peer, or the sum over several peers.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoreUsage {
    /// The number of stream replicas.
    pub(crate) streams: u64,
    /// Bytes on disk.
    pub(crate) bytes: u64,
}

impl StoreUsage {
    fn of(peer: &PeerView) -> Option<Self> {
        let usage = &peer.load.as_ref()?.usage;
        Some(Self { streams: usage.streams.get()?, bytes: usage.storage.get().unwrap_or(0) })
    }

    /// Returns the sum over the peers that respond.
    pub(crate) fn of_group(group: &GroupView) -> Self {
        group.peers.iter().filter_map(Self::of).fold(Self::default(), Self::plus)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            streams: self.streams.saturating_add(other.streams),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

/// Records that a meta group lost all its streams in a restart.
#[derive(Clone, Debug)]
pub(crate) struct LostStores {
    pub(crate) since: Stamp,
    /// The bytes on disk before the streams were lost; `None` if the loss was restored from an older
    /// release's alert.
    pub(crate) bytes: Option<u64>,
    pub(crate) evidence: LossEvidence,
    /// Whether the loss is resolved: the group has streams again, and the loss has been reported for long
    /// enough, which is sooner if half of the data is back.
    pub(crate) is_over: bool,
}

/// How a watcher knows that a group has lost all its streams.
#[derive(Clone, Debug)]
pub(crate) enum LossEvidence {
    /// A poll found these peers empty. Also holds what they stored before.
    EmptyStores(Vec<PeerId>, StoreUsage),
    /// The inventory found only new streams. Holds what the group stored before, if that is known.
    NoSurvivor(Option<StoreUsage>),
    /// The loss was restored from an open alert.
    OpenAlert,
}

impl LossEvidence {
    /// Whether this watcher found the loss itself.
    pub(crate) fn is_firsthand(&self) -> bool {
        match self {
            Self::EmptyStores(..) | Self::NoSurvivor(_) => true,
            Self::OpenAlert => false,
        }
    }
}

impl LostStores {
    /// Whether the group again stores at least half as many bytes as before it lost its streams.
    pub(crate) fn is_repaired(&self, stored: StoreUsage) -> bool {
        self.bytes.is_some_and(|bytes| stored.bytes >= bytes / 2)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PeerStore {
    run: Name,
    /// The first server ID that this watcher knew for the peer. Older records that arrive later don't replace it,
    /// because the watcher's inventory is no older than this.
    #[serde(skip)]
    first_run: Name,
    /// The peer's latest usage or, if `is_emptied` is set, its usage before the restart.
    stored: StoreUsage,
    /// Whether the peer was restarted and has had no stream since.
    is_emptied: bool,
}

impl PeerStore {
    /// Returns the peer's server ID, whether it had streams, and whether it has lost them.
    pub(super) fn facts(&self) -> (&Name, bool, bool) {
        (&self.run, self.stored.streams > 0, self.is_emptied)
    }
}

#[derive(Clone, Debug, Default)]
struct GroupStores {
    members: BTreeMap<PeerId, PeerStore>,
    /// The time since which the group has had a leader while a quorum of its peers has empty stores after a
    /// restart.
    empty_since: Option<Stamp>,
    loss: Option<LostStores>,
}

/// The store usage of each meta group's peers, and any loss of all its streams, by group key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    groups: BTreeMap<Name, GroupStores>,
    /// Whether a quorum of any group has restarted since this watcher's records began.
    pub(crate) span_a_restart: bool,
}

impl Stores {
    /// Records each peer's store usage and checks whether a group has lost all its streams.
    pub(crate) fn update(&mut self, view: &ClusterView) {
        if self.groups.len() > view.groups.len() {
            self.groups.retain(|key, _| view.group(key).is_some());
        }
        for group in &view.groups {
            let known = self.groups.entry(group.key.clone()).or_default();
            known.follow_members(group);
            self.span_a_restart |= known.has_quorum_restarted(group);
            known.forget_deleted_streams(group);
            known.follow_loss(group, view.epoch.closed);
        }
    }

    pub(super) fn members(&self, group: &Name) -> Option<&BTreeMap<PeerId, PeerStore>> {
        Some(&self.groups.get(group)?.members)
    }

    /// Restores the peers' saved store usage.
    pub(super) fn restore(&mut self, group: &Name, members: BTreeMap<PeerId, PeerStore>) {
        let known = self.groups.entry(group.clone()).or_default();
        for (peer, member) in members {
            let first_run = known.members.get(&peer).map_or(&member.run, |own| &own.first_run).clone();
            known.members.insert(peer, PeerStore { first_run, ..member });
        }
    }

    /// Restores the loss of a group's streams from its open alert, unless this watcher already tracks that
    /// loss.
    pub(crate) fn resume_loss(&mut self, group: &Name, since: Stamp, bytes: Option<u64>) {
        let loss = &mut self.groups.entry(group.clone()).or_default().loss;
        if loss.as_ref().is_none_or(|loss| loss.is_over) {
            *loss = Some(LostStores { since, bytes, evidence: LossEvidence::OpenAlert, is_over: false });
        }
    }

    /// Records that the inventory has found no stream from before `restart_ns`, unless a poll has shown that loss
    /// too. Call it after [`Self::update`], so that the loss is reported even if as much data is stored again.
    pub(crate) fn add_hidden_loss(
        &mut self,
        group: &Name,
        restart_ns: i64,
        before: Option<StoreUsage>,
        now: Stamp,
    ) {
        let known = self.groups.entry(group.clone()).or_default();
        if known.loss.as_ref().is_none_or(|loss| loss.since.wall_ns() < restart_ns) {
            known.record_loss(before.map(|it| it.bytes), LossEvidence::NoSurvivor(before), now);
        }
    }

    /// Forgets that a group's peers came back empty, because the inventory has shown that its streams were deleted.
    pub(crate) fn excuse_empty_stores(&mut self, group: &Name) {
        let Some(known) = self.groups.get_mut(group) else { return };
        known.forget_streams();
        known.loss.take_if(|loss| !loss.is_over);
    }

    /// Returns the most recent case in which this group lost all its streams.
    pub(crate) fn loss(&self, group: &Name) -> Option<&LostStores> {
        self.groups.get(group)?.loss.as_ref()
    }
}

impl GroupStores {
    fn follow_members(&mut self, group: &GroupView) {
        // Without a leader, the view may omit a peer that has not started yet, so keep its entry.
        let may_come = !group.led && self.members.len() <= MESH_MAX;
        self.members.retain(|id, _| may_come || group.peer(*id).is_some());
        for (peer, stored) in group.peers.iter().filter_map(|peer| Some((peer, StoreUsage::of(peer)?))) {
            let run = &peer.server_id;
            let new = || PeerStore { run: run.clone(), first_run: run.clone(), stored, is_emptied: false };
            let member = self.members.entry(peer.id).or_insert_with(new);
            let has_new_run = member.run != *run;
            if has_new_run {
                member.run = run.clone();
            }
            member.is_emptied = (member.is_emptied || has_new_run) && stored.streams == 0;
            if !member.is_emptied {
                member.stored = stored;
            }
        }
    }

    fn has_quorum_restarted(&self, group: &GroupView) -> bool {
        let responding = group.peers.iter().filter(|peer| peer.load.is_some());
        let ids =
            responding.filter_map(|peer| Some((&self.members.get(&peer.id)?.first_run, &peer.server_id)));
        group.quorum.is_some_and(|quorum| restarted_together(ids, Extent::AtLeast(quorum)))
    }

    /// A peer also comes back empty if the last stream was deleted while it was down. That is certain once every
    /// peer reports no streams while a quorum has kept running, and must not count at the next restart.
    fn forget_deleted_streams(&mut self, group: &GroupView) {
        let running = self.members.values().filter(|member| !member.is_emptied).count() as u64;
        let has_no_streams = |peer| StoreUsage::of(peer).is_some_and(|stored| stored.streams == 0);
        if group.led
            && group.quorum.is_some_and(|quorum| running >= quorum)
            && group.peers.iter().all(has_no_streams)
        {
            self.forget_streams();
        }
    }

    fn forget_streams(&mut self) {
        for member in self.members.values_mut() {
            (member.stored, member.is_emptied) = Default::default();
        }
    }

    fn follow_loss(&mut self, group: &GroupView, now: Stamp) {
        let stored = StoreUsage::of_group(group);
        if stored.streams > 0 {
            // Having streams again does not resolve the loss, because applications recreate them without the
            // messages.
            if let Some(loss) = &mut self.loss {
                let reported_for = if loss.is_repaired(stored) { REPORTED_MIN } else { CHANGE_SHOWN };
                loss.is_over |= now.since(loss.since) >= reported_for;
            }
            self.empty_since = None;
            return;
        }
        let emptied = || self.members.iter().filter(|(_, member)| member.is_emptied);
        let before = emptied().map(|(_, member)| member.stored).fold(StoreUsage::default(), StoreUsage::plus);
        // Without a leader, require all peers to be empty, because a peer that is still down may have the
        // streams.
        let needed = if group.led { group.quorum } else { group.size };
        let is_empty = before.streams > 0 && needed.is_some_and(|needed| emptied().count() as u64 >= needed);
        self.empty_since = (is_empty && group.led).then(|| self.empty_since.unwrap_or(now));
        let has_lasted = self.empty_since.is_some_and(|since| now.since(since) >= RECREATED_WITHIN);
        if is_empty && (before.bytes > 0 || has_lasted) {
            let evidence = LossEvidence::EmptyStores(emptied().map(|(id, _)| *id).collect(), before);
            self.record_loss(Some(before.bytes), evidence, now);
        }
    }

    fn record_loss(&mut self, bytes: Option<u64>, evidence: LossEvidence, now: Stamp) {
        let running = self.loss.as_ref().filter(|loss| !loss.is_over);
        // If the streams were recreated and lost again, keep reporting the larger loss.
        let bytes = running.and_then(|loss| loss.bytes).max(bytes);
        let since = running.map_or(now, |loss| loss.since);
        self.loss = Some(LostStores { since, bytes, evidence, is_over: false });
    }
}
