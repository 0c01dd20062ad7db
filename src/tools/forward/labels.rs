//! The labels that identify an alert at a receiver.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::base::name::{printable, shortened};
use crate::decide::check::Severity;
use crate::publish::event::Heartbeat;
use crate::publish::event::heartbeat::ActiveIncident;

/// The largest size of a label and of an annotation, in bytes. An Alertmanager keeps them all in memory.
pub(super) const NAME_MAX: usize = 1 << 10;

/// The labels of an alert, which identify it.
pub(super) type Labels = BTreeMap<Cow<'static, str>, String>;
/// The other texts of an alert.
pub(super) type Annotations = Labels;

pub(super) fn labels_of_incident(incident: &ActiveIncident, heartbeat: &Heartbeat) -> Labels {
    let peer = (incident.name != "_").then_some(incident.name.as_str());
    labels(&incident.check, incident.severity, &incident.group, peer, heartbeat.system.as_deref())
}

pub(super) fn labels(
    check: &str,
    severity: Severity,
    group: &str,
    peer: Option<&str>,
    system: Option<&str>,
) -> Labels {
    let given = [
        ("alertname", Some(check)),
        ("severity", Some(severity.as_str())),
        ("group", Some(group)),
        ("peer", peer),
        ("system", system),
    ];
    // An Alertmanager refuses labels without a value.
    let given =
        given.into_iter().filter_map(|(name, value)| Some((name, value.filter(|value| !value.is_empty())?)));
    given.map(|(name, value)| (name.into(), shortened(&printable(value), NAME_MAX))).collect()
}
