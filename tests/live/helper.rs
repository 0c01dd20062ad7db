//! Controls a Python helper process that drives a terminal or a browser for a test.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::support::path;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// A running helper. The process is killed on drop.
pub(super) struct Helper {
    child: Child,
    commands: Option<ChildStdin>,
    responses: Lines<BufReader<ChildStdout>>,
}

impl Helper {
    /// Starts a Python script, whose path is relative to `tests/data/`.
    pub(super) fn start(script: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new("python3");
        command.arg(path(script)).args(arguments).envs(variables.iter().copied()).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let commands = child.stdin.take();
        let responses = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, commands, responses }
    }

    /// Sends a command and returns its result. Panics if the helper reports an error.
    #[track_caller]
    pub(super) fn send(&mut self, command: Value) -> impl Future<Output = Value> + '_ {
        let caller = std::panic::Location::caller();
        async move {
            let line = format!("{command}\n");
            self.commands.as_mut().unwrap().write_all(line.as_bytes()).await.unwrap();
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.responses.next_line()).await;
            let response = response.expect("an answer in time").unwrap().expect("an answer");
            let mut response: Value = serde_json::from_str(&response).unwrap();
            assert!(
                response.get("error").is_none(),
                "{caller}: {command}: {}",
                response["error"].as_str().unwrap()
            );
            response["ok"].take()
        }
    }

    /// Closes the helper's stdin and waits for it to exit.
    pub(super) async fn end(mut self) {
        drop(self.commands.take());
        tokio::time::timeout(RESPONSE_TIMEOUT, self.child.wait()).await.expect("an end").unwrap();
    }
}
