//! The `metawatch` command.

use std::process::ExitCode;

use metawatch::shell::commands;
use metawatch::shell::config::Env;

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    ExitCode::from(commands::main(&args, &Env::of_process()))
}
