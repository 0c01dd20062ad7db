//! The paging rules from `docs/consumers.md`, as a state machine.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{ActiveAlert, Heartbeat};
use crate::base::code;
use crate::message::incidents::SYSTEMS_MAX;
use crate::message::{BLIND_MAX, Severity, State, Status};

/// How long `Pager::default()` waits for the first heartbeat. Existing programs rely on this value.
const DEFAULT_STARTUP_GRACE: Duration = Duration::from_secs(10);
/// Heartbeats are overdue after four of their intervals, within these bounds. The lower bound lets a client
/// fail over from a frozen server: it waits for three pings, and may then try that server again under each of
/// its addresses.
const QUIET_MIN: Duration = Duration::from_secs(20);
const QUIET_MAX: Duration = Duration::from_hours(4);
/// A page is resolved only if no heartbeat has listed its alert for this long, because a second active
/// watcher may still list the alert in its own heartbeats.
const UNLISTED_FOR: Duration = Duration::from_secs(5);

/// Decides from heartbeats when to open a page and when to resolve it.
///
/// 1. It opens a page for each critical alert in a heartbeat, unless the alert is part of a quorum loss.
/// 2. It resolves a page when a heartbeat shows that the alert is no longer open, and no heartbeat has listed
///    it for 5 seconds.
/// 3. It pages when the heartbeats stop for 20 seconds (or four of their intervals, if that is longer), or
///    when their watcher has seen no meta group for a minute. The first heartbeat has [its own
///    limit](Self::with_startup_grace).
///
/// Use the connection options of the example in the [crate documentation](crate), so that your client fails
/// over from a frozen server in time.
///
/// A `Pager` never reads the clock. Pass the time elapsed since you created it as `now`. Measure that time by
/// counting one-second ticks, so that a pause of your process doesn't look like missing heartbeats. Don't
/// wait for a connection before you call [`Self::poll_change`], or you won't be paged if every server is
/// down.
///
/// Open pages are kept only in memory. After your service restarts, a new `Pager` opens a page again for each
/// critical alert, but it doesn't resolve a page whose alert resolved in the meantime.
///
/// ```
/// use std::time::Duration;
///
/// use metawatch::subscriber::{PageChange, Pager};
///
/// let mut pager = Pager::with_startup_grace(Duration::from_secs(20));
/// // Pass each heartbeat to `handle_heartbeat`. Here, none arrives within the grace period.
/// assert_eq!(pager.poll_change(Duration::from_secs(20)), None);
/// let change = pager.poll_change(Duration::from_secs(21));
/// std::assert_matches!(change, Some(PageChange::Opened { .. }));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Pager {
    /// The tracked systems, by ID. The empty ID stands for a system whose ID is not known yet.
    systems: BTreeMap<String, System>,
    changes: VecDeque<PageChange>,
}

/// An action for your paging service, returned by [`Pager::poll_change`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PageChange {
    /// Open a page.
    #[non_exhaustive]
    Opened {
        /// Identifies the page until it is resolved, for example `prod/META_001/default/3ahZoO2Q` or
        /// `prod/quiet`.
        key: String,
        /// A human-readable summary, on one line.
        summary: String,
    },
    /// Resolve a page.
    #[non_exhaustive]
    Ended {
        /// The key that the page was opened with.
        key: String,
    },
}

/// The check, the group and the peer of an alert.
type Subject = (String, String, Option<String>);

#[derive(Clone, Debug, Default)]
struct System {
    /// The open pages, each with the key from its [`PageChange::Opened`] and the time when a heartbeat last
    /// listed its alert.
    pages: BTreeMap<Subject, (String, Duration)>,
    /// The deduplication key of the page for missing monitoring ("nobody is watching"), if that page is open.
    quiet_key: Option<String>,
    heartbeat_due: Duration,
    last_interval_ms: Option<u64>,
    blind_since: Option<Duration>,
    had_meta_group: bool,
}

impl Default for Pager {
    fn default() -> Self {
        Self::with_startup_grace(DEFAULT_STARTUP_GRACE)
    }
}

impl Pager {
    /// Creates a pager that waits this long for its first heartbeat. Use 20 seconds: `Pager::default()` waits
    /// only 10, which can be too short to connect on a busy host.
    pub fn with_startup_grace(grace: Duration) -> Self {
        let unknown = System { heartbeat_due: grace, ..System::default() };
        Self { systems: [(String::new(), unknown)].into(), changes: VecDeque::new() }
    }

    /// Processes a heartbeat. Call [`Self::poll_change`] afterwards for the resulting changes. A pager tracks
    /// up to 64 systems, and ignores heartbeats from any more.
    pub fn handle_heartbeat(&mut self, heartbeat: &Heartbeat, now: Duration) {
        // If we track only one system, assume that a heartbeat without a system ID belongs to it. A watcher
        // without saved state sends no ID until it has seen the servers.
        let only = self.systems.keys().next().filter(|_| self.systems.len() == 1);
        let id = heartbeat.system.as_ref().or(only).cloned().unwrap_or_default();
        let mut ids = [&id].into_iter().chain(&heartbeat.system_aliases).map(String::as_str).chain([""]);
        let mut system = ids.find_map(|id| self.systems.remove(id)).unwrap_or_default();
        if self.systems.len() < SYSTEMS_MAX {
            self.changes.extend(system.handle_heartbeat(&id, heartbeat, now));
            self.systems.insert(id.clone(), system);
        }
    }

