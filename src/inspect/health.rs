//! The servers' own health checks, which decide whether `check` needs the much more expensive listing of all
//! consumers and configurations.

use crate::decide::asset_text::describe_unchecked;
use crate::observe::asset_snapshot::{AccountNames, HealthCheck, TargetServer};
use crate::observe::inventory::{Inventories, is_too_large};
use crate::observe::view::RemarkKind;
use crate::pipeline::Step;
use crate::present::report::selection::ChosenGroups;

/// Each server's health check result, or the reason why it couldn't be obtained.
#[derive(Default)]
pub(crate) struct HealthChecks(pub(crate) Vec<(TargetServer, Result<HealthCheck, String>)>);

impl HealthChecks {
    /// Returns the peers of the meta groups `names`, or none if there are too many to check.
    pub(crate) fn targets(step: &Step, names: &[String]) -> Vec<TargetServer> {
        let mut chosen = ChosenGroups::new(names);
        if is_too_large(&step.view) || chosen.learn(step).is_err() {
            return Vec::new();
        }
        let groups = step.view.groups.iter().filter(|group| chosen.contains(group.key.as_str()));
        groups.flat_map(TargetServer::all_of).collect()
    }

    pub(super) fn have_errors(&self) -> bool {
        self.0.iter().any(|(_, check)| check.as_ref().is_ok_and(|check| !check.health_errors.is_empty()))
    }

    /// Adds a note about servers that host streams, but whose health check is missing or incomplete.
    pub(super) fn note_unchecked(&self, step: &mut Step) {
        let with_streams =
            self.0.iter().filter(|(target, _)| target.totals.is_some_and(|totals| totals.0 > 0));
        let unchecked = with_streams.filter_map(|(target, check)| {
            let why = check.as_ref().map_or_else(|why| Some(why.clone()), HealthCheck::unchecked_reason)?;
            Some((target.name.to_string(), why))
        });
        for text in describe_unchecked(unchecked) {
            step.remark(RemarkKind::Note, text);
        }
    }

    /// Warns about each server whose health check reported an error that we couldn't verify, because listing
    /// the server's streams failed.
    pub(super) fn warn_of_unlisted(&self, step: &mut Step, listed: Option<&Inventories>) {
        let is_listed = |target: &TargetServer| {
            listed.is_some_and(|all| all.values().any(|it| it.has_listed(target.peer, &target.run)))
        };
        for (target, check) in self.0.iter().filter(|(target, _)| !is_listed(target)) {
            let Some(key) = check.iter().flat_map(|check| check.health_errors.keys()).next() else {
                continue;
            };
            let (name, asset) = (&target.name, key.label(&AccountNames::new()));
            let text = format!("{name} reports {asset} as unhealthy, but its streams could not be listed");
            step.remark(RemarkKind::Warning, text);
        }
    }
}
