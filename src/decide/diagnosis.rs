//! Follow-up requests after an alert is published: which requests to send, and what the replies mean.
//!
//! If the cause of an alert is uncertain, [`questions`] requests `HEALTHZ` from the affected server or
//! `RAFTZ` from the group. [`conclude`] turns the replies into a few short sentences. [`of_the_group`]
//! returns what they report about the group as a whole, and `Replies::meta_health` what each server reports
//! about itself. The next epoch may use both. No alert waits for a reply, and no reply resolves an alert by
//! itself.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::code;
use crate::base::name::{Name, PeerId};
use crate::base::rules::LEADERLESS_MIN;
use crate::base::stamp::human_duration;
use crate::base::text::join_some;
use crate::decide::check::{Finding, Witness};
use crate::message::{CauseKind, Diagnosis, DiagnosisKind};
use crate::observe::view::{Answer, GroupView, HealthReport, HealthRequest, PeerView, label};
use crate::observe::wire::health::{Health, META_WRITE_ERROR, Raft, Role, decode_healthz, decode_raftz};
use crate::observe::wire::{Server, version};

/// At most this many follow-up `HEALTHZ` and `RAFTZ` requests are sent at once. The others are sent after the
/// next epoch.
pub(crate) const QUESTIONS_MAX: usize = 4;
/// At most this many diagnoses (one-sentence server responses) are kept for one incident.
pub(crate) const DIAGNOSES_MAX: usize = 4;
/// The text of a diagnosis is truncated to this many characters.
const SENTENCE_CHARS_MAX: usize = 200;
/// A diagnosis names at most this many peers that a server expects but that don't respond.
const MISSING_MAX: usize = 8;
/// A follower that has not seen its leader for this long has lost it, because an election would be over by
/// then.
const UNSEEN_MIN: Duration = Duration::from_secs(10);
/// A diagnosis of a group doesn't mention peers that were seen within this time. The last contact with a
/// healthy peer is at most one heartbeat (1 s) old.
const SEEN_LATELY: Duration = Duration::from_secs(3);

/// A `HEALTHZ` payload that has no side effects in any version. Before 2.11.5, a request without options can
/// delete and reset the Raft node of a stream or consumer (nats-server `server/jetstream_cluster.go`,
/// `isStreamHealthy`).
pub(crate) const HEALTH_ENABLED: &str = r#"{"js-enabled-only":true}"#;

impl Diagnosis {
    /// Returns the response as a sentence, such as `s3 says: JetStream not enabled`.
    pub(crate) fn in_words(&self) -> String {
        let say = if self.server.contains(", ") { "each say" } else { "says" };
        format!("{} {say}: {}", self.server, self.says)
    }
}

impl DiagnosisKind {
    /// Classifies a `HEALTHZ` error message. Source: nats-server 2.10 to 2.15, `server/monitor.go`
    /// (`healthz`).
    fn of_health(error: &str) -> Option<Self> {
        // Stream and consumer errors use the same phrases as meta layer errors, but a server reports them
        // only if its meta layer is healthy.
        if error.starts_with("JetStream stream ") || error.starts_with("JetStream consumer ") {
            return None;
        }
        let meanings = [
            ("not enabled", Self::NotEnabled),
            ("not established contact", Self::NoContact),
            ("not current", Self::NotCurrent),
            ("not running", Self::MetaStopped),
            ("write error", Self::MetaStopped),
            ("apply error", Self::MetaStopped),
            ("recovering", Self::Recovering),
        ];
        meanings.into_iter().find(|(text, _)| error.contains(text)).map(|(_, kind)| kind)
    }

    fn of_raft(raft: &Raft) -> Option<Self> {
        match () {
            () if raft.wal_error.is_some() => Some(Self::LogFailed),
            () if raft.observer && !sees_its_leader(raft) => Some(Self::Observer),
            () if !raft.ever_had_leader && raft.leader.is_none() => Some(Self::NeverHadLeader),
            () => None,
        }
    }
}

/// A follow-up request to the servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Question {
    /// Requests `HEALTHZ` from the server with this ID (`N…`).
    Health(Name),
    /// Requests the meta group's `RAFTZ` from every server.
    Raft,
}

