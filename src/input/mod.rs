//! Reads recordings and saved reports, without doing any I/O.

pub(crate) mod recording;
