//! The steps of a refresh for assets that no server lists any more. They were deleted, their servers are down or have
//! not loaded them, or their account has lost JetStream.

use std::collections::{BTreeMap, BTreeSet};

use super::data_loss::GoneStream;
use super::{InventoryBuilder, InventoryRefresh};
use crate::base::name::PeerId;
use crate::base::rules::CLOCK_MARGIN;
use crate::base::stamp::between;
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, TargetServer, UnlistedStreamHealth};
use crate::observe::inventory::{BROKEN_AFTER, LostStream, Placement};
use crate::observe::replication::{AssetCondition, JudgedAsset, ReplicaState};

/// How many streams are asked about for an account without JetStream. One may just have been deleted, but each request
/// about a deleted account blocks the server's monitoring for up to 1.9 s.
const ASKED_PER_ACCOUNT: usize = 2;

impl InventoryRefresh {
    /// Returns the unlisted streams, each with a responding server that may be assigned it, and whether the stream is
    /// replicated. Only `HEALTHZ` can show whether they were deleted or failed to load.
    pub(crate) fn vanished(&self, snapshot: &AssetSnapshot) -> Vec<(TargetServer, AssetKey, bool)> {
        let (mut asked, mut per_account) = (Vec::new(), BTreeMap::new());
        for (key, placement) in self.unlisted(snapshot).filter(|(key, _)| key.consumer.is_none()) {
            let Placement { members, condition, .. } = placement;
            let is_replicated = members.len() > 1 || condition.unassigned > 0;
            if self.is_stranded(placement) {
                asked
                    .extend(self.responding(snapshot).into_iter().map(|it| (it, key.clone(), is_replicated)));
            }
            let responding = members.iter().find_map(|it| self.target(*it).zip(snapshot.servers.get(it)));
            let Some((target, server)) = responding else { continue };
            let is_wanted = !server.lacks_account_of(&key)
                || (target.health_request(&key, is_replicated).is_some()
                    && *per_account.entry(key.account.clone()).and_modify(|count| *count += 1).or_insert(1)
                        <= ASKED_PER_ACCOUNT);
            asked.extend(is_wanted.then(|| (target.clone(), key, is_replicated)));
        }
        asked
    }

    /// Whether all servers of these assets were removed from the meta group. The leader then tries to assign them to
    /// other servers.
    pub(super) fn is_stranded(&self, placement: &Placement) -> bool {
        !placement.members.iter().any(|peer| self.is_member(peer))
    }

    /// Whether the snapshot has this asset unless it was deleted, because a server that held it has kept running, and
    /// still has JetStream for its account.
    pub(super) fn would_list(&self, key: &AssetKey, placement: &Placement, snapshot: &AssetSnapshot) -> bool {
        placement.members.iter().any(|peer| {
            let server = snapshot.servers.get(peer);
            server.is_some_and(|it| self.has_stayed(*peer, &it.run) && !it.lacks_account_of(key))
                && !matches!(
                    placement.condition.flaws.get(peer),
                    Some(ReplicaState::Missing | ReplicaState::AccountDisabled)
                )
        })
    }

    /// Whether an unlisted consumer of a listed stream may still exist. Its servers can be silent or lack a meta leader,
    /// and one that has failed to load it names it in its health check.
    pub(super) fn may_have_consumer(
        &self,
        key: &AssetKey,
        placement: &Placement,
        snapshot: &AssetSnapshot,
    ) -> bool {
        let denies_it = |peer: &PeerId| {
            let was_missing = placement.condition.flaws.get(peer) == Some(&ReplicaState::Missing);
            // A health check that fails once must not make us forget the consumer, but some servers never get one.
            let may_be_checked =
                was_missing && self.target(*peer).is_some_and(TargetServer::checks_consumers);
            snapshot.servers.get(peer).is_some_and(|server| server.has_meta_leader)
                && (snapshot.faults.has_passed(*peer, key)
                    || !(snapshot.faults.may_name(*peer, key) || may_be_checked))
        };
        snapshot.assets.contains_key(&key.stream())
            && !self.is_stranded(placement)
            && !placement.members.iter().any(denies_it)
    }

