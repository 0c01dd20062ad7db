//! What a stop means for each stream and consumer.

use std::collections::BTreeSet;

use serde::Serialize;

use super::{Case, Quorum, REPLICATED, Ruling, Safety, Stop};
use crate::decide::asset_words::{counted, membership_in_words, replica_in_words};
use crate::decide::impact::AffectedAsset;
use crate::name::{PeerId, printable};
use crate::observe::census::{AssetKey, Census, Health, Raftz, Target};
use crate::observe::replication::{self, Change, JudgedAsset, JudgedReplica, ReplicaState, quorum};

/// For how many missing replicas the servers are asked why.
const EXPLAINED_MAX: usize = 20;

/// What would be left of a stream or a consumer.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AssetQuorum {
    #[serde(flatten)]
    pub(crate) asset: AffectedAsset,
    #[serde(flatten)]
    pub(crate) quorum: Quorum,
    /// Whether it is a stream in memory of which no whole copy would be left.
    pub(crate) loses_messages: bool,
    /// Whether it has a fault that waiting is unlikely to mend.
    pub(crate) broken: bool,
}

/// The list of the ruling in which an asset belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    Blocking,
    Changing,
    Interrupted,
}

/// Returns the first streams that an answering server has not created, each with that server and with whether it
/// is replicated.
pub(crate) fn unexplained(
    [earlier, later]: &[Census; 2],
    targets: &[Target],
) -> Vec<(Target, AssetKey, bool)> {
    let streams =
        replication::judge(earlier, later).filter(|it| it.key.consumer.is_none() && it.change.is_none());
    let missing = streams.flat_map(|stream| {
        let lacks = |it: &&Target| {
            stream.replicas.get(&it.peer).is_some_and(|own| own.state == ReplicaState::Missing)
        };
        targets
            .iter()
            .filter(lacks)
            .map(|target| (target.clone(), stream.key.clone(), true))
            .collect::<Vec<_>>()
    });
    missing.take(EXPLAINED_MAX).collect()
}

/// Adds the assets of one meta group to a ruling.
pub(super) fn judge(stop: &Stop, case: &Case<'_>, ruling: &mut Ruling) {
    let mut is_uncounted = false;
    for asset in replication::judge(case.earlier, case.later) {
        let left = Left::of(&asset, &case.stopping);
        let is_ignored = is_ignored(stop, asset.key, case.earlier);
        let list = match left.list(stop) {
            Some(List::Blocking | List::Changing) if is_ignored => &mut ruling.ignored,
            Some(List::Blocking) => &mut ruling.blocking,
            Some(List::Changing) => &mut ruling.changing,
            Some(List::Interrupted) => &mut ruling.interrupted,
            None => {
                let counts = left.is_touched && !is_ignored && asset.change.is_none();
                is_uncounted |= counts && asset.uncounted == Raftz::Needed;
                ruling.voters_unchecked |= counts && asset.uncounted == Raftz::Absent;
                continue;
            }
        };
        list.push(left.describe(case));
    }
    // More voters cannot make a refusal wrong.
    if is_uncounted && ruling.safety() != Safety::Unsafe {
        let why = case.earlier.raftz_failure.as_deref().unwrap_or("no server has listed its Raft groups");
        ruling.unknown.push(format!("the voters of the streams cannot be counted; {why}"));
    }
}

fn is_ignored(stop: &Stop, key: &AssetKey, census: &Census) -> bool {
    let accounts = [&*key.account].into_iter().chain(census.accounts.get(&key.account).map(String::as_str));
    let mut rests =
        accounts.flat_map(|account| stop.ignore.iter().filter_map(move |it| it.strip_prefix(account)));
    rests.any(|rest| rest.is_empty() || rest.strip_prefix('/') == Some(&key.stream))
}

/// An asset without the servers that stop.
struct Left<'a> {
    asset: &'a JudgedAsset<'a>,
    staying: Vec<(PeerId, JudgedReplica)>,
    is_touched: bool,
    /// How many replicas it should have.
    size: usize,
    in_sync: usize,
    needed: usize,
    loses_messages: bool,
    /// Whether only a replica with holes stays, which may then be elected.
    takes_the_only_whole: bool,
}

