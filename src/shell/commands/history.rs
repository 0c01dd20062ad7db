//! `metawatch history`.

use std::pin::pin;
use std::time::Duration;

use async_nats::ServerAddr;
use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::Invocation;
use super::runtime::block_on;
use crate::base::code;
use crate::base::failure::{Failure, FailureKind};
use crate::base::stamp::{Stamp, human_duration};
use crate::base::text::printable;
use crate::decide::asset_text::counted;
use crate::decide::watcher_report::NoResponse;
use crate::present::report::json;
use crate::present::report::words::cause_label;
use crate::present::text::style::folded;
use crate::publish::history::{
    Description, HistoryQuery, HistoryReply, IncidentRecord, InvalidTime, since_ns,
};
use crate::shell::cli::{LineFormat, values};
use crate::shell::nats::ask_watcher::WatcherQuery;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Link, LinkEvent, Operation, Retry, connect};
use crate::shell::nats::service::history::request;
use crate::shell::terminal::report::{self, Out};

/// How many times to request the incident history. Each attempt reaches an arbitrary watcher, which may be
/// stuck or too old to keep a history.
const ATTEMPTS: u32 = 5;

const REMOVAL_WARNING: &str =
    "Don't start or reconnect it with its old store: see `metawatch explain rejoin`.";

pub(super) const HELP: &str = "\
Examples:
  metawatch history --context system
  metawatch history --context system --since 24h --format json

This needs a running watcher, which keeps up to 1,000 incidents for 30 days.
If an outage had several causes, it shows the one that lasted longest. A server
that was unreachable during a lost quorum, but never restarted, is named only in
the lost quorum's entry. For the JSON fields, run `metawatch schema history`.";

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Hide incidents that were resolved before this: a duration such as 24h, or an RFC 3339 time
    #[arg(long, env = "METAWATCH_SINCE", value_name = "WHEN", value_parser = since)]
    since: Option<String>,
    /// Output format: text or json
    #[arg(long, env = "METAWATCH_HISTORY_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, default_value = "text", hide_possible_values = true)]
    format: LineFormat,
    /// Subject prefix of the watchers (their --prefix)
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
}

fn since(text: &str) -> Result<String, InvalidTime> {
    since_ns(text, Stamp::new(0, 0)).map(|_| text.to_owned())
}

pub(super) fn run(args: HistoryArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let HistoryArgs { since, format, prefix } = args;
    let reply = block_on(fetch_from_majority(
        &invocation.config()?,
        &prefix,
        &HistoryQuery { since, ..HistoryQuery::default() },
    ))?;
    if reply.has_lost_quorum() {
        report::warn(
            "this watcher sees no meta leader, so its history cannot show whether a server was removed: if other \
             servers may be running, repeat this command through one of them before you repair the network",
        );
    }
    if reply.left_out > 0 {
        let count = reply.left_out;
        report::warn(&format!("the {count} least severe incidents do not fit into the reply: use --since"));
    }
    let text = match (format, out.columns()) {
        (LineFormat::Json, _) => json::document(&reply, out.is_terminal)?,
        _ if reply.incidents.is_empty() && reply.left_out == 0 => "no incidents recorded\n".to_owned(),
        (LineFormat::Text, Some(columns)) => folded(&outages(&reply.incidents), columns),
        (LineFormat::Text, None) => outages(&reply.incidents),
    };
    out.write(&text).map(|()| 0)
}

/// Fetches the history, and prefers a watcher that has a meta leader. The minority side of a partition may have no
/// watcher, or one that has missed what the majority did.
pub(super) async fn fetch_from_majority(
    config: &ConnectConfig,
    prefix: &str,
    query: &HistoryQuery,
) -> Result<HistoryReply, Failure> {
    let connection = connect(config, Retry::Once).await?;
    let own = connection.failover_handle().address();
    let first = fetch_history(connection, config, prefix, query).await;
    let may_be_partitioned = match &first {
        Ok(reply) => reply.has_lost_quorum(),
        Err(failure) => failure.kind() == FailureKind::NoReply,
    };
    let others = config.servers.iter().filter(|server| may_be_partitioned && Some(*server) != own.as_ref());
    let ask = async |server: &ServerAddr| {
        let config = ConnectConfig { servers: vec![server.clone()], preferred: None, ..config.clone() };
        let reply = fetch_history(connect(&config, Retry::Once).await.ok()?, &config, prefix, query).await;
        reply.ok()
    };
    let replies = others.map(ask).collect::<FuturesUnordered<_>>().take_until(sleep(config.timeout));
    let (mut replies, mut best) = (pin!(replies), first);
    while let Some(reply) = replies.next().await {
        match reply {
            Some(reply) if !reply.has_lost_quorum() => return Ok(reply),
            Some(reply) => best = best.or(Ok(reply)),
            None => {}
        }
    }
    best
}

