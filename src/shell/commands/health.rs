//! Runs the servers' own health checks for `metawatch check`. The results decide whether the much more
//! expensive listing of all consumers and configurations is needed.

use std::time::Duration;

use crate::decide::asset_text::describe_unchecked;
use crate::observe::asset_snapshot::{AccountNames, HealthCheck, TargetServer};
use crate::observe::inventory::is_too_large;
use crate::observe::view::RemarkKind;
use crate::pipeline::Step;
use crate::present::report::selection::ChosenGroups;
use crate::shell::clock::Clock;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::health;

/// How long a server may take for each reply of its health check.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Each server's health check result, or the reason why it couldn't be obtained.
#[derive(Default)]
pub(super) struct HealthChecks(Vec<(TargetServer, Result<HealthCheck, String>)>);

impl HealthChecks {
    /// Requests a health check from every peer in the meta groups `names`. `left` is the time remaining until
    /// `--deadline`.
    pub(super) async fn request(
        handle: &FailoverHandle,
        step: &Step,
        names: &[String],
        left: Option<Duration>,
    ) -> Self {
        let mut chosen = ChosenGroups::new(names);
        if is_too_large(&step.view) || chosen.learn(step).is_err() {
            return Self::default();
        }
        let groups = step.view.groups.iter().filter(|group| chosen.contains(group.key.as_str()));
        let targets: Vec<TargetServer> = groups.flat_map(TargetServer::all_of).collect();
        let checks = async {
            let responses = health::list_and_check(handle, &targets, Clock::new(), TIMEOUT).await;
            responses.into_iter().map(|response| response.check).collect()
        };
        let checks = tokio::time::timeout(left.unwrap_or(Duration::MAX), checks).await;
        let checks = checks.unwrap_or_else(|_| {
            vec![Err("the health check did not finish before --deadline".to_owned()); targets.len()]
        });
        Self(targets.into_iter().zip(checks).collect())
    }

    pub(super) fn have_errors(&self) -> bool {
        self.0.iter().any(|(_, check)| check.as_ref().is_ok_and(|check| !check.health_errors.is_empty()))
    }

    /// Adds a note about servers that host streams, but whose health check is missing or incomplete.
    pub(super) fn note_unchecked(&self, step: &mut Step) {
        let with_streams =
            self.0.iter().filter(|(target, _)| target.totals.is_some_and(|totals| totals.0 > 0));
        let unchecked = with_streams.filter_map(|(it, check)| {
            Some((
                it.name.to_string(),
                check.as_ref().map_or_else(|why| Some(why.clone()), HealthCheck::unchecked_reason)?,
            ))
        });
        for text in describe_unchecked(unchecked) {
            step.remark(RemarkKind::Note, text);
        }
    }

    /// Warns about each server whose health check reported an error that we couldn't verify, because listing
    /// the server's streams failed.
    pub(super) fn warn_of_unlisted(&self, step: &mut Step, is_listed: impl Fn(&TargetServer) -> bool) {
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
