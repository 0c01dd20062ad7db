//! Causes outages by dropping packets, and checks which pages reach the receivers. Each injected fault is one
//! trial.
//!
//! Each host is a network namespace with a server and a watcher, and two hosts also run a forwarder. Dropped
//! packets stall a TCP connection, which delivers its buffered data after the partition heals. A proxy that
//! closes connections could not reproduce that.

mod client;
pub(crate) mod hosts;
pub(crate) mod receivers;
pub(crate) mod site;
pub(crate) mod supercluster;
pub(crate) mod topologies;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::figures::{Samples, print_line, progress};
use crate::support::Random;
use hosts::{OUTSIDE, Rule};
use receivers::{PAGERS, Page};
use site::{FORWARDERS, Site, TRIES};

/// The minimum duration of a partition, and the maximum random time that is added to it.
const LASTS: [Duration; 2] = [Duration::from_secs(18), Duration::from_secs(10)];
/// How long a partition between two hosts lasts. It ends before the servers would close their stalled route,
/// which takes a minute.
const PAIR_LASTS: Duration = Duration::from_secs(40);
/// The time within which a receiver must have an open page, once that receiver is reachable again.
const OPENS_WITHIN: Duration = Duration::from_secs(15);
/// How long a host stays connected between two consecutive partitions.
const BACK_FOR: Duration = Duration::from_secs(3);
/// The pause between two faults. It lets the watchers' flap window pass and Alertmanager drop its alert
/// groups, so that one fault doesn't affect the timing of the next. `bench alertmanagers` measures faults
/// that recur sooner.
const REST: Duration = Duration::from_secs(120);
/// The maximum number of pages for one outage: one from each side of the partition.
const PAGES_MAX: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Partitioned,
    PartitionedFromPagerToo,
    Dead,
    ReceivesNothing,
    SendsNothing,
    FullPartition,
    TwoFollowers,
    LeaderAndFollower,
    Blip,
    Loss,
    DeadWhilePagersAreAway,
    PartitionedTwice,
    PartitionedAndReplaced,
}

const FAULTS: [(Fault, &str); 13] = [
    (Fault::Partitioned, "lost host: cut off, reaches the pager"),
    (Fault::PartitionedFromPagerToo, "lost host: cut off from the pager too"),
    (Fault::Dead, "lost host: dead"),
    (Fault::ReceivesNothing, "lost host: receives nothing"),
    (Fault::SendsNothing, "lost host: sends nothing"),
    (Fault::FullPartition, "full split"),
    (Fault::TwoFollowers, "pair: two followers"),
    (Fault::LeaderAndFollower, "pair: the leader and a follower"),
    (Fault::Blip, "harmless: a blip of 1 s"),
    (Fault::Loss, "harmless: 25 % loss"),
    (Fault::DeadWhilePagersAreAway, "overlap: a host dies while the pagers are away; from their return"),
    (Fault::PartitionedTwice, "overlap: a host returns, and is cut off again"),
    (Fault::PartitionedAndReplaced, "overlap: a host is cut off, and replaced without its state"),
];

/// The notification that a fault must cause.
enum Expected {
    /// A page about this host.
    Offline(usize),
    /// A page about the lost quorum.
    QuorumLost,
    /// A warning (META_104) about the broken route between two followers.
    RouteMissing,
    /// A page is allowed but not required, because the servers may elect another leader, or either of these
    /// two hosts may drop out.
    EitherOf([usize; 2]),
    Nothing,
}

/// What to measure.
pub(crate) struct Plan<'a> {
    pub(crate) sizes: &'a [usize],
    pub(crate) rounds: usize,
    pub(crate) seed: u64,
    /// Comma-separated filters. A fault runs only if its name contains one of them.
    pub(crate) fault: &'a str,
    pub(crate) version: Option<&'a str>,
    /// A directory for the logs and for every request to the receivers.
    pub(crate) record: Option<&'a Path>,
}

/// The results of one kind of fault.
#[derive(Default)]
struct Tally {
    trials: usize,
    seconds: Samples,
    most_pages: usize,
    missed: usize,
    too_many: usize,
    wrong: usize,
    /// Trials that paged after the partition healed. This is not a failure, because suppressing such a page
    /// could lose a real one.
    after_heal: usize,
    left_open: usize,
}

impl Tally {
    fn failures(&self) -> usize {
        self.missed + self.too_many + self.wrong + self.left_open
    }
}

