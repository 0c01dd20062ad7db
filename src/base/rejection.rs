//! Detects servers that respond but reject our credentials, so that an expired JWT is not mistaken for an
//! outage.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether all servers or only some reject the watcher's credentials, while none accepts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(transform = crate::base::allow_later_values)]
pub enum Rejection {
    /// Every server that is expected to respond rejects the credentials.
    #[serde(rename = "by_all")]
    ByAll,
    /// Some servers reject the credentials and the others don't respond, so there may be an outage as well.
    #[serde(rename = "by_some")]
    BySome,
}

/// The outcome of one attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Accepted,
    Rejected,
    /// The attempt failed for a reason other than the credentials. `is_expected` means that a server should
    /// be running at this address; it is false if the server may have been retired.
    Failed {
        is_expected: bool,
    },
}

impl Rejection {
    pub(crate) const ALL: [Self; 2] = [Self::ByAll, Self::BySome];

    /// Classifies one connection attempt per known address. Returns `None` if any was accepted or none was
    /// rejected.
    pub(crate) fn of(attempts: &[Attempt]) -> Option<Self> {
        if attempts.contains(&Attempt::Accepted) || !attempts.contains(&Attempt::Rejected) {
            return None;
        }
        Some(if attempts.contains(&Attempt::Failed { is_expected: true }) {
            Self::BySome
        } else {
            Self::ByAll
        })
    }

    /// Returns the name that is used in JSON.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::ByAll => "by_all",
            Self::BySome => "by_some",
        }
    }

    /// Returns the headline that reports the rejection. The `client` name comes last, because a notification
    /// may truncate a long host name.
    pub(crate) fn headline(self, client: &str) -> String {
        match self {
            Self::ByAll => format!("NATS rejected the credentials of {client}"),
            Self::BySome => {
                format!("some servers are unreachable, and the rest rejected the credentials of {client}")
            }
        }
    }

    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::ByAll => {
                "renew or correct the credentials. Until then, metawatch cannot tell whether any server is down. \
                 For details, run `metawatch doctor` with the same flags"
            }
            Self::BySome => {
                "check the unreachable servers, which may be down, and renew or correct the credentials. \
                 For details, run `metawatch doctor` with the same flags"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Attempt::{Accepted, Failed, Rejected};
    use super::*;

    #[test]
    fn credential_rejection_notes_unreachable_servers() {
        let (down, retired) = (Failed { is_expected: true }, Failed { is_expected: false });
        for (attempts, expected) in [
            (&[Rejected, Rejected][..], Some(Rejection::ByAll)),
            (&[Rejected, retired], Some(Rejection::ByAll)),
            (&[Rejected, down, down], Some(Rejection::BySome)),
            (&[Rejected, Accepted], None),
            (&[down, retired], None),
            (&[], None),
        ] {
            assert_eq!(Rejection::of(attempts), expected, "{attempts:?}");
        }
    }
}
