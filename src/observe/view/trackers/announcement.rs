//! The announcement of a stop, which remains valid until the peer answers.

use crate::stamp::Stamp;
use crate::view::ages::{HistoryTimes, Saved};
use crate::wire::AnnouncementKind::{self, Lameduck, Shutdown};

const FIELDS: [(&str, AnnouncementKind); 2] = [("shutdown_ms", Shutdown), ("lameduck_ms", Lameduck)];

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Announcement(Option<(Stamp, AnnouncementKind)>);

impl Announcement {
    pub(crate) fn get(&self) -> Option<(Stamp, AnnouncementKind)> {
        self.0
    }

    pub(crate) fn on_stop(&mut self, at: Stamp, kind: AnnouncementKind) {
        self.0 = Some((at, kind));
    }

    /// The peer has answered a request that was sent at this time. A later announcement remains.
    pub(crate) fn on_answer(&mut self, asked: Stamp) {
        self.0 = self.0.filter(|(at, _)| *at > asked);
    }

    pub(super) fn save(&self, saved: &mut Saved, now: Stamp) {
        for (field, kind) in FIELDS {
            saved.put_time(field, self.0.filter(|(_, own)| *own == kind).map(|(at, _)| at), now);
        }
    }

    pub(super) fn restore(&mut self, saved: &Saved, at: HistoryTimes) {
        self.0 = FIELDS.into_iter().find_map(|(field, kind)| Some((saved.time(field, at)?, kind)));
    }
}
