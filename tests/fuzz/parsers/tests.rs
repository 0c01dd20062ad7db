//! Runs the fuzz targets as an ordinary test, on reproducible random mutations of their samples.

use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use super::{TARGETS, Target, mutate};
use crate::support::{Random, print_line};

impl Target {
    /// Runs mutated inputs while `should_continue` returns true for the count so far. Returns how many were
    /// tried and how many were accepted. A failing input is saved to a temporary file.
    fn fuzz(&self, seed: u64, should_continue: impl Fn(u64) -> bool) -> (u64, u64) {
        let (samples, mut random) = ((self.samples)(), Random::new(seed));
        let (mut inputs, mut accepted) = (0, 0);
        while should_continue(inputs) {
            let [sample, other] = [(); 2].map(|()| &samples[random.below(samples.len())]);
            let input = mutate::mutated(sample, other, &mut random);
            let Ok(is_accepted) = catch_unwind(|| (self.run)(sample, &input)) else {
                let (_, file) = tempfile::NamedTempFile::new().expect("a file").keep().expect("a file");
                std::fs::write(&file, input).expect("a file");
                panic!("{} fails with seed {seed} at input {inputs}: {}", self.name, file.display());
            };
            (inputs, accepted) = (inputs + 1, accepted + u64::from(is_accepted));
        }
        (inputs, accepted)
    }
}

/// `bench fuzz` runs this test for longer by setting the `FUZZ_*` environment variables.
#[test]
#[expect(clippy::disallowed_methods, reason = "a long run is limited by real time")]
#[ignore = "slow: tests/run runs it"]
fn every_parser_withstands_mutations() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (count, seed) = (number("FUZZ_INPUTS").unwrap_or(200), number("FUZZ_SEED").unwrap_or(1));
    let length = number("FUZZ_SECONDS").map(Duration::from_secs);
    let name = std::env::var("FUZZ_TARGET").unwrap_or_else(|_| "all".to_owned());
    let names: Vec<&str> = TARGETS.iter().map(|target| target.name).chain(["all"]).collect();
    assert!(names.contains(&name.as_str()), "the targets are: {}", names.join(" "));
    for target in TARGETS.iter().filter(|target| [target.name, "all"].contains(&name.as_str())) {
        let began = Instant::now();
        let (inputs, accepted) = target
            .fuzz(seed, |inputs| inputs < count || length.is_some_and(|length| began.elapsed() < length));
        assert!(accepted > 0, "{} accepts no input", target.name);
        if length.is_some() {
            print_line(&format!("{}: {inputs} inputs, {accepted} accepted", target.name));
        }
    }
}
