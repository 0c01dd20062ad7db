//! The description of one trial: its servers, the watcher's settings, and the schedule of faults. All other
//! choices are derived from the seed.

use std::fmt;

use super::system::Ms;
use crate::support::Random;

/// No fault begins before this time, so that the watcher can first discover all servers.
pub(super) const BEGINS: Ms = 15_000;

/// How a link between servers is blocked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Block {
    /// The connections are closed.
    Closed,
    /// The connections exist, but transmit nothing.
    Stalled,
    /// The connections stay open, but the first server named in the fault can only send and not receive.
    OneWay,
}

/// Whether a fault begins or ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Begins,
    Ends,
}

/// The faults that a trial can inject. Servers are numbered from 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FaultKind {
    Stops(usize),
    LameDuck(usize),
    Crashes(usize),
    Freezes(usize),
    JetStreamOff(usize),
    DiskFull(usize),
    /// A write to the server's meta log fails, which stops its Raft node. The process keeps running until it
    /// is restarted.
    WriteFails(usize),
    /// These servers are partitioned from all others.
    Partition(Vec<usize>, Block),
    LinkLost(usize, usize, Block),
    Removed(usize),
    Renamed(usize),
    /// A new server of this minor version joins the group.
    Added(u32),
    StepsDown,
    /// Responses from this server, or from all servers if it is `None`, take up to this long.
    SlowResponses(Option<usize>, Ms),
    /// The watcher loses its connection and finds no other.
    WatcherBlind,
    /// The watcher's process is suspended.
    WatcherPaused,
    WatcherRestarts,
}

/// A fault with its start time and duration.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) at: Ms,
    pub(super) lasts: Ms,
    pub(super) what: FaultKind,
}

/// The complete description of a trial.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) seed: u64,
    /// The minor version of each server.
    pub(super) versions: Vec<u32>,
    pub(super) interval: Ms,
    /// The server that the watcher connects to first.
    pub(super) watched_from: usize,
    /// The maximum delay of a healthy server's response.
    pub(super) delay: Ms,
    /// One in this many responses is lost, duplicated or late; 0 for none.
    pub(super) lossy: usize,
    /// Whether the meta layer has frequent writes, so that healthy peers sometimes lag.
    pub(super) busy: bool,
    /// Whether the watcher has permission to request STATSZ, which lists the routes.
    pub(super) statsz: bool,
    /// Whether the watcher has permission to receive system events, such as `SHUTDOWN`.
    pub(super) events: bool,
    /// The maximum random delay before the watcher opens an epoch.
    pub(super) late: Ms,
    /// The time at which to end the trial early. It is only set while a failing trial is being simplified.
    pub(super) stops: Option<Ms>,
    pub(super) faults: Vec<Fault>,
}

impl Trial {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let random = &mut random;
        let count = [3, 3, 3, 4, 5, 5][random.below(6)];
        let one_of = |random: &mut Random| [9, 10, 10, 11, 12, 14, 15, 15][random.below(8)];
        let all = one_of(random);
        let mixed = random.one_in(5);
        let versions = (0..count).map(|_| if mixed { one_of(random) } else { all }).collect();
        let mut trial = Self {
            seed,
            versions,
            interval: [250, 500, 1_000, 1_000, 1_000, 2_000, 2_000, 2_000, 5_000][random.below(9)],
            watched_from: random.below(count),
            delay: [2, 2, 2, 5, 30, 300][random.below(6)],
            lossy: [0, 0, 0, 200, 60][random.below(5)],
            busy: random.one_in(4),
            statsz: !random.one_in(8),
            events: !random.one_in(8),
            late: [0, 0, 0, 50, 400][random.below(5)],
            stops: None,
            faults: Vec::new(),
        };
        let mut at = BEGINS + random.below(10_000) as Ms;
        for _ in 0..1 + random.below(6) {
            let what = what(count, random);
            let lasts = lasts(&what, random);
            trial.faults.push(Fault { at, lasts, what });
            // Often start the next fault soon after this one, because overlapping faults are the hardest to
            // diagnose.
            at += match random.below(4) {
                0 => random.below(3_000) as Ms,
                1 => random.below(15_000) as Ms,
                2 => lasts + random.below(5_000) as Ms,
                _ => lasts + 20_000 + random.below(30_000) as Ms,
            };
        }
        // Write errors are drawn last, so that they don't change a seed's other faults.
        if seed % 3 == 1 {
            let what = FaultKind::WriteFails(random.below(count));
            let (at, lasts) = (BEGINS + random.below((at - BEGINS) as usize + 1) as Ms, lasts(&what, random));
            trial.faults.push(Fault { at, lasts, what });
            trial.faults.sort_by_key(|fault| fault.at);
        }
        trial
    }

    /// Returns the time at which the last fault ends.
    pub(super) fn calm_from(&self) -> Ms {
        self.faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or(BEGINS)
    }

    /// Returns the time by which all alerts must have resolved. It allows for elections to finish and removed
    /// servers to rejoin.
    pub(super) fn ends(&self) -> Ms {
        if let Some(stops) = self.stops {
            return stops;
        }
        let removal = self.faults.iter().any(|fault| matches!(fault.what, FaultKind::Removed(_)));
        // The manual promises that a crash loop alert resolves after five minutes without a crash.
        let crashes = self.faults.iter().filter(|fault| matches!(fault.what, FaultKind::Crashes(_)));
        let settles = if removal || crashes.count() >= 3 { 360_000 } else { 60_000 };
        self.calm_from() + settles + 10 * self.interval
    }
}

