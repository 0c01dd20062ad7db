//! A short run of the fuzzer. `FUZZ_INPUTS` makes it longer, with the overflow checks of a debug build.

#[path = "../../support/fuzz/mod.rs"]
mod fuzz;

#[test]
fn every_parser_withstands_mutations_of_real_samples() {
    let count = std::env::var("FUZZ_INPUTS").map_or(200, |count| count.parse().unwrap());
    let failure = |target: &fuzz::Target| match target.fuzz(1, |inputs| inputs < count) {
        Ok((_, accepted)) => (accepted == 0).then(|| format!("{} accepts no input", target.name)),
        Err(failure) => Some(failure),
    };
    let failures: Vec<String> = fuzz::TARGETS.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
