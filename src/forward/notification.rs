//! Builds notifications: labels and annotations for Alertmanager, and a document for the other receivers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::document::{Content, Document, IncidentChange, OwnAlert, QuorumResolution};
use super::identity::{AlertIdentity, NAME_MAX};
use super::message::{Message, QUIET, advice_text, quiet_advice};
use super::silence_cause::SilenceCause;
use crate::base::code;
use crate::base::stamp::{Stamp, human_duration, parse_wall_ns};
use crate::base::system_id::looks_generated;
use crate::base::text::{printable, shortened};
use crate::decide::check;
use crate::message::{ActiveAlert, Event, Heartbeat, Reason, Severity, State};
use crate::publish::event::summary_parts::{HEADLINE_MAX, SummaryParts, clipped};

const TEXT_MAX: usize = 8 << 10;

/// The key under which the annotations keep the runbook topic. It is posted only as a link.
pub(super) const TOPIC: &str = "topic";

/// The annotations of an Alertmanager alert.
pub(super) type Annotations = BTreeMap<Cow<'static, str>, String>;

/// A change of an alert that is to be sent to the receivers.
#[derive(Clone, Debug)]
pub(super) struct Notification {
    /// The ID that serves as the idempotency key, which is the same for every retry.
    pub(super) id: String,
    /// The incident ID. The notifications of one incident are delivered in order.
    pub(super) incident: String,
    pub(super) state: State,
    /// The previous state of the incident.
    pub(super) before: Option<State>,
    pub(super) system: Option<String>,
    pub(super) since: Stamp,
    /// The alert's labels, such as its check, severity and peer.
    pub(super) identity: AlertIdentity,
    pub(super) annotations: Annotations,
    pub(super) document: Document,
    /// The event's sequence number within its incident; 0 if there is none.
    pub(super) seq: u64,
    /// The instance ID of the watcher that published the event; empty if the forwarder created the
    /// notification.
    pub(super) writer: String,
    /// Whether earlier events of its incident may have been missed.
    pub(super) has_gap: bool,
    /// The earliest time at which another forwarder may have posted this notification, in nanoseconds since
    /// 1970. It is used to detect that our posts and theirs may have arrived out of order.
    pub(super) written_ns: i64,
    /// Whether `id` was made unique, so that a receiver can't drop the post as a duplicate.
    pub(super) has_own_key: bool,
    /// Whether this is an incident's second resolved event, which reports that the replicas have caught up.
    pub(super) is_catch_up: bool,
    /// Whether this is a watcher's periodic reminder that the alert is still open.
    pub(super) is_reminder: bool,
    /// Whether the event was fetched from the history after its incident had resolved.
    pub(super) is_already_over: bool,
}

/// Notifications of one incident that are sent or deferred together, in order.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    /// The notifications that were held because they arrived late. They would page if they were sent without
    /// `last`.
    pub(super) earlier: Vec<Notification>,
    pub(super) last: Notification,
}

impl From<Notification> for Batch {
    fn from(last: Notification) -> Self {
        Self { earlier: Vec::new(), last }
    }
}

/// Identifies a period in which a system sent no heartbeats.
#[derive(Default)]
pub(super) struct HeartbeatGap {
    pub(super) system: Option<String>,
    /// The system's display name; empty if unknown.
    pub(super) name: String,
    /// The timestamp of the last heartbeat before the gap, in milliseconds since 1970.
    pub(super) after_ms: i64,
    /// The removed servers in that heartbeat.
    pub(super) removed: Vec<String>,
}

impl Notification {
    /// Creates a notification with `now` as its start time.
    fn new(
        id: String,
        incident: String,
        state: State,
        identity: AlertIdentity,
        title: &str,
        document: Document,
        now: Stamp,
    ) -> Self {
        Self {
            annotations: annotations(&document, title, &incident),
            document,
            before: None,
            system: None,
            since: now,
            seq: 0,
            writer: String::new(),
            has_gap: false,
            written_ns: now.wall_ns(),
            has_own_key: false,
            is_catch_up: false,
            is_reminder: false,
            is_already_over: false,
            id,
            incident,
            state,
            identity,
        }
    }