impl Question {
    pub(crate) fn subject(&self) -> String {
        match self {
            Self::Health(server) => format!("$SYS.REQ.SERVER.{}.HEALTHZ", server.as_str()),
            Self::Raft => "$SYS.REQ.SERVER.PING.RAFTZ".to_owned(),
        }
    }

    /// Returns the request that is sent on this subject.
    pub(crate) fn of_subject(subject: &str) -> Option<Self> {
        match subject.strip_prefix("$SYS.REQ.SERVER.")?.split_once('.')? {
            ("PING", "RAFTZ") => Some(Self::Raft),
            (server, "HEALTHZ") => Some(Self::Health(Name::new(server))),
            _ => None,
        }
    }

    pub(crate) fn payload(&self) -> &'static str {
        match self {
            Self::Health(_) => HEALTH_ENABLED,
            Self::Raft => r#"{"group":"_meta_"}"#,
        }
    }

    /// Returns the payload of a second `HEALTHZ` request, if the first `reply` reported no error. The second
    /// reply replaces the first.
    ///
    /// The option that checks the meta layer and skips the streams depends on the version, which the first
    /// reply gives: 2.10 ignores `js-meta-only`, and from 2.11 `js-server-only` skips JetStream altogether.
    pub(crate) fn second_payload(&self, reply: &[u8]) -> Option<&'static str> {
        let Self::Health(_) = self else { return None };
        let health = decode_healthz(reply).ok().filter(|health| health.error.is_none())?;
        let knows_meta_only = version::healthz_has_meta_only(health.server.version.as_str())?;
        Some(if knows_meta_only { r#"{"js-meta-only":true}"# } else { r#"{"js-server-only":true}"# })
    }
}