async fn fetch_history(
    mut connection: Link,
    config: &ConnectConfig,
    prefix: &str,
    query: &HistoryQuery,
) -> Result<HistoryReply, Failure> {
    let (subject, body) = request(prefix, query);
    let mut why = String::new();
    for _ in 0..ATTEMPTS {
        let query = WatcherQuery::for_large_reply(subject.clone(), body.clone(), config.timeout);
        why = match query.send(&connection.failover_handle(), Some).await {
            Ok(reply) => match serde_json::from_slice(&reply.payload) {
                Ok(reply) => return Ok(reply),
                Err(_) => {
                    match reply.headers.as_ref().and_then(|headers| headers.get("Nats-Service-Error")) {
                        Some(error) => printable(error.as_str()).into_owned(),
                        None => "the watcher is too old to keep a history".to_owned(),
                    }
                }
            },
            Err(NoResponse::NoWatcher) => "no watcher is running".to_owned(),
            // The connection's events say which permission is missing.
            Err(NoResponse::TimedOut | NoResponse::NoPermission) => "no watcher responded".to_owned(),
        };
        while let Ok(event) = connection.events.try_recv() {
            let LinkEvent::PermissionDenied { operation, subject } = event else { continue };
            let (permission, hint) = match operation {
                Operation::Publish => ("publish to", "add that subject to its permissions"),
                Operation::Subscribe => {
                    ("subscribe to", "set --inbox-prefix to a prefix that this user may subscribe to")
                }
            };
            return Err(Failure::new(
                FailureKind::Permission,
                format!("this user is not permitted to {permission} {subject}"),
                hint,
            ));
        }
    }
    let hint = "check that a watcher (`metawatch run`) is running in this account, with the same --prefix. If \
                this server may be partitioned, ask through another one";
    Err(Failure::new(FailureKind::NoReply, format!("cannot get the history on {subject}: {why}"), hint))
}

/// Returns a paragraph for each outage, in chronological order. An incident that flapped has several outages.
fn outages(incidents: &[IncidentRecord]) -> String {
    let mut all: Vec<(&str, Vec<String>)> = incidents.iter().flat_map(paragraphs).collect();
    all.sort_by_key(|(since, _)| *since);
    all.iter().flat_map(|(_, lines)| lines).map(|line| printable(line).into_owned() + "\n").collect()
}

/// Returns the start time and the output lines for each outage of an incident.
fn paragraphs(record: &IncidentRecord) -> impl Iterator<Item = (&str, Vec<String>)> {
    let subject = if record.peer.is_some() { record.name.clone() } else { format!("group {}", record.group) };
    record.described_periods().enumerate().map(move |(place, (period, worst))| {
        let is_last = place + 1 == record.periods.len();
        let lasted = match period.duration_ms().map(|millis| human_duration(Duration::from_millis(millis))) {
            Some(lasted) if is_last && record.is_open() => {
                format!("Lasted {lasted}, and the alert is still open")
            }
            Some(lasted) if record.check == code::META_109 => {
                format!("The alert was resolved after {lasted}, but the data may still be lost")
            }
            Some(lasted) if record.check == code::META_007 => format!("Reported for {lasted}"),
            Some(lasted) if is_last && record.ended.is_some() => outcome(&record.reason, &lasted),
            Some(lasted) => format!("Lasted {lasted}"),
            None if is_last && record.is_open() => "Still open".to_owned(),
            None => "No watcher saw how it ended".to_owned(),
        };
        let since = period.since.get(..19).unwrap_or(&period.since).replace('T', " ");
        // Omit these causes, because they only restate the alert.
        let cause = worst
            .cause
            .as_deref()
            .filter(|cause| !["too_few_members", "group_unheard", "size_decreased"].contains(cause));
        let cause = cause.map(|cause| format!(" Likely cause: {}.", cause_label(cause)));
        let impact = record
            .impact_of(period)
            .and_then(|impact| Some(format!(" Worst impact: {}.", impact.description()?)));
        let mut lines = vec![
            format!("{since} UTC  {:9}  {}  {subject}", severity(worst), record.check),
            format!("    {}", worst.summary),
            format!("    {lasted}.{}{}", cause.unwrap_or_default(), impact.unwrap_or_default()),
        ];
        if is_last && record.reason == "removed" {
            lines.push(format!("    {REMOVAL_WARNING}"));
        }
        lines.extend(period.lost.iter().map(|loss| format!("    {loss}")));
        let forgotten = record.outages().saturating_sub(record.periods.len() as u64);
        if place == 0 && forgotten > 0 {
            lines.push(format!("    The history omits at least {}.", counted(forgotten, "earlier outage")));
        }
        (period.since.as_str(), lines)
    })
}

