//! Refuses compressed input that unpacks to far more than any real file does.

use std::io::{self, ErrorKind};

/// The highest accepted compression ratio. Real recordings stay below 100.
const RATIO_MAX: u64 = 250;
/// Input that unpacks to at most this size is exempt from [`RATIO_MAX`].
const RATIO_EXEMPT_BYTES: u64 = 256 << 10;

/// Rejects a decompression bomb.
pub(super) fn check_ratio(packed: u64, unpacked: u64) -> io::Result<()> {
    if unpacked <= packed.saturating_mul(RATIO_MAX).max(RATIO_EXEMPT_BYTES) {
        return Ok(());
    }
    let why = format!("it unpacks to more than {RATIO_MAX} times its size, which is the limit");
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}