/// Returns the follow-up requests for a finding, if its cause is uncertain. `firing` is false while the alert
/// is only suspected.
///
/// A peer that responds is queried at the first suspicion, because waiting adds nothing. For a silent peer,
/// the other servers are queried only once the alert fires, because they have hardly noticed its absence
/// before that.
pub(crate) fn questions(finding: &Finding, group: &GroupView, firing: bool) -> Vec<Question> {
    if !finding.verdict.is_bad() {
        return Vec::new();
    }
    // Closed routes show us a lost quorum before the peers notice it. Delay the `RAFTZ` request until they
    // have noticed, because it is sent only once.
    let is_early = group.leaderless.is_none_or(|streak| streak.duration() < LEADERLESS_MIN);
    if finding.check == code::META_006 && finding.problem.witnesses == [Witness::Disconnected] && is_early {
        return Vec::new();
    }
    let cause = finding.cause();
    if finding.check == code::META_006 || cause == Some(CauseKind::LeaderFlapping) {
        return vec![Question::Raft];
    }
    let Some(peer) = finding.peer.and_then(|id| group.peer(id)) else { return Vec::new() };
    let raft = (peer.answer != Answer::None || firing).then_some(Question::Raft);
    match cause {
        Some(
            CauseKind::FrozenOrPartitioned
            | CauseKind::PartlyCutOff
            | CauseKind::Unlisted
            | CauseKind::Unknown,
        ) => health_of(peer).into_iter().chain(raft).collect(),
        Some(
            CauseKind::JetstreamDisabled
            | CauseKind::MonitoringStuck
            | CauseKind::FlagContradicted
            | CauseKind::Behind,
        ) => health_of(peer).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Returns the `HEALTHZ` request for a peer, if it responds and its server ID is a valid subject token.
pub(super) fn health_of(peer: &PeerView) -> Option<Question> {
    let id = peer.server_id.as_str();
    let token = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let responds = peer.answer != Answer::None || peer.symptoms.answers_statsz;
    (token && responds).then(|| Question::Health(peer.server_id.clone()))
}

/// The decoded replies to a set of follow-up `HEALTHZ` and `RAFTZ` requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replies {
    health: Vec<Health>,
    /// `HEALTHZ` replies whose server ID differs from the requested one. They arrived over a direct
    /// connection to the server.
    direct: Vec<Health>,
    raft: Vec<Raft>,
    /// How many replies could not be read.
    pub(crate) rejected: u64,
}

impl Replies {
    /// Decodes and records one reply.
    pub(crate) fn receive(&mut self, question: &Question, payload: &[u8]) {
        let heard = match question {
            Question::Health(asked) => decode_healthz(payload).map(|health| {
                if health.server.id == *asked { self.health.push(health) } else { self.direct.push(health) }
            }),
            Question::Raft => decode_raftz(payload).map(|raft| self.raft.extend(raft)),
        };
        if heard.is_err() {
            self.rejected += 1;
        }
    }

    pub(crate) fn has_raft(&self) -> bool {
        !self.raft.is_empty()
    }

    /// Returns what each server reports about its own meta Raft node.
    pub(crate) fn meta_health(&self) -> impl Iterator<Item = (&Server, HealthReport)> {
        let report = |server: &Server, request, write_error, is_out| HealthReport {
            run: server.id.clone(),
            request,
            write_error,
            is_out,
            has_empty_log: false,
            is_standalone: server.cluster.is_empty(),
        };
        let direct = self
            .direct
            .iter()
            .map(move |Health { server, .. }| (server, report(server, HealthRequest::Direct, None, false)));
        let healthz = self.health.iter().map(move |Health { server, error }| {
            let error = error.as_deref().unwrap_or_default();
            let write_error = error.strip_prefix(META_WRITE_ERROR).map(str::to_owned);
            let is_out = DiagnosisKind::of_health(error).is_some();
            (server, report(server, HealthRequest::Healthz, write_error, is_out))
        });
        let raftz = self.raft.iter().map(move |raft @ Raft { server, wal_error, .. }| {
            let report = report(server, HealthRequest::Raftz, wal_error.clone(), !sees_its_leader(raft));
            (server, HealthReport { has_empty_log: raft.has_empty_log, ..report })
        });
        direct.chain(healthz).chain(raftz)
    }
}

/// Returns what the `HEALTHZ` and `RAFTZ` replies say about a peer or a whole group: the most important
/// statements first, and no more than fit into an event. The result does not depend on the order of the
/// replies.
pub(crate) fn conclude(
    about: Option<PeerId>,
    cause: Option<CauseKind>,
    group: &GroupView,
    replies: &Replies,
) -> Vec<Diagnosis> {
    if cause == Some(CauseKind::LeaderFlapping) {
        return terms(group, replies);
    }
    let mut statements: Vec<ServerStatement> = Vec::new();
    let of_it = |health: &&Health| Some(health.server.peer) == about && is_of(group, &health.server);
    for Health { server, error } in replies.health.iter().filter(of_it) {
        let disabled = group.peer(server.peer).is_some_and(|peer| peer.answer == Answer::Disabled);
        let (says, kind) = match error {
            Some(error) => (error.as_str(), DiagnosisKind::of_health(error)),
            // A server without JetStream in its configuration reports no error (measured, 2.12 and 2.15).
            None if disabled => (
                "its health check passes, so JetStream is not enabled in its configuration",
                Some(DiagnosisKind::NotConfigured),
            ),
            None => ("its health check passes (streams were not checked)", None),
        };
        let (server, says, missing) = (server.name.clone(), says.to_owned(), Vec::new());
        statements.push(ServerStatement { rank: 0, server, asked: "HEALTHZ", says, kind, missing });
    }
    // A server that has just restarted also reports that it never had a leader, so the group counts as new
    // only if all peers report that.
    let nobody_had_a_leader = peer_reports(group, replies).all(|raft| !raft.ever_had_leader);
    for raft in peer_reports(group, replies) {
        let own = about == Some(raft.server.peer);
        if let Some(says) = sentence(raft, about, group) {
            let rank = match raft.role {
                _ if raft.wal_error.is_some() => 1,
                _ if own => 2,
                Role::Leader => 3,
                Role::Follower | Role::Candidate | Role::Other => 4,
            };
            let missing = if about.is_none() { missing(raft, group) } else { Vec::new() };
            // Another server's problem must not determine the advice for the peer that the alert is about.
            let kind = DiagnosisKind::of_raft(raft).filter(|_| own || about.is_none());
            let kind = kind.filter(|kind| *kind != DiagnosisKind::NeverHadLeader || nobody_had_a_leader);
            let server = raft.server.name.clone();
            statements.push(ServerStatement { rank, server, asked: "RAFTZ", says, kind, missing });
        }
    }
    join_same(statements)
}

/// Returns the `RAFTZ` replies of this group's peers, leaving out those from other groups.
fn peer_reports<'a>(group: &'a GroupView, replies: &'a Replies) -> impl Iterator<Item = &'a Raft> {
    let of_it = |raft: &&Raft| group.peer(raft.server.peer).is_some() && is_of(group, &raft.server);
    replies.raft.iter().filter(of_it)
}

/// Whether a server is in the group's domain or in one of its clusters. The peer ID alone can't show that,
/// because hub and leaf servers often have the same names, and so the same IDs.
fn is_of(group: &GroupView, server: &Server) -> bool {
    server.domain == group.domain || group.clusters.contains(&server.cluster)
}

/// Returns the Raft terms of the peers. Each election starts a new term, so the terms also reveal elections
/// that polling missed.
fn terms(group: &GroupView, replies: &Replies) -> Vec<Diagnosis> {
    let statements = peer_reports(group, replies).filter_map(|raft| {
        let term = raft.term?;
        let (rank, does) = match raft.role {
            Role::Leader => (0, "leads"),
            Role::Candidate => (1, "is a candidate"),
            Role::Follower | Role::Other => (2, "is"),
        };
        let says = format!("{does} in term {term}");
        let server = raft.server.name.clone();
        Some(ServerStatement { rank, server, asked: "RAFTZ", says, kind: None, missing: Vec::new() })
    });
    join_same(statements.collect())
}

/// What one server reported in `HEALTHZ` or `RAFTZ`. The most important statements (lowest `rank`) sort
/// first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ServerStatement {
    rank: u8,
    server: Name,
    asked: &'static str,
    says: String,
    kind: Option<DiagnosisKind>,
    missing: Vec<String>,
}

