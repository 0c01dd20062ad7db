//! Fails a poller over when its server is frozen or is missing routes.
//!
//! If the route between s1 and s2 is down, a watcher on s1 sees the healthy s2 as dead, and receives nothing
//! from the watcher on s2. Through s3 it would reach both. A poller only fails over to a server through which
//! more servers respond, so it never oscillates.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::request;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, EpochData, ServerKey};
use crate::observe::wire::Row;
use crate::shell::nats::connect::FailoverHandle;

/// A peer counts as alive if its leader has heard from it within this time. That normally happens every
/// second.
const IN_CONTACT: Duration = Duration::from_secs(2);
/// The timeout for the first reply, and then a second timeout for the remaining replies. With a single
/// timeout, a distant server would seem to reach fewer peers just because of our latency to it.
const REPLIES_WITHIN: Duration = Duration::from_millis(500);
/// The limits of the backoff between searches for a better-connected server. The missing peers may really be
/// down, in which case no search succeeds.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// How much of the meta group responds through the connected server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupReachability {
    All,
    Majority,
    /// A majority responds, but we get no reply from some peer that the leader can still reach.
    LessThanTheLeader,
    /// Only a minority responds, if any peer does.
    Minority,
}

impl GroupReachability {
    /// Classifies a poll by how many meta group peers replied. Returns `None` if the poll failed, or the
    /// connected server is in a cluster but didn't respond as a peer.
    fn of(epoch: &EpochData) -> Option<Self> {
        // Not even the connected server responds, so it is probably frozen. Failing over now is seconds faster
        // than waiting for a ping timeout.
        if epoch.heard == 0 && matches!(epoch.ended, Ended::Deadline | Ended::Quiet) {
            return Some(Self::Minority);
        }
        let own = epoch.replies.iter().find(|reply| Some(reply.server.peer) == epoch.connected_to)?;
        // The connected server is in no cluster. It may have restarted without its `cluster` block.
        if own.server.cluster.is_empty() && own.jetstream.meta().is_none() {
            return Some(Self::Minority);
        }
        let (size, domain) = (usize::try_from(own.jetstream.meta()?.size).ok()?, &own.server.domain);
        let neighbours = epoch.replies.iter().filter(|reply| reply.server.domain == *domain);
        let peers = neighbours.filter_map(|reply| reply.jetstream.meta());
        let is_hidden = |row: &Row| {
            row.last_contact().is_some_and(|age| age < IN_CONTACT)
                && !epoch.heard(&ServerKey { domain: domain.clone(), peer: row.peer })
        };
        Some(match peers.clone().count() {
            count if count >= size => Self::All,
            count if count * 2 <= size => Self::Minority,
            _ if peers.flat_map(|meta| &meta.rows).any(is_hidden) => Self::LessThanTheLeader,
            _ => Self::Majority,
        })
    }
}

/// The search for a server that reaches more peers. It runs in the background and never delays an epoch.
#[derive(Debug)]
pub(super) struct Failover {
    pub(super) failover_handle: FailoverHandle,
    /// When to next look for a better-connected server, and the backoff after that. `None` while there is no
    /// reason to fail over.
    due: Option<(Stamp, Duration)>,
    search: JoinSet<bool>,
    /// See [`super::poller::Poller::majority`].
    pub(super) majority: watch::Sender<BTreeSet<String>>,
}

impl Failover {
    pub(super) fn new(failover_handle: FailoverHandle) -> Self {
        Self { failover_handle, due: None, search: JoinSet::new(), majority: watch::Sender::default() }
    }

    /// Whether the last epoch gave a reason to fail over.
    pub(super) fn is_wanted(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn epoch_ended(&mut self, epoch: &EpochData) {
        let reach = GroupReachability::of(epoch);
        let ids = match reach {
            Some(GroupReachability::Majority | GroupReachability::LessThanTheLeader) => {
                epoch.replies.iter().map(|reply| reply.server.id.to_string()).collect()
            }
            Some(GroupReachability::All | GroupReachability::Minority) | None => BTreeSet::new(),
        };
        if *self.majority.borrow() != ids {
            self.majority.send_replace(ids);
        }
        let delay = match reach {
            Some(GroupReachability::Minority) => Duration::ZERO,
            // Wait before looking for another server, because the missing peer may simply have crashed. The
            // leader's last contact with a crashed peer still looks recent for `IN_CONTACT`.
            Some(GroupReachability::LessThanTheLeader) => IN_CONTACT,
            Some(GroupReachability::All | GroupReachability::Majority) | None => {
                self.due = None;
                return;
            }
        };
        let now = epoch.closed;
        let (due, _) = *self.due.get_or_insert((now.plus(delay), BACKOFF_MIN));
        self.search.try_join_next();
        if now.has_reached(due) {
            self.begin_search(now);
        }
    }

    /// Waits for the search for a better-connected server, starting it early if the first one is still
    /// scheduled. Returns whether the connection failed over.
    pub(super) async fn search_now(&mut self, now: Stamp) -> bool {
        if self.due.is_some_and(|(_, backoff)| backoff == BACKOFF_MIN) {
            self.begin_search(now);
        }
        matches!(self.search.join_next().await, Some(Ok(true)))
    }

    fn begin_search(&mut self, now: Stamp) {
        let Some((_, backoff)) = self.due.filter(|_| self.search.is_empty()) else { return };
        self.due = Some((now.plus(backoff), (backoff * 2).min(BACKOFF_MAX)));
        let (failover_handle, here) = (self.failover_handle.clone(), self.failover_handle.clone());
        self.search.spawn(async move {
            failover_handle.fail_over_if(move |there| reaches_more(there, here.clone())).await
        });
    }
}

async fn reaches_more(there: Client, here: FailoverHandle) -> bool {
    poll_both(&there, &here).await.is_some_and(|(there, here)| there.len() > here.len().max(1))
}

/// Reconnects a watcher to its first configured server whenever that server reaches at least as many servers
/// as the current one. Never returns.
///
/// At least one server must respond through both connections, because the address of a retired server may
/// have been reassigned to another system.
pub(crate) async fn fail_back(failover_handle: FailoverHandle) {
    let here = &failover_handle;
    let reaches_as_many = |there: Client| async move {
        let Some((there, here)) = poll_both(&there, here).await else { return false };
        there.len() >= here.len().max(2) && there.iter().any(|id| here.contains(id))
    };
    failover_handle.fail_back(reaches_as_many).await;
}

/// Returns the IDs of the servers that respond through a candidate server (`there`) and through the current
/// connection (`here`), or `None` if a request fails.
///
/// Both are polled at once, so that a server that has just restarted counts for both.
async fn poll_both(there: &Client, here: &FailoverHandle) -> Option<(Vec<String>, Vec<String>)> {
    let (there, here) = tokio::join!(responding_ids(there), responding_ids(&here.client));
    there.zip(here)
}

/// Polls once, and returns the server ID from each reply. An unreadable reply yields an empty ID.
async fn responding_ids(client: &Client) -> Option<Vec<String>> {
    #[derive(Default, Deserialize)]
    struct Reply {
        server: Sender,
    }
    #[derive(Default, Deserialize)]
    struct Sender {
        id: String,
    }
    let replies = request::poll(client).await.ok()?;
    let mut ids =
        replies.map(|reply| serde_json::from_slice::<Reply>(&reply.payload).unwrap_or_default().server.id);
    let Ok(Some(first)) = timeout(REPLIES_WITHIN, ids.next()).await else { return Some(Vec::new()) };
    let mut all: Vec<String> = ids.take_until(sleep(REPLIES_WITHIN)).collect().await;
    all.push(first);
    Some(all)
}
