//! What `ok-to-stop --any` tells the watchers of each answer. As a probe it remembers nothing, so they keep the
//! time for which the gate has been closed.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::name::{Name, printable, shortened};
use crate::base::stamp::Stamp;

/// After this long without a report, nobody is waiting at the gate any more.
const REPORT_TTL: Duration = Duration::from_secs(120);
/// How many reasons of each kind a report has, and their length in bytes.
const REASONS_MAX: usize = 5;
const REASON_BYTES: usize = 200;
/// How many gates are kept.
const GATES_MAX: usize = 64;

/// One answer, in brief.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GateReport {
    /// The key of the meta group. Release 0.3.0 sends one report for all groups that it has judged.
    pub(crate) groups: Vec<Name>,
    /// Callers with other flags get other answers, so their reports are kept apart.
    pub(crate) flags_hash: Name,
    pub(crate) open: bool,
    /// What blocks, other than streams and consumers.
    pub(crate) reasons: Vec<String>,
    /// How many streams and consumers block, and the first of them, each with its reason.
    pub(crate) asset_count: u64,
    pub(crate) assets: Vec<(String, String)>,
}

impl GateReport {
    pub(crate) fn bounded(mut self) -> Self {
        self.groups.truncate(GATES_MAX);
        self.reasons.truncate(REASONS_MAX);
        self.assets.truncate(REASONS_MAX);
        for text in self.reasons.iter_mut().chain(self.assets.iter_mut().flat_map(|(name, why)| [name, why]))
        {
            *text = shortened(&printable(text), REASON_BYTES);
        }
        self
    }
}

/// The last report about a meta group for one set of flags.
#[derive(Clone, Debug)]
pub(crate) struct LastGateReport {
    pub(crate) report: GateReport,
    /// Since when all reports have agreed on whether it is open.
    pub(crate) since: Stamp,
    pub(crate) reported: Stamp,
}

/// The gates by group key and hash of the flags.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastGateReports(BTreeMap<(Name, Name), LastGateReport>);

impl LastGateReports {
    pub(crate) fn record(&mut self, report: GateReport, now: Stamp) {
        let report = report.bounded();
        self.0.retain(|_, gate| now.since(gate.reported) < REPORT_TTL);
        for group in &report.groups {
            let key = (group.clone(), report.flags_hash.clone());
            let known = self.0.get(&key);
            if known.is_some() || self.0.len() < GATES_MAX {
                let since =
                    known.filter(|gate| gate.report.open == report.open).map_or(now, |gate| gate.since);
                self.0.insert(key, LastGateReport { report: report.clone(), since, reported: now });
            }
        }
    }

    /// Returns a gate of a group that somebody still asks: the one that has been closed the longest, if any is.
    pub(crate) fn of(&self, group: &Name, now: Stamp) -> Option<&LastGateReport> {
        let own = self.0.iter().filter(|((key, _), _)| key == group).map(|(_, gate)| gate);
        let asked = own.filter(|gate| now.since(gate.reported) < REPORT_TTL);
        asked.min_by_key(|gate| (gate.report.open, gate.since))
    }
}
