//! What callers give to a pipeline, once and for each poll.

use std::time::Duration;

use crate::decide::check::source::Source;
use crate::decide::impact::InventoryOptions;
use crate::decide::open_alert::OpenAlert;
use crate::observe::epoch::EpochData;
use crate::observe::gate_reports::LastGateReports;
use crate::observe::inventory::Inventories;
use crate::observe::view::History;
use crate::publish::system::SystemId;

/// The settings that only metawatch's own commands use.
#[derive(Default)]
pub(crate) struct Options {
    /// The configured name of the system, which takes precedence over any ID that other watchers use.
    pub(crate) system: Option<SystemId>,
    pub(crate) source: Source,
    /// For how long an announced stop is only a warning.
    pub(crate) planned_grace: Option<Duration>,
    pub(crate) inventory: InventoryOptions,
    /// What is known before the first poll, such as the retired groups.
    pub(crate) history: History,
}

/// The input of one step. A reference to a poll's replies converts into it.
#[derive(Debug)]
pub struct Input<'a> {
    pub(crate) poll: &'a EpochData,
    /// Whether resolutions are held back, because another watcher may already have published them.
    pub(crate) holds_recoveries: bool,
    pub(crate) gate_reports: Option<&'a LastGateReports>,
    /// For a command: the alerts of a running watcher, whose causes replace those that this poll suggests.
    pub(crate) watcher_alerts: &'a [OpenAlert],
    /// For `view --watch`: the inventories that it has collected by itself.
    pub(crate) confirmed_inventories: Option<&'a Inventories>,
}

impl<'a> From<&'a EpochData> for Input<'a> {
    fn from(poll: &'a EpochData) -> Self {
        Self {
            poll,
            holds_recoveries: false,
            gate_reports: None,
            watcher_alerts: &[],
            confirmed_inventories: None,
        }
    }
}
