//! The events of `doctor --test-alert`. They have their own check code, so that they don't trigger automation
//! for a real check.

use std::collections::BTreeMap;

use crate::base::stamp::Stamp;
use crate::message::{Advice, EVENT_TYPE, Event, EventEpoch, EventGroup, Reason, Severity, State};
use crate::pipeline::Settings;
use crate::publish::event::Outgoing;

/// The check code of the test alert. It has the same form as the real codes, because Alertmanager routes
/// match on that form.
const CODE: &str = crate::base::code::METAWATCH_000;

pub(crate) struct TestAlert<'a> {
    pub(crate) settings: &'a Settings,
    /// The system ID, if known. If the test alert's resolution is lost, a forwarder can then resolve it,
    /// because that system's heartbeats don't list it.
    pub(crate) system: Option<String>,
    pub(crate) since: Stamp,
}

impl TestAlert<'_> {
    /// Returns the firing event twice: for `PREFIX.alert.>` and for `PREFIX.critical.>`.
    pub(crate) fn firing(&self) -> Vec<Outgoing> {
        self.with_copy(self.event())
    }

    /// Returns the resolved event twice: for `PREFIX.alert.>` and for `PREFIX.critical.>`.
    pub(crate) fn resolved(&self, now: Stamp) -> Vec<Outgoing> {
        let firing = self.event();
        self.with_copy(Event {
            id: format!("{}.2", firing.incident),
            seq: 2,
            timestamp: now.to_string(),
            state: State::Resolved,
            reason: Reason::Recovered,
            summary: "TEST: the test alert is resolved".to_owned(),
            advice: Vec::new(),
            ..firing
        })
    }

    fn with_copy(&self, event: Event) -> Vec<Outgoing> {
        let outgoing = Outgoing::new(event.subject(&self.settings.prefix, "_"), event);
        let copy = outgoing.critical_copy();
        [outgoing].into_iter().chain(copy).collect()
    }

    fn event(&self) -> Event {
        let monitor = self.settings.monitor.clone();
        let incident = format!("test{}", monitor.instance);
        Event {
            event_type: format!("{EVENT_TYPE}.test"),
            id: format!("{incident}.1"),
            timestamp: self.since.to_string(),
            check: CODE.to_owned(),
            title: "Test Alert".to_owned(),
            category: "Test".to_owned(),
            severity: Severity::Critical,
            state: State::Firing,
            reason: Reason::Reported,
            incident,
            seq: 1,
            since: self.since.to_string(),
            flaps: 0,
            merged: Vec::new(),
            summary: "TEST: this is only a test, sent by metawatch doctor --test-alert".to_owned(),
            peer: None,
            group: EventGroup {
                name: "test".to_owned(),
                domain: String::new(),
                clusters: Vec::new(),
                leader: None,
                size: None,
                quorum: None,
                online: None,
                failures_left: None,
                answering: None,
                rescue: false,
            },
            basis: None,
            evidence: None,
            measure: None,
            cause: None,
            diagnosis: Vec::new(),
            advice: vec![Advice {
                action: "no action is needed, because the test alert resolves itself".to_owned(),
                command: None,
                kind: None,
            }],
            notes: Vec::new(),
            left_out: BTreeMap::new(),
            epoch: EventEpoch {
                id: format!("{}-0", monitor.instance),
                ended: "quiet".to_owned(),
                expected: 0,
                heard: 0,
                missing: Vec::new(),
                elapsed_ms: 0,
            },
            system: self.system.clone(),
            monitor,
            description: None,
            explain: None,
            topic: None,
            rule: None,
            impact: None,
            local_impact: None,
            possible_impact: None,
            quorum_incident: None,
            catch_up: None,
            recovered_at: None,
            well_since: None,
            kept_running: false,
        }
    }
}