/// Injects the faults in a random order, prints a table, and fails if any was reported wrongly.
pub(crate) async fn run(plan: &Plan<'_>) -> io::Result<()> {
    let server = crate::cluster::binary::nats_server(plan.version)?;
    if !hosts::is_isolated()? {
        return hosts::run_isolated().await;
    }
    if plan.sizes.iter().any(|size| !(3..=9).contains(size)) {
        return Err(io::Error::other("a system has 3 to 9 hosts"));
    }
    let (mut tallies, mut lost_tries) = (BTreeMap::<usize, Tally>::new(), Vec::new());
    for &size in plan.sizes {
        let mut random = Random::new(plan.seed ^ size as u64);
        let mut site = Site::start(size, &server, plan.record).await?;
        let is_wanted = |kind: &usize| plan.fault.split(',').any(|text| FAULTS[*kind].1.contains(text));
        let mut kinds: Vec<usize> = (0..FAULTS.len()).filter(is_wanted).collect();
        for _ in 0..plan.rounds {
            random.shuffle(&mut kinds);
            for &kind in &kinds {
                trial(&mut site, FAULTS[kind], &mut random, tallies.entry(kind).or_default()).await?;
            }
        }
        lost_tries.append(&mut site.lost_tries);
    }
    print_line(
        "| fault | trials | median | longest | most pages | missed | healthy called offline | after the heal | left open |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|---|")?;
    for (kind, tally) in &tallies {
        let Tally { trials, seconds, most_pages, missed, wrong, after_heal, left_open, .. } = tally;
        let times = match seconds.count() {
            0 => "| ".to_owned(),
            _ => format!("{:.1} s | {:.1} s", seconds.median(), seconds.max()),
        };
        let name = FAULTS[*kind].1;
        print_line(&format!(
            "| {name} | {trials} | {times} | {most_pages} | {missed} | {wrong} | {after_heal} | {left_open} |"
        ))?;
    }
    let [all, first, every] =
        [0, 1, TRIES].map(|least| lost_tries.iter().filter(|lost| **lost >= least).count());
    print_line(&format!(
        "Of {all} requests on the healthy side, {first} lost their first try, and {every} all {TRIES}."
    ))?;
    match tallies.values().map(Tally::failures).sum() {
        0 => Ok(()),
        failures => Err(io::Error::other(format!("{failures} wrong results"))),
    }
}

/// Returns the firewall rules that cause the fault, and the expected notification.
fn choose(fault: Fault, size: usize, leader: usize, random: &mut Random) -> (Vec<Rule>, Expected) {
    let mut followers: Vec<usize> = (1..=size).filter(|host| *host != leader).collect();
    random.shuffle(&mut followers);
    // The isolated host can page only if it has a forwarder.
    let has_forwarder = matches!(
        fault,
        Fault::Partitioned
            | Fault::PartitionedFromPagerToo
            | Fault::PartitionedTwice
            | Fault::PartitionedAndReplaced
    );
    let host = 1 + random.below(if has_forwarder { FORWARDERS } else { size });
    let others = move |host| (1..=size).filter(move |other| *other != host);
    let both_ways = |one, other| [Rule::all(one, other), Rule::all(other, one)];
    let around = || others(host).flat_map(|other| both_ways(host, other));
    let lost = Expected::Offline(host);
    match fault {
        Fault::Partitioned | Fault::PartitionedTwice | Fault::PartitionedAndReplaced => {
            (around().collect(), lost)
        }
        Fault::DeadWhilePagersAreAway => {
            (around().chain((1..=size).map(|host| Rule::all(host, OUTSIDE))).collect(), lost)
        }
        Fault::PartitionedFromPagerToo | Fault::Dead => {
            (around().chain(both_ways(host, OUTSIDE)).collect(), lost)
        }
        Fault::ReceivesNothing => (others(host).map(|other| Rule::all(other, host)).collect(), lost),
        Fault::SendsNothing => (others(host).map(|other| Rule::all(host, other)).collect(), lost),
        Fault::FullPartition => {
            let rules = (1..=size).flat_map(|from| others(from).map(move |to| Rule::all(from, to)));
            (rules.collect(), Expected::QuorumLost)
        }
        Fault::TwoFollowers => (both_ways(followers[0], followers[1]).into(), Expected::RouteMissing),
        Fault::LeaderAndFollower => {
            (both_ways(leader, followers[0]).into(), Expected::EitherOf([leader, followers[0]]))
        }
        Fault::Blip => (around().collect(), Expected::Nothing),
        Fault::Loss => {
            let rules = others(host).map(|from| Rule { from, to: host, percent: 25 });
            (rules.collect(), Expected::Nothing)
        }
    }
}

