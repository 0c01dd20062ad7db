//! `metawatch ok-to-stop`.

use std::time::Duration;

use clap::builder::{BoolishValueParser, NonEmptyStringValueParser};
use clap::{ArgAction, Args};

use super::Invocation;
use super::impact::ImpactFormat;
use super::runtime::block_on;
use crate::base::failure::Failure;
use crate::decide::stop_gate::{GateDecision, StopRequest};
use crate::observe::wire::version::version;
use crate::present::report::json;
use crate::present::stop_report::StopReport;
use crate::shell::cli::values;
use crate::shell::nats::stop_gate;
use crate::shell::terminal::report::{self, Out};

pub(super) const HELP: &str = "\
Examples:
  metawatch ok-to-stop s2 --context system
  metawatch ok-to-stop s2 --wait 10m && systemctl restart nats

Exit codes: 0 OK to stop, 2 not OK to stop, 3 cannot tell
This is not a lock: two callers can each get an OK for a different server.";

pub(super) const HELP_LONG: &str = "\
Examples:
  metawatch ok-to-stop s2
  metawatch ok-to-stop s2 --wait 10m && systemctl restart nats
  metawatch ok-to-stop s2 --ignore LAB --ignore APP/SCRATCH
  metawatch ok-to-stop s4 s5 --strict --format json
  metawatch ok-to-stop --any

Exit codes:
  0  OK to stop: the remaining servers are running, connected to each other and
     able to store messages. A quorum of current peers remains for the meta
     group and for every stream and durable consumer with three or more
     replicas. As far as the servers' message counts show, those peers have
     every needed message, and the restart is not known to lose any
  2  not OK to stop: one of these conditions is not met, or a running watcher
     has a critical alert about another server in the same meta group,
     or about lost messages
  3  cannot tell

The output lists anything that could not be checked. An OK for --any does not
cover unreachable meta groups. No OK guarantees that a server will start again.

The command is read-only and works without a watcher. It is not a lock: two
callers can each get an OK for a different server.";

#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Names of the servers that would stop together
    #[arg(value_name = "SERVER", required_unless_present = "any")]
    names: Vec<String>,
    /// Check that any one server could be stopped. If repeated calls are refused for 10 minutes, the watchers raise
    /// a warning
    #[arg(long, conflicts_with = "names")]
    any: bool,
    /// Also refuse if an R1 or R2 stream or durable consumer would be unavailable, or if a stopping replica has more
    /// messages than every remaining one, even if nobody seems to need them
    #[arg(long)]
    strict: bool,
    /// Refuse if the restart would lose messages or a consumer's position, as with an R1 memory stream. Pass
    /// --keep-messages=false to accept the loss
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true, hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    #[arg(overrides_with = "keep_messages")]
    keep_messages: bool,
    /// Allow stopping the replica that has the most messages of this stream, but still protect its quorum; can be
    /// repeated
    #[arg(long, value_name = "ACCOUNT/STREAM", value_parser = NonEmptyStringValueParser::new())]
    #[arg(hide_short_help = true)]
    accept_difference: Vec<String>,
    /// The nats-server version that the servers will start with, once you have installed it
    #[arg(long, value_name = "VERSION", value_parser = server_version, hide_short_help = true)]
    next_version: Option<String>,
    /// Ignore an account, or a stream and its consumers; can be repeated
    #[arg(long, value_name = "ACCOUNT[/STREAM]", value_parser = NonEmptyStringValueParser::new())]
    ignore: Vec<String>,
    /// Wait up to this long for the stop to be safe
    #[arg(long, value_name = "DURATION", value_parser = wait)]
    wait: Option<Duration>,
    /// The meta group to check, if servers in several domains share a name
    #[arg(long, value_name = "DOMAIN", hide_short_help = true)]
    group: Option<String>,
    /// The --prefix of a running watcher, whose alerts are taken into account
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ImpactFormat,
}

fn wait(text: &str) -> Result<Duration, String> {
    values::between(text, Duration::ZERO, Duration::from_hours(168))
}

/// Accepts the `v` that `nats-server --version` prints.
fn server_version(text: &str) -> Result<String, &'static str> {
    let text = text.trim_prefix('v');
    version(text).map(|_| text.to_owned()).ok_or("expected a version such as 2.14.5")
}

pub(super) fn run(args: StopArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let stop = StopRequest {
        servers: args.names,
        any: args.any,
        group: args.group,
        strict: args.strict,
        keep_messages: args.keep_messages,
        ignore: args.ignore,
        accept_difference: args.accept_difference,
        next_version: args.next_version,
    };
    let mut last_line = String::new();
    let progress = |decision: &GateDecision| {
        let line = StopReport::new(&stop, decision).progress();
        if line != last_line {
            invocation.note(&format!("waiting: {line}"));
            last_line = line;
        }
    };
    let wait = args.wait.unwrap_or_default();
    let result = block_on(async {
        stop_gate::evaluate(&invocation.config()?, &stop, &args.prefix, wait, progress).await
    });
    let (decision, failure) = match result {
        Ok(decision) => (decision, None),
        Err(failure) => (GateDecision::cannot_tell(failure.to_string()), Some(failure)),
    };
    let stop_report = StopReport::new(&stop, &decision);
    out.write(&match (args.format, out.columns()) {
        (ImpactFormat::Text, Some(columns)) => stop_report.terminal_text(columns),
        (ImpactFormat::Text, None) => stop_report.text(),
        (ImpactFormat::Json, _) => json::document(&stop_report, out.is_terminal)?,
    })?;
    out.flush()?;
    failure.iter().for_each(report::hint);
    Ok(stop_report.code)
}
