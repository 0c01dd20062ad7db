//! The load of a peer, how fast its storage grows, and whether its server was restarted.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::name::Name;
use crate::base::rare::{Rare, StaticDefault};
use crate::base::rules::{CHANGE_SHOWN, GROWTH_MAX, GROWTH_MIN};
use crate::base::stamp::Stamp;
use crate::observe::wire::{Reading, Server, Usage};

/// The load, version and restart status of a peer.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// How much the peer stores and has to process.
    pub(crate) usage: Usage,
    /// The version of the peer's server.
    pub(crate) version: Name,
    /// How fast the peer's storage usage has grown recently. `None` if it has not grown, or if that is not
    /// known yet.
    pub(crate) growth: Option<Growth>,
    /// Whether the peer's server was restarted.
    pub(crate) run: Run,
}

/// How much the storage of a peer has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Growth {
    /// By how many bytes the storage has grown.
    pub(crate) bytes: u64,
    /// The period over which the growth was measured.
    pub(crate) within: Duration,
}

impl Growth {
    /// Returns how long it takes to grow by `bytes` more at this pace.
    pub(crate) fn time_for(self, bytes: u64) -> Duration {
        let nanos = u128::from(bytes) * self.within.as_nanos() / u128::from(self.bytes.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Whether a peer's server has restarted. A run is one lifetime of a server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    /// This is the server's first response, so nothing is known about an earlier run.
    First,
    /// The server has not restarted recently.
    Same,
    /// The server was restarted with the same version.
    Restarted(Restart),
}

/// A restart of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restart {
    /// When the server first responded after the restart.
    pub(crate) at: Stamp,
    /// The time between the last response before the restart and the first response after it.
    pub(crate) away: Duration,
    /// How many restarts there were, each soon after the one before.
    pub(crate) times: u32,
}

/// At most this many of a server's previous IDs are remembered.
const EARLIER_MAX: usize = 3;

/// One server's version, previous server IDs and restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct RunHistory {
    version: Name,
    heard: bool,
    earlier: Rare<EarlierRuns>,
}

/// What is remembered of a server once it has responded with more than one server ID.
#[derive(Clone, Debug, Default, PartialEq)]
struct EarlierRuns {
    /// The previous server IDs, newest first. A response with one of these IDs is not a restart: it is late,
    /// or comes from another server with the same name.
    ids: [Name; EARLIER_MAX],
    restart: Option<Restart>,
    new: Option<NewRun>,
}

/// The most recent change of a server's ID, whether by a restart or an upgrade.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NewRun {
    pub(super) at: Stamp,
    /// The previous server ID, which last responded at `last_heard`.
    pub(super) after: Name,
    pub(super) last_heard: Stamp,
    pub(super) is_upgrade: bool,
}

impl StaticDefault for EarlierRuns {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<EarlierRuns> = LazyLock::new(EarlierRuns::default);
        &NONE
    }
}

impl RunHistory {
    pub(super) fn of(server: &Server) -> Self {
        Self { version: server.version.clone(), ..Self::default() }
    }

    /// Records a response. `id` and `last_heard` are the server ID and the time of the previous response.
    pub(super) fn receive(&mut self, id: &Name, server: &Server, last_heard: Stamp, closed: Stamp) {
        self.heard = true;
        if *id == server.id {
            // Record the version, because a history restored from another watcher doesn't include it.
            self.version.clone_from(&server.version);
            return;
        }
        let mut earlier = self.earlier.take();
        // Two IDs in the same epoch mean two servers with one name, not a restart.
        let is_new = !server.id.is_empty()
            && !id.is_empty()
            && last_heard != closed
            && !earlier.ids.contains(&server.id);
        earlier.ids.rotate_right(1);
        earlier.ids[0] = id.clone();
        if is_new {
            let is_upgrade = !self.version.is_empty() && self.version != server.version;
            earlier.new = Some(NewRun { at: closed, after: id.clone(), last_heard, is_upgrade });
        }
        if is_new && self.version == server.version {
            let lately = earlier.restart.filter(|restart| closed.since(restart.at) <= CHANGE_SHOWN);
            earlier.restart = Some(Restart {
                at: closed,
                away: closed.since(last_heard),
                times: lately.map_or(1, |restart| restart.times.saturating_add(1)),
            });
        }
        self.earlier = earlier.into();
        // A restart with a new version is a planned upgrade, so it was not counted above.
        self.version = server.version.clone();
    }

    pub(super) fn new_run(&self) -> Option<&NewRun> {
        self.earlier.new.as_ref()
    }

    pub(super) fn view(&self, now: Stamp) -> Run {
        match self.earlier.restart.filter(|restart| now.since(restart.at) <= CHANGE_SHOWN) {
            Some(restart) => Run::Restarted(restart),
            None if self.heard => Run::Same,
            None => Run::First,
        }
    }
}

/// How often a peer's storage usage is sampled to measure its growth.
const SAMPLE_EVERY: Duration = Duration::from_secs(30);

/// The remembered samples of how much a peer stored.
#[derive(Clone, Debug, Default)]
pub(super) struct StorageHistory {
    samples: VecDeque<(Stamp, u64)>,
}

