//! The gateways that are missing between running clusters. A cluster never forwards a message from one
//! gateway to another, so each pair of clusters needs its own connections in both directions.
//!
//! `STATSZ` lists a cluster under `gateways` only while the server has an outbound connection to it
//! (nats-server 2.10 to 2.15, `server/events.go`, `sendStatsUpdate`). Single servers lose that connection
//! whenever the server at its other end restarts, so only whole clusters are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::view::{Answer, PeerView, Streak};
use crate::observe::wire::Statsz;

/// A gateway is missing after this long. A server reconnects after 1.1 s, plus 1 s for each address that
/// doesn't respond (`server/gateway.go`, `reconnectGateway`).
const MISSING_MIN: Duration = Duration::from_secs(5);
/// How long the servers may take to reconnect to a cluster that was away. With `connect_backoff`, they wait
/// up to 30 s between attempts.
const RECONNECT_MAX: Duration = Duration::from_secs(35);

/// Tracks the pairs of clusters that have no gateway connection. The two names of each pair are sorted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gateways {
    outages: BTreeMap<[Name; 2], GatewayOutage>,
    /// The pairs of clusters that needed a gateway in the last epoch. They are remembered because all
    /// gateways to a crashed cluster close at once, after which no reply shows that it belongs to the
    /// supercluster.
    pairs: Vec<[Name; 2]>,
    /// The clusters from which no peer responded, although a peer listed a gateway to them.
    connected_but_silent: BTreeSet<Name>,
    /// Whether we saw a missing gateway come back.
    recovered: bool,
}

#[derive(Clone, Debug)]
enum GatewayOutage {
    /// One of the clusters was down as of this time, which explains the missing gateway.
    Away(Stamp),
    /// Both clusters run, and their servers may still reconnect.
    New(Streak),
    /// Confirmed missing. Cleared when each cluster lists the other, or either leaves the group.
    Lasting(MissingGateway),
}

#[derive(Clone, Debug)]
pub(crate) struct MissingGateway {
    pub(crate) since: Stamp,
    /// The directions in which the gateway was last seen to be missing, as source and destination.
    pub(crate) directions: Vec<[Name; 2]>,
}

impl Gateways {
    pub(crate) fn missing(&self) -> impl Iterator<Item = (&[Name; 2], &MissingGateway)> {
        self.outages.iter().filter_map(|(ends, outage)| match outage {
            GatewayOutage::Away(_) | GatewayOutage::New(_) => None,
            GatewayOutage::Lasting(missing) => Some((ends, missing)),
        })
    }

    /// Whether a gateway was recently absent, but is not yet confirmed missing.
    pub(crate) fn is_uncertain(&self, now: Stamp) -> bool {
        self.outages.values().any(|outage| match outage {
            GatewayOutage::New(streak) => now.since(streak.until) < MISSING_MIN,
            GatewayOutage::Away(_) | GatewayOutage::Lasting(_) => false,
        })
    }

    /// Whether a gateway is absent for a reason other than a cluster being down.
    pub(super) fn has_missing_connections(&self) -> bool {
        self.outages.values().any(|outage| match outage {
            GatewayOutage::New(_) | GatewayOutage::Lasting(_) => true,
            GatewayOutage::Away(_) => false,
        })
    }

