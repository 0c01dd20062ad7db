//! Classifies a receiver's HTTP response, and decides when to retry.

use std::time::Duration;

/// The retry delay after the first failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest retry delay, unless the receiver asks for more. Even if an attempt hangs for 10 s, a page
/// arrives within 15 s of the receiver's recovery.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(4);
/// The longest retry delay that a receiver can request.
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// The retry delay for a rejected warning. It is long because the receiver is unlikely to accept the warning
/// soon.
pub(super) const REJECTED_WARNING_RETRY: Duration = Duration::from_mins(5);

/// A receiver's response to a post, or the reason why there was none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HttpResponse {
    /// The receiver responded with an HTTP status.
    Status {
        /// The status code.
        code: u16,
        /// The delay that the receiver requests with `Retry-After`, in seconds.
        retry_after: Option<u64>,
    },
    /// There was no response. The text gives the reason, and contains no secrets.
    None(String),
}

/// The classification of a response, which determines whether and when the post is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The post was accepted.
    Taken,
    /// The receiver is temporarily unavailable. Holds the retry delay that it requested, if any.
    Later(Option<Duration>),
    /// The receiver rejected this particular post.
    Refused,
    /// The URL or the credentials are wrong, so no post will be accepted. The post is still retried,
    /// because a proxy can also respond with 404 while its backend starts.
    Misdirected,
}

impl HttpResponse {
    /// Classifies the response. Redirects are not followed, because the user has not configured their target.
    pub(crate) fn meaning(&self) -> Meaning {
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

    /// Returns the retry delay after `failures` consecutive failures, the last of which is this response.
    pub(super) fn retry_after(&self, failures: u32) -> Duration {
        let backoff = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1).min(10)));
        match (self, self.meaning()) {
            (_, Meaning::Later(Some(asked))) => backoff.min(RETRY_MAX).max(asked),
            // Allow the full backoff for a 429, because PagerDuty signals its rate limit without a
            // `Retry-After` header.
            (Self::Status { code: 429, .. }, _) => backoff.min(PAUSE_MAX),
            (Self::Status { .. } | Self::None(_), _) => backoff.min(RETRY_MAX),
        }
    }

    /// Returns a description of the failure, and a hint on how to fix it.
    pub(crate) fn in_words(&self) -> (String, &'static str) {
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