impl StorageHistory {
    /// Samples the peer's storage usage and returns its recent growth. Growth is tracked only while at least
    /// half of the available space is used.
    pub(super) fn record(&mut self, usage: &Usage, now: Stamp) -> Option<Growth> {
        let room = [usage.max_storage, usage.reserved_storage].into_iter().filter_map(Reading::get);
        let room = room.filter(|room| *room > 0);
        let (Some(stored), Some(room)) = (usage.storage.get(), room.min()) else { return None };
        if stored < room / 2 {
            self.samples = VecDeque::new();
            return None;
        }
        // If the usage has dropped, discard the samples, because the deletion would distort the growth rate.
        if self.samples.back().is_some_and(|(_, last)| *last > stored) {
            self.samples.clear();
        }
        while self.samples.front().is_some_and(|(at, _)| now.since(*at) > GROWTH_MAX) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_EVERY) {
            self.samples.push_back((now, stored));
        }
        let (at, first) = *self.samples.front()?;
        let within = now.since(at);
        let bytes = stored.checked_sub(first).filter(|bytes| *bytes > 0)?;
        (within >= GROWTH_MIN).then_some(Growth { bytes, within })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Stamp {
        Stamp::new(seconds * 1_000_000_000, seconds * 1_000_000_000)
    }

    fn grown(history: &mut StorageHistory, seconds: i64, storage: u64) -> Option<(u64, u64)> {
        let usage = Usage { storage: storage.into(), max_storage: Reading::from(1_000), ..Usage::default() };
        history.record(&usage, at(seconds)).map(|growth| (growth.bytes, growth.within.as_secs()))
    }

    /// Growth is reported after a minute, measured over the last ten, and reset by a deletion.
    #[test]
    fn measures_recent_storage_growth() {
        let mut history = StorageHistory::default();
        assert_eq!(grown(&mut history, 0, 499), None, "below half of the room nobody asks");
        assert_eq!(grown(&mut history, 10, 600), None);
        assert_eq!(grown(&mut history, 69, 650), None, "too soon");
        assert_eq!(grown(&mut history, 70, 660), Some((60, 60)));
        assert_eq!(grown(&mut history, 100, 640), None, "something was deleted");
        assert_eq!(grown(&mut history, 170, 640), None, "and nothing came");
        for seconds in 171..2_000 {
            grown(&mut history, seconds, 640 + seconds.unsigned_abs() / 10);
            assert!(history.samples.len() <= 22, "{}", history.samples.len());
        }
        assert_eq!(grown(&mut history, 2_000, 840), Some((60, 600)));
        let growth = Growth { bytes: 60, within: Duration::from_mins(10) };
        assert_eq!(growth.time_for(160), Duration::from_secs(1_600));
        assert_eq!(Growth { bytes: 1, ..growth }.time_for(u64::MAX), Duration::from_nanos(u64::MAX));
    }

    fn server(id: &str, version: &str) -> Server {
        let name = Name::new("s1");
        Server {
            sequence: 1,
            peer: crate::base::name::PeerId::of_server("s1"),
            name,
            id: Name::new(id),
            cluster: Name::new("c1"),
            domain: Name::default(),
            version: Name::new(version),
            is_jetstream_configured: true,
        }
    }

    /// Asserts the restart count and the downtime after these responses, each given as time in seconds,
    /// server ID and version.
    #[track_caller]
    fn check(answers: &[(i64, &str, &str)], expected: Option<(u32, u64)>) {
        let (first, rest) = answers.split_first().expect("an answer");
        let mut runs = RunHistory::of(&server(first.1, first.2));
        let mut last = *first;
        for (seconds, id, version) in rest {
            runs.receive(&Name::new(last.1), &server(id, version), at(last.0), at(*seconds));
            last = (*seconds, id, version);
        }
        let restart = match runs.view(at(last.0)) {
            Run::Restarted(restart) => Some((restart.times, restart.away.as_secs())),
            Run::First | Run::Same => None,
        };
        assert_eq!(restart, expected, "{answers:?}");
    }

    /// A new server ID is a restart, unless the version changed or both IDs respond at the same time.
    #[test]
    fn detects_restart_from_changed_server_id() {
        check(&[(0, "A", "2.14.6")], None);
        check(&[(0, "A", "2.14.6"), (1, "A", "2.14.6")], None);
        check(&[(0, "A", "2.14.6"), (1, "B", "2.14.6")], Some((1, 1)));
        check(&[(0, "A", "2.14.6"), (9, "B", "2.14.6"), (12, "C", "2.14.6")], Some((2, 3)));
        check(&[(0, "A", "2.14.6"), (9, "B", "2.15.1")], None);
        check(&[(0, "A", "2.14.6"), (9, "B", "2.15.1"), (19, "C", "2.15.1")], Some((1, 10)));
        // Two servers with the same name both respond to each request, in any order.
        check(&[(0, "A", "2.14.6"), (0, "B", "2.14.6"), (1, "B", "2.14.6"), (1, "A", "2.14.6")], None);
        check(&[(0, "A", "2.14.6"), (0, "B", "2.14.6"), (1, "A", "2.14.6"), (1, "B", "2.14.6")], None);
        // A response without a server ID is no evidence of a restart.
        check(&[(0, "A", "2.14.6"), (1, "", "2.14.6"), (2, "A", "2.14.6")], None);
        // A restart that was long ago is not reported any more.
        check(&[(0, "A", "2.14.6"), (1, "B", "2.14.6"), (602, "B", "2.14.6")], None);
    }

    /// A restart is reported only if this watcher has seen the previous server process. Without its version,
    /// the restart could have been an upgrade.
    #[test]
    fn restart_is_reported_only_if_old_version_is_known() {
        let mut runs = RunHistory::default();
        runs.receive(&Name::new("A"), &server("B", "2.14.6"), at(0), at(9));
        assert_eq!(runs.view(at(9)), Run::Same, "it may have been an upgrade");
        let mut runs = RunHistory::default();
        runs.receive(&Name::new("A"), &server("A", "2.14.6"), at(0), at(9));
        runs.receive(&Name::new("A"), &server("B", "2.14.6"), at(9), at(10));
        std::assert_matches!(runs.view(at(10)), Run::Restarted(_));
    }
}
