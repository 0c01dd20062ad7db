//! Whether each listed server admits the login.

use super::{Connection, Item, Outcome};

/// The result of logging in at one address.
pub(crate) enum AuthResult {
    Accepted,
    /// A server that has no users admits any login, but not to the system account.
    OtherAccount {
        address: String,
    },
    /// The server has refused the login, or the TLS handshake has failed.
    Rejected {
        reason: String,
        hint: String,
    },
    Unreachable {
        reason: String,
    },
}

/// Reports on the addresses of one listed server.
pub(crate) fn judge(connection: Connection, results: &[AuthResult]) -> Vec<Item> {
    let item = |outcome, text: &str| Item::new("connection", outcome, connection.label().to_owned() + text);
    let (mut items, mut unreachable) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            AuthResult::Accepted => {}
            AuthResult::OtherAccount { address } => items.push(
                item(
                    Outcome::Failed,
                    &format!("{address} accepts the credentials, but not for the system account"),
                )
                .next("add the user to that server too (see \"Permissions\" in the manual)"),
            ),
            AuthResult::Rejected { reason, hint } => items.push(item(Outcome::Failed, reason).next(hint)),
            AuthResult::Unreachable { reason } => unreachable.push(reason.as_str()),
        }
    }
    // A name often has an IPv6 address on which nothing listens. A server that is down is no fault of the setup.
    if unreachable.len() == results.len() {
        let text = format!("the credentials could not be tested on every server: {}", unreachable.join("; "));
        items.push(
            item(Outcome::Note, &text)
                .next("check that address, or run doctor again when the server is back"),
        );
    }
    items
}
