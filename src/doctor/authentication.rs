//! Reports whether each configured server accepts the credentials.

use super::{Connection, Item, Outcome};
use crate::base::failure::{Failure, FailureKind};

/// The result of authenticating at one address.
pub(crate) enum AuthResult {
    Accepted,
    /// The connection succeeded, but not in the system account. For example, a server with no configured
    /// users accepts any credentials.
    OtherAccount {
        address: String,
    },
    /// The server is unreachable, it rejected the credentials, or the TLS handshake failed.
    Failed(Failure),
}

/// Reports the authentication problems of one configured server. `results` has an entry for each address that
/// its host name resolves to.
pub(crate) fn judge(connection: Connection, results: &[AuthResult]) -> Vec<Item> {
    let (mut items, mut unreachable) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            AuthResult::Accepted => {}
            AuthResult::OtherAccount { address } => {
                let text = format!("{address} accepts the credentials, but not for the system account");
                let next = "add the user to that server too (see \"Permissions\" in the manual)";
                items.push(connection.item(Outcome::Failed, text).next(next));
            }
            AuthResult::Failed(failure) if failure.kind() == FailureKind::Unreachable => {
                unreachable.push(failure.to_string())
            }
            AuthResult::Failed(failure) => items.push(connection.failed(failure)),
        }
    }
    // Report the server as unreachable only if all its addresses are, because a host name often has an unused
    // IPv6 address. The item is only a note, because a server that is down isn't a configuration error.
    if unreachable.len() == results.len() {
        let text = format!("the credentials could not be tested on every server: {}", unreachable.join("; "));
        let next = "check that address, or run doctor again when the server is back";
        items.push(connection.item(Outcome::Note, text).next(next));
    }
    items
}
