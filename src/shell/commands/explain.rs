//! `metawatch explain`: prints the runbook and the procedures, for users who don't have the manual at hand.

use clap::Args;

use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::present::runbook::{self, RunbookEntry, entries};
use crate::shell::terminal::report::Out;

pub(super) const HELP: &str = "\
Examples:
  metawatch explain
  metawatch explain META_006
  metawatch explain MetawatchPeerOffline
  metawatch explain META_001 crashed
  metawatch explain restart";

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
}

pub(super) fn run(args: ExplainArgs, out: &mut Out) -> Result<u8, Failure> {
    let Some(code) = args.code else { return out.write(&list()).map(|()| 0) };
    let entry = find(&code)?;
    let cause = args.cause.map(|cause| cause.to_lowercase());
    if let Some(cause) = cause.as_deref().filter(|cause| !entry.covers(cause)) {
        return Err(unknown_cause(entry, cause));
    }
    let columns = out.columns().map_or(COLUMNS, |columns| columns.min(COLUMNS_MAX));
    out.write(&entry.text(cause.as_deref(), out.style, columns)).map(|()| 0)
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
