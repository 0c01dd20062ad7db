//! Describes data loss for META_109 and the `impact` command: streams that have lost messages or disappeared,
//! and consumers that skip messages.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::name::PeerId;
use crate::base::number::thousands;
use crate::base::text::printable;
use crate::observe::inventory::{Doubt, Inventories, Inventory, LostStream};
use crate::observe::view::{ClusterView, GroupView, RemarkKind, RemarkScope};

/// A stream that has lost messages or is gone, or a consumer that is ahead of its stream.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct LostData {
    /// The account ID: its name, or its public key in operator mode.
    pub(crate) account: String,
    /// The name of the account, if that is not its ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account_name: Option<String>,
    /// The stream.
    pub(crate) stream: String,
    /// The consumer; absent for the stream itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) consumer: Option<String>,
    /// What was lost.
    pub(crate) reason: String,
}

/// Everything that a META_109 alert is about.
pub(crate) struct RecentLosses {
    pub(crate) named: Vec<LostData>,
    /// The number of entries, including the streams whose names were not kept.
    pub(crate) count: u64,
    /// The servers that held the streams, and had restarted when the loss was found.
    pub(crate) restarted: BTreeSet<PeerId>,
}

impl RecentLosses {
    pub(crate) fn of(inventory: &Inventory, now_ns: i64) -> Self {
        let (losses, named) = (|| inventory.recent_losses(now_ns), list(inventory, now_ns));
        let unnamed = losses().map(|loss| loss.streams.saturating_sub(loss.named.len() as u64));
        let restarted = losses().flat_map(|loss| &loss.restarted).copied().collect();
        Self { count: unnamed.fold(named.len() as u64, u64::saturating_add), named, restarted }
    }
}

/// Says why the inventory doesn't rule out a loss. The text names no stream.
pub(crate) fn describe_doubt(doubt: Doubt, group: &GroupView) -> String {
    let key = &group.key;
    match doubt {
        Doubt::Orphans => format!(
            "the streams of meta group {key} have not started since the servers restarted, and may be deleted as \
             orphans. Don't restart or reload yet. If this lasts, see `metawatch explain meta-log`"
        ),
        Doubt::Loss => format!("streams in meta group {key} have lost messages. See `metawatch impact`"),
        Doubt::Unmeasured(peer) => {
            format!(
                "the watcher has yet to check whether {} came back with its streams",
                group.label_of(peer)
            )
        }
        Doubt::Suspected => format!("the watcher is checking whether streams in meta group {key} were lost"),
    }
}

/// Adds a warning for each group whose servers may be about to delete their streams as orphans. Without a leader,
/// they delete nothing, and must be started instead.
pub(crate) fn warn_of_orphans(view: &mut ClusterView, inventories: &Inventories) {
    for (key, inventory) in inventories {
        let Some(group) = view.group(key).filter(|group| group.led) else { continue };
        if inventory.doubt(group, view.epoch.closed.wall_ns()) == Some(Doubt::Orphans) {
            let text = describe_doubt(Doubt::Orphans, group);
            view.remarks.add(RemarkKind::Warning, RemarkScope::Group(key.clone()), text);
        }
    }
}

/// The text says "at least" because the stream may have stored more messages after the last inventory.
pub(crate) fn describe_fall(before: u64, after: u64) -> String {
    format!("its last sequence fell from at least {} to {}", thousands(before), thousands(after))
}

/// Describes how a stream lost its messages or disappeared.
pub(crate) fn describe_lost_stream(stream: &LostStream) -> String {
    let text = match stream.sequences {
        Some((before, after)) => return describe_fall(before, after),
        None if stream.lost_with_log => "it was deleted or replaced after the meta log had gone backwards",
        None if stream.was_orphan => {
            "it was deleted or replaced after a restart, probably because the meta log was lost"
        }
        None if stream.lost_its_account => "its account was removed or has expired",
        None if stream.lost_its_server => "its server was removed, and no other server has taken it over",
        None if stream.in_full_restart => {
            "it was missing after all servers restarted, and no deletion was seen"
        }
        None => "it has been missing since its server came back, for an unknown reason",
    };
    text.to_owned()
}

/// Returns what is wrong with a consumer that is ahead of its stream.
pub(crate) fn describe_consumer_ahead(delivered: u64, last_sequence: u64) -> String {
    format!(
        "it is skipping new messages, because it has delivered sequence {} and its stream ends at {}",
        thousands(delivered),
        thousands(last_sequence)
    )
}

/// Returns the streams that recently lost messages or disappeared, followed by the consumers that are ahead
/// of their streams.
pub(crate) fn list(inventory: &Inventory, now_ns: i64) -> Vec<LostData> {
    let streams = inventory.recent_losses(now_ns).flat_map(|loss| &loss.named).map(|lost| {
        let name = &lost.label.account;
        let account = lost.account.as_deref().unwrap_or(name);
        LostData {
            account: account.to_owned(),
            account_name: (name != account).then(|| name.clone()),
            stream: lost.label.stream.clone(),
            consumer: None,
            reason: describe_lost_stream(lost),
        }
    });
    let mut list: Vec<LostData> = streams.collect();
    for (stream, behind) in inventory.consumers_ahead.iter() {
        list.extend(behind.consumers.iter().map(|(name, delivered)| LostData {
            account: stream.account.to_string(),
            account_name: inventory.accounts.get(&stream.account).cloned(),
            stream: stream.stream.to_string(),
            consumer: Some(name.to_string()),
            reason: describe_consumer_ahead(*delivered, behind.last_sequence),
        }));
    }
    list
}

/// Prints `stream APP/ORDERS` or `consumer APP/ORDERS/worker`, with unprintable characters escaped.
impl fmt::Display for LostData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.consumer.is_some() { "consumer" } else { "stream" };
        let account = self.account_name.as_ref().unwrap_or(&self.account);
        write!(f, "{kind} {}/{}", printable(account), printable(&self.stream))?;
        self.consumer.iter().try_for_each(|consumer| write!(f, "/{}", printable(consumer)))
    }
}
