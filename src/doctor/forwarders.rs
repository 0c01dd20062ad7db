//! Checks that `forward` runs in the system account.
//!
//! In any other account, an application could forge or resolve an alert, because publish permissions can't
//! fully stop a client from sending messages to a subscriber in the same account.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::{Item, Outcome};
use crate::base::text::{join_some, printable};

/// The request for the subscriptions of all accounts.
pub(crate) const PING_SUBSZ: &str = "$SYS.REQ.SERVER.PING.SUBSZ";
pub(crate) const RISK: &str = "an application in its account can forge or resolve an alert";
pub(crate) const REMEDY: &str =
    "run forward as a user of the system account, and let the watchers publish there";

/// Returns a marker subject that only forwarders subscribe to, so that `doctor` can find them. The subject is
/// covered by the permission to subscribe to alerts, but carries no alerts.
pub(crate) fn marker(prefix: &str) -> String {
    format!("{prefix}.alert.forward")
}

/// Returns the [`PING_SUBSZ`] payload that lists the subscriptions matching `subject`.
pub(crate) fn request(subject: &str) -> String {
    serde_json::json!({ "subscriptions": true, "test": subject }).to_string()
}

/// The accounts that subscribe to one subject, keyed by the ID of each server that responded.
#[derive(Debug)]
pub(crate) struct Subscribers(BTreeMap<String, BTreeSet<String>>);

impl Subscribers {
    /// Parses the servers' `SUBSZ` replies. Wildcard subscriptions are ignored, because they match `subject`
    /// without identifying a particular kind of client.
    pub(crate) fn of<'a>(subject: &str, replies: impl Iterator<Item = &'a [u8]>) -> Self {
        #[derive(Deserialize)]
        struct Reply {
            data: Subsz,
        }
        #[derive(Deserialize)]
        struct Subsz {
            server_id: String,
            #[serde(default)]
            subscriptions_list: Vec<Subscription>,
        }
        #[derive(Deserialize)]
        struct Subscription {
            #[serde(default)]
            account: String,
            subject: String,
        }
        let read = |reply| {
            let Reply { data } = serde_json::from_slice(reply).ok()?;
            let exact = data.subscriptions_list.into_iter().filter(|one| one.subject == subject);
            Some((data.server_id, exact.map(|one| one.account).collect()))
        };
        Self(replies.filter_map(read).collect())
    }
}

/// Warns about forwarders that run outside the system account. That account can have a different name on a
/// leaf node, so `system` gives its name for each server: it is the account in which the server subscribes to
/// [`PING_SUBSZ`].
pub(crate) fn judge(forwarders: &Subscribers, system: &Subscribers) -> Option<Item> {
    if forwarders.0.is_empty() || system.0.is_empty() {
        let text = "the forwarder's account is unknown, because no server listed its subscriptions";
        let next = "no action is needed if forward is running as a user of the system account";
        return Some(Item::new("forward", Outcome::Note, text).next(next));
    }
    let mut others = BTreeSet::new();
    for (server, accounts) in &forwarders.0 {
        let own = system.0.get(server).filter(|own| !own.is_empty());
        others.extend(own.into_iter().flat_map(|own| accounts.difference(own)));
    }
    let accounts = join_some(others.iter().map(|account| printable(account).into_owned()));
    (!others.is_empty()).then(|| outside(&format!("forward is running in {accounts},")))
}

/// Returns the warning about a forwarder outside the system account. Its text starts with `beginning`.
pub(crate) fn outside(beginning: &str) -> Item {
    Item::new("forward", Outcome::Warning, format!("{beginning} outside the system account, so {RISK}"))
        .next(REMEDY)
}
