//! Everything that one epoch (one poll of all servers) has collected.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Conflict, ServerKey};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::wire::{Advisory, Announcement, Reject, Reply, Server, Statsz};

/// Why an epoch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ended {
    /// Every awaited server responded.
    AllHeard,
    /// No reply came for a while after the last one, and it was unknown which other servers should respond.
    Quiet,
    /// The timeout passed.
    Deadline,
    /// There were too many replies or bytes.
    Full,
    /// Nobody subscribes to the request: the user is not in the system account.
    NoResponders,
    /// The user lacks the permission to publish the request or to subscribe to the replies.
    Denied,
    /// The connection was lost or did not exist.
    Disconnected,
}

/// How many messages could not be used, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Counts {
    /// Replies and events that could not be read.
    pub(crate) rejected: u64,
    /// Replies to earlier polls.
    pub(crate) late: u64,
    /// Additional replies from a server process that had already responded, whether identical or not.
    pub(crate) duplicate: u64,
    /// Servers whose responses contradict each other.
    pub(crate) conflicting: u64,
    /// Messages that belong to no request.
    pub(crate) unexpected: u64,
    /// How many times the client dropped messages.
    pub(crate) dropped: u64,
    /// Stop announcements and advisories that were dropped because the poll had too many. Most come from
    /// unexpected servers.
    pub(crate) announcements_dropped: u64,
}

/// A response that arrived after its epoch had ended. The server is alive, but needs more time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Late {
    /// The server that responded.
    pub(crate) server: Server,
    /// The epoch that the response belongs to.
    pub(crate) epoch: u64,
    /// When the response arrived.
    pub(crate) heard: Stamp,
}

/// Everything that one epoch collected. It is created here and consumed by [`crate::observe::view`].
#[derive(Clone, Debug)]
pub struct EpochData {
    /// The number of the epoch.
    pub(crate) number: u64,
    /// When the requests were sent.
    pub(crate) opened: Stamp,
    /// When the epoch ended. This is the reference time of all conclusions from it.
    pub(crate) closed: Stamp,
    /// Why the epoch ended.
    pub(crate) ended: Ended,
    /// The server through which the requests were sent, if that is known.
    pub(crate) connected_to: Option<PeerId>,
    /// The `JSZ` replies, one for each server process, in an order that does not depend on their arrival.
    pub(crate) replies: Vec<Reply>,
    /// Whether the epoch requested `STATSZ`, from all servers or from the domains with a silent peer.
    pub(crate) asked_statsz: bool,
    /// The `STATSZ` replies, sorted.
    pub(crate) statsz: Vec<Statsz>,
    /// The clusters to which any server reported a gateway connection, including in `STATSZ` replies that are
    /// not kept in `statsz`.
    pub(crate) gateways: BTreeSet<Name>,
    /// The advisories of servers and when they arrived, ordered by time.
    pub(crate) advisories: Vec<(Stamp, Advisory)>,
    /// The responses that contradict each other, by server. If there are too many, only the first ones are
    /// kept.
    pub(crate) conflicts: Vec<Conflict>,
    /// The shutdown and lame duck events with their arrival times, ordered by time. Events of unexpected
    /// servers never displace those of expected servers.
    pub(crate) announcements: Vec<(Stamp, Announcement)>,
    /// The servers that should have responded or did respond, in the order of their keys.
    pub(crate) respondents: Vec<Respondent>,
    /// How many servers responded in time, including with unreadable replies.
    pub(crate) heard: usize,
    /// The first few unreadable messages, as examples.
    pub(crate) rejects: Vec<Reject>,
    /// The first few late responses, as examples.
    pub(crate) late: Vec<Late>,
    /// How many messages could not be used.
    pub(crate) counts: Counts,
}

/// A server that should have responded or did respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Respondent {
    /// The server's domain and peer ID.
    pub(crate) key: ServerKey,
    /// The server's name, if known.
    pub(crate) name: Option<Name>,
    /// How long it took until the server sent anything; `None` if it sent nothing in time.
    pub(crate) delay: Option<Duration>,
}

impl EpochData {
    /// Whether a missing response in this epoch counts as evidence that the server was unreachable.
    pub(crate) fn proves_absence(&self) -> bool {
        let ended_normally = matches!(self.ended, Ended::AllHeard | Ended::Quiet | Ended::Deadline);
        ended_normally && self.counts.dropped == 0
    }

    /// Whether this server sent anything in time, readable or not.
    pub(crate) fn heard(&self, key: &ServerKey) -> bool {
        self.respondent(key).is_some_and(|respondent| respondent.delay.is_some())
    }

    /// Returns the servers that should have responded and did not.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &Respondent> {
        self.respondents.iter().filter(|respondent| respondent.delay.is_none())
    }

    /// Returns all replies with this domain and peer ID. There are several if more than one server process
    /// responded under the same name.
    pub(crate) fn replies_of(&self, key: &ServerKey) -> impl Iterator<Item = &Reply> + Clone {
        let first = self.replies.partition_point(|reply| key.compare(&reply.server).is_gt());
        self.replies[first..].iter().take_while(|reply| key.compare(&reply.server).is_eq())
    }

    fn respondent(&self, key: &ServerKey) -> Option<&Respondent> {
        let place = self.respondents.binary_search_by(|respondent| respondent.key.cmp(key));
        place.ok().map(|place| &self.respondents[place])
    }
}
