//! Resolves the saved alerts of a system that another one has replaced. They are tracked by incident, because
//! the new system's meta group usually has the same name, and its health says nothing about the old servers.

use super::{AlertTable, Transition};
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::message::Reason;

impl AlertTable {
    /// Marks the open alerts of these groups for [`Self::resolve_replaced`].
    pub(crate) fn mark_replaced(&mut self, groups: &[Name]) {
        let alerts = self.alerts.values().filter(|it| it.is_open() && groups.contains(&it.identity.group));
        self.replaced_incidents.extend(alerts.map(|alert| alert.incident.clone()));
    }

    pub(crate) fn resolve_replaced(&mut self, now: Stamp) -> Vec<Transition> {
        let incidents = std::mem::take(&mut self.replaced_incidents);
        let alerts = self.alerts.values_mut().filter(|it| it.is_open() && incidents.contains(&it.incident));
        alerts.map(|alert| alert.close(Reason::Forgotten, now)).collect()
    }
}
