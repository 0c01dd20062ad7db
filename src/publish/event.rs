//! Builds the documents that metawatch publishes and prints as JSON: the alert event, the heartbeat and the
//! view (every meta group and peer, as seen in one poll).

mod build;
mod counts;
mod explain;
pub(crate) mod heartbeat;
pub(crate) mod snapshot;
mod summary;
pub(crate) mod summary_parts;
mod truncate;

use crate::decide::advice::shell_quoted;
use crate::message::{Advice, Cause, Event, Severity};

pub(crate) use build::{
    EventContext, build, count_excess, event_epoch, event_group, evidence, opinion, page_summary,
};
pub(crate) use counts::{
    GROUPS_NAMED_MAX, PeerCounts, failures_survived, peers_online, peers_online_as_listed,
    peers_online_briefly, sums, without_a_list,
};
pub(crate) use explain::describe_fault;
pub(crate) use snapshot::Snapshot;
pub(crate) use summary::{group_headline, well};
pub(crate) use truncate::{Fit, fit_heartbeat, fit_to, header_bytes};

/// The maximum size of an event as JSON, in bytes. A larger event has its lists truncated until it fits. An
/// event can exceed this size only if the names in it are over a hundred bytes each.
pub(crate) const EVENT_BYTES_MAX: usize = 4_000;

/// Returns the command that explains an alert with this cause.
pub(crate) fn explain_command(code: &str, cause: Option<&str>) -> String {
    let words = [code].into_iter().chain(cause.filter(|cause| !["", "unknown"].contains(cause)));
    words.fold("metawatch explain".to_owned(), |command, word| format!("{command} {}", shell_quoted(word)))
}

/// Returns the `metawatch explain` command for a check and its cause, unless `advice` already includes such a
/// command.
pub(crate) fn runbook_command(code: &str, cause: Option<&Cause>, advice: &[Advice]) -> Option<String> {
    let cause = cause.map(|cause| cause.kind.to_string());
    (!advice.iter().any(Advice::is_runbook)).then(|| explain_command(code, cause.as_deref()))
}

/// An event that is ready to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The NATS subject to publish the event on.
    pub subject: String,
    /// The headers.
    pub headers: Vec<(&'static str, String)>,
    /// The event.
    pub event: Event,
}

impl Outgoing {
    /// Prepares an event for this subject, and truncates its lists if it is too large.
    pub(crate) fn new(subject: String, mut event: Event) -> Self {
        truncate::truncate_to(&mut event, EVENT_BYTES_MAX);
        Self { headers: event.headers(&subject), subject, event }
    }

    /// Returns the names and values of the headers.
    pub(crate) fn header_pairs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.headers.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Returns a copy of a critical event for the subject `<prefix>.critical.<check>.<group>.<peer>.<state>`,
    /// or `None` if the event is not critical. The copy has its own message ID, so that a stream that
    /// captures both does not drop it as a duplicate.
    ///
    /// An alert gets a second `resolved` event if the peer's replicas catch up later. That event is not
    /// copied: the first has already resolved the page, so a copy could only resolve a later page by mistake.
    #[must_use]
    pub(crate) fn critical_copy(&self) -> Option<Self> {
        if self.event.severity != Severity::Critical || self.event.recovered_at.is_some() {
            return None;
        }
        // Read the subject from the right, skipping the state, peer, group and check tokens. That leaves
        // `alert` and the prefix, which may itself contain dots.
        let mut tokens = self.subject.rsplitn(6, '.').skip(4);
        let (Some("alert"), Some(prefix)) = (tokens.next(), tokens.next()) else { return None };
        let rest = self.subject.get(prefix.len() + ".alert".len()..)?;
        let subject = format!("{prefix}.critical{rest}");
        let header = |(name, value): &(&'static str, String)| match *name {
            "Nats-Msg-Id" => (*name, format!("{value}.critical")),
            "ce-subject" => (*name, subject.clone()),
            _ => (*name, value.clone()),
        };
        let headers = self.headers.iter().map(header).collect();
        Some(Self { subject, headers, event: self.event.clone() })
    }
}
