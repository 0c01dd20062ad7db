//! Saves, restores and merges the alerts of an [`AlertTable`]. Restored alerts are validated as untrusted
//! input.

use serde::{Deserialize, Serialize};

use super::attribution::AnnouncedAttribution;
use super::quorum::QuorumRelation;
use super::{ALERTS_MAX, Alert, AlertTable, Identity, SubjectInfo, UPDATES_MAX};
use crate::base::code;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::check;
use crate::decide::check::attribution::Attribution;
use crate::decide::diagnosis::DIAGNOSES_MAX;
use crate::message::{CauseKind, Diagnosis, Grounds, Severity, State};
use crate::observe::inventory::{Inventories, MessageLoss};
use crate::observe::view::{Stores, is_possible_size};

/// An alert keeps at most this many IDs of duplicate incidents, which other watchers opened for the same
/// fault.
const MERGED_MAX: usize = 8;
/// The highest sequence number that a restored alert may have. No real incident reaches it: that would take
/// almost 9,000 events a second for 1,000 years.
const SAVED_SEQ_MAX: u64 = 1 << 48;
/// How many losses a META_109 alert carries. They are few, because every event waits for the alerts to be replicated.
const LOSSES_MAX: usize = 8;
/// The longest valid incident ID.
const INCIDENT_MAX: usize = 64;
/// How long an alert of a check that this version doesn't know is kept for newer watchers: one day after its
/// last event.
const UNKNOWN_KEPT_NS: u64 = 86_400 * 1_000_000_000;

/// One alert as it is saved and sent to other watchers. Times are nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedAlert {
    check: String,
    group: Name,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer: Option<String>,
    name: Name,
    incident: String,
    seq: u64,
    state: State,
    since_ns: i64,
    /// When the last event was published.
    told_ns: i64,
    fired: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    basis: Option<Grounds>,
    /// The worst severity so far; absent if it is the [`implied_severity`] of the check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    severity: Option<Severity>,
    #[serde(default)]
    flaps: u32,
    /// Whether another watcher has already published the resolution (`Alert::resolution_published`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    end_is_told: bool,
    /// The group's JetStream domain. Absent in files written by 0.1.0. The domain is then derived from the
    /// key of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    domain: Option<Name>,
    /// The last size that the group's peers agreed on, and its quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    merged: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    diagnosis: Vec<Diagnosis>,
    /// The causes for which follow-up `HEALTHZ` or `RAFTZ` requests were sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    asked: Vec<CauseKind>,
    /// The basis (reported or observed) and the cause of each published update.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    told_of: Vec<(Option<Grounds>, Option<CauseKind>)>,
    /// For META_105: how many bytes the servers stored before they lost their streams. This is needed to
    /// detect that the messages are back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_bytes: Option<u64>,
    /// For META_109: the latest losses. A watcher that was active at the same time has an inventory without them,
    /// and would resolve the alert at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    losses: Vec<MessageLoss>,
    /// For META_107: the largest outage that has paged (`Alert::paged_outage`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paged_outage: Option<u64>,
    /// The ID of the lost-quorum incident whose page covers this alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quorum_incident: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    awaits_replicas: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_paged_before: bool,
    /// Since when the peer of an open, flapping alert has been healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    healthy_since_ns: Option<i64>,
    /// The supercluster root cause, such as an unreachable cluster, that the alert's last event named.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::base::if_known")]
    attribution: Option<Attribution>,
}

impl SavedAlert {
    /// Returns the saved form of the alert, which omits the state that the next epoch recomputes.
    pub(crate) fn of(alert: &Alert) -> Self {
        Self {
            check: alert.identity.check.to_owned(),
            group: alert.identity.group.clone(),
            peer: alert.identity.peer.map(|id| id.as_str().to_owned()),
            name: alert.subject_name.clone(),
            incident: alert.incident.clone(),
            seq: alert.sequence,
            state: alert.state,
            since_ns: alert.since.wall_ns(),
            told_ns: alert.last_event_at.wall_ns(),
            fired: alert.fired,
            basis: alert.grounds,
            severity: Some(alert.worst).filter(|worst| {
                alert.fired && check::by_code(alert.identity.check).map(implied_severity) != Some(*worst)
            }),
            flaps: alert.flaps,
            end_is_told: alert.resolution_published,
            domain: Some(alert.domain.clone()),
            size: alert.size,
            merged: alert.merged.clone(),
            diagnosis: alert.diagnosis.clone(),
            asked: alert.followed_up.iter().copied().collect(),
            told_of: alert.announced_causes.clone(),
            lost_bytes: None,
            losses: Vec::new(),
            paged_outage: alert.paged_outage,
            quorum_incident: alert.quorum_incident().map(str::to_owned),
            awaits_replicas: alert.awaits_replicas,
            has_paged_before: alert.has_paged_before,
            healthy_since_ns: alert.timer_to_hand_over().map(Stamp::wall_ns),
            attribution: alert.attribution.announced.clone(),
        }
    }

