//! The servers that have announced their stop since the last epoch. Announcements of unknown servers never
//! displace those of known ones.

use std::collections::BTreeMap;

use super::ServerKey;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::observe::wire::{Announcement, AnnouncementKind};

/// At most this many stop announcements are kept from servers that the epoch did not expect.
const UNEXPECTED_MAX: usize = 256;
/// The maximum number of stop announcements kept per expected server. No real server stops this often in one
/// epoch.
const RUNS_MAX: usize = 8;

/// An announcement and when it arrived.
type TimedAnnouncement = (Stamp, Announcement);

/// The last shutdown event and the last lame duck event of each server process. What is kept does not depend
/// on the order of arrival.
#[derive(Debug, Default)]
pub(super) struct LastAnnouncements {
    expected: BTreeMap<ServerKey, BTreeMap<(Name, AnnouncementKind), TimedAnnouncement>>,
    unexpected: BTreeMap<(ServerKey, Name, AnnouncementKind), TimedAnnouncement>,
}

impl LastAnnouncements {
    /// Stores an announcement. Returns false if the limit on stored announcements caused this announcement or
    /// another to be dropped.
    pub(super) fn keep(&mut self, at: Stamp, announcement: Announcement, is_expected: bool) -> bool {
        let server = ServerKey::of(&announcement.server);
        let (id, kind) = (announcement.server.id.clone(), announcement.kind);
        let timed = (at, announcement);
        if is_expected {
            keep_least(self.expected.entry(server).or_default(), (id, kind), timed, RUNS_MAX)
        } else {
            keep_least(&mut self.unexpected, (server, id, kind), timed, UNEXPECTED_MAX)
        }
    }

    /// Returns all announcements, ordered by time.
    pub(super) fn in_order(self) -> Vec<TimedAnnouncement> {
        let expected = self.expected.into_values().flat_map(BTreeMap::into_values);
        let mut all: Vec<_> = expected.chain(self.unexpected.into_values()).collect();
        all.sort();
        all
    }
}

fn keep_least<K: Ord>(
    kept: &mut BTreeMap<K, TimedAnnouncement>,
    which: K,
    timed: TimedAnnouncement,
    max: usize,
) -> bool {
    let latest = kept.entry(which).or_insert_with(|| timed.clone());
    if timed > *latest {
        *latest = timed;
    }
    let fits = kept.len() <= max;
    if !fits {
        kept.pop_last();
    }
    fits
}
