//! Fuzzes the parsers for a given time.

#[path = "../../tests/support/fuzz/mod.rs"]
mod fuzzer;

use std::io::{self, Write};
use std::time::{Duration, Instant};

/// Fuzzes the target with this name, or each one for `all`, and prints a row for it.
pub(crate) fn run(name: &str, length: Duration, seed: u64) -> io::Result<()> {
    let targets: Vec<_> =
        fuzzer::TARGETS.iter().filter(|target| [target.name, "all"].contains(&name)).collect();
    if targets.is_empty() {
        let names: Vec<_> = fuzzer::TARGETS.iter().map(|target| target.name).collect();
        return Err(io::Error::other(format!("the targets are: all {}", names.join(" "))));
    }
    writeln!(io::stdout(), "| target | inputs | accepted | slowest input |\n|---|---|---|---|")?;
    for target in targets {
        let (mut last, mut total, mut slowest) = (None, Duration::ZERO, Duration::ZERO);
        let goes_on = |_| {
            let took = last.replace(Instant::now()).map_or(Duration::ZERO, |last: Instant| last.elapsed());
            (total, slowest) = (total + took, slowest.max(took));
            total < length
        };
        let (inputs, accepted) = target.fuzz(seed, goes_on).map_err(io::Error::other)?;
        writeln!(io::stdout(), "| {} | {inputs} | {accepted} | {} ms |", target.name, slowest.as_millis())?;
    }
    Ok(())
}
