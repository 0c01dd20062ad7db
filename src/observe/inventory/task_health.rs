//! Tracks whether a watcher can still open connections and refresh its inventory. An existing connection
//! survives an expired certificate or a server's connection limit, so polling would not reveal either.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::failure::Why;
use crate::base::name::Name;
use crate::base::stamp::Stamp;

/// The number of consecutive failures, and the time that they must span, before a task counts as failing. A
/// few failures are normal when a server stops.
const LASTING: (u32, Duration) = (3, Duration::from_secs(30));

/// A task that a watcher runs periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecurringTask {
    Connect,
    TakeInventory,
}

/// The failed attempts at a task since its last success.
#[derive(Clone, Debug)]
pub(crate) struct Failures {
    pub(crate) since: Stamp,
    pub(crate) count: u32,
    /// The error of the latest attempt.
    pub(crate) reason: Why,
    latest: Stamp,
    /// The meta group under which the alert is raised. All groups share one connection, so a connection
    /// failure alerts in only one of them.
    group: Name,
}

/// The results of a watcher's attempts to connect and to refresh its inventory. They are not handed to the
/// next watcher, which has its own connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskHealth {
    connecting: Attempts,
    inventories: BTreeMap<Name, Attempts>,
}

/// How the latest attempts at a task went; `None` before the first.
type Attempts = Option<Result<(), Failures>>;

impl TaskHealth {
    /// Records an attempt to connect or to refresh the inventory, with the reason if it failed.
    pub(crate) fn record(&mut self, task: RecurringTask, group: &Name, failure: Option<Why>, now: Stamp) {
        let attempts = match task {
            RecurringTask::Connect => &mut self.connecting,
            RecurringTask::TakeInventory => self.inventories.entry(group.clone()).or_default(),
        };
        *attempts = Some(match (failure, attempts.take()) {
            (None, _) => Ok(()),
            (Some(reason), Some(Err(earlier))) => {
                Err(Failures { count: earlier.count.saturating_add(1), reason, latest: now, ..earlier })
            }
            (Some(reason), None | Some(Ok(()))) => {
                Err(Failures { since: now, count: 1, reason, latest: now, group: group.clone() })
            }
        });
    }

    /// Forgets the groups that are gone.
    pub(crate) fn retain(&mut self, exists: impl Fn(&Name) -> bool) {
        self.inventories.retain(|group, _| exists(group));
        self.connecting.take_if(|last| last.as_ref().is_err_and(|failures| !exists(&failures.group)));
    }

    /// Returns the task that keeps failing. Connection failures take precedence, because they make the
    /// inventory fail too.
    pub(crate) fn lasting(&self, group: &Name) -> Option<(RecurringTask, &Failures)> {
        let (task, failures) = match (&self.connecting, self.inventories.get(group)) {
            (Some(Err(failures)), _) => (RecurringTask::Connect, failures),
            (_, Some(Some(Err(failures)))) => (RecurringTask::TakeInventory, failures),
            _ => return None,
        };
        let (count, time) = LASTING;
        let lasts = failures.count >= count && failures.latest.since(failures.since) >= time;
        (lasts && failures.group == *group).then_some((task, failures))
    }

    /// Whether the last connection attempt and the group's last inventory refresh both succeeded.
    pub(crate) fn is_healthy(&self, group: &Name) -> bool {
        matches!((&self.connecting, self.inventories.get(group)), (Some(Ok(())), Some(Some(Ok(())))))
    }
}