/// Sorts the statements, and combines identical ones from several servers into one diagnosis.
fn join_same(mut statements: Vec<ServerStatement>) -> Vec<Diagnosis> {
    statements.sort();
    statements.dedup_by(|later, first| (&later.server, later.asked) == (&first.server, first.asked));
    let mut merged: Vec<Diagnosis> = Vec::new();
    for ServerStatement { server, asked, says, kind, missing, .. } in statements {
        let says: String = says.chars().take(SENTENCE_CHARS_MAX).collect();
        let same = |merged: &&mut Diagnosis| merged.asked == asked && merged.says == says;
        if let Some(same) = merged.iter_mut().find(same) {
            same.kind = same.kind.or(kind);
            if same.server.len() < SENTENCE_CHARS_MAX {
                same.server += &format!(", {server}");
            }
        } else if merged.len() < DIAGNOSES_MAX {
            let (server, asked) = (server.to_string(), asked.to_owned());
            merged.push(Diagnosis { server, asked, says, kind, missing });
        }
    }
    merged
}

/// Whether a peer has recently seen the leader that it names. A leader sees itself.
fn sees_its_leader(raft: &Raft) -> bool {
    let Some(leader) = raft.leader else { return false };
    let seen = raft.peers.get(&leader).and_then(|peer| peer.last_seen);
    leader == raft.server.peer || seen.is_some_and(|seen| seen <= UNSEEN_MIN)
}

/// Returns two facts about the whole group from its `RAFTZ` replies, or `None` if no peer responded.
///
/// The set holds the peers that the servers expect. It is empty unless all servers expect the same peers and
/// none of those responds, as after a rename.
///
/// The flag is true if every server has lost contact with the leader that it reports.
pub(crate) fn of_the_group(group: &GroupView, replies: &Replies) -> Option<(BTreeSet<PeerId>, bool)> {
    let raft: Vec<&Raft> = peer_reports(group, replies).collect();
    let first = raft.first()?;
    // A server lists only the other peers. If none of the responding servers appears in any list, they are
    // all unknown to the group.
    let expected: BTreeSet<PeerId> = first.peers.keys().copied().collect();
    let agreed = raft.iter().all(|raft| raft.unreadable_peers == 0 && raft.peers.keys().eq(&expected));
    let unseen = raft.iter().all(|raft| raft.leader.is_some() && !sees_its_leader(raft));
    let answering = |id: &PeerId| raft.iter().any(|raft| raft.server.peer == *id);
    let strangers = agreed && raft.len() > 1 && !expected.iter().any(answering);
    Some((if strangers { expected } else { BTreeSet::new() }, unseen))
}