async fn trial(
    site: &mut Site,
    (fault, name): (Fault, &str),
    random: &mut Random,
    tally: &mut Tally,
) -> io::Result<()> {
    let leader = site.leader().await?;
    let (rules, expected) = choose(fault, site.size(), leader, random);
    let lasts = match expected {
        Expected::RouteMissing | Expected::EitherOf(_) => PAIR_LASTS,
        Expected::Nothing if fault == Fault::Blip => Duration::from_secs(1),
        Expected::Offline(_) | Expected::QuorumLost | Expected::Nothing => {
            LASTS[0] + LASTS[1] * random.below(100) as u32 / 100
        }
    };
    let lost = if let Expected::Offline(host) = expected { Some(host) } else { None };
    let mut dead = lost.filter(|_| matches!(fault, Fault::Dead | Fault::DeadWhilePagersAreAway));
    // Wait a random time, so that the fault can begin at any point between two polls.
    sleep(Duration::from_millis(random.below(2_000) as u64)).await;
    let at = lost.map(|host| format!(", s{host}")).unwrap_or_default();
    let title = format!("{} hosts, {name}{at}, led by s{leader}, for {lasts:.0?}", site.size());
    site.receivers.note(&title);
    site.hosts.drop_packets(&rules).await?;
    let mut began = Instant::now();
    dead.into_iter().for_each(|host| site.kill(host));
    // During the fault, send requests to the watchers through a healthy host. Skip that if the receivers'
    // network is cut off, because the benchmark's client runs there too.
    match lost.filter(|_| fault != Fault::DeadWhilePagersAreAway) {
        Some(host) => site.send_requests_for(lasts, host % site.size() + 1).await?,
        None => sleep(lasts).await,
    }
    if fault == Fault::DeadWhilePagersAreAway {
        let between_hosts: Vec<Rule> = rules.into_iter().filter(|rule| rule.to != OUTSIDE).collect();
        site.hosts.drop_packets(&between_hosts).await?;
        began = Instant::now();
        sleep(OPENS_WITHIN).await;
    } else if fault == Fault::PartitionedTwice {
        site.hosts.drop_packets(&[]).await?;
        sleep(BACK_FOR).await;
        site.hosts.drop_packets(&rules).await?;
        sleep(lasts).await;
    }
    let (healed, is_paged) = (Instant::now(), site.receivers.all_have_an_open_page());
    if let Some(host) = lost.filter(|_| fault == Fault::PartitionedAndReplaced) {
        site.replace(host)?;
        dead = Some(host);
    }
    site.hosts.drop_packets(&[]).await?;
    site.receivers.note("healed");
    dead.into_iter().try_for_each(|host| site.boot(host))?;
    site.wait_until_calm().await?;
    progress(&title);
    let outages = 1 + usize::from(fault == Fault::PartitionedTwice);
    judge(site, &expected, [began, healed], is_paged, outages, tally);
    sleep(REST).await;
    tally.too_many += usize::from(site.receivers.take().0.iter().any(|page| page.is_critical));
    Ok(())
}

/// Compares each receiver's pages with the fault. `is_paged` is whether all receivers had an open page when
/// the partition healed.
fn judge(
    site: &Site,
    expected: &Expected,
    [began, healed]: [Instant; 2],
    is_paged: bool,
    outages: usize,
    tally: &mut Tally,
) {
    let (pages, left_open) = site.receivers.take();
    let is_about = |page: &Page, host: &usize| page.check == "META_001" && page.peer == format!("s{host}");
    let is_true = |page: &&Page| match expected {
        Expected::Offline(host) => is_about(page, host),
        Expected::QuorumLost => page.check == "META_006",
        Expected::RouteMissing => page.check == "META_104",
        Expected::EitherOf(hosts) => hosts.iter().any(|host| is_about(page, host)),
        Expected::Nothing => false,
    };
    let (needed_at, allowed) = match expected {
        Expected::Offline(_) => (&PAGERS[..], PAGES_MAX),
        // Each side of a partition pages once, and in a full partition every host is a side.
        Expected::QuorumLost => (&PAGERS[..], site.size()),
        // A missing route is only a warning, and only the webhook gets every warning.
        Expected::RouteMissing => (&["webhook"][..], 0),
        Expected::EitherOf(_) => (&[][..], PAGES_MAX),
        Expected::Nothing => (&[][..], 0),
    };
    let first =
        |pager: &&str| pages.iter().filter(is_true).find(|page| page.pager == *pager && page.at < healed);
    let critical = || pages.iter().filter(|page| page.is_critical);
    let most = PAGERS.iter().map(|pager| critical().filter(|page| page.pager == *pager).count()).max();
    let most = most.unwrap_or_default();
    let failures = tally.failures();
    tally.trials += 1;
    needed_at.first().and_then(first).into_iter().for_each(|page| tally.seconds.push(page.at - began));
    tally.most_pages = tally.most_pages.max(most);
    tally.too_many += usize::from(most > allowed * outages);
    let has_ended_early = needed_at == PAGERS && !is_paged;
    tally.missed += usize::from(has_ended_early || needed_at.iter().any(|pager| first(pager).is_none()));
    tally.wrong += usize::from(critical().any(|page| page.check == "META_001" && !is_true(&page)));
    // If a fault allows no page at all, a late page is already counted in `too_many`.
    tally.after_heal += usize::from(allowed > 0 && critical().any(|page| page.at >= healed));
    tally.left_open += usize::from(!left_open.is_empty());
    let is_wrong = tally.failures() > failures;
    let is_shown = |page: &&Page| is_wrong || page.pager == PAGERS[0] || !page.is_critical;
    for Page { at, pager, summary, .. } in pages.iter().filter(is_shown) {
        progress(&format!("  {:5.1} s {pager}: {summary}", (*at - began).as_secs_f64()));
    }
    if is_wrong {
        progress(&format!("  WRONG; left open: {left_open:?}"));
    }
}