impl<'a> Left<'a> {
    fn of(asset: &'a JudgedAsset<'a>, stopping: &BTreeSet<PeerId>) -> Self {
        let (going, staying): (Vec<_>, Vec<_>) = asset
            .replicas
            .iter()
            .map(|(peer, own)| (*peer, *own))
            .partition(|(peer, _)| stopping.contains(peer));
        let size = asset.replicas.len().max(asset.configured);
        let states = || staying.iter().map(|(_, own)| own.state);
        let is_whole = |state| matches!(state, ReplicaState::InSync | ReplicaState::Leaderless);
        let has_copy = states().any(is_whole);
        // A copy that is still empty can go: that may be the cure.
        let holds_some = going.iter().any(|(_, own)| own.sequence > 0 || own.state == ReplicaState::InSync);
        // A consumer that outlives the sequence of its stream skips the messages that reuse it.
        let is_at_stake = asset.has_messages || (asset.sequence > 0 && !staying.is_empty());
        let takes_the_only_whole = !has_copy
            && states().any(|state| state == ReplicaState::Holes)
            && going.iter().any(|(_, own)| is_whole(own.state));
        Self {
            asset,
            is_touched: !going.is_empty(),
            size,
            in_sync: states().filter(|state| *state == ReplicaState::InSync).count(),
            needed: quorum(size.max(asset.voters)),
            loses_messages: asset.in_memory && is_at_stake && holds_some && !has_copy,
            takes_the_only_whole,
            staying,
        }
    }

    fn list(&self, stop: &Stop) -> Option<List> {
        let Self { asset, is_touched, size, .. } = *self;
        let is_changing = match asset.change {
            // Its client deletes it.
            Some(Change::Deleted) if asset.key.consumer.is_some() => return None,
            // The members that were asked first could not report it, and it has nothing to lose yet.
            Some(Change::Created) if asset.sequence == 0 && size >= REPLICATED => return None,
            Some(Change::Created) => asset.sequence > 0,
            Some(Change::Members | Change::Deleted) => true,
            None => false,
        };
        if size >= REPLICATED && !is_changing {
            return (self.in_sync < self.needed).then_some(List::Blocking);
        }
        // The loss of a stream whose every replica is told to stop is the caller's choice.
        let must_keep = stop.keep_messages || asset.replicas.len() - self.staying.len() < size;
        let may_be_in_memory =
            (asset.in_memory && asset.has_messages) || asset.change == Some(Change::Created);
        is_touched.then_some(if size >= REPLICATED {
            List::Changing
        } else if stop.strict || self.takes_the_only_whole || (self.loses_messages && must_keep) {
            List::Blocking
        } else if is_changing && may_be_in_memory && must_keep {
            List::Changing
        } else {
            List::Interrupted
        })
    }

    fn describe(&self, case: &Case<'_>) -> AssetQuorum {
        let Self { asset, size, in_sync, needed, loses_messages, .. } = *self;
        let members = asset.replicas.len();
        let flawed = self.staying.iter().filter(|(_, own)| own.state != ReplicaState::InSync);
        let because: BTreeSet<String> = flawed.map(|(peer, own)| self.why(case, *peer, own)).collect();
        let membership = membership_in_words(members, size - members, asset.voters - members);
        let because = because.into_iter().chain(membership).collect();
        let online = asset.members(|state| state != ReplicaState::Offline).count();
        AssetQuorum {
            asset: AffectedAsset::new(asset.key, &case.earlier.accounts, size, online),
            quorum: Quorum { group: case.group.key.clone(), in_sync, needed, because },
            loses_messages,
            broken: replication::Condition::of(asset).is_broken(),
        }
    }

    fn why(&self, case: &Case<'_>, peer: PeerId, own: &JudgedReplica) -> String {
        let (name, key) = (case.group.label_of(peer), self.asset.key);
        let words = replica_in_words(&name, own.state);
        let accounts = case.later.servers.get(&peer).and_then(|server| server.accounts.as_ref());
        match (own.state, case.later.health.get(&(key.clone(), peer))) {
            (ReplicaState::Behind, _) => {
                format!("{name} is at sequence {} of {}", own.sequence, self.asset.target)
            }
            (ReplicaState::Holes, _) => {
                format!("{name} lacks {} that another replica has", counted(own.lacks, "message"))
            }
            (ReplicaState::Missing, health) => {
                let is_off = accounts.is_some_and(|accounts| !accounts.contains(&key.account));
                let off = is_off
                    .then(|| format!(", and runs no JetStream for account {}", printable(&key.account)));
                let said = match health {
                    Some(Health::Assigned(Some(error))) => format!(" (HEALTHZ: {error})"),
                    _ => String::new(),
                };
                format!("{words}{}{said}", off.unwrap_or_default())
            }
            _ => words,
        }
    }
}
