//! The faults, and what each one takes down.

use std::time::{Duration, Instant};
use std::{fmt, io};

use tokio::time::sleep;

use super::judge::{Down, Expected, Outage, PAGE_WITHIN};
use super::system::{Program, System};
use super::topology::{Link, Site, Topology};

/// How long most faults last.
const OUTAGE: Duration = Duration::from_secs(65);
/// An outage that is long enough for the servers to close a silent route or gateway, and to reveal whether a
/// restarted watcher drops an open alert.
const LONG_OUTAGE: Duration = Duration::from_secs(90);
const SHORT_DROP: Duration = Duration::from_secs(15);
/// How long into the outage the watchers restart. By then, a page about the unreachable site is open, and the
/// restarted watchers must keep it open.
const WATCHERS_RESTART_AFTER: Duration = Duration::from_secs(45);

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// One of the site's peers crashes.
    PeerCrash(&'static Site),
    SiteCrash(&'static Site),
    /// The site's peers crash, and its servers without JetStream keep running.
    JetStreamCrash(&'static Site),
    /// All packets to and from the topology's last site are dropped for this long. With only one site, a peer
    /// is partitioned instead.
    LinkDrop(Duration),
    /// The server with the most inbound gateway and leaf node connections freezes.
    Freeze,
    RollingRestart,
    /// All watchers restart at once while the site's peers are down.
    WatcherRestart(&'static Site),
    /// Every host loses power, and all but this site come back, so no watcher saw the site fail.
    PowerCut(&'static Site),
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PeerCrash(_) => write!(out, "crash-peer"),
            Self::SiteCrash(site) => write!(out, "crash-{}", site.name),
            Self::JetStreamCrash(_) => write!(out, "crash-jetstream"),
            Self::LinkDrop(time) => write!(out, "drop-{}s", time.as_secs()),
            Self::Freeze => write!(out, "freeze"),
            Self::RollingRestart => write!(out, "rolling-restart"),
            Self::WatcherRestart(_) => write!(out, "watcher-restart"),
            Self::PowerCut(_) => write!(out, "power-cut"),
        }
    }
}

impl Fault {
    pub(super) fn all_for(topology: &Topology) -> Vec<Self> {
        let last = topology.sites_with_peers().next_back().expect("every topology has a meta group");
        let mut faults = vec![Self::PeerCrash(last)];
        faults.extend(topology.sites.iter().map(Self::SiteCrash));
        faults.extend(last.is_mixed().then_some(Self::JetStreamCrash(last)));
        faults.extend([SHORT_DROP, LONG_OUTAGE].map(Self::LinkDrop));
        faults.extend([Self::Freeze, Self::RollingRestart, Self::WatcherRestart(last)]);
        faults.extend((topology.sites_with_peers().count() > 1).then_some(Self::PowerCut(last)));
        faults
    }

    pub(super) async fn inject(self, system: &mut System<'_>) -> io::Result<Outage> {
        let (topology, began) = (system.topology, Instant::now());
        system.receivers.note(&format!("fault: {self}"));
        let (lasts, expected) = match self {
            Self::PeerCrash(site) => {
                let host = topology.peers_in(site)[0];
                system.kill(&[Program::Server], &[host]).await?;
                (OUTAGE, Expected::Pages(vec![Down::Peer(host)]))
            }
            Self::SiteCrash(site) => (OUTAGE, crash(system, site, &topology.hosts_in(site)).await?),
            Self::JetStreamCrash(site) => (OUTAGE, crash(system, site, &topology.peers_in(site)).await?),
            Self::LinkDrop(lasts) => (lasts, drop_link(system, lasts).await?),
            Self::Freeze => return freeze(system).await,
            Self::RollingRestart => {
                for host in topology.hosts() {
                    system.restart_server(host).await?;
                }
                (Duration::ZERO, Expected::NoPage)
            }
            Self::WatcherRestart(site) => {
                let expected = crash(system, site, &topology.peers_in(site)).await?;
                sleep(WATCHERS_RESTART_AFTER).await;
                system.restart_watchers().await?;
                (LONG_OUTAGE, expected)
            }
            Self::PowerCut(site) => {
                system.kill(&Program::ALL, &topology.hosts()).await?;
                system.boot(&Program::ALL, &topology.hosts_except(&topology.hosts_in(site)))?;
                (OUTAGE, Expected::Pages(vec![Down::Site(site)]))
            }
        };
        Ok(Outage { began, lasts, expected })
    }
}

/// Kills all programs on `hosts`. If that would leave no forwarder to send a page, it kills only the servers.
async fn crash(system: &mut System<'_>, site: &'static Site, hosts: &[usize]) -> io::Result<Expected> {
    if system.topology.watchers() == hosts {
        system.kill(&[Program::Server], hosts).await?;
        return Ok(Expected::Pages(vec![Down::AllKnownServers]));
    }
    system.kill(&Program::ALL, hosts).await?;
    Ok(if site.peers() > 0 { Expected::Pages(vec![Down::Site(site)]) } else { Expected::NoPage })
}

async fn drop_link(system: &System<'_>, lasts: Duration) -> io::Result<Expected> {
    let topology = system.topology;
    let site = &topology.sites[topology.sites.len() - 1];
    let (hosts, down) = match site.link {
        Link::Root => (vec![1], Down::Peer(1)),
        Link::Gateway | Link::LeafDomain | Link::ExtendingLeaf => (topology.hosts_in(site), Down::Site(site)),
    };
    system.partition(&hosts).await?;
    Ok(if lasts > PAGE_WITHIN && site.peers() > 0 {
        Expected::Pages(vec![down])
    } else if site.link == Link::LeafDomain || site.peers() == 0 {
        Expected::NoPage
    } else {
        // A page is allowed but not required, because peers may briefly go offline or become unreachable for
        // the watchers.
        Expected::Pages(Vec::new())
    })
}

async fn freeze(system: &System<'_>) -> io::Result<Outage> {
    let (topology, host) = (system.topology, system.link_carrier().await?);
    system.signal(Program::Server, host, "STOP").await?;
    let began = Instant::now();
    let is_extended = topology.sites.iter().any(|site| site.link == Link::ExtendingLeaf);
    let peer = if is_extended { Down::HubPeer(host) } else { Down::Peer(host) };
    let mut down = Vec::from_iter(topology.peers_in(topology.root()).contains(&host).then_some(peer));
    // A leaf domain is unreachable until its servers fail over from the frozen server, so check whether they
    // have.
    sleep(PAGE_WITHIN - Duration::from_secs(3)).await;
    let reachable = system.reachable_from(topology.hosts_except(&[host])[0]).await?;
    let domains = topology.sites_with_peers().filter(|site| site.link == Link::LeafDomain);
    let dark = domains.filter(|site| topology.hosts_in(site).iter().all(|host| !reachable.contains(host)));
    down.extend(dark.map(Down::Site));
    Ok(Outage { began, lasts: OUTAGE, expected: Expected::Pages(down) })
}
