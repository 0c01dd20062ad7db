//! Schedules `HEALTHZ` and `RAFTZ` requests between polls.
//!
//! A server that cannot write its meta log keeps responding to `JSZ`, so polls alone would not reveal the
//! write error. The replies become evidence in the next epoch, which never waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::Name;
use crate::base::rules::{HEALTH_REQUEST_INTERVAL, HEALTH_REQUEST_INTERVAL_MAX, LEADERLESS_MIN};
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Verdict};
use crate::decide::diagnosis::{QUESTIONS_MAX, Question, Replies, health_of};
use crate::observe::view::{Answer, ClusterView, GroupView, MESH_MAX, Part, PeerView, Route};
use crate::observe::wire::hides_write_error_from_healthz;

/// The longest interval between `RAFTZ` requests that get no response. It is long because a server logs every
/// request that it rejects.
const RAFTZ_BACKOFF_MAX: Duration = Duration::from_mins(5);
/// How many times a `HEALTHZ` or `RAFTZ` request is sent before its interval starts to back off.
const TIMES_BEFORE_BACKOFF: u32 = 3;

/// The health requests that are currently needed, and when each was last sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthRequests(BTreeMap<Question, RequestBackoff>);

#[derive(Clone, Copy, Debug)]
struct RequestBackoff {
    at: Stamp,
    /// How many times the request has been sent since its backoff was last reset.
    times: u32,
}

impl HealthRequests {
    /// Returns the `HEALTHZ` and `RAFTZ` requests that are due, and records them as sent.
    pub(crate) fn due(&mut self, view: &ClusterView, findings: &[Finding]) -> BTreeSet<Question> {
        let (wanted, now) = (wanted(view, findings), view.epoch.closed);
        self.0.retain(|question, _| wanted.contains(question));
        let is_due = |question: &Question| {
            self.0.get(question).is_none_or(|asked| now.since(asked.at) >= asked.pause(question))
        };
        let due: BTreeSet<Question> = wanted.into_iter().filter(is_due).take(QUESTIONS_MAX).collect();
        for question in &due {
            let times = self.0.get(question).map_or(0, |asked| asked.times).saturating_add(1);
            self.0.insert(question.clone(), RequestBackoff { at: now, times });
        }
        due
    }

    /// Resets the backoff of these health requests if the replies changed a server's known health. Any reply
    /// resets the backoff of `RAFTZ`.
    pub(crate) fn handle_responses(
        &mut self,
        questions: &BTreeSet<Question>,
        replies: &Replies,
        has_changed: bool,
    ) {
        for (question, asked) in self.0.iter_mut().filter(|(question, _)| questions.contains(question)) {
            if has_changed || (*question == Question::Raft && replies.has_raft()) {
                asked.times = 0;
            }
        }
    }
}

impl RequestBackoff {
    fn pause(self, question: &Question) -> Duration {
        let longest = match question {
            Question::Health(_) => HEALTH_REQUEST_INTERVAL_MAX,
            Question::Raft => RAFTZ_BACKOFF_MAX,
        };
        let factor = 2_u32.saturating_pow(self.times.saturating_sub(TIMES_BEFORE_BACKOFF));
        HEALTH_REQUEST_INTERVAL.saturating_mul(factor).min(longest)
    }
}

fn wanted(view: &ClusterView, findings: &[Finding]) -> BTreeSet<Question> {
    // On some server versions, a leader keeps sending heartbeats after a write error and `HEALTHZ` hides it,
    // so `RAFTZ` is polled continuously.
    let mut members = view.servers.iter().filter(|server| server.part == Part::Member);
    let mut hides_write_errors =
        || members.any(|server| hides_write_error_from_healthz(server.version.as_str()));
    // Only `RAFTZ` shows a deleted meta log. Ask before META_006 pages, but not during a typical election.
    let elects_nobody = |group: &GroupView| {
        let lasts = group.leaderless.is_some_and(|streak| streak.duration() >= LEADERLESS_MIN / 2);
        lasts && !group.quorum_gone() && !group.followed
    };
    let needs_raftz =
        view.servers.len() <= MESH_MAX && (hides_write_errors() || view.groups.iter().any(elects_nobody));
    let mut wanted: BTreeSet<Question> = needs_raftz.then_some(Question::Raft).into_iter().collect();
    for (group, findings) in check::by_group(view, findings) {
        let has_majority = group.has_majority();
        for finding in check::peers_of(findings) {
            let is_uncertain =
                |peer: &&PeerView| finding.verdict != Verdict::Clear || (peer.leader && !has_majority);
            let Some(peer) = finding.peer.and_then(|id| group.peer(id)).filter(is_uncertain) else {
                continue;
            };
            if peer.answer == Answer::Member || peer.symptoms.answers_statsz {
                wanted.extend(health_of(peer));
            } else if finding.verdict == Verdict::Fault && has_majority {
                wanted.extend(without_routes(group, peer));
            }
        }
    }
    wanted
}

/// Returns the `HEALTHZ` request for a peer that has lost its routes. If the peer is still running, a direct
/// connection can reach it.
fn without_routes(group: &GroupView, peer: &PeerView) -> Option<Question> {
    let routes = &peer.symptoms.routes;
    // If the peer's cluster is unknown, only open routes to it are reported, so an empty list means that it
    // has none.
    let is_reported = !routes.is_empty() || peer.cluster.is_empty();
    let is_lost = (is_reported && routes.values().all(|route| *route == Route::Lost))
        || peer.symptoms.routes_only_attempted;
    // The peer's current server ID is unknown, so the subject contains its peer ID instead. No server
    // subscribes to that subject, so only the direct connection can produce a reply.
    let is_asked =
        is_lost && peer.answer == Answer::None && peer.id.is_valid() && group.peers.len() <= MESH_MAX;
    is_asked.then(|| Question::Health(Name::new(peer.id.as_str())))
}
