//! The fuzz targets. They are compiled into the library, so that they reach its private parsers. cargo-fuzz
//! drives them with coverage (`tests/fuzz/run`), and `mutate` without. A target fails by panicking.

mod assets;
#[cfg(test)]
mod mutate;
mod samples;
mod targets;

pub use targets::TARGETS;

/// A parser, and what must hold for it.
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// Returns inputs that real servers and programs wrote.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Gets a sample and a mutation of it. Returns whether the parser accepted the mutation.
    pub run: fn(&[u8], &[u8]) -> bool,
}

#[cfg(test)]
mod tests;