    /// Creates the notification for an event. A webhook gets the event unchanged.
    pub(super) fn of_event(event: &Event, raw: &str, now: Stamp) -> Self {
        let peer = event.peer.as_ref().map(|peer| peer.name.as_deref().unwrap_or(&peer.id));
        let system = event.system.clone();
        let identity =
            AlertIdentity::new(&event.check, event.severity, &event.group.name, peer, system.as_deref())
                .folded_into(event.quorum_incident.as_deref())
                .after_flaps(event.flaps);
        let (id, incident, document) = (event.id.clone(), event.incident.clone(), Document::of_event(raw));
        let mut notification = Self::new(id, incident, event.state, identity, &event.title, document, now);
        let annotations = &mut notification.annotations;
        annotations.insert("summary".into(), clipped(&printable(&event.summary), HEADLINE_MAX));
        let because = event.cause.iter().flat_map(|cause| &cause.because).map(|because| printable(because));
        let because: Vec<_> = because.collect();
        if !because.is_empty() {
            annotations.insert("because".into(), shortened(&because.join("; "), TEXT_MAX));
        }
        let advice: Vec<String> = event.advice.iter().map(advice_text).collect();
        if !advice.is_empty() {
            annotations.insert("description".into(), shortened(&advice.join("\n"), TEXT_MAX));
        }
        Self {
            seq: event.seq,
            writer: event.monitor.instance.clone(),
            is_catch_up: event.recovered_at.is_some(),
            is_reminder: event.reason == Reason::Reminder,
            since: parse_time_or_now(&event.since, now),
            system,
            ..notification
        }
    }

    /// Creates the notification for an incident known only from heartbeats: it is older than this process, or
    /// its event was missed.
    pub(super) fn of_incident(incident: &ActiveAlert, heartbeat: &Heartbeat, now: Stamp) -> Self {
        // An open incident uses the ID of its last event, so that receivers can deduplicate it if another
        // forwarder posted that event.
        let end = if incident.state == State::Resolved { ".resolved" } else { "" };
        let id = format!("{}.{}{end}", incident.incident, incident.seq);
        let peer = (incident.name != "_").then_some(incident.name.as_str());
        let about = peer.map_or_else(|| format!("group {}", incident.group), str::to_owned);
        let title = check::by_code(&incident.check).map_or(incident.check.as_str(), |check| check.title);
        let headline = match (incident.check.as_str(), incident.state) {
            (code::META_001, State::Suspected) => format!("{about} may be offline"),
            (_, State::Suspected) => format!("possible {title} for {about}"),
            (_, State::Firing) => format!("{title} is firing for {about}"),
            (_, State::Resolved) => format!("{title} is resolved for {about}"),
        };
        let headline = printable(&headline).into_owned();
        let (name, server) = (system_name(heartbeat), peer.map(printable));
        let summary = SummaryParts {
            system: &name,
            headline: &headline,
            server: server.as_deref(),
            ..SummaryParts::default()
        }
        .line();
        let listed = (incident.state != State::Resolved).then_some(incident);
        let summary = listed.and_then(|listed| listed.summary.clone()).unwrap_or(summary);
        let quorum_incident = lost_quorum(incident, heartbeat);
        let change = IncidentChange {
            id,
            timestamp: heartbeat.timestamp.clone(),
            summary,
            incident: incident.without_page(),
            quorum_incident: quorum_incident.map(str::to_owned),
            system: heartbeat.system.clone(),
        };
        let identity = AlertIdentity::of_incident(incident, heartbeat)
            .folded_into(quorum_incident)
            .after_flaps(listed.and_then(|listed| listed.flaps).unwrap_or(0));
        Self { since: parse_time_or_now(&incident.since, now), ..Self::of_change(change, identity, now) }
    }

