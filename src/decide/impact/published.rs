//! Decides when a change in the affected streams and consumers needs an `updated` event.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::AssetReports;
use crate::base::code;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::alert::{Alert, AlertTable, Identity, Transition};
use crate::decide::check::{self, Finding, Verdict};
use crate::message::{ImpactCounts, State};

/// While an alert is younger than this, it gets an update when the first complete inventory arrives, or when
/// more streams turn out to be unavailable. Later, only another peer's failure updates the impact, so that
/// short-lived consumers don't cause repeated notifications.
const YOUNG: Duration = Duration::from_secs(30);

/// Whether the events of this check list the affected streams and consumers.
pub(crate) fn carries_impact(check: &str) -> bool {
    matches!(check, code::META_001 | code::META_006)
}

/// The impact on streams and consumers that was published in the last event of each open alert; `None` if
/// that event had none.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedImpacts(BTreeMap<Identity, Option<PublishedImpact>>);

#[derive(Clone, Debug)]
struct PublishedImpact {
    counts: [ImpactCounts; 2],
    online: BTreeSet<PeerId>,
    complete: bool,
}

impl PublishedImpacts {
    /// Adds an `updated` transition for each alert whose impact on streams and consumers has changed enough
    /// to publish.
    pub(crate) fn add(
        &mut self,
        reports: &AssetReports,
        findings: &[Finding],
        alerts: &mut AlertTable,
        transitions: &mut Vec<Transition>,
        now: Stamp,
    ) {
        let current = |group: &Name| {
            let report = reports.get(group)?;
            Some(PublishedImpact {
                counts: [report.impact.streams, report.impact.consumers],
                online: report.online.clone(),
                complete: report.impact.complete,
            })
        };
        let published = transitions.iter().map(|transition| &transition.alert.identity);
        for identity in published.filter(|identity| carries_impact(identity.check)) {
            self.0.insert(identity.clone(), current(&identity.group));
        }
        self.0.retain(|identity, _| alerts.get(identity).is_some_and(Alert::is_open));
        // If an alert was inherited from another watcher together with an inventory, assume that its impact
        // on streams has already been published.
        for Alert { identity, .. } in alerts.active().filter(|alert| carries_impact(alert.identity.check)) {
            self.0.entry(identity.clone()).or_insert_with(|| current(&identity.group));
        }
        let mut updates = Vec::new();
        let faults = findings.iter().enumerate().take_while(|_| !reports.is_empty());
        for (index, finding) in
            faults.filter(|(_, it)| it.verdict == Verdict::Fault && carries_impact(it.check))
        {
            let identity = Identity::of(finding);
            let Some((alert, new)) = alerts.get(&identity).zip(current(&finding.group)) else { continue };
            let is_young = now.since(alert.since) < YOUNG;
            let Some(published) = self.0.get_mut(&identity) else { continue };
            let needs_update = published.as_ref().is_none_or(|published| {
                let is_confirmed = |peer: &PeerId| {
                    let mut peers = check::peers_of(check::of_group(findings, &finding.group));
                    peers.any(|other| other.peer == Some(*peer) && other.verdict == Verdict::Fault)
                };
                let failed = published.online.difference(&new.online).any(is_confirmed);
                let is_worse = new.counts[0].unavailable > published.counts[0].unavailable;
                let is_better_known = is_young
                    && published.online == new.online
                    && (is_worse || (new.complete && !published.complete));
                published.counts != new.counts && (failed || is_better_known)
            });
            let is_back = finding.peer.is_some_and(|peer| new.online.contains(&peer));
            if needs_update && !is_back && alert.state == State::Firing {
                *published = Some(new);
                updates.extend(alerts.update(&identity, index, now));
            }
        }
        transitions.extend(updates);
    }
}
