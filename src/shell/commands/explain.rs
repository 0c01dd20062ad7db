//! `metawatch explain`: prints the runbook and the procedures, for users who don't have the manual at hand.

use clap::Args;

use super::Invocation;
use super::history::fetch_from_majority;
use super::runtime::block_on;
use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::present::runbook::{self, Plan, Platform, RunbookEntry, entries};
use crate::publish::history::{HistoryQuery, Situation};
use crate::shell::cli::values;
use crate::shell::terminal::report::Out;

pub(super) const HELP: &str = "\
Examples:
  metawatch explain
  metawatch explain META_006
  metawatch explain MetawatchPeerOffline
  metawatch explain META_001 crashed
  metawatch explain restart
  metawatch explain --context system --plan hosts
  metawatch explain --context system --plan kubernetes lost-store INCIDENT

Only --plan connects to NATS. It asks a watcher, and prints the steps for one
incident, with its names and without what doesn't apply to your cluster. Give
an incident's ID in place of the alert or the cause to choose the incident.
Otherwise it takes the worst open one, or else the latest.";

const WITHOUT_PLAN: &str = "omit --plan and the incident to read the general entry";
/// The maximum width on a terminal, because longer lines are hard to read.
const COLUMNS_MAX: usize = 100;
/// The line width when the output goes to a pipe or a file.
const COLUMNS: usize = 80;

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// An alert such as META_001, or a procedure such as restart; omit it to list them all
    code: Option<String>,
    /// The cause that the alert names, such as crashed; omit it to list the causes
    cause: Option<String>,
    /// Print the plan for an open or recent incident, for servers on `hosts` or on `kubernetes`
    #[arg(long, value_name = "WHERE", value_parser = platform)]
    plan: Option<Platform>,
    /// Subject prefix of the watchers (their --prefix)
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
}

fn platform(text: &str) -> Result<Platform, &'static str> {
    Platform::parse(text).ok_or("expected hosts or kubernetes")
}

pub(super) fn run(args: ExplainArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let columns = out.columns().map_or(COLUMNS, |columns| columns.min(COLUMNS_MAX));
    if let Some(platform) = args.plan {
        let words = Vec::from_iter([&args.code, &args.cause].into_iter().flatten().map(String::as_str));
        let situations = situations(invocation, &args.prefix)?;
        let plan = Plan::choose(&situations, &words, platform).ok_or_else(|| no_plan(&words))?;
        let mut text = plan.text(out.style, columns);
        for other in situations.iter().filter(|it| it.is_open && it.ids != plan.situation.ids) {
            let (summary, id) = (printable(&other.summary), other.ids.first().map_or("", String::as_str));
            text += &format!(
                "\nAlso open: {summary}\n  metawatch explain {} --plan {}\n",
                printable(id),
                platform.as_str()
            );
        }
        return out.write(&text).map(|()| 0);
    }
    let Some(code) = args.code else { return out.write(&list()).map(|()| 0) };
    let entry = find(&code)?;
    let cause = args.cause.map(|cause| cause.to_lowercase());
    if let Some(cause) = cause.as_deref().filter(|cause| !entry.covers(cause)) {
        return Err(unknown_cause(entry, cause));
    }
    out.write(&entry.text(cause.as_deref(), out.style, columns)).map(|()| 0)
}

fn situations(invocation: &Invocation<'_>, prefix: &str) -> Result<Vec<Situation>, Failure> {
    // Of the history itself, only the open incidents are needed, which show whether the watcher sees a leader.
    let query = HistoryQuery { since: Some("1s".to_owned()), events: false, situations: true };
    let reply = block_on(fetch_from_majority(&invocation.config()?, prefix, &query))?;
    reply.situations.ok_or_else(|| {
        Failure::new(FailureKind::NoReply, "the watcher is too old to make a plan", WITHOUT_PLAN)
    })
}

fn no_plan(words: &[&str]) -> Failure {
    let what = format!("the watcher has no open or recent incident {}", printable(&words.join(" ")));
    Failure::new(FailureKind::Config, what.trim_end(), WITHOUT_PLAN)
}

fn list() -> String {
    let width = entries().map(|entry| entry.code.len()).max().unwrap_or(0);
    entries().map(|RunbookEntry { code, title, .. }| format!("{code:width$}  {title}\n")).collect()
}

fn find(code: &str) -> Result<RunbookEntry, Failure> {
    runbook::find(code).ok_or_else(|| {
        let cause = code.to_lowercase();
        let hint = match entries().find(|entry| entry.causes().any(|own| own == cause)) {
            Some(entry) => format!("that is a cause, so try `metawatch explain {} {cause}`", entry.code),
            None => format!("use one of {}", listed(entries().map(|entry| entry.code))),
        };
        Failure::new(FailureKind::Config, format!("the runbook has no entry {}", printable(code)), hint)
    })
}

fn unknown_cause(entry: RunbookEntry, cause: &str) -> Failure {
    let hint = match listed(entry.causes()) {
        causes if causes.is_empty() => format!("omit the cause: `metawatch explain {}`", entry.code),
        causes => format!("omit the cause, or use one of {causes}"),
    };
    Failure::new(FailureKind::Config, format!("{} has no cause {}", entry.code, printable(cause)), hint)
}

fn listed(words: impl Iterator<Item = &'static str>) -> String {
    words.collect::<Vec<_>>().join(", ")
}
