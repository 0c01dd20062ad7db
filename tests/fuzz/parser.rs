//! The libFuzzer entry point. It writes samples to `FUZZ_CORPUS`, and runs the target that `FUZZ_TARGET`
//! names.

#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, fs, process};

use metawatch::fuzz::{TARGETS, Target};

/// The approximate number of seed inputs for a fuzz target. They are picked at even intervals, because
/// consecutive samples are very similar.
const SAMPLES_MAX: usize = 200;

static CHOSEN: LazyLock<(&Target, Vec<Vec<u8>>)> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    let Some(target) = TARGETS.iter().find(|target| target.name == name) else {
        println!("{}", TARGETS.iter().map(|target| target.name).collect::<Vec<_>>().join(" "));
        process::exit(if name.is_empty() { 0 } else { 2 });
    };
    let all = (target.samples)();
    let step = all.len().div_ceil(SAMPLES_MAX);
    // Always keep the last 16 samples, which may be the only ones of their kind.
    let is_selected = |index: usize| index.is_multiple_of(step) || index + 16 >= all.len();
    (target, (0..all.len()).filter(|index| is_selected(*index)).map(|index| all[index].clone()).collect())
});

fn write_samples() {
    let samples = &CHOSEN.1;
    let Some(corpus) = env::var_os("FUZZ_CORPUS").map(PathBuf::from) else { return };
    for (number, sample) in samples.iter().enumerate() {
        fs::write(corpus.join(format!("sample-{number}")), sample).expect("a directory for the corpus");
    }
}

libfuzzer_sys::fuzz_target!(init: write_samples(), |input: &[u8]| {
    let (target, samples) = &*CHOSEN;
    // Guess which sample the fuzzer mutated, by picking the one closest in length to the input.
    let sample = samples.iter().min_by_key(|sample| sample.len().abs_diff(input.len())).expect("a sample");
    (target.run)(sample, input);
});
