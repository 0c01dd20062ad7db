//! The faults, and what the watcher must report for each.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

use super::judge::Expected;
use super::layout::{CLUSTERS, EAST, Layout, SOUTH, WEST};
use super::system::System;
use crate::support::Random;

/// A fault duration that is long enough for all pages about a failed server to arrive.
const SHORT: Duration = Duration::from_secs(25);
/// A fault duration that is long enough for the servers to close a silent gateway connection, and for the
/// resulting alerts to arrive.
const LONG: Duration = Duration::from_secs(85);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    ClusterCrashes,
    ClusterSilent,
    ClusterPartitioned,
    LinkOfLeader,
    LinkOfFollowers,
    HostNearLeader,
    HostFarFromLeader,
    GatewayOfLeader,
    ShortPings,
    MajoritySilent,
    MajorityPartitioned,
    TwoOfThreeCrash,
    SecondHost,
    ServerPartitioned,
    PartialReturn,
    RollingRestart,
}

pub(super) const FAULTS: [(Fault, &str); 16] = [
    (Fault::ClusterCrashes, "cluster: crashes"),
    (Fault::ClusterSilent, "cluster: goes silent"),
    (Fault::ClusterPartitioned, "cluster: is partitioned"),
    (Fault::LinkOfLeader, "link: east to west, while east leads"),
    (Fault::LinkOfFollowers, "link: east to west, while south leads"),
    (Fault::HostNearLeader, "host: goes silent in the leader's cluster"),
    (Fault::HostFarFromLeader, "host: goes silent in another cluster"),
    (Fault::GatewayOfLeader, "host: goes silent while the leader sends through it"),
    (Fault::ShortPings, "host: goes silent in the leader's cluster, with pings every 5 s"),
    (Fault::MajoritySilent, "majority: goes silent, and returns"),
    (Fault::MajorityPartitioned, "majority: is partitioned, and returns"),
    (Fault::TwoOfThreeCrash, "lookalike: two of a cluster's three servers crash"),
    (Fault::SecondHost, "lookalike: a second host fails while bystanders are out"),
    (Fault::ServerPartitioned, "lookalike: a running server stays partitioned"),
    (Fault::PartialReturn, "lookalike: a cluster returns with one server missing"),
    (Fault::RollingRestart, "harmless: a rolling restart"),
];

impl Fault {
    /// Whether to test this fault on `layout`. The gateway link faults need three clusters, because with two,
    /// losing their link is the same as partitioning a cluster.
    pub(super) fn applies_to(self, layout: &Layout) -> bool {
        layout.clusters() > 2 || ![Self::LinkOfLeader, Self::LinkOfFollowers].contains(&self)
    }

