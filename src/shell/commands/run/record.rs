//! Keeps the recording of `metawatch run` from filling the disk, with a size limit and by reopening the file
//! on SIGHUP.

/// The minimum for `--record-max-size`. The current and the rotated recording must each have room for one
/// poll.
const BYTES_MIN: f64 = 20_000.0;

/// Installs the SIGHUP handler, which has the recording reopened. Must be called within a tokio runtime.
#[cfg(unix)]
pub(super) fn reopen_on_hangup(rotation: &crate::shell::files::record::Rotation, is_recording: bool) {
    use std::io::IsTerminal;
    use std::sync::atomic::Ordering;
    use tokio::signal::unix::{SignalKind, signal};
    // Leave SIGHUP unhandled if the watcher runs in a terminal and isn't recording, so that closing the
    // terminal still stops the process.
    if (is_recording || !std::io::stderr().is_terminal())
        && let Ok(mut hangups) = signal(SignalKind::hangup())
    {
        let reopen = rotation.reopen.clone();
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                reopen.store(true, Ordering::Relaxed);
            }
        });
    }
}

pub(super) fn size(text: &str) -> Result<u64, &'static str> {
    const FORM: &str = "expected a size like 500MB or 2GiB";
    let text = text.to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.trim_suffix('b');
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1_000_f64), |prefix| (prefix, 1_024.0));
    let (power, _) = (0..).zip(["", "k", "m", "g", "t"]).find(|(_, known)| *known == prefix).ok_or(FORM)?;
    let bytes = number.trim().parse::<f64>().map_err(|_| FORM)? * base.powi(power);
    if bytes < BYTES_MIN { Err("it must be at least 20kB") } else { Ok(bytes as u64) }
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn parses_decimal_and_binary_sizes() {
        for (text, bytes) in
            [("20000", 20_000), ("500MB", 500_000_000), ("1.5 g", 1_500_000_000), ("2Mi", 2 << 20)]
        {
            assert_eq!(size(text), Ok(bytes));
        }
        for text in ["", "MB", "100", "-1GB", "1,5GB", "1e9", "nan", "5 parsecs"] {
            assert!(size(text).is_err(), "{text}");
        }
    }
}