    /// Returns the previously known assets that are missing from the snapshot, except those that were deleted.
    pub(super) fn unlisted<'a>(
        &'a self,
        snapshot: &'a AssetSnapshot,
    ) -> impl Iterator<Item = (AssetKey, &'a Placement)> {
        let keys = self.before.placements.iter().flat_map(|it| it.keys().map(move |key| (key, it)));
        keys.filter(|(key, it)| !snapshot.assets.contains_key(key) && !self.would_list(key, it, snapshot))
    }
}

impl InventoryBuilder<'_> {
    /// Keeps a stream that no server lists in the inventory, unless it was deleted or is now reported as
    /// lost. Returns whether it was kept.
    pub(super) fn add_unlisted_stream(&mut self, key: &AssetKey, placement: &Placement) -> bool {
        let before = &self.refresh.before;
        if let Some(name) = before.accounts.get(&key.account) {
            self.accounts.entry(key.account.clone()).or_insert_with(|| name.clone());
        }
        if self.refresh.is_stranded(placement) {
            self.add_stranded_stream(key, placement);
            return false;
        }
        let Placement { members, .. } = placement;
        let all_know = members
            .iter()
            .all(|peer| self.snapshot.servers.get(peer).is_some_and(|server| server.has_meta_leader));
        // In operator mode, a server that has restarted may only have lost the account's JWT.
        let is_retired =
            !before.accounts.contains_key(&key.account) || self.disabled(key, placement).next().is_some();
        match self.health_of(key, members) {
            Some(UnlistedStreamHealth::Unassigned) => {
                if self.is_after_full_restart && before.continuity.has_watched(members) {
                    let (key, members) = (key.clone(), members.clone());
                    self.gone.push(GoneStream { key, members, may_have_survived: false });
                }
                self.has_unassigned |= before.records.last(key).is_some();
                return false;
            }
            Some(UnlistedStreamHealth::UnknownAccount) if is_retired => {
                let stream =
                    LostStream { lost_its_account: true, ..LostStream::new(key, &self.accounts, None) };
                self.record_loss(Some(key), stream, members.iter());
                self.orphans.forget(key);
                return false;
            }
            // Without a `HEALTHZ` reply, a deletion can never be confirmed, so report the stream as lost once
            // and then forget it.
            None if all_know && between(self.since_ns(key, true), self.now_ns) >= BROKEN_AFTER => {
                self.record_loss(Some(key), LostStream::new(key, &self.accounts, None), members.iter());
                self.orphans.forget(key);
                self.survivors.add_lost();
                return false;
            }
            Some(UnlistedStreamHealth::Assigned(_) | UnlistedStreamHealth::UnknownAccount) | None => {}
        }
        self.records.keep(key, &before.records);
        self.ahead.keep(key, &before.consumers_ahead);
        self.awaits_streams |= members.iter().any(|peer| self.snapshot.servers.contains_key(peer));
        self.add_unlisted(key.clone(), placement);
        true
    }

    /// Follows a stream of removed servers to the server that is assigned it, where it may fail to start. If there is
    /// none, as when its placement requires a removed server's tag, the replies are the same as after a deletion.
    fn add_stranded_stream(&mut self, key: &AssetKey, placement: &Placement) {
        let is_assigned = |peer: &&PeerId| {
            matches!(
                self.snapshot.health.get(&(key.clone(), **peer)),
                Some(UnlistedStreamHealth::Assigned(Some(_)))
            )
        };
        // A server whose meta layer is not current gives an error for any stream.
        let is_current = |peer: &&PeerId| self.snapshot.faults.meta_error(**peer).is_none();
        let members: BTreeSet<PeerId> =
            self.snapshot.servers.keys().filter(is_assigned).filter(is_current).copied().collect();
        if !members.is_empty() {
            self.add_unlisted(key.clone(), &Placement { members, ..Placement::default() });
        } else if placement.members.iter().all(|peer| self.refresh.before.continuity.has_given_up_all(peer)) {
            // The stream was deleted while its server was being retired.
        } else if between(self.since_ns(key, true), self.now_ns) < BROKEN_AFTER {
            let condition = AssetCondition { leaderless: true, ..AssetCondition::default() };
            self.place(key.clone(), placement.members.clone(), condition);
        } else {
            let stream = LostStream { lost_its_server: true, ..LostStream::new(key, &self.accounts, None) };
            self.record_loss(Some(key), stream, [].iter());
        }
    }

    pub(super) fn add_unlisted(&mut self, key: AssetKey, placement: &Placement) {
        let Placement { members, condition, .. } = placement;
        // A server that fails to list its assets must stay known to lack this one, or its next list would look like
        // a deletion.
        let mut flaws = condition.flaws.clone();
        flaws.retain(|_, state| [ReplicaState::Missing, ReplicaState::AccountDisabled].contains(state));
        let answering = members.iter().filter(|peer| self.snapshot.servers.contains_key(peer));
        flaws.extend(answering.map(|peer| (*peer, ReplicaState::Missing)));
        flaws.extend(self.disabled(&key, placement).map(|peer| (peer, ReplicaState::AccountDisabled)));
        let condition =
            AssetCondition { flaws, errors: BTreeMap::new(), leaderless: false, ..condition.clone() };
        self.place(key, members.clone(), condition);
    }

    /// Returns what `HEALTHZ` says about a stream. If its account has no JetStream, the replies about the account's
    /// other streams count too, and any that is still assigned decides.
    fn health_of(&self, key: &AssetKey, members: &BTreeSet<PeerId>) -> Option<&UnlistedStreamHealth> {
        let AssetSnapshot { servers, health, .. } = self.snapshot;
        let lacks_account = |peer| servers.get(peer).is_some_and(|server| server.lacks_account_of(key));
        members.iter().find_map(|peer| health.get(&(key.clone(), *peer))).or_else(|| {
            members.iter().any(lacks_account).then_some(())?;
            let of_account = health
                .iter()
                .filter(|((other, peer), _)| other.account == key.account && lacks_account(peer));
            of_account.map(|(_, it)| it).max_by_key(|it| **it != UnlistedStreamHealth::Unassigned)
        })
    }

    /// Returns the servers that stopped their replica of an unlisted asset when its account lost JetStream.
    fn disabled<'p>(
        &'p self,
        key: &'p AssetKey,
        placement: &'p Placement,
    ) -> impl Iterator<Item = PeerId> + 'p {
        placement.members.iter().copied().filter(|peer| {
            let Some(server) = self.snapshot.servers.get(peer).filter(|it| it.lacks_account_of(key)) else {
                return false;
            };
            match placement.condition.flaws.get(peer) {
                Some(ReplicaState::AccountDisabled) => true,
                Some(ReplicaState::Missing) => false,
                Some(_) | None => self.refresh.has_stayed(*peer, &server.run),
            }
        })
    }

    /// Returns the servers whose replica is listed again after its account had lost JetStream, but needs a restart to
    /// work. An R1 stream looks healthy then, so only a new message shows that it works.
    pub(super) fn still_disabled<'p>(
        &'p self,
        asset: &'p JudgedAsset<'_>,
        earlier: &'p Placement,
    ) -> impl Iterator<Item = PeerId> + 'p {
        let is_active =
            earlier.since_ns.is_some_and(|since_ns| between(since_ns, asset.active_ns) > CLOCK_MARGIN);
        let disabled =
            earlier.condition.flaws.iter().filter(|(_, state)| **state == ReplicaState::AccountDisabled);
        disabled.map(|(peer, _)| *peer).filter(move |peer| {
            let works =
                |state: ReplicaState| if asset.replicas.len() > 1 { state.votes() } else { is_active };
            asset.key.consumer.is_none()
                && self.refresh.stayed_until(self.snapshot, peer) == Some(true)
                && asset.replicas.get(peer).is_some_and(|own| !works(own.state))
        })
    }
}
