//! The meaning of a receiver's answer, and when to try again.

use std::time::Duration;

/// The pause after the first failure ...
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// ... the longest one, unless the receiver asks us to wait. With an attempt that hangs for 10 s, a page still arrives
/// within 15 s of the receiver's return ...
pub(super) const RETRY_MAX: Duration = Duration::from_secs(4);
/// ... and the longest one that a receiver can ask for.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a refused warning waits. A receiver is unlikely to accept it soon.
const REJECTED_WARNING_RETRY: Duration = Duration::from_secs(300);

/// The result of a post.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// An HTTP status, with the pause in seconds that the receiver asks for (`Retry-After`).
    Status {
        /// The status code.
        code: u16,
        /// The pause in seconds.
        retry_after: Option<u64>,
    },
    /// There was no answer, for this reason. The text contains no secrets.
    None(String),
}

/// What an answer means for the post.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// It was accepted.
    Taken,
    /// The receiver cannot accept anything now. It may have asked for a pause.
    Later(Option<Duration>),
    /// The receiver refuses this post.
    Refused,
    /// The wrong server answers, or it denies access: it accepts nothing.
    Misdirected,
}

impl Answer {
    /// Returns the meaning. Redirects are not followed, because the user has not configured their target.
    pub fn meaning(&self) -> Meaning {
        match self {
            Self::None(_) => Meaning::Later(None),
            Self::Status { code: 200..=299, .. } => Meaning::Taken,
            Self::Status { code: 408 | 425 | 429 | 500..=599, retry_after } => {
                let asked = retry_after.map(|seconds| Duration::from_secs(seconds).min(PAUSE_MAX));
                Meaning::Later(asked)
            }
            Self::Status { code: 100..=399 | 401 | 403..=405 | 407, .. } => Meaning::Misdirected,
            Self::Status { .. } => Meaning::Refused,
        }
    }

    /// Returns how long to wait after this many failures in a row, the last of which is this answer.
    pub(super) fn retry_after(&self, failures: u32) -> Duration {
        let backoff = pause(failures, self.meaning());
        match (self, self.meaning()) {
            (_, Meaning::Later(Some(asked))) => backoff.min(RETRY_MAX).max(asked),
            // PagerDuty asks for a pause with this status alone.
            (Self::Status { code: 429, .. }, _) => backoff,
            (Self::Status { .. } | Self::None(_), _) => backoff.min(RETRY_MAX),
        }
    }

    /// Returns the answer in words, and what to do about it.
    pub fn in_words(&self) -> (String, &'static str) {
        match self {
            Self::None(why) => (why.clone(), "retrying"),
            Self::Status { code: code @ 300..=399, .. } => (
                format!("HTTP {code} (redirects are not followed)"),
                "use the URL that the receiver redirects to",
            ),
            Self::Status { code: code @ (401 | 403 | 407), .. } => (
                format!("HTTP {code} (authentication failed)"),
                "check the credentials in --webhook-header or --alertmanager-header",
            ),
            Self::Status { code: code @ (404 | 405), .. } => {
                (format!("HTTP {code}"), "check the path in the receiver's URL")
            }
            Self::Status { code: code @ 400..=499, .. } => {
                (format!("HTTP {code}"), "check the receiver's log")
            }
            Self::Status { code, .. } => (format!("HTTP {code}"), "retrying"),
        }
    }
}

/// Returns how long to wait after this many failures in a row, the last of which has this meaning.
pub fn pause(failures: u32, meaning: Meaning) -> Duration {
    let grown = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1).min(10)));
    match meaning {
        Meaning::Taken | Meaning::Refused => Duration::ZERO,
        Meaning::Later(asked) => grown.max(asked.unwrap_or_default()).min(PAUSE_MAX),
        // A proxy also answers 404 while its backend starts.
        Meaning::Misdirected => grown.min(PAUSE_MAX),
    }
}

/// Returns how long a refused warning waits.
pub fn parked() -> Duration {
    REJECTED_WARNING_RETRY
}