impl FaultKind {
    /// Returns the fault's label in the statistics.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Stops(_) => "stop",
            Self::LameDuck(_) => "lame duck",
            Self::Crashes(_) => "crash",
            Self::Freezes(_) => "freeze or pause",
            Self::JetStreamOff(_) => "JetStream off",
            Self::DiskFull(_) => "full disk",
            Self::WriteFails(_) => "failed write",
            Self::Partition(..) => "partition",
            Self::LinkLost(..) => "lost link",
            Self::Removed(_) => "removal",
            Self::Renamed(_) => "new name",
            Self::Added(_) => "new server",
            Self::StepsDown => "step-down",
            Self::SlowResponses(..) => "slow answers",
            Self::WatcherBlind => "watcher without a connection",
            Self::WatcherPaused => "watcher paused",
            Self::WatcherRestarts => "watcher restarted",
        }
    }

    /// Whether the fault affects this server.
    pub(super) fn concerns(&self, who: usize) -> bool {
        match self {
            Self::Stops(one)
            | Self::LameDuck(one)
            | Self::Crashes(one)
            | Self::Freezes(one)
            | Self::JetStreamOff(one)
            | Self::DiskFull(one)
            | Self::WriteFails(one)
            | Self::Removed(one)
            | Self::Renamed(one)
            | Self::SlowResponses(Some(one), _) => *one == who,
            Self::Partition(side, _) => side.contains(&who),
            Self::LinkLost(one, other, _) => *one == who || *other == who,
            Self::Added(_)
            | Self::StepsDown
            | Self::SlowResponses(None, _)
            | Self::WatcherBlind
            | Self::WatcherPaused
            | Self::WatcherRestarts => false,
        }
    }
}

fn what(count: usize, random: &mut Random) -> FaultKind {
    let who = random.below(count);
    let other = (who + 1 + random.below(count - 1)) % count;
    let block =
        [Block::Closed, Block::Closed, Block::Stalled, Block::Stalled, Block::OneWay][random.below(5)];
    match random.below(41) {
        0..4 => FaultKind::Stops(who),
        4..6 => FaultKind::LameDuck(who),
        6..11 => FaultKind::Crashes(who),
        11..19 => FaultKind::Freezes(who),
        19..21 => FaultKind::JetStreamOff(who),
        21 => FaultKind::DiskFull(who),
        22..25 => FaultKind::Partition(vec![who], block),
        25 => FaultKind::Partition(if count > 3 { vec![who, other] } else { vec![who] }, block),
        26..28 => FaultKind::LinkLost(who, other, block),
        28 => FaultKind::Removed(who),
        29 => FaultKind::Renamed(who),
        30..33 => FaultKind::StepsDown,
        33..35 => FaultKind::SlowResponses(Some(who), [400, 900, 2_500][random.below(3)]),
        35 => FaultKind::SlowResponses(None, [100, 300, 700][random.below(3)]),
        36 => FaultKind::WatcherBlind,
        37..39 => FaultKind::WatcherPaused,
        39 => FaultKind::Added([10, 12, 15][random.below(3)]),
        _ => FaultKind::WatcherRestarts,
    }
}

