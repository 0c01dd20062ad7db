//! The fuzz targets. They are compiled into the library, so that they reach its private parsers. cargo-fuzz
//! drives them with coverage (`tests/fuzz/run`), and the `mutate` module without coverage. A target fails by
//! panicking.

mod assets;
#[cfg(test)]
mod mutate;
mod samples;
mod targets;

pub use targets::TARGETS;

/// A fuzz target: a parser and the invariants that it must keep.
pub struct Target {
    /// The target's name on the command line.
    pub name: &'static str,
    /// Returns the seed inputs to mutate, most of which real servers and programs wrote.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Runs the parser, given a seed input and a mutated copy. Returns whether the parser accepted the copy.
    pub run: fn(&[u8], &[u8]) -> bool,
}

#[cfg(test)]
mod tests;