    /// Creates the resolution of an incident whose system has sent no heartbeat for `--keep`. `name` is the
    /// system's display name.
    pub(super) fn of_expired(
        known: &ActiveAlert,
        identity: &AlertIdentity,
        system: &Option<String>,
        name: &str,
        now: Stamp,
    ) -> Self {
        let ActiveAlert { incident, seq, check, group, .. } = known;
        let about = identity.peer.clone().unwrap_or_else(|| format!("group {group}"));
        let headline = format!("recovery not confirmed. Monitoring is down, so {check} expired for {about}");
        let headline = &printable(&headline);
        let change = IncidentChange {
            id: format!("{incident}.{seq}.resolved"),
            timestamp: now.to_string(),
            summary: SummaryParts { system: name, headline, ..SummaryParts::default() }.line(),
            incident: ActiveAlert { state: State::Resolved, ..known.clone() },
            quorum_incident: identity.quorum_incident.clone(),
            system: system.clone(),
        };
        Self::of_change(change, identity.clone(), now).with_unique_id(now)
    }

    fn of_change(change: IncidentChange, identity: AlertIdentity, now: Stamp) -> Self {
        let ActiveAlert { incident, state, check, seq, .. } = change.incident.clone();
        let (id, system) = (change.id.clone(), change.system.clone());
        let document = Document::new(Content::Incident(change));
        Self { seq, system, ..Self::new(id, incident, state, identity, &check, document, now) }
    }

    /// Creates the `MetawatchQuiet` alert. `last` is when the last heartbeat arrived.
    pub(super) fn of_quiet(
        gap: HeartbeatGap,
        cause: SilenceCause,
        host: &str,
        last: Stamp,
        now: Stamp,
    ) -> Self {
        let (headline, brief_headlines) = (cause.headline(host), cause.brief_headlines(host));
        let mut notification = Self::about_quiet(gap, State::Firing, &headline, &brief_headlines, last, now);
        if let Some(rejection) = cause.rejection() {
            notification.document =
                notification.document.with_field("credentials_rejected", rejection.as_str());
            notification.annotations.insert("description".into(), rejection.advice().to_owned());
        }
        notification
    }

    /// Marks the notification as an update or the resolution of an alert that has fired.
    pub(super) fn after_firing(self) -> Self {
        Self { before: Some(State::Firing), ..self }
    }

    /// Appends a timestamp to the ID, so that receivers don't drop this notification as a duplicate of an
    /// earlier one.
    pub(super) fn with_unique_id(self, now: Stamp) -> Self {
        let (id, document) = self.document.with_unique_id(&self.id, now);
        Self { id, document, has_own_key: true, ..self }
    }

    /// Returns a copy with a different incident ID.
    pub(super) fn with_incident(&self, incident: String) -> Self {
        Self { document: self.document_with_incident(&incident), incident, ..self.clone() }
    }

    pub(super) fn document_with_incident(&self, incident: &str) -> Document {
        if incident == self.incident {
            self.document.clone()
        } else {
            self.document.with_field("incident", incident)
        }
    }

    /// Creates a resolution for a meta group's lost quorum without knowing its incident ID. PagerDuty matches
    /// it by the deduplication key that all forwarders share.
    pub(super) fn of_quorum_resolution(system: Option<String>, group: &str, now: Stamp) -> Self {
        let identity = AlertIdentity::new(code::META_006, Severity::Critical, group, None, system.as_deref());
        let incident = identity.quorum_key();
        let id = format!("{incident}.resolved.{}", now.wall_ns() / 1_000_000);
        let document = Document::new(Content::QuorumResolution(QuorumResolution {
            check: code::META_006.to_owned(),
            id: id.clone(),
            incident: incident.clone(),
            state: State::Resolved,
            summary: format!("meta group {group} has a quorum"),
        }));
        let notification = Self::new(id, incident, State::Resolved, identity, code::META_006, document, now);
        Self { has_own_key: true, system, ..notification }
    }

    /// Creates the resolution of `MetawatchQuiet`.
    pub(super) fn of_heartbeats_resumed(gap: HeartbeatGap, now: Stamp) -> Self {
        Self::about_quiet(gap, State::Resolved, "heartbeats from metawatch have resumed", &[], now, now)
    }

    /// Creates the resolution of `MetawatchQuiet` for a system that was probably renamed or removed.
    pub(super) fn of_gone(gap: HeartbeatGap, last: Stamp, now: Stamp) -> Self {
        let lasted = human_duration(now.since(last));
        let summary = format!("no heartbeats for {lasted}. This system was probably renamed or removed");
        Self::about_quiet(gap, State::Resolved, &summary, &[], now, now)
    }

