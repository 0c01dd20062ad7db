//! Parses the values of flags, and checks their limits.

use std::time::Duration;

use crate::base::duration::parse_duration;
use crate::base::subject::is_subject;

pub(crate) fn between(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    let duration = parse_duration(text)
        .map_err(|error| format!("{error}; expected a duration like 500ms, 2s or 15m"))?;
    let shown = humantime::format_duration;
    if duration < min {
        return Err(format!("it must be at least {}", shown(min)));
    }
    if duration > max {
        return Err(format!("it must be at most {}", shown(max)));
    }
    Ok(duration)
}

pub(crate) fn interval(text: &str) -> Result<Duration, String> {
    between(text, Duration::from_millis(100), Duration::from_hours(1))
}

/// Parses `--lost-contact` or `--lost-contact-silent`. The minimum is 2 s, because the leader's last contact
/// with a healthy peer can be up to one Raft heartbeat (1 s) old.
pub(crate) fn lost_contact(text: &str) -> Result<Duration, String> {
    between(text, Duration::from_secs(2), Duration::from_hours(24))
}

pub(crate) fn remind(text: &str) -> Result<Duration, String> {
    between(text, Duration::from_secs(1), Duration::MAX)
}

/// Parses the length of a time window, such as `--leader-window`.
pub(crate) fn window(text: &str) -> Result<Duration, String> {
    between(text, Duration::from_secs(10), Duration::from_hours(24))
}

pub(crate) fn positive(text: &str) -> Result<Duration, String> {
    between(text, Duration::from_millis(1), Duration::MAX)
}

/// Parses a subject prefix, and rejects prefixes that NATS reserves.
pub(crate) fn prefix(text: &str) -> Result<String, String> {
    if !is_subject(text) {
        return Err("expected a subject like ops.metawatch, without wildcards or spaces".to_owned());
    }
    let first = text.split('.').next().unwrap_or_default();
    if first.starts_with('$') || first == "_INBOX" {
        return Err(format!("subjects that begin with {first} are reserved for NATS; choose another prefix"));
    }
    if text.len() > 128 {
        return Err("a prefix can have at most 128 bytes".to_owned());
    }
    Ok(text.to_owned())
}
