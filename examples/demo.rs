//! `metawatch demo` as an example: `cargo run --example demo [-- --keep]`.

use std::process::ExitCode;

use metawatch::shell::commands;
use metawatch::shell::config::Env;

fn main() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    // The demo starts this same program again, with commands such as `run` and `check`.
    if words.get(1).is_none_or(|word| word.to_string_lossy().starts_with('-')) {
        words.insert(1, "demo".into());
    }
    ExitCode::from(commands::main(&words, &Env::of_process()))
}
