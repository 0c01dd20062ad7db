//! Checks when the user JWT expires, because the servers then disconnect every watcher that uses it.

use std::time::{Duration, UNIX_EPOCH};

use super::{Connection, Item, Outcome};
use crate::base::stamp::{Stamp, human_duration};

const DAY: u64 = 24 * 3_600;
const WARN_WITHIN: Duration = Duration::from_secs(7 * DAY);
/// The last second that RFC 3339 can express, in the year 9999.
const LAST_SECOND: u64 = 253_402_300_799;

/// The `exp` claim of a user JWT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JwtExpiry {
    Never,
    /// In seconds since 1970.
    At(u64),
}

impl JwtExpiry {
    /// Returns an error message if the JWT has expired.
    pub(crate) fn expired(self, now: Stamp) -> Option<String> {
        let Self::At(second) = self else { return None };
        time_left(second, now).is_none().then(|| format!("the user JWT expired at {}", date(second)))
    }
}

fn time_left(second: u64, now: Stamp) -> Option<Duration> {
    Duration::from_secs(second).checked_sub(Duration::from_nanos(u64::try_from(now.wall_ns()).unwrap_or(0)))
}

fn date(second: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(second.min(LAST_SECOND))).to_string()
}

/// Reports when a JWT expires. The server has already accepted it.
pub(crate) fn judge(connection: Connection, expiry: JwtExpiry, now: Stamp) -> Item {
    let JwtExpiry::At(second) = expiry else {
        return connection.item(Outcome::Ok, "the user JWT does not expire");
    };
    // The server accepted the JWT, but it can still look expired if our clock is ahead. Treat that as no time
    // left.
    let left = time_left(second, now).unwrap_or_default();
    let span = match left.as_secs() / DAY {
        days @ 2.. => format!("{days} days"),
        _ => human_duration(left),
    };
    let text = format!("the user JWT expires in {span}, at {}", date(second));
    if left > WARN_WITHIN {
        return connection.item(Outcome::Ok, &text);
    }
    connection.item(Outcome::Warning, &text).next(
        "extend it with nsc edit user --expiry, then replace the credentials file with the output of \
         nsc generate creds. metawatch rereads the file when it reconnects, but the systemd units need a restart",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_within_week_of_jwt_expiry() {
        let now = Stamp::new(0, 1_000_000_000);
        for (expiry, outcome, text) in [
            (JwtExpiry::Never, Outcome::Ok, "does not expire"),
            (JwtExpiry::At(7 * DAY + 2), Outcome::Ok, "expires in 7 days, at 1970-01-08T00:00:02Z"),
            (JwtExpiry::At(7 * DAY + 1), Outcome::Warning, "expires in 7 days, at 1970-01-08T00:00:01Z"),
            (JwtExpiry::At(121), Outcome::Warning, "expires in 2 min, at 1970-01-01T00:02:01Z"),
            (JwtExpiry::At(u64::MAX), Outcome::Ok, "at 9999-12-31T23:59:59Z"),
        ] {
            let item = judge(Connection::Alerts, expiry, now);
            assert!(
                item.text.starts_with("for alerts: the user JWT") && item.text.ends_with(text),
                "{item:?}"
            );
            assert_eq!((item.outcome, expiry.expired(now)), (outcome, None));
        }
        let expired = JwtExpiry::At(1).expired(now.plus(Duration::from_secs(1)));
        assert_eq!(expired.as_deref(), Some("the user JWT expired at 1970-01-01T00:00:01Z"));
    }
}
