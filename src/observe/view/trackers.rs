//! Trackers hold the state of an unhealthy peer between epochs. Each tracks one kind of evidence, and handles
//! its own updates, its reset after a gap in monitoring, and its saved form. Verdicts are left to the checks.

mod announcement;
mod flag;
mod follower_flag;
mod jetstream_off;
mod leader_contact;
mod peer_list;
mod routes;
mod silence;
mod stuck;

use std::sync::LazyLock;

pub(crate) use routes::ROUTE_TIMEOUT_MIN;

use super::ages::{HistoryTimes, TrackerFields};
use crate::base::rare::StaticDefault;
use crate::base::stamp::Stamp;

/// The evidence about one peer that is kept between epochs. For a healthy peer, every field has its default.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Trackers {
    pub(super) announcement: announcement::AnnouncementTracker,
    pub(crate) silence: silence::SilenceTracker,
    pub(crate) stuck: stuck::StuckTracker,
    pub(super) off: jetstream_off::JetStreamOff,
    pub(super) contact: leader_contact::LeaderContact,
    pub(super) flag: flag::OfflineFlagTracker,
    pub(super) follower_flag: follower_flag::FollowerFlag,
    pub(crate) routes: routes::RouteTracker,
    pub(super) peer_list: peer_list::PeerListTracker,
}

impl StaticDefault for Trackers {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<Trackers> = LazyLock::new(Trackers::default);
        &NONE
    }
}

impl Trackers {
    /// Whether the peer is silent or has announced its stop.
    pub(super) fn is_away(&self) -> bool {
        self.silence.streak().is_some() || self.announcement.get().is_some()
    }

    /// Resets the timers after a gap in monitoring, because a condition may not have persisted during the
    /// gap.
    pub(super) fn after_gap(&mut self) {
        self.silence.after_gap();
        self.contact.after_gap();
        self.routes.after_gap();
        self.peer_list.after_gap();
    }

    pub(super) fn save(&self, now: Stamp) -> TrackerFields {
        let mut fields = TrackerFields::default();
        self.announcement.save(&mut fields, now);
        self.silence.save(&mut fields, now);
        self.off.save(&mut fields, now);
        self.peer_list.save(&mut fields);
        self.contact.save(&mut fields, now);
        self.flag.save(&mut fields);
        self.follower_flag.save(&mut fields);
        self.routes.save(&mut fields);
        fields
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields, at: HistoryTimes) {
        self.announcement.restore(fields, at);
        self.silence.restore(fields, at);
        self.off.restore(fields, at);
        self.peer_list.restore(fields);
        self.contact.restore(fields, at);
        self.flag.restore(fields);
        self.follower_flag.restore(fields);
        self.routes.restore(fields);
    }
}
