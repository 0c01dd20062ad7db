//! Adds to an event what is known from the inventory of streams and consumers: which of them the fault affects
//! (the impact), and how far a recovered peer's replicas have caught up.

use crate::decide::alert::Transition;
use crate::decide::impact::{AssetReports, carries_impact};
use crate::message::{CatchUp, Event, Reason};
use crate::observe::view::PeerView;

impl Event {
    /// Sets the impact and the catch-up from the inventory of streams and consumers.
    pub(super) fn add_assets(
        &mut self,
        Transition { alert, reason, .. }: &Transition,
        peer: Option<&PeerView>,
        reports: &AssetReports,
    ) {
        let identity = &alert.identity;
        // After a peer is removed, the servers reassign its replicas, so the inventory is out of date.
        let applies = carries_impact(identity.check) && *reason != Reason::Removed;
        let Some(report) = reports.get(&identity.group).filter(|_| applies) else { return };
        self.catch_up = peer.filter(|_| *reason == Reason::Recovered).and_then(|peer| {
            let done = || peer.name.as_ref().map(|name| CatchUp::done(name.as_str().to_owned()));
            report.catch_up_after(peer, alert.since).or_else(done)
        });
        self.recovered_at = alert.recovered_at().map(|at| at.to_string());
        self.impact = Some(report.impact.clone());
    }
}
