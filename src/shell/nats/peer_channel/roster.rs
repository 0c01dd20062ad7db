//! The data that watchers exchange only for their status pages: their host names, and the active watcher's
//! status.
//!
//! A reserve watcher doesn't poll, so it requests the status on `<prefix>.watcher.page`, which needs no
//! additional permission.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{Client, Message, Subject};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::base::stamp::Stamp;
use crate::base::text::shortened;
use crate::present::status::ListedWatcher;
use crate::present::status_document::RelayedStatus;
use crate::shell::clock::Clock;
use crate::shell::host::HOST;
use crate::shell::nats::service::is_allowed_reply_subject;
use crate::watcher::election::{PeerMessage, Role};

/// The maximum number of known watchers, and of pending status requests.
const WATCHERS_MAX: usize = 1_024;
/// The maximum number of watchers that the status page lists.
const LISTED_MAX: usize = 32;
/// The longest name of a watcher, a host or a server, in bytes.
const NAME_MAX: usize = 128;
/// How long a reserve watcher waits for the status page data. The active watcher responds after its next
/// poll, or within 3 s.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Extra fields in a watcher message, used only for the status page. Messages that carry a state chunk omit
/// them to stay within the size limit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RosterFields {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// Whether the sender accepts requests for its status page data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    page: bool,
}

impl RosterFields {
    /// Returns the fields to add to our own message.
    pub(super) fn of(message: &PeerMessage) -> Self {
        if message.chunk.is_some() {
            return Self::default();
        }
        Self { host: Some(HOST.clone()), page: message.role == Role::Active }
    }
}

/// The watchers that have sent a message recently, including this one.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    client: Client,
    clock: Clock,
    prefix: String,
    known: Arc<Mutex<KnownWatchers>>,
}

#[derive(Debug, Default)]
struct KnownWatchers {
    watchers: BTreeMap<String, Entry>,
    /// The reply subjects of the pending status requests.
    waiting: Vec<Subject>,
}

#[derive(Debug)]
struct Entry {
    watcher: ListedWatcher,
    role: Role,
    serves_status: bool,
    until: Stamp,
}

impl Roster {
    pub(super) fn new(client: Client, clock: Clock, prefix: &str) -> Self {
        Self { client, clock, prefix: format!("{prefix}."), known: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, KnownWatchers> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> MutexGuard<'_, KnownWatchers> {
        let (mut known, now) = (self.lock(), self.clock.now());
        known.watchers.retain(|_, entry| !now.has_reached(entry.until));
        known
    }

    /// Adds or updates a message's sender in the list of known watchers, or removes it if it is shutting
    /// down.
    pub(super) fn record_sender(&self, message: &PeerMessage, payload: &[u8]) {
        if message.chunk.is_some() {
            return;
        }
        let RosterFields { host, page } = serde_json::from_slice(payload).unwrap_or_default();
        let (now, role, short) = (self.clock.now(), message.role, |name: &String| shortened(name, NAME_MAX));
        let [instance, name, server] = [&message.instance, &message.name, &message.server].map(short);
        let watchers = &mut self.lock().watchers;
        watchers.remove(&instance);
        // Keep some slots in the list free, so that many reserve or joining watchers can't crowd out the
        // active watcher and its standbys.
        let room = if role == Role::Reserve || role == Role::Joining {
            WATCHERS_MAX - LISTED_MAX
        } else {
            WATCHERS_MAX
        };
        if !message.leaving && watchers.len() < room {
            let (key, host) = (instance.clone(), host.as_ref().map(short));
            let watcher =
                ListedWatcher { instance, name, host, server, role: role.as_str(), heard: now.to_string() };
            watchers.insert(
                key,
                Entry { watcher, role, serves_status: page, until: now.plus(message.counts_for()) },
            );
        }
    }

    /// Returns up to [`LISTED_MAX`] watchers: the active one, its standbys, and then the others.
    pub(crate) fn watchers(&self) -> Vec<ListedWatcher> {
        let known = self.current();
        let mut entries: Vec<&Entry> = known.watchers.values().collect();
        entries.sort_by_key(|one| (one.role != Role::Active, one.role != Role::Standby, &one.watcher.host));
        entries.into_iter().take(LISTED_MAX).map(|entry| entry.watcher.clone()).collect()
    }

    /// Queues the message if it is a status request. Returns false for any other message.
    pub(super) fn queue_status_request(&self, message: &Message) -> bool {
        let is_request = message.subject.strip_prefix(&self.prefix) == Some("watcher.page");
        let waiting = &mut self.lock().waiting;
        if is_request && waiting.len() < WATCHERS_MAX {
            waiting
                .extend(message.reply.clone().filter(|reply| is_allowed_reply_subject(reply, &self.prefix)));
        }
        is_request
    }

    /// Responds to all pending status requests, or drops them if `page` returns `None`. `page` is only called
    /// if a request is pending.
    pub(crate) fn serve_status(&self, page: impl FnOnce() -> Option<RelayedStatus>) {
        let waiting = std::mem::take(&mut self.lock().waiting);
        let page = (!waiting.is_empty()).then(page).flatten();
        let Some(page) = page.and_then(|page| serde_json::to_vec(&page).ok()).map(Bytes::from) else {
            return;
        };
        let client = self.client.clone();
        tokio::spawn(timeout(TIMEOUT, async move {
            for reply in waiting {
                if let Err(error) = client.publish(reply, page.clone()).await {
                    tracing::debug!(%error, "cannot send the status page's data to a reserve");
                }
            }
        }));
    }

    /// Requests the status page data from the active watcher.
    pub(crate) async fn request_status(&self) -> Option<RelayedStatus> {
        self.current().watchers.values().any(|entry| entry.serves_status).then_some(())?;
        // Use a dedicated inbox, which is cleaned up even if no reply arrives.
        let request = async_nats::Request::new().inbox(self.client.new_inbox());
        let reply = self.client.send_request(format!("{}watcher.page", self.prefix), request);
        serde_json::from_slice(&timeout(TIMEOUT, reply).await.ok()?.ok()?.payload).ok()
    }
}
