//! A single receiver: what it still has to get, and how its answers change that.

use std::collections::BTreeSet;

use super::ReceiverKind;
use super::alertmanager::{Labels, PostedStates};
use super::answer::{Answer, Meaning, pause};
use super::webhook::{Delivery, LANES_MAX, Queue, Refusal};
use crate::daemon::Line;
use crate::name::printable;
use crate::stamp::Stamp;

/// What a receiver still has to get.
#[derive(Clone, Debug)]
pub(super) enum Backlog {
    /// The states of alerts.
    States(PostedStates),
    /// Events, in order within each incident.
    Events(Queue),
}

/// The open incidents that pagers were told of.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Paged(BTreeSet<String>);

impl Paged {
    /// Returns whether pagers get this event. The end of a page can be a warning, if an earlier end was missed.
    pub(super) fn admits(&mut self, delivery: &Delivery) -> bool {
        if delivery.is_end {
            return self.0.remove(&delivery.lane) || !delivery.is_warning;
        }
        if !delivery.is_warning && self.0.insert(delivery.lane.clone()) && self.0.len() > LANES_MAX {
            self.0.pop_first();
        }
        !delivery.is_warning
    }
}

/// A receiver.
#[derive(Clone, Debug)]
pub(super) struct Receiver {
    pub(super) name: String,
    /// A digest of its whole address; empty if unknown.
    pub(super) fingerprint: String,
    /// Whether everything that it gets wakes somebody.
    pub(super) is_pager: bool,
    pub(super) backlog: Backlog,
    pub(super) on_the_way: bool,
    pub(super) failures: u32,
    pub(super) again_at: Option<Stamp>,
    /// The last reason for a failure that was logged.
    pub(super) logged: Option<String>,
    /// How many dropped events were logged.
    pub(super) logged_dropped: u64,
}

impl Receiver {
    pub(super) fn new(kind: ReceiverKind, name: String) -> Self {
        Self {
            name,
            fingerprint: String::new(),
            backlog: match kind {
                ReceiverKind::Alertmanager => Backlog::States(PostedStates::default()),
                ReceiverKind::Webhook => Backlog::Events(Queue::default()),
            },
            is_pager: false,
            on_the_way: false,
            failures: 0,
            again_at: None,
            logged: None,
            logged_dropped: 0,
        }
    }

    /// Handles the answer to the current post.
    pub(super) fn done(&mut self, answer: &Answer, now: Stamp) -> Vec<Line> {
        let meaning = answer.meaning();
        let mut lines = Vec::new();
        match (&mut self.backlog, meaning) {
            (Backlog::States(posted), Meaning::Taken) => posted.done(true, now),
            (Backlog::States(posted), Meaning::Later(_) | Meaning::Misdirected) => posted.done(false, now),
            (Backlog::Events(queue), Meaning::Taken) => queue.taken(),
            (Backlog::Events(queue), Meaning::Later(_) | Meaning::Misdirected) => queue.not_taken(),
            (Backlog::States(posted), Meaning::Refused) => {
                lines.extend(posted.refused(now).map(|labels| self.refused_alert(&labels, answer)));
            }
            (Backlog::Events(queue), Meaning::Refused) => {
                let refusal = queue.refused(now);
                lines.extend(refusal.and_then(|refusal| self.refused_event(&refusal, answer)));
            }
        }
        (self.failures, self.again_at) = match meaning {
            Meaning::Taken | Meaning::Refused => (0, None),
            Meaning::Later(_) | Meaning::Misdirected => {
                let failures = self.failures.saturating_add(1);
                (failures, Some(now.plus(pause(failures, meaning))))
            }
        };
        lines.extend(self.tell(answer, meaning));
        lines
    }

    fn refused_alert(&self, labels: &Labels, answer: &Answer) -> Line {
        let of = |name: &str| labels.get(name).map_or("", String::as_str);
        let about = format!("{} {}", of("alertname"), of("peer"));
        let (why, hint) = answer.in_words();
        let text = format!(
            "{} refuses the alert {} (posted again every minute): {why}",
            self.name,
            about.trim_end()
        );
        Line::error(text).hint(hint)
    }

    /// Logs a refused event once when it is first refused, and once when a newer one replaces it.
    fn refused_event(&self, refusal: &Refusal, answer: &Answer) -> Option<Line> {
        let Refusal { id, again, replaced } = refusal;
        let (why, hint) = answer.in_words();
        let (name, id) = (&self.name, printable(id));
        let text = match (again, replaced) {
            (_, true) => format!(
                "{name} refuses the event {id}; it is dropped, and the next one of its incident is posted: \
                 {why}"
            ),
            (false, false) => {
                format!("{name} refuses the event {id} (posted again later): {why}")
            }
            (true, false) => return None,
        };
        Some(Line::error(text).hint(hint))
    }

    /// Logs each change once.
    fn tell(&mut self, answer: &Answer, meaning: Meaning) -> Vec<Line> {
        let name = &self.name;
        let mut lines = Vec::new();
        match meaning {
            Meaning::Refused => {}
            Meaning::Taken => {
                if self.logged.take().is_some() {
                    lines.push(Line::warn(format!("{name} accepts alerts again")));
                }
            }
            Meaning::Later(_) | Meaning::Misdirected => {
                let (why, hint) = answer.in_words();
                if self.logged.as_deref() != Some(why.as_str()) {
                    let text = format!("{name} does not accept alerts; they wait: {why}");
                    lines.push(Line::error(text).hint(hint));
                    self.logged = Some(why);
                }
            }
        }
        if let Backlog::Events(queue) = &self.backlog
            && queue.dropped > self.logged_dropped
        {
            self.logged_dropped = queue.dropped;
            let text =
                format!("{name}: {} events were dropped, because too many were waiting", queue.dropped);
            lines
                .push(Line::error(text).hint("fix the receiver, or use --prefix to listen to fewer systems"));
        }
        lines
    }
}