fn lasts(what: &FaultKind, random: &mut Random) -> Ms {
    let short = 200 + random.below(3_300) as Ms;
    let medium = 3_000 + random.below(12_000) as Ms;
    let long = 15_000 + random.below(60_000) as Ms;
    // This duration is often long enough for the servers' periodic check to flag a silent peer offline.
    let swept = 150_000 + random.below(150_000) as Ms;
    match what {
        FaultKind::StepsDown | FaultKind::WatcherRestarts | FaultKind::Added(_) => 0,
        FaultKind::Freezes(_) | FaultKind::LinkLost(..) | FaultKind::WatcherPaused => {
            [short, short, short, medium, medium, long, swept][random.below(7)]
        }
        FaultKind::Removed(_) | FaultKind::Renamed(_) => long,
        FaultKind::Stops(_)
        | FaultKind::LameDuck(_)
        | FaultKind::Crashes(_)
        | FaultKind::JetStreamOff(_)
        | FaultKind::DiskFull(_)
        | FaultKind::WriteFails(_)
        | FaultKind::Partition(..)
        | FaultKind::SlowResponses(..)
        | FaultKind::WatcherBlind => [short, medium, long, long, swept][random.below(5)],
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let versions = self.versions.iter().enumerate().map(|(at, minor)| format!("s{} 2.{minor}", at + 1));
        let lossy = match self.lossy {
            0 => String::new(),
            one_in => format!(", one answer of {one_in} lost, late or twice"),
        };
        writeln!(
            f,
            "trial {}: {}; watched through s{} every {} ms, up to {} ms late, answers within {} ms{lossy}{}{}{}",
            self.seed,
            versions.collect::<Vec<_>>().join(", "),
            self.watched_from + 1,
            self.interval,
            self.late,
            self.delay,
            if self.busy { ", a busy meta layer" } else { "" },
            if self.statsz { "" } else { ", no right to ask for routes" },
            if self.events { "" } else { ", no right to hear events" },
        )?;
        for Fault { at, lasts, what } in &self.faults {
            let seconds = |ms: Ms| ms as f64 / 1_000.0;
            write!(f, "{:>8.1}s  {what}", seconds(*at))?;
            writeln!(
                f,
                "{}",
                if *lasts > 0 { format!(" for {:.1} s", seconds(*lasts)) } else { String::new() }
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = |block: &Block| match block {
            Block::Closed => "closed",
            Block::Stalled => "stalled",
            Block::OneWay => "stalled one way",
        };
        match self {
            Self::Stops(who) => write!(f, "s{} is stopped in order", who + 1),
            Self::LameDuck(who) => write!(f, "s{} is a lame duck, and stopped", who + 1),
            Self::Crashes(who) => write!(f, "s{} crashes, and stays down", who + 1),
            Self::Freezes(who) => write!(f, "s{} is frozen", who + 1),
            Self::JetStreamOff(who) => write!(f, "s{} has its JetStream off", who + 1),
            Self::DiskFull(who) => write!(f, "s{} has a full disk", who + 1),
            Self::WriteFails(who) => write!(f, "s{} cannot write its meta log", who + 1),
            Self::Partition(side, block) => {
                let names: Vec<String> = side.iter().map(|who| format!("s{}", who + 1)).collect();
                write!(f, "{} and the others are apart (routes {})", names.join(", "), how(block))
            }
            Self::LinkLost(one, other, block) => {
                write!(f, "s{} and s{} do not hear each other (route {})", one + 1, other + 1, how(block))
            }
            Self::Removed(who) => write!(f, "an operator removes s{}, and restarts it if it runs", who + 1),
            Self::Renamed(who) => write!(f, "s{} is stopped, and starts as t{} then", who + 1, who + 1),
            Self::Added(minor) => write!(f, "a new server of 2.{minor} joins"),
            Self::StepsDown => write!(f, "the leader steps down"),
            Self::SlowResponses(Some(who), ms) => write!(f, "s{} takes up to {ms} ms to answer", who + 1),
            Self::SlowResponses(None, ms) => write!(f, "everybody takes up to {ms} ms to answer"),
            Self::WatcherBlind => write!(f, "the watcher has no connection"),
            Self::WatcherPaused => write!(f, "the watcher itself is stopped"),
            Self::WatcherRestarts => write!(f, "the watcher is started again"),
        }
    }
}
