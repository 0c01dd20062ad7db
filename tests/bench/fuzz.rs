//! Fuzzes the parsers for a given time. Some parsers are private, so this runs the fuzz targets through
//! `cargo test --lib`.

use std::io;
use std::process::Command;
use std::time::Duration;

/// Fuzzes the named target, or every target for `all`, and prints one line for each.
pub(crate) fn run(name: &str, length: Duration, seed: u64) -> io::Result<()> {
    let status = Command::new(env!("CARGO"))
        .args(["test", "--quiet", "--lib", "every_parser_withstands_mutations", "--", "--include-ignored"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("FUZZ_TARGET", name)
        .env("FUZZ_SECONDS", length.as_secs().to_string())
        .env("FUZZ_SEED", seed.to_string())
        .status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other("the fuzzer has failed")) }
}
