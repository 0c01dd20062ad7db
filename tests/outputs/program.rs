//! Runs the program in a child process.
//!
//! Cargo doesn't build the binary for unit tests, so the one on disk may be stale. The child is therefore this
//! executable, in which one test calls the program's `main`.

use std::ffi::OsString;
use std::io::Write;
use std::process::Command;

use crate::shell::commands;
use crate::shell::nats::config::Env;
use crate::support::process::{CommandOutput, finish};

/// The variable that holds the program's arguments, as JSON.
const ARGUMENTS: &str = "PROGRAM_ARGUMENTS";
/// Separates what the test harness prints from the program's output.
const START: &str = "\0";

/// Runs `metawatch` with `input` on stdin and an empty environment.
pub(super) fn run(arguments: &[&str], input: &str) -> CommandOutput {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", "outputs::program::child_runs_the_program"]).env_clear();
    // With more threads, the harness would print a notice into the output of a child that takes over a minute.
    command.arg("--test-threads=1");
    command.env("XDG_CONFIG_HOME", "/nowhere").env(ARGUMENTS, serde_json::to_string(arguments).unwrap());
    let output = finish(command, input);
    let (_, out) = output.out.split_once(START).unwrap_or_else(|| panic!("no program ran: {output:?}"));
    CommandOutput { out: out.to_owned(), ..output }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the exit code is the program's, not the test harness's")]
fn child_runs_the_program() {
    if let Ok(arguments) = std::env::var(ARGUMENTS) {
        let arguments: Vec<String> = serde_json::from_str(&arguments).unwrap();
        let words: Vec<OsString> =
            ["metawatch".to_owned()].into_iter().chain(arguments).map(Into::into).collect();
        std::io::stdout().write_all(START.as_bytes()).and_then(|()| std::io::stdout().flush()).unwrap();
        std::process::exit(commands::main(&words, &Env::of_process()).into());
    }
    let output = run(&["check", "--from", "-"], "");
    assert!(output.code == Some(3) && output.out.starts_with("UNKNOWN"), "{output:?}");
}
