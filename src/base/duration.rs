//! Parses durations such as `1h30m`, from flags, files and requests.

use std::time::Duration;

use humantime::DurationError;

/// About 10,000 years. Longer durations are shortened to this, so that adding to them or multiplying them
/// can't overflow.
const LONGEST: Duration = Duration::from_hours(87600000);

/// Parses a duration in humantime's syntax.
#[expect(clippy::disallowed_methods, reason = "this is the checked wrapper")]
pub(crate) fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    // humantime 2.4 panics if the terms add up to exactly 2^64 seconds. A single term can't, so add them here
    // first.
    let mut sum = Duration::ZERO;
    for term in terms(text) {
        match humantime::parse_duration(term) {
            Ok(duration) => sum = sum.checked_add(duration).ok_or(DurationError::NumberOverflow)?,
            Err(DurationError::NumberOverflow) => return Err(DurationError::NumberOverflow),
            // The whole text fails at this term too, and that error has the right position.
            Err(_) => break,
        }
    }
    humantime::parse_duration(text).map(|duration| duration.min(LONGEST))
}

/// Splits the text after each unit.
fn terms(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let unit = rest.find(char::is_alphabetic)?;
        let after = rest[unit..].trim_start_matches(char::is_alphabetic);
        std::mem::replace(&mut rest, after).strip_suffix(after)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::OVERFLOWING_DURATIONS;

    #[test]
    fn overflow_is_an_error() {
        for text in OVERFLOWING_DURATIONS {
            assert_eq!(parse_duration(text), Err(DurationError::NumberOverflow), "{text}");
        }
    }

    #[test]
    fn long_numbers_are_accepted() {
        for (text, expected) in [
            ("86400000000000ns", Duration::from_hours(24)),
            ("1h 86400000000000ns", Duration::from_hours(25)),
            ("2562047h47m16.854775807s", Duration::from_nanos(i64::MAX.unsigned_abs())),
            ("18446744073709551615s", LONGEST),
            ("0", Duration::ZERO),
        ] {
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        #[expect(clippy::disallowed_methods, reason = "humantime is the reference")]
        fn agrees_with_humantime_unless_that_panics(
            text in "(18446744073709551615s|1h)?( ?(0|1|0\\.5|500|1000|1000000000)(ns|µs|ms|ms|s|m|x|é|!| )){0,4}",
        ) {
            let expected = std::panic::catch_unwind(|| humantime::parse_duration(&text).ok()).ok().flatten();
            proptest::prop_assert_eq!(parse_duration(&text).ok(), expected.map(|it| it.min(LONGEST)));
        }
    }
}