    /// Returns what the fault adds to each server's configuration.
    pub(super) fn settings(self) -> &'static str {
        if self == Self::ShortPings { "ping_interval: \"5s\"\n" } else { "" }
    }

    /// Starts the watcher, injects the fault, and waits until it is time to repair the system.
    pub(super) async fn inject(
        self,
        system: &mut System<'_>,
        round: usize,
        random: &mut Random,
    ) -> io::Result<Expected> {
        // Unless the fault needs a particular leader, each cluster leads in turn.
        let leader = system
            .elect_in(match self {
                Self::LinkOfFollowers => SOUTH,
                Self::LinkOfLeader
                | Self::HostNearLeader
                | Self::HostFarFromLeader
                | Self::GatewayOfLeader
                | Self::ShortPings
                | Self::SecondHost
                | Self::ServerPartitioned => EAST,
                Self::ClusterCrashes
                | Self::ClusterSilent
                | Self::ClusterPartitioned
                | Self::MajoritySilent
                | Self::MajorityPartitioned
                | Self::TwoOfThreeCrash
                | Self::PartialReturn
                | Self::RollingRestart => round % system.layout.clusters(),
            })
            .await?;
        let mut injector = Injector { layout: system.layout, system, random, leader };
        let majority: &[usize] = if injector.layout.clusters() > 2 { &[WEST, SOUTH] } else { &[EAST] };
        match self {
            Self::ClusterCrashes => injector.lose_clusters(&[WEST], Loss::Crash).await,
            Self::ClusterSilent => injector.lose_clusters(&[WEST], Loss::Power).await,
            Self::ClusterPartitioned => injector.lose_clusters(&[WEST], Loss::Network).await,
            Self::LinkOfLeader | Self::LinkOfFollowers => injector.cut_link(round).await,
            Self::HostNearLeader | Self::ShortPings => {
                injector.lose_host(injector.busiest_follower(EAST).await?).await
            }
            Self::HostFarFromLeader => injector.lose_host(injector.busiest_follower(WEST).await?).await,
            Self::GatewayOfLeader => injector.lose_host(injector.gateway_of_leader(WEST).await?).await,
            Self::MajoritySilent => injector.lose_clusters(majority, Loss::Power).await,
            Self::MajorityPartitioned => injector.lose_clusters(majority, Loss::Network).await,
            Self::TwoOfThreeCrash => injector.crash_two_of_three().await,
            Self::SecondHost => injector.lose_second_host().await,
            Self::ServerPartitioned => injector.partition_server().await,
            Self::PartialReturn => injector.return_partly().await,
            Self::RollingRestart => injector.roll().await,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Crash,
    Power,
    Network,
}

struct Injector<'a, 'b> {
    system: &'a mut System<'b>,
    layout: &'b Layout,
    random: &'a mut Random,
    leader: usize,
}

impl Injector<'_, '_> {
    fn pick(&mut self, hosts: &[usize]) -> usize {
        hosts[self.random.below(hosts.len())]
    }

    /// Starts the watcher on a host that is not in `excluded`, waits until a random point between two polls,
    /// and returns the host.
    async fn watch_except(&mut self, excluded: &[usize]) -> io::Result<usize> {
        let host = self.pick(&self.layout.hosts_except(excluded));
        self.system.watch_from(host, Duration::from_millis(self.random.below(2_000) as u64)).await?;
        Ok(host)
    }

    /// Returns the follower in `cluster` that has the most inbound gateway connections.
    async fn busiest_follower(&self, cluster: usize) -> io::Result<usize> {
        let mut followers = Vec::new();
        for host in self.layout.hosts_in(cluster).into_iter().filter(|host| *host != self.leader) {
            followers.push((self.system.senders_through(host).await?.len(), host));
        }
        let busiest = followers.into_iter().max().map(|(_, host)| host);
        busiest.ok_or_else(|| io::Error::other("the cluster has no follower"))
    }

    /// Returns the host in `cluster` to which the meta leader has its outbound gateway connection.
    async fn gateway_of_leader(&self, cluster: usize) -> io::Result<usize> {
        for host in self.layout.hosts_in(cluster) {
            if self.system.senders_through(host).await?.contains(&self.leader) {
                return Ok(host);
            }
        }
        Err(io::Error::other("the leader has no gateway connection to the cluster"))
    }

    async fn lose_clusters(&mut self, clusters: &[usize], loss: Loss) -> io::Result<Expected> {
        let lost: Vec<usize> = clusters.iter().flat_map(|cluster| self.layout.hosts_in(*cluster)).collect();
        let others = self.layout.hosts_except(&lost);
        self.watch_except(&lost).await?;
        match loss {
            Loss::Crash => self.system.kill(&lost),
            Loss::Power => self.system.power_off(&lost).await?,
            Loss::Network => self.system.partition(&lost, &others).await?,
        }
        let loses_quorum = lost.len() > others.len();
        sleep(if loses_quorum { LONG } else { SHORT }).await;
        Ok(Expected {
            causes: vec![clusters.iter().map(|cluster| CLUSTERS[*cluster].to_owned()).collect()],
            offline: self.layout.names(&lost),
            loses_quorum,
            never: if loss == Loss::Network { vec!["Down:"] } else { Vec::new() },
            ..Expected::default()
        })
    }

    async fn cut_link(&mut self, round: usize) -> io::Result<Expected> {
        // Run the watcher in a different cluster each round, because its location determines what it sees.
        let watched_from = round % self.layout.clusters();
        self.watch_except(&self.layout.hosts_except(&self.layout.hosts_in(watched_from))).await?;
        self.system.partition(&self.layout.hosts_in(EAST), &self.layout.hosts_in(WEST)).await?;
        sleep(LONG).await;
        // To a watcher at one end of the broken link, the cluster at the other end appears to be down.
        let beyond: Vec<usize> = [EAST, WEST].into_iter().filter(|end| *end != watched_from).collect();
        Ok(Expected {
            causes: vec![beyond.iter().map(|end| CLUSTERS[*end].to_owned()).collect()],
            link_is_down: true,
            never: vec!["Down:"],
            ..Expected::default()
        })
    }

    async fn lose_host(&mut self, host: usize) -> io::Result<Expected> {
        let senders = self.system.senders_through(host).await?;
        let watcher = self.watch_except(&[host]).await?;
        self.system.note("gateway connections to the host come from", &senders);
        self.system.power_off(&[host]).await?;
        sleep(LONG).await;
        let mut expected = Expected::servers(self.layout.names(&[host]));
        // If both the leader and the watcher reached the cluster through the dead host, the whole cluster
        // appears to be down, so the alert may name the cluster instead.
        if senders.contains(&self.leader) && senders.contains(&watcher) {
            expected.causes.push(vec![CLUSTERS[self.layout.cluster_of(host)].to_owned()]);
        }
        Ok(expected)
    }

    async fn crash_two_of_three(&mut self) -> io::Result<Expected> {
        let lost = &self.layout.hosts_in(EAST)[..2];
        self.watch_except(lost).await?;
        self.system.kill(lost);
        sleep(SHORT).await;
        Ok(Expected {
            finally: Some("Down: ORDERS"),
            never: vec!["east is unreachable"],
            ..Expected::servers(self.layout.names(lost))
        })
    }

    async fn lose_second_host(&mut self) -> io::Result<Expected> {
        let first = self.busiest_follower(EAST).await?;
        let senders = self.system.senders_through(first).await?;
        // For the second failure, prefer a server whose gateway connection leads to the first failed host.
        // That is the hardest case, because the server will already have an alert that blames the first host.
        let second =
            self.pick(&if senders.is_empty() { self.layout.hosts_in(WEST) } else { senders.clone() });
        self.watch_except(&[first, second]).await?;
        self.system.note("gateway connections to the first host come from", &senders);
        self.system.power_off(&[first]).await?;
        sleep(Duration::from_secs(15)).await;
        self.system.power_off(&[second]).await?;
        sleep(LONG).await;
        Ok(Expected::servers(self.layout.names(&[first, second])))
    }

    /// Partitions one server from the other clusters. It keeps its routes, so it looks like a healthy server
    /// whose gateway connection leads to a dead host.
    async fn partition_server(&mut self) -> io::Result<Expected> {
        let west = self.layout.hosts_in(WEST);
        // Avoid the server through which the meta leader reaches west. Otherwise west could elect a new
        // leader, which would still reach the partitioned server over a route.
        let gateway = self.gateway_of_leader(WEST).await?;
        let host = self.pick(&west.iter().copied().filter(|host| *host != gateway).collect::<Vec<_>>());
        self.watch_except(&[host]).await?;
        self.system.partition(&[host], &self.layout.hosts_except(&west)).await?;
        sleep(LONG).await;
        Ok(Expected::servers(self.layout.names(&[host])))
    }

    async fn return_partly(&mut self) -> io::Result<Expected> {
        let expected = self.lose_clusters(&[WEST], Loss::Power).await?;
        let missing = self.pick(&self.layout.hosts_in(WEST));
        self.system.repair_except(&[missing]).await?;
        sleep(LONG).await;
        Ok(Expected { causes: expected.causes, ..Expected::servers(self.layout.names(&[missing])) })
    }

    async fn roll(&mut self) -> io::Result<Expected> {
        self.watch_except(&[]).await?;
        for host in self.layout.hosts() {
            self.system.restart(host).await?;
        }
        Ok(Expected::default())
    }
}
