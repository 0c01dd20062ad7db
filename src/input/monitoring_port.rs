//! Evaluates the output of `curl HOST:8222/jsz`.
//!
//! A `/jsz` response doesn't contain the name of the server that sent it, so only the meta leader's response
//! can be attributed to a server. We recognize that response by its replica list, which contains every peer
//! except the leader.

mod selection;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;

use super::peer_limit;
use crate::base::failure::{Failure, FailureKind};
use crate::base::name::Name;
use crate::base::stamp::parse_wall_ns;
use crate::base::text::join_some;
use crate::decide::check::source::Source;
use crate::input::recording::{Player, RecordedEpoch};
use crate::observe::view::{RemarkKind, RemarkScope, label};
use crate::observe::wire::{JetStream, REPLY_BYTES_MAX, RejectReason, Reply, Row, decode_jsz};
use crate::pipeline::Step;
use crate::present::assessment::{Assessment, Status};

/// The `/jsz` response of one server.
struct Report<'a> {
    data: &'a RawValue,
    head: Head,
    /// The decoded response, with the server ID in place of the missing server name.
    reply: Reply,
    /// The response's timestamp; `None` for a pasted table or excerpt, which has no timestamp.
    time: Option<i64>,
    // These are needed for each comparison with another response, and computing them reads every peer.
    is_leader: OnceCell<bool>,
    majority_heard_at: OnceCell<Option<i64>>,
    status: OnceCell<Status>,
}

#[derive(Deserialize)]
struct Head {
    server_id: String,
    #[serde(default)]
    now: String,
    meta_cluster: Option<IgnoredAny>,
    /// Not a field of `/jsz`: the peers that are missing from the summary of a pasted report.
    #[serde(default)]
    absent: Vec<String>,
}

