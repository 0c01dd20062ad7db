//! What `curl HOST:8222/jsz` prints. Such an answer does not name its server. Only that of a leader can be
//! recognised: it lists the peers, and the leader that it names is not among them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::base::name::{Name, join_some};
use crate::base::rules::HEARD_LATELY;
use crate::base::stamp::parse_wall_ns;
use crate::decide::check::{Subject, Verdict};
use crate::observe::view::{Answer, RemarkKind, RemarkScope, label};
use crate::observe::wire::{JetStream, Reply, Row, decode_jsz};
use crate::pipeline::{EpochResult, Step};
use crate::shell::failure::{Failure, FailureKind};

/// Answers that are this much older than the latest one belong to an earlier look, in nanoseconds.
const ONE_LOOK_NS: i64 = 60_000_000_000;

/// The answer of one server.
struct Report<'a> {
    data: &'a RawValue,
    head: Head,
    /// Its content, with the id of the server in place of its name.
    reply: Reply,
}

#[derive(Deserialize)]
struct Head {
    server_id: String,
    #[serde(default)]
    now: String,
}

impl<'a> Report<'a> {
    fn read(data: &'a RawValue) -> Option<Self> {
        let head: Head = serde_json::from_str(data.get()).ok()?;
        let reply = format!(r#"{{"server":{},"data":{data}}}"#, json!({"name": head.server_id}));
        Some(Self { data, head, reply: decode_jsz(reply.as_bytes()).ok()? })
    }

    fn time(&self) -> i64 {
        parse_wall_ns(&self.head.now).unwrap_or_default()
    }

    fn leader(&self) -> Option<&Name> {
        self.reply.jetstream.meta()?.leader.as_ref()
    }

    /// Whether this leader has heard a majority since another member of its group named another leader, or none.
    /// A leader that was cut off goes on claiming to lead, but hears nobody.
    fn supersedes(&self, other: &Self) -> bool {
        let Some((own, theirs)) = self.reply.jetstream.meta().zip(other.reply.jetstream.meta()) else {
            return false;
        };
        let is_of_its_group = self.reply.server.domain == other.reply.server.domain
            && theirs
                .leader_id
                .map_or(own.cluster == theirs.cluster, |id| own.rows.iter().any(|row| row.peer == id));
        let since = Duration::from_nanos(self.time().saturating_sub(other.time()).try_into().unwrap_or(0));
        let heard = own.rows.iter().filter(|row| row.last_contact().is_some_and(|ago| ago < since)).count();
        is_of_its_group && (heard + 1) * 2 > own.rows.len() + 1
    }

    /// Returns the reply that the server would have sent over NATS, if it is the leader.
    fn as_leader(&self) -> Option<Box<RawValue>> {
        let meta = self.reply.jetstream.meta()?;
        if meta.rows.is_empty() || meta.rows.iter().any(|row| Some(row.peer) == meta.leader_id) {
            return None;
        }
        let Head { server_id, now } = &self.head;
        let (name, cluster) = (self.leader()?.as_str(), meta.cluster.as_str());
        let server = json!({"name": name, "id": server_id, "cluster": cluster, "time": now});
        RawValue::from_string(format!(r#"{{"server":{server},"data":{}}}"#, self.data)).ok()
    }

    fn in_words(&self) -> String {
        let meta = match &self.reply.jetstream {
            JetStream::Member(meta) => meta,
            JetStream::Standalone => return "a server in no meta group".to_owned(),
            JetStream::Disabled => return "a server with JetStream disabled".to_owned(),
        };
        let follows = self
            .leader()
            .map_or_else(|| "knows no leader".to_owned(), |leader| format!("names {leader} as its leader"));
        let offline = meta.rows.iter().filter(|row| row.offline);
        match join_some(offline.map(|row| label(row.name.as_ref(), row.peer))) {
            nobody if nobody.is_empty() => format!("a server that {follows}"),
            offline => format!("a server that {follows} and flags {offline} as offline"),
        }
    }
}

/// The latest answers in a file.
pub(super) struct LatestAnswers {
    /// Those of leaders, as replies.
    pub(super) leaders: Vec<Box<RawValue>>,
    /// The members that follow none of these leaders, in words, by domain.
    dissenters: BTreeMap<Name, String>,
}

impl LatestAnswers {
    pub(super) fn new(answers: &[Box<RawValue>], name: &str) -> Result<Self, Failure> {
        let mut reports: Vec<_> = answers.iter().filter_map(|answer| Report::read(answer)).collect();
        reports.sort_by_cached_key(Report::time);
        let since = reports.last().map_or(0, Report::time).saturating_sub(ONE_LOOK_NS);
        let recent = reports.iter().filter(|report| report.time() >= since);
        let mut latest: BTreeMap<_, _> = recent.map(|report| (&report.head.server_id, report)).collect();
        let leading: Vec<_> =
            latest.values().copied().filter(|report| report.as_leader().is_some()).collect();
        latest.retain(|_, report| !leading.iter().any(|leader| leader.supersedes(report)));
        let key = |report: &Report<'_>| (report.reply.server.domain.clone(), report.leader().cloned());
        let leaders: BTreeMap<_, _> =
            latest.values().filter_map(|report| Some((key(report), report.as_leader()?))).collect();
        if leaders.is_empty() {
            let message = match reports.last().map(Report::in_words) {
                Some(server) => format!(
                    "{name} cannot show which peers are online: it is the /jsz of {server}, and only the leader's peer list is reliable"
                ),
                None => format!("{name} is from the monitoring port, but not from /jsz"),
            };
            let hint = "pass the /jsz of the meta leader, or the output of `nats server request jetstream`";
            return Err(Failure::new(FailureKind::Input, message, hint));
        }
        let members = latest.values().filter(|report| report.reply.jetstream.meta().is_some());
        let mut dissenters: BTreeMap<Name, Vec<String>> = BTreeMap::new();
        for report in members.filter(|report| !leaders.contains_key(&key(report))) {
            dissenters.entry(report.reply.server.domain.clone()).or_default().push(report.in_words());
        }
        let dissenters = dissenters.into_iter().map(|(domain, words)| (domain, join_some(words))).collect();
        Ok(Self { leaders: leaders.into_values().collect(), dissenters })
    }

    /// Takes back what the pipeline concludes from the silence of the followers, because nobody has asked them.
    /// The leader's fresh contact stands in for an answer.
    pub(super) fn correct(&self, result: &mut EpochResult) {
        let Step { view, findings, heartbeat, .. } = &mut result.step;
        let is_heard = |row: &Row| row.last_contact().is_some_and(|ago| ago <= HEARD_LATELY);
        findings.retain_mut(|finding| {
            let peer = finding.peer.and_then(|id| view.group(&finding.group)?.peer(id));
            let unasked =
                peer.filter(|peer| peer.answer == Answer::None && finding.verdict == Verdict::Unknown);
            let Some(peer) = unasked else { return true };
            if peer.online && peer.row.as_ref().is_some_and(is_heard) {
                finding.verdict = Verdict::Clear;
            }
            finding.about() == Subject::Membership
        });
        (view.epoch.expected, view.epoch.missing) = (view.epoch.heard, Vec::new());
        (heartbeat.epoch.expected, heartbeat.epoch.missing) = (heartbeat.epoch.heard, Vec::new());
        let limits = "this is only the leader's view at one moment, so it doesn't show the other servers' load or \
                      routes, or whether they respond";
        result.remarks.add(RemarkKind::Caveat, RemarkScope::System, limits.to_owned());
        for (domain, dissenters) in &self.dissenters {
            let warning = format!("the file also contains the /jsz of {dissenters}");
            result.remarks.add(RemarkKind::Warning, RemarkScope::Domain(domain.clone()), warning);
        }
        result.remarks.list_in(&mut result.step.view);
    }
}
