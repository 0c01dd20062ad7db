//! A seeded mutation fuzzer over real samples, without coverage feedback. A target fails by panicking.

mod mutate;
mod samples;
mod targets;

use std::panic::catch_unwind;

use crate::support::Random;
pub(crate) use targets::TARGETS;

/// A parser, and what must hold for it.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    samples: fn() -> Vec<Vec<u8>>,
    /// Gets a sample and a mutation of it. Returns whether the parser accepted the mutation.
    run: fn(&[u8], &[u8]) -> bool,
}

impl Target {
    /// Tries inputs while `goes_on` says so for their number. Returns how many there were, and how many of them
    /// were accepted. An input that fails is saved in a temporary file.
    pub(crate) fn fuzz(&self, seed: u64, mut goes_on: impl FnMut(u64) -> bool) -> Result<(u64, u64), String> {
        let (samples, mut random) = ((self.samples)(), Random::new(seed));
        let (mut inputs, mut accepted) = (0, 0);
        while goes_on(inputs) {
            let [sample, other] = [(); 2].map(|()| &samples[random.below(samples.len())]);
            let input = mutate::mutated(sample, other, &mut random);
            let Ok(is_accepted) = catch_unwind(|| (self.run)(sample, &input)) else {
                let (_, file) = tempfile::NamedTempFile::new().expect("a file").keep().expect("a file");
                std::fs::write(&file, input).expect("a file");
                return Err(format!(
                    "{} fails with seed {seed} at input {inputs}: {}",
                    self.name,
                    file.display()
                ));
            };
            (inputs, accepted) = (inputs + 1, accepted + u64::from(is_accepted));
        }
        Ok((inputs, accepted))
    }
}