    /// Returns the next page to open or resolve. After each heartbeat, and once a second, call this until it
    /// returns `None`.
    pub fn poll_change(&mut self, now: Duration) -> Option<PageChange> {
        self.changes
            .pop_front()
            .or_else(|| self.systems.iter_mut().find_map(|(id, system)| system.poll_silence(id, now)))
    }
}

fn subject(alert: &ActiveAlert) -> Subject {
    (alert.check.clone(), alert.group.clone(), alert.peer.clone())
}

impl System {
    fn handle_heartbeat(&mut self, id: &str, heartbeat: &Heartbeat, now: Duration) -> Vec<PageChange> {
        // A longer `interval_ms` extends the heartbeat timeout only when two heartbeats in a row announce it.
        // Otherwise one wrong message could delay the page for missing heartbeats by hours.
        let last_interval_ms = self.last_interval_ms.replace(heartbeat.interval_ms).unwrap_or(u64::MAX);
        let timeout = Duration::from_millis(heartbeat.interval_ms.min(last_interval_ms)).saturating_mul(4);
        self.heartbeat_due = now.saturating_add(timeout.clamp(QUIET_MIN, QUIET_MAX));
        self.had_meta_group |= !heartbeat.groups.is_empty();
        let mut changes = self.open_pages(id, heartbeat, now);
        // Don't page for servers that respond but have never had a meta group, such as a standalone server.
        if heartbeat.is_blind() && (self.had_meta_group || heartbeat.epoch.heard == 0) {
            self.blind_since.get_or_insert(now);
            return changes;
        }
        self.blind_since = None;
        changes.extend(self.resolve_pages(heartbeat, now).into_iter().map(|key| PageChange::Ended { key }));
        changes
    }

    fn open_pages(&mut self, id: &str, heartbeat: &Heartbeat, now: Duration) -> Vec<PageChange> {
        let is_page = |it: &&ActiveAlert| it.severity == Severity::Critical && it.quorum_incident.is_none();
        let mut opened = Vec::new();
        for alert in heartbeat.active.iter().filter(is_page) {
            let (_, listed_at) = self.pages.entry(subject(alert)).or_insert_with(|| {
                let key = [id, &alert.check, &alert.group, alert.peer.as_deref().unwrap_or("_")].join("/");
                let summary = alert.summary.as_ref().unwrap_or(&heartbeat.summary).clone();
                opened.push(PageChange::Opened { key: key.clone(), summary });
                (key, now)
            });
            *listed_at = now;
        }
        opened
    }

    /// Resolves the pages whose faults are over, and returns their keys. A page for a lost quorum or for
    /// missing heartbeats may be the only page that covers an offline peer, so it stays open until that
    /// peer's alert resolves or opens its own page.
    fn resolve_pages(&mut self, heartbeat: &Heartbeat, now: Duration) -> Vec<String> {
        let alerts = || heartbeat.active.iter();
        let lists_all = heartbeat.status == Status::Alerting && alerts().len() as u64 == heartbeat.incidents;
        let may_page = |it: &ActiveAlert| it.state == State::Suspected || it.quorum_incident.is_some();
        // Check `status` too, because heartbeats from the first release have no `calm` field.
        let is_calm = heartbeat.calm || heartbeat.status == Status::Ok;
        let mut resolved = Vec::new();
        self.pages.retain(|own, (key, listed_at)| {
            let (check, group, _) = own;
            let is_open = alerts().any(|it| {
                subject(it) == *own || (check == code::META_006 && it.group == *group && may_page(it))
            });
            let is_over =
                (is_calm || (lists_all && !is_open)) && now.saturating_sub(*listed_at) > UNLISTED_FOR;
            resolved.extend(is_over.then(|| key.clone()));
            !is_over
        });
        let lists_a_page = self.pages.values().any(|(_, listed_at)| *listed_at == now);
        let has_verdict = is_calm || lists_a_page || (lists_all && !alerts().any(may_page));
        resolved.extend(self.quiet_key.take_if(|_| has_verdict || !self.had_meta_group));
        resolved
    }

    fn poll_silence(&mut self, id: &str, now: Duration) -> Option<PageChange> {
        let summary = match self.blind_since {
            _ if self.quiet_key.is_some() => return None,
            _ if now > self.heartbeat_due => "no heartbeats from metawatch: nobody is watching",
            Some(since) if now.saturating_sub(since) >= BLIND_MAX => {
                "metawatch sees no meta group: nobody is watching"
            }
            Some(_) | None => return None,
        };
        let key = self.quiet_key.insert(format!("{id}/quiet")).clone();
        Some(PageChange::Opened { key, summary: summary.to_owned() })
    }
}