    fn is_about_lost_streams(&self) -> bool {
        self.check == code::META_105 && self.state != State::Resolved
    }

    /// If this is an open alert about lost data, copies what is known about the loss into it.
    pub(crate) fn save_loss(&mut self, stores: &Stores, inventories: &Inventories) {
        if self.is_about_lost_streams() {
            self.lost_bytes = stores.loss(&self.group).and_then(|loss| loss.bytes);
        } else if self.check == code::META_109 && self.state != State::Resolved {
            let losses = inventories.get(&self.group).map_or(&[][..], |inventory| &inventory.losses);
            self.losses = losses[losses.len().saturating_sub(LOSSES_MAX)..].to_vec();
        }
    }

    /// Returns the alert's group, and the losses that keep a META_109 alert open.
    pub(crate) fn losses(&self) -> (&Name, &[MessageLoss]) {
        (&self.group, &self.losses[..self.losses.len().min(LOSSES_MAX)])
    }

    /// If this is an open META_105 alert (streams lost), restores the time and size of the data loss into
    /// `stores`.
    pub(crate) fn restore_loss(&self, stores: &mut Stores, now: Stamp) {
        if self.is_about_lost_streams() {
            let since = Stamp::at_wall(self.since_ns.min(now.wall_ns()), now);
            stores.resume_loss(&self.group, since, self.lost_bytes);
        }
    }

    /// Removes and returns the recent alerts of checks that only a later version knows. This version can
    /// neither evaluate nor resolve them, so it passes them on to the next watcher.
    pub(crate) fn take_unknown(alerts: &mut Vec<Self>, now: Stamp) -> Vec<Self> {
        let is_unknown = |alert: &mut Self| {
            check::by_code(&alert.check).is_none() && alert.told_ns.abs_diff(now.wall_ns()) < UNKNOWN_KEPT_NS
        };
        alerts.extract_if(.., is_unknown).take(ALERTS_MAX).collect()
    }

    /// Converts the saved alert's times to this watcher's clock, and clamps future times to `now`. Returns `None` if
    /// the alert is invalid, or if this version doesn't know its check.
    pub(crate) fn restore(self, now: Stamp) -> Option<Alert> {
        let check = check::by_code(&self.check).filter(|_| self.is_valid())?;
        let peer = match &self.peer {
            Some(id) => Some(PeerId::parse(id)?),
            None => None,
        };
        let at = |wall_ns: i64| Stamp::at_wall(wall_ns.min(now.wall_ns()), now);
        let identity = Identity { check: check.code, group: self.group, peer };
        let domain = self.domain.unwrap_or_else(|| domain_of(&identity.group));
        let about = SubjectInfo { name: self.name, domain, size: self.size.filter(is_possible_size) };
        let worst =
            if self.fired { self.severity.unwrap_or(implied_severity(check)) } else { Severity::Warning };
        let alert = Alert {
            sequence: self.seq,
            state: self.state,
            fired: self.fired,
            grounds: self.basis,
            worst,
            flaps: self.flaps,
            merged: self.merged,
            diagnosis: self.diagnosis,
            followed_up: self.asked.into_iter().collect(),
            healthy_since: self.healthy_since_ns.filter(|wall_ns| *wall_ns >= self.since_ns).map(at),
            has_paged_before: self.has_paged_before,
            resolution_published: self.end_is_told && self.seq > 1,
            last_event_at: at(self.told_ns),
            announced_causes: self.told_of,
            paged_outage: self.paged_outage,
            attribution: AnnouncedAttribution::new(self.attribution.filter(Attribution::is_within_bounds)),
            awaits_replicas: self.awaits_replicas && self.state == State::Resolved,
            ..Alert::new(identity, self.incident, at(self.since_ns), about, now)
        };
        let quorum_relation = self
            .quorum_incident
            .map_or(alert.own_relation(), |incident| QuorumRelation::PartOf(incident, now));
        Some(Alert { quorum_relation, ..alert })
    }

    fn is_valid(&self) -> bool {
        let mut incidents = std::iter::once(&self.incident).chain(&self.merged).chain(&self.quorum_incident);
        incidents.all(|id| is_incident(id))
            && self.merged.len() <= MERGED_MAX
            && self.diagnosis.len() <= DIAGNOSES_MAX
            && self.told_of.len() <= UPDATES_MAX
            // No subscriber can know of an alert that has had no event. The upper limit is far below `u64::MAX`, so
            // that a restored alert can keep counting.
            && (1..=SAVED_SEQ_MAX).contains(&self.seq)
            && self.since_ns >= 0
            && self.told_ns >= 0
    }
}

