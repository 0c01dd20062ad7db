//! The fields that identify an alert at a receiver. Alertmanager gets them as labels.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize, Serializer};

use super::message::QUIET;
use crate::base::code;
use crate::base::text::{printable, shortened};
use crate::message::{ActiveAlert, Heartbeat, Severity};

/// The maximum size of a label value, in bytes. It is limited because Alertmanager keeps all labels in
/// memory.
pub(super) const NAME_MAX: usize = 1 << 10;

/// The labels of an alert. Alertmanager treats two incidents with the same labels as one alert.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct AlertIdentity {
    #[serde(rename = "alertname")]
    pub(super) check: Option<String>,
    pub(super) severity: Severity,
    pub(super) system: Option<String>,
    pub(super) group: Option<String>,
    pub(super) peer: Option<String>,
    /// The incident ID of the lost quorum, if this alert is only a symptom of it ("folded").
    pub(super) quorum_incident: Option<String>,
    /// How many times a critical alert has fired again. This label gives it a new Alertmanager group, which
    /// notifies promptly. In the previous outage's group, the page would wait for `group_interval`, and a
    /// slow member of an Alertmanager cluster could resolve it.
    pub(super) flaps: Option<String>,
}

impl AlertIdentity {
    pub(super) fn new(
        check: &str,
        severity: Severity,
        group: &str,
        peer: Option<&str>,
        system: Option<&str>,
    ) -> Self {
        Self {
            check: label_value(check),
            severity,
            system: system.and_then(label_value),
            group: label_value(group),
            peer: peer.and_then(label_value),
            quorum_incident: None,
            flaps: None,
        }
    }

    pub(super) fn of_incident(incident: &ActiveAlert, heartbeat: &Heartbeat) -> Self {
        let peer = (incident.name != "_").then_some(incident.name.as_str());
        Self::new(&incident.check, incident.severity, &incident.group, peer, heartbeat.system.as_deref())
    }

    pub(super) fn folded_into(self, quorum_incident: Option<&str>) -> Self {
        Self { quorum_incident: quorum_incident.and_then(label_value), ..self }
    }

    pub(super) fn after_flaps(self, flaps: u32) -> Self {
        Self { flaps: (flaps > 0 && self.is_critical()).then(|| flaps.to_string()), ..self }
    }

    pub(super) fn is_quorum(&self) -> bool {
        self.check.as_deref() == Some(code::META_006)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.check.as_deref() == Some(QUIET)
    }

    /// Whether the alert stands in for other faults, as a lost quorum does for its offline peers. Those faults
    /// don't page separately while the alert is open.
    pub(super) fn covers_other_faults(&self) -> bool {
        self.is_quorum() || self.is_quiet()
    }

    pub(super) fn is_critical(&self) -> bool {
        self.severity == Severity::Critical
    }

    pub(super) fn is_folded(&self) -> bool {
        self.quorum_incident.is_some()
    }

    /// Whether the alert pages someone: it is critical, and not just a symptom of a lost quorum.
    pub(super) fn is_page(&self) -> bool {
        self.is_critical() && !self.is_folded()
    }

    /// Returns a sort key that is higher for more urgent alerts. `MetawatchQuiet` ranks above any fault,
    /// because without a watcher all further faults go unnoticed.
    pub(super) fn urgency(&self) -> (bool, bool) {
        (self.is_quiet(), self.is_critical())
    }

    /// Returns the deduplication key that all forwarders use for a lost quorum in this alert's meta group.
    pub(super) fn quorum_key(&self) -> String {
        let [system, group] = [&self.system, &self.group].map(|name| name.as_deref().unwrap_or_default());
        format!("quorum.{system}.{group}")
    }

    fn labels(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let labels = [
            ("alertname", self.check.as_deref()),
            ("flaps", self.flaps.as_deref()),
            ("group", self.group.as_deref()),
            ("peer", self.peer.as_deref()),
            ("quorum_incident", self.quorum_incident.as_deref()),
            ("severity", Some(self.severity.as_str())),
            ("system", self.system.as_deref()),
        ];
        labels.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

impl Serialize for AlertIdentity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.labels())
    }
}

impl Ord for AlertIdentity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.labels().cmp(other.labels())
    }
}

impl PartialOrd for AlertIdentity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Returns `None` for empty text, because Alertmanager rejects a label without a value.
fn label_value(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| shortened(&printable(text), NAME_MAX))
}