/// Returns the peers that a server expects and that do not respond, by name, or by ID if the name is unknown.
fn missing(raft: &Raft, group: &GroupView) -> Vec<String> {
    let responds =
        |id: PeerId| id == raft.server.peer || group.peer(id).is_some_and(|peer| peer.answer != Answer::None);
    let missing = raft.peers.keys().filter(|id| !responds(**id));
    let mut missing: Vec<String> = missing.map(|id| peer_label(*id, raft, group)).collect();
    missing.sort();
    missing.truncate(MISSING_MAX);
    missing
}

/// Returns one server's `RAFTZ` report as a sentence; `None` if it contains nothing relevant.
fn sentence(raft: &Raft, about: Option<PeerId>, group: &GroupView) -> Option<String> {
    let mut parts = Vec::new();
    match raft.wal_error.as_deref() {
        Some("") => parts.push("its write-ahead log has failed".to_owned()),
        Some(error) => parts.push(format!("its write-ahead log has failed: {error}")),
        None => {}
    }
    if about.is_none() && raft.observer && !sees_its_leader(raft) {
        parts.push("is an observer of its hub's meta group, but has no contact with the leader".to_owned());
    }
    match (raft.role, raft.leader) {
        (_, None) if !raft.ever_had_leader => {
            parts.push("no leader since it started".to_owned());
        }
        (Role::Candidate, _) => parts.push("no leader (Raft candidate)".to_owned()),
        (Role::Follower | Role::Other, None) => parts.push("no leader".to_owned()),
        (Role::Follower | Role::Other, Some(leader)) if about == Some(raft.server.peer) => {
            let seen = raft.peers.get(&leader).and_then(|peer| peer.last_seen);
            let ago = seen.map_or_default(|seen| format!(", which it last saw {} ago", human_duration(seen)));
            parts.push(format!("follows {}{ago}", peer_label(leader, raft, group)));
        }
        (Role::Leader | Role::Follower | Role::Other, _) => {}
    }
    parts.extend(contacts(raft, about, group));
    if about.is_none() && raft.leader.is_none() {
        let names = join_some(missing(raft, group));
        parts.extend((!names.is_empty()).then(|| format!("missing {names}")));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Describes the peers with which a server has lost contact. If the alert is about one peer, only that peer
/// is described, and the leader's report always mentions it.
fn contacts(raft: &Raft, about: Option<PeerId>, group: &GroupView) -> Option<String> {
    let leads = raft.role == Role::Leader;
    if let Some(id) = about {
        if id == raft.server.peer {
            return None;
        }
        let name = peer_label(id, raft, group);
        return match raft.peers.get(&id) {
            None if leads && raft.unreadable_peers == 0 => Some(format!("does not list {name}")),
            Some(peer) if leads && peer.last_seen.is_none() => {
                Some(format!("has not heard from {name} since becoming leader"))
            }
            Some(peer) => peer.last_seen.map(|seen| format!("last saw {name} {} ago", human_duration(seen))),
            None => None,
        };
    }
    let lost = raft.peers.iter().filter_map(|(id, peer)| {
        let name = peer_label(*id, raft, group);
        match peer.last_seen {
            Some(seen) if seen > SEEN_LATELY => Some(format!("{name} {} ago", human_duration(seen))),
            // A follower reports a last contact only for its leader, so a missing value matters only on the
            // leader.
            None if leads => Some(format!("{name} before its election")),
            Some(_) | None => None,
        }
    });
    Some(join_some(lost)).filter(|lost| !lost.is_empty()).map(|lost| format!("last saw {lost}"))
}

/// Returns a peer's display name: the name in the view, or else the name in the `RAFTZ` reply.
fn peer_label(id: PeerId, raft: &Raft, group: &GroupView) -> String {
    let ours = group.peer(id).and_then(|peer| peer.name.as_ref());
    let theirs = raft.peers.get(&id).and_then(|peer| peer.name.as_ref());
    label(ours.or(theirs), id)
}

#[cfg(test)]
mod tests;
