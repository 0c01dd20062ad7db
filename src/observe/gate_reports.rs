//! The results that `ok-to-stop --any` reports to the watchers. The command runs as a stateless probe, so the
//! watchers track how long it has been blocking restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::base::text::{printable, shortened};

/// After this long without a report, we assume that nobody is waiting for `ok-to-stop` any more.
const REPORT_TTL: Duration = Duration::from_mins(2);
/// The maximum number of entries in a report's `reasons`, and in its `assets`.
const REASONS_MAX: usize = 5;
const REASON_BYTES: usize = 200;
/// The maximum number of reports that are kept, and of groups in one report.
const GATES_MAX: usize = 64;

/// A summary of one `ok-to-stop` result.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GateReport {
    /// The keys of the meta groups that the report covers. `ok-to-stop` sends one report for each group.
    pub(crate) groups: Vec<Name>,
    /// A hash of the command's flags. Different flags give different results, so their reports are kept
    /// apart.
    pub(crate) flags_hash: Name,
    pub(crate) open: bool,
    /// The reasons that block the stop, other than streams and consumers.
    pub(crate) reasons: Vec<String>,
    /// How many streams and consumers block the stop. `assets` lists the first few, with their reasons.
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

/// The last `ok-to-stop` report about a meta group for one set of command-line flags.
#[derive(Clone, Debug)]
pub(crate) struct LastGateReport {
    pub(crate) report: GateReport,
    /// When `ok-to-stop` first reported its current answer (safe to stop, or not).
    pub(crate) since: Stamp,
    pub(crate) reported: Stamp,
}

/// The latest `ok-to-stop` reports, by group key and flags hash.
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

    /// Returns an unexpired `ok-to-stop` report for this group, preferring the one that has been blocking
    /// restarts for longest.
    pub(crate) fn of(&self, group: &Name, now: Stamp) -> Option<&LastGateReport> {
        let own = self.0.iter().filter(|((key, _), _)| key == group).map(|(_, gate)| gate);
        let asked = own.filter(|gate| now.since(gate.reported) < REPORT_TTL);
        asked.min_by_key(|gate| (gate.report.open, gate.since))
    }
}