    /// Creates a test alert. It looks like a critical alert about a peer, so that an Alertmanager sends it to
    /// the same people.
    pub(super) fn of_test(now: Stamp) -> Self {
        let id = format!("test.{}", now.wall_ns() / 1_000_000);
        let document = Document::new(Content::Test(OwnAlert {
            id: id.clone(),
            timestamp: now.to_string(),
            summary: "this is a test alert from metawatch. No action is needed".to_owned(),
            since: now.to_string(),
            ..OwnAlert::default()
        }));
        let identity = AlertIdentity::new(code::META_001, Severity::Critical, "test", Some("test"), None);
        Self::new(id.clone(), id, State::Firing, identity, "a test", document, now)
    }

    pub(super) fn summary(&self) -> &str {
        self.annotations.get("summary").map_or("", String::as_str)
    }

    fn about_quiet(
        gap: HeartbeatGap,
        state: State,
        headline: &str,
        brief_headlines: &[String],
        since: Stamp,
        now: Stamp,
    ) -> Self {
        let HeartbeatGap { system, name, after_ms, removed } = gap;
        let summary =
            SummaryParts { system: &name, headline, brief_headlines, ..SummaryParts::default() }.line();
        let incident = format!("quiet.{}", system.as_deref().unwrap_or_default());
        let id = format!("{incident}.{}.{after_ms}", state.as_str());
        let advice = quiet_advice(&removed).join("\n");
        let document = Document::new(Content::Quiet(OwnAlert {
            id: id.clone(),
            timestamp: now.to_string(),
            state,
            summary,
            since: since.to_string(),
            system: system.clone(),
            removed,
            ..OwnAlert::default()
        }));
        let identity = AlertIdentity::new(QUIET, Severity::Critical, "", None, system.as_deref());
        let mut notification =
            Self::new(id, incident, state, identity, "no heartbeats from metawatch", document, now);
        notification.annotations.insert("description".into(), advice);
        Self { since, system, ..notification }
    }
}

/// If an alert in the heartbeat is only a symptom of a lost quorum, returns the incident ID of that lost
/// quorum.
pub(super) fn lost_quorum<'a>(incident: &'a ActiveAlert, heartbeat: &'a Heartbeat) -> Option<&'a str> {
    if incident.summary.is_some() || incident.quorum_incident.is_some() || incident.flaps.is_some() {
        return incident.quorum_incident.as_deref();
    }
    // A heartbeat has none of those fields for a warning, for a resolved alert, or if it was truncated. Every
    // such offline peer counts as part of its group's lost quorum.
    let is_it = |other: &&ActiveAlert| {
        other.check == code::META_006 && other.group == incident.group && other.state == State::Firing
    };
    let quorum = heartbeat.active.iter().find(is_it).filter(|_| incident.check == code::META_001);
    quorum.map(|quorum| quorum.incident.as_str())
}

/// Returns the display name of a heartbeat's system: its configured name, or else its cluster names, or else
/// its ID.
pub(super) fn system_name(heartbeat: &Heartbeat) -> String {
    let id = heartbeat.system.as_deref().unwrap_or_default();
    let clusters = heartbeat.groups.first().map(|group| group.clusters.join("+")).unwrap_or_default();
    let is_given = !id.is_empty() && !looks_generated(id);
    shortened(&printable(if is_given || clusters.is_empty() { id } else { &clusters }), NAME_MAX)
}

fn annotations(document: &Document, title: &str, incident: &str) -> Annotations {
    let Message { summary, description, impact, explain, topic, .. } = &Message::new(document, false);
    let given = [
        ("summary", summary.as_str()),
        ("details", description),
        ("impact", impact),
        ("explain", explain),
        (TOPIC, topic),
        ("title", title),
        ("incident", incident),
    ];
    let given = given.into_iter().filter(|(_, value)| !value.is_empty());
    given.map(|(name, value)| (name.into(), shortened(&printable(value), TEXT_MAX))).collect()
}

pub(super) fn parse_time_or_now(text: &str, now: Stamp) -> Stamp {
    parse_wall_ns(text).map_or(now, |wall_ns| Stamp::at_wall(wall_ns, now))
}