/// Describes how an incident ended, given the `reason` of its last event.
fn outcome(reason: &str, lasted: &str) -> String {
    match reason {
        "recovered" | "withdrawn" => format!("Lasted {lasted}"),
        "removed" => format!("Removed from the meta group after {lasted}"),
        "forgotten" | "displaced" => format!("Closed after {lasted} without a confirmed recovery"),
        other => format!("Lasted {lasted} ({other})"),
    }
}

fn severity(worst: &Description) -> &'static str {
    if worst.fired { worst.severity.as_str() } else { "suspected" }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn period(minute: u32, severity: &str, cause: Option<&str>, unavailable: u64) -> Value {
        let counts = |unavailable| json!({"unavailable": unavailable, "no_margin": 0});
        json!({
            "flap": minute / 2, "since": format!("2026-01-31T22:0{minute}:00Z"), "ended": format!("2026-01-31T22:0{minute}:12Z"),
            "described_by": 1, "severity": severity, "fired": true, "cause": cause, "summary": "it is offline",
            "impact": {"streams": counts(unavailable), "consumers": counts(0), "complete": true, "age_ms": 0},
        })
    }

    fn record(name: &str, periods: &[Value]) -> IncidentRecord {
        let mut record = json!({
            "incident": name, "check": "META_001", "group": "default", "peer": "k2My6qdB", "name": name,
            "flaps": periods.len() - 1, "seq": 4, "updated": "", "state": "resolved", "reason": "recovered",
            "periods": periods,
        });
        record.as_object_mut().expect("an object").extend(periods[0].as_object().expect("an object").clone());
        serde_json::from_value(record).expect("a record")
    }

    #[test]
    fn data_loss_not_shown_as_recovered() {
        let mut loss = record("_", &[period(0, "warning", None, 0)]);
        loss.check = code::META_109.to_owned();
        loss.periods[0].lost = vec!["APP/LOGS: its last sequence fell from at least 468 to 0".to_owned()];
        let text = outages(&[loss]);
        assert!(text.contains("at least 468 to 0") && text.contains("the data may still be lost"), "{text}");
    }

    #[test]
    fn outages_listed_separately_in_time_order() {
        let twice = record(
            "s1",
            &[period(0, "critical", Some("crashed"), 5), period(2, "warning", Some("stopping"), 1)],
        );
        let lines = [
            "2026-01-31 22:00:00 UTC  critical   META_001  s1",
            "    it is offline",
            "    Lasted 12 s. Likely cause: crashed. Worst impact: 5 streams unavailable.",
            "2026-01-31 22:01:00 UTC  critical   META_001  s2",
            "    it is offline",
            "    Lasted 12 s.",
            "2026-01-31 22:02:00 UTC  warning    META_001  s1",
            "    it is offline",
            "    Lasted 12 s. Likely cause: shutdown. Worst impact: 1 stream unavailable.",
        ];
        assert_eq!(
            outages(&[twice, record("s2", &[period(1, "critical", None, 0)])]),
            lines.join("\n") + "\n"
        );
    }
}
