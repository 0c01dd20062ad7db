//! Runs a command to completion and captures its output.

use std::io::Write;
use std::process::{Command, Output, Stdio};

/// The output of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            out: String::from_utf8(output.stdout).expect("UTF-8 on stdout"),
            err: String::from_utf8(output.stderr).expect("UTF-8 on stderr"),
        }
    }
}

/// Runs `command` with `input` on stdin.
pub(crate) fn finish(mut command: Command, input: &str) -> CommandOutput {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("metawatch starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.to_owned();
    // Ignore write errors, because the command may exit without reading all of its input.
    let writer = std::thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
    let printed = child.wait_with_output().expect("metawatch ends").into();
    writer.join().expect("the writer ends");
    printed
}