/// Returns the severity of a saved alert that states none. This is part of the stored format, in which
/// META_101 is a warning. Reading such a warning as critical would skip the event that pages subscribers.
fn implied_severity(check: &check::Check) -> Severity {
    if check.code == code::META_101 { Severity::Warning } else { check.severity }
}

/// Derives a group's JetStream domain from its key. The keys `default` and `default-…` mean that it has no
/// domain.
fn domain_of(group: &Name) -> Name {
    let has_none = group.as_str() == "default" || group.as_str().starts_with("default-");
    if has_none { Name::default() } else { group.clone() }
}

fn is_incident(id: &str) -> bool {
    (1..=INCIDENT_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

impl AlertTable {
    /// Returns the saved form of all alerts.
    pub(crate) fn save(&self) -> Vec<SavedAlert> {
        self.alerts.values().map(SavedAlert::of).collect()
    }

    /// Replaces all alerts with these, up to [`ALERTS_MAX`]. An alert that was already in the table keeps its
    /// last verdict, because verdicts are not saved.
    pub(crate) fn replace(&mut self, alerts: Vec<Alert>) {
        let before = std::mem::take(&mut self.alerts);
        for mut alert in alerts.into_iter().take(ALERTS_MAX) {
            if let Some(known) = before.get(&alert.identity) {
                alert.verdict = known.verdict;
            }
            self.alerts.insert(alert.identity.clone(), alert);
        }
    }

    /// Merges the alerts of a watcher that was active at the same time. Nothing is published: this table
    /// continues with what the other watcher published. If both opened an incident for the same alert, the
    /// incident of this table continues and lists the other as merged.
    pub(crate) fn merge(&mut self, alerts: Vec<Alert>) {
        for other in alerts {
            if let Some(own) = self.alerts.get_mut(&other.identity) {
                own.merge(other);
            } else if self.alerts.len() < ALERTS_MAX {
                self.alerts.insert(other.identity.clone(), other);
            } else {
                self.overflow += 1;
            }
        }
    }
}

impl Alert {
    fn merge(&mut self, mut other: Self) {
        if self.is_open() && other.is_open() {
            // Keep the incident that has already paged, so that nobody is paged twice.
            if self.quorum_incident().is_some() && other.quorum_relation == QuorumRelation::Paged {
                std::mem::swap(self, &mut other);
            }
            let quorum_relation = self.quorum_relation.clone().max(other.quorum_relation.clone());
            (self.quorum_relation, other.quorum_relation) = (quorum_relation.clone(), quorum_relation);
            // Keep the higher severity, so that the resolution reaches subscribers of critical events that
            // know only one of the two incidents.
            let (fired, worst) = (self.fired || other.fired, self.worst.max(other.worst));
            (self.fired, self.worst) = (fired, worst);
            (other.fired, other.worst) = (fired, worst);
            let has_paged_before = self.has_paged_before || other.has_paged_before;
            (self.has_paged_before, other.has_paged_before) = (has_paged_before, has_paged_before);
            let paged_outage = self.paged_outage.max(other.paged_outage);
            (self.paged_outage, other.paged_outage) = (paged_outage, paged_outage);
            // Restart the flapping timer, because the other side of the partition may have had no quorum
            // while this side was healthy.
            (self.healthy_since, other.healthy_since) = (None, None);
        }
        if self.incident == other.incident {
            // Both watchers published events of the same incident. Continue from the higher sequence number,
            // so that no event ID is reused. If either watcher has the alert open, keep it open until the
            // servers show a recovery, because that watcher's subscribers may have missed the other's
            // resolution.
            let flaps = self.flaps.max(other.flaps);
            let sequence = self.sequence.max(other.sequence);
            let agrees =
                |side: &Self| side.sequence < sequence || !side.is_open() || side.resolution_published;
            let resolution_published = agrees(self) && agrees(&other) && self.merged == other.merged;
            let behind = other.sequence > self.sequence || !self.is_open();
            let merged =
                if behind && other.is_open() { std::mem::replace(self, other).merged } else { other.merged };
            merged.into_iter().for_each(|id| self.record_merged(id));
            self.sequence = sequence;
            self.flaps = flaps;
            self.resolution_published = resolution_published && self.is_open();
            return;
        }
        match (self.is_open(), other.is_open()) {
            (false, true) => *self = other,
            (true, true) => {
                std::iter::once(other.incident).chain(other.merged).for_each(|id| self.record_merged(id));
            }
            (_, false) => {}
        }
    }

    pub(super) fn record_merged(&mut self, id: String) {
        if id != self.incident && self.merged.len() < MERGED_MAX && !self.merged.contains(&id) {
            self.merged.push(id);
            // The newly merged incident still needs a resolution, so this alert's next resolution must get a
            // new event ID.
            self.resolution_published = false;
        }
    }
}