    /// Whether gateways join any clusters of the group.
    pub(crate) fn exist(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// Whether a peer has a gateway connection to `cluster`, although no peer in `cluster` responds. An empty
    /// name matches any cluster.
    pub(in crate::observe::view) fn is_connected_but_silent(&self, cluster: &Name) -> bool {
        self.connected_but_silent.iter().any(|name| cluster.is_empty() || name == cluster)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.outages.is_empty()
    }

    pub(super) fn has_recovered(&self) -> bool {
        self.recovered && self.is_complete()
    }

    pub(super) fn after_gap(&mut self) {
        self.recovered = false;
        self.outages.retain(|_, outage| match outage {
            GatewayOutage::Away(_) | GatewayOutage::Lasting(_) => true,
            GatewayOutage::New(_) => false,
        });
    }

    pub(super) fn update(
        &mut self,
        members: &[&PeerView],
        reports: &BTreeMap<PeerId, &Statsz>,
        epoch: &EpochData,
    ) {
        let clusters = Clusters::new(members, reports);
        let is_silent =
            |name: &&Name| !clusters.listed.contains_key(name) && !clusters.partial.contains(name);
        self.connected_but_silent =
            clusters.listed.values().flatten().copied().filter(is_silent).cloned().collect();
        let before = std::mem::replace(&mut self.pairs, clusters.pairs());
        let pairs: BTreeSet<[Name; 2]> =
            self.outages.keys().chain(&self.pairs).cloned().chain(before).collect();
        for ends in pairs {
            let [one, other] = &ends;
            let listed =
                [[one, other], [other, one]].map(|[from, to]| ([from, to], clusters.lists(from, to)));
            let is_complete = listed.iter().all(|(_, is_listed)| *is_listed == Some(true));
            let lacking = listed.iter().filter(|(_, is_listed)| *is_listed == Some(false));
            let directions: Vec<[Name; 2]> = lacking.map(|(ends, _)| ends.map(Name::clone)).collect();
            let both_run = ends.iter().all(|end| clusters.running.contains(end));
            let observe = |before: Option<Streak>, directions| {
                let streak = Streak::again(before, epoch);
                if epoch.opened.since(streak.since) >= MISSING_MIN {
                    GatewayOutage::Lasting(MissingGateway { since: streak.since, directions })
                } else {
                    GatewayOutage::New(streak)
                }
            };
            let outage = match self.outages.remove(&ends) {
                _ if !ends.iter().all(|end| clusters.may_have_members(end)) => None,
                Some(GatewayOutage::Lasting(_)) if is_complete => {
                    self.recovered = true;
                    None
                }
                _ if is_complete => None,
                Some(GatewayOutage::New(_)) if directions.is_empty() => None,
                before if directions.is_empty() => before,
                Some(GatewayOutage::Lasting(missing)) => {
                    Some(GatewayOutage::Lasting(MissingGateway { directions, ..missing }))
                }
                _ if !both_run => Some(GatewayOutage::Away(epoch.closed)),
                Some(GatewayOutage::Away(at)) if epoch.opened.since(at) < RECONNECT_MAX => {
                    Some(GatewayOutage::Away(at))
                }
                Some(GatewayOutage::New(streak)) => Some(observe(Some(streak), directions)),
                Some(GatewayOutage::Away(_)) | None => Some(observe(None, directions)),
            };
            self.outages.extend(outage.map(|outage| (ends, outage)));
        }
    }
}

/// The state of a group's clusters in one epoch.
#[derive(Default)]
struct Clusters<'a> {
    /// The clusters of the peers, as far as they are known.
    known: BTreeSet<&'a Name>,
    /// Whether the cluster of some peer is unknown, because it has never responded.
    has_unplaced: bool,
    running: BTreeSet<&'a Name>,
    /// The clusters to which the peers of each cluster list a gateway.
    listed: BTreeMap<&'a Name, BTreeSet<&'a Name>>,
    /// The clusters with a peer that responds, but whose list of gateways is absent or incomplete.
    partial: BTreeSet<&'a Name>,
}

impl<'a> Clusters<'a> {
    fn new(members: &[&'a PeerView], reports: &BTreeMap<PeerId, &'a Statsz>) -> Self {
        let mut clusters = Self::default();
        let (unplaced, placed): (Vec<&PeerView>, Vec<_>) =
            members.iter().partition(|peer| peer.cluster.is_empty());
        for peer in placed {
            let report = reports.get(&peer.id);
            clusters.known.insert(&peer.cluster);
            clusters.running.extend(peer.is_alive().then_some(&peer.cluster));
            if let Some(report) = report {
                clusters.listed.entry(&peer.cluster).or_default().extend(&report.gateways);
            }
            if report.map_or(peer.answer != Answer::None, |report| report.unreadable_gateways > 0) {
                clusters.partial.insert(&peer.cluster);
            }
        }
        clusters.has_unplaced = !unplaced.is_empty();
        // Peers behind a broken gateway never respond to us, so we don't know their cluster. If the leader
        // still hears from such a peer, assume that the unidentified clusters in the gateway lists are
        // running.
        if unplaced.into_iter().any(PeerView::is_alive) {
            let others = clusters.listed.values().flatten().filter(|name| !clusters.known.contains(*name));
            clusters.running.extend(others);
        }
        clusters
    }

    fn may_have_members(&self, cluster: &Name) -> bool {
        self.has_unplaced || self.known.contains(cluster)
    }

    /// Whether any peer of `from` lists a gateway to `to`; `None` if that is unknown, because `STATSZ`
    /// replies are absent or incomplete.
    fn lists(&self, from: &Name, to: &Name) -> Option<bool> {
        let is_listed = self.listed.get(from)?.contains(to);
        (is_listed || !self.partial.contains(from)).then_some(is_listed)
    }

    /// Returns the pairs of clusters that should have a gateway, which is every pair within a supercluster.
    /// Sharing a meta group is not enough, because a leaf node can join its hub's group without a gateway.
    fn pairs(&self) -> Vec<[Name; 2]> {
        let mut superclusters: Vec<BTreeSet<&Name>> = Vec::new();
        for (from, listed) in &self.listed {
            let mut joined: BTreeSet<&Name> = listed.iter().copied().chain([*from]).collect();
            let touching: Vec<_> = superclusters.extract_if(.., |it| !it.is_disjoint(&joined)).collect();
            joined.extend(touching.into_iter().flatten());
            superclusters.push(joined);
        }
        let mut pairs = Vec::new();
        for mut names in superclusters {
            names.retain(|name| self.known.contains(name) || self.running.contains(name));
            // A missing gateway is visible only if at least one of its two clusters has sent a `STATSZ`
            // reply.
            for from in names.iter().filter(|name| self.listed.contains_key(*name)) {
                let others = names.iter().filter(|to| *to != from);
                pairs.extend(others.map(|to| [from.min(to), from.max(to)].map(|name| (*name).clone())));
            }
        }
        pairs
    }
}