impl<'a> Report<'a> {
    /// Returns `None` if `data` is not from `/jsz`. A `/jsz` that is too large is an error, because it may show an
    /// outage that the other responses don't. `name` is the file's name.
    fn read(data: &'a RawValue, name: &str) -> Result<Option<Self>, Failure> {
        let Ok(head) = serde_json::from_str::<Head>(data.get()) else { return Ok(None) };
        let reply = format!(r#"{{"server":{},"data":{data}}}"#, json!({"name": head.server_id}));
        let reply = match decode_jsz(reply.as_bytes()) {
            Ok(reply) => reply,
            Err(reject) if reject.reason == RejectReason::TooLarge && head.meta_cluster.is_some() => {
                let message = format!(
                    "{name} has a /jsz response that is too large: the limit is {} MiB, not counting its stream lists",
                    REPLY_BYTES_MAX >> 20
                );
                return Err(Failure::new(
                    FailureKind::Input,
                    message,
                    "pass the unchanged output of `curl HOST:8222/jsz`",
                ));
            }
            Err(_) => return Ok(None),
        };
        let (is_leader, majority_heard_at, status) = Default::default();
        Ok(Some(Self {
            data,
            time: parse_wall_ns(&head.now),
            head,
            reply,
            is_leader,
            majority_heard_at,
            status,
        }))
    }

    fn absent(&self) -> impl Iterator<Item = (Name, Name)> {
        self.head.absent.iter().map(|name| (self.reply.server.domain.clone(), Name::new(name)))
    }

    fn leader(&self) -> Option<&Name> {
        self.reply.jetstream.meta()?.leader.as_ref()
    }

    fn rows(&self) -> &[Row] {
        self.reply.jetstream.meta().map_or(&[], |meta| &meta.rows[..])
    }

    fn is_leader(&self) -> bool {
        *self.is_leader.get_or_init(|| {
            self.reply.jetstream.meta().is_some_and(|meta| {
                meta.leader.is_some()
                    && !meta.rows.is_empty()
                    && meta.rows.iter().all(|row| Some(row.peer) != meta.leader_id)
            })
        })
    }

    /// Returns the status that `check` would report for this `/jsz` response alone.
    fn evaluate(&self, new_player: &dyn Fn(Source) -> Player) -> Status {
        let Some(reply) = self.as_leader() else { return Status::Unknown };
        let mut player = new_player(Source::LeaderViews { absent: self.absent().collect() });
        let step = player.play(&RecordedEpoch { replies: vec![&reply], ..RecordedEpoch::default() });
        Assessment::new(&step, player.pipeline.alert_table()).status
    }

    /// Converts the meta leader's `/jsz` response into the equivalent NATS `JSZ` reply. Returns `None` for
    /// any other server.
    fn as_leader(&self) -> Option<Box<RawValue>> {
        let meta = self.reply.jetstream.meta().filter(|_| self.is_leader())?;
        let Head { server_id, now, .. } = &self.head;
        let (name, cluster) = (self.leader()?.as_str(), meta.cluster.as_str());
        let server = json!({"name": name, "id": server_id, "cluster": cluster, "time": now});
        RawValue::from_string(format!(r#"{{"server":{server},"data":{}}}"#, self.data)).ok()
    }

    fn describe(&self) -> String {
        let meta = match &self.reply.jetstream {
            JetStream::Member(meta) => meta,
            JetStream::Standalone => return "a server that is not in a meta group".to_owned(),
            JetStream::Disabled => return "a server with JetStream disabled".to_owned(),
        };
        let follows = self
            .leader()
            .map_or_else(|| "has no leader".to_owned(), |leader| format!("reports {leader} as its leader"));
        let offline = meta.rows.iter().filter(|row| row.offline);
        match join_some(offline.map(|row| label(row.name.as_ref(), row.peer))) {
            nobody if nobody.is_empty() => format!("a server that {follows}"),
            offline => format!("a server that {follows} and marks {offline} as offline"),
        }
    }
}

/// The `/jsz` responses selected from a file for evaluation.
pub(super) struct LatestResponses {
    /// The leaders' responses, converted to `JSZ` replies.
    pub(super) leaders: Vec<Box<RawValue>>,
    /// Names the peers that didn't respond to `nats server report jetstream`.
    pub(super) source: Source,
    /// For each domain, text describing the peers that don't follow any server in `leaders`.
    dissenters: BTreeMap<Name, String>,
    /// Whether we had to choose between views of the same meta group without timestamps to show which is
    /// newer.
    has_unordered_views: bool,
}

impl LatestResponses {
    pub(super) fn new(
        responses: &[Box<RawValue>],
        name: &str,
        new_player: &dyn Fn(Source) -> Player,
    ) -> Result<Self, Failure> {
        let (mut reports, mut listed) = (Vec::new(), BTreeSet::new());
        for response in responses {
            let Some(report) = Report::read(response, name)? else { continue };
            listed.extend(peer_limit::listed_in(&report.reply));
            peer_limit::check(listed.len(), name)?;
            reports.push(report);
        }
        reports.sort_by_key(|report| report.time);
        let status = |report: &Report<'_>| *report.status.get_or_init(|| report.evaluate(new_player));
        let (leaders, others): (Vec<_>, Vec<_>) =
            selection::without_outdated(&reports, &status).into_iter().partition(|report| report.is_leader());
        if leaders.is_empty() {
            let message = match reports.last().map(Report::describe) {
                Some(server) => format!(
                    "{name} cannot show which peers are online. It is the /jsz of {server}, and only the leader's peer list is reliable"
                ),
                None => format!("{name} is from the monitoring port, but not from /jsz"),
            };
            let hint = "pass the /jsz of the meta leader, or the output of `nats server request jetstream`";
            return Err(Failure::new(FailureKind::Input, message, hint));
        }
        let peers = others.iter().filter(|report| report.reply.jetstream.meta().is_some());
        let mut dissenters: BTreeMap<Name, Vec<String>> = BTreeMap::new();
        let mut led = selection::Groups::default();
        leaders.iter().for_each(|leader| led.add(leader));
        for report in peers.filter(|report| !led.has_leader_of(report)) {
            dissenters.entry(report.reply.server.domain.clone()).or_default().push(report.describe());
        }
        let dissenters =
            dissenters.into_iter().map(|(domain, descriptions)| (domain, join_some(descriptions))).collect();
        let worst = selection::worst_of_each_group(leaders.clone(), &status);
        let has_unordered_views = worst.len() < leaders.len();
        Ok(Self {
            source: Source::LeaderViews { absent: worst.iter().flat_map(|report| report.absent()).collect() },
            leaders: worst.into_iter().filter_map(Report::as_leader).collect(),
            dissenters,
            has_unordered_views,
        })
    }

    /// Adds what a reader must know about the responses that were left out.
    pub(super) fn add_remarks(&self, step: &mut Step) {
        if self.has_unordered_views {
            let caveat = "the input shows a meta group more than once and no timestamps show which state is the \
                          latest, so only the worst occurrence was evaluated";
            step.view.remarks.add(RemarkKind::Caveat, RemarkScope::System, caveat.to_owned());
        }
        for (domain, dissenters) in &self.dissenters {
            let warning = format!("the file also contains the /jsz of {dissenters}");
            step.view.remarks.add(RemarkKind::Warning, RemarkScope::Domain(domain.clone()), warning);
        }
    }
}
