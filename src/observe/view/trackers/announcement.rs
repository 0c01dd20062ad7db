//! Tracks a peer's shutdown or lame duck announcement, which applies until the peer has restarted and
//! responds.

use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::wire::AnnouncementKind::{self, Lameduck, Shutdown};

const FIELDS: [(&str, AnnouncementKind); 2] = [("shutdown_ms", Shutdown), ("lameduck_ms", Lameduck)];

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AnnouncementTracker {
    made: Option<(Stamp, AnnouncementKind)>,
    /// The ID of the server process that is in lame duck mode. It may go on responding until it exits.
    lame_duck: Option<Name>,
}

impl AnnouncementTracker {
    pub(crate) fn get(&self) -> Option<(Stamp, AnnouncementKind)> {
        self.made
    }

    pub(crate) fn on_stop(&mut self, at: Stamp, kind: AnnouncementKind, run: &Name) {
        // The SHUTDOWN at the end of lame duck mode belongs to the same stop.
        if self.lame_duck.as_ref() != Some(run) {
            let lame_duck = (kind == Lameduck && !run.is_empty()).then(|| run.clone());
            *self = Self { made: Some((at, kind)), lame_duck };
        }
    }

    /// Records a response to a request that was sent at `requested`. A server sends nothing after SHUTDOWN,
    /// so a later response shows that it is back, and clears its stop announcement. The exception is a
    /// response from the process that is still in lame duck mode.
    pub(crate) fn on_response(&mut self, requested: Stamp, run: Option<&Name>) {
        let is_lame_duck = run.is_some() && run == self.lame_duck.as_ref();
        if !is_lame_duck && self.made.is_some_and(|(at, _)| at <= requested) {
            *self = Self::default();
        }
    }

    pub(super) fn save(&self, fields: &mut TrackerFields, now: Stamp) {
        for (field, kind) in FIELDS {
            fields.put_time(field, self.made.filter(|(_, own)| *own == kind).map(|(at, _)| at), now);
        }
        fields.put("lameduck_run", self.lame_duck.as_ref());
    }

    pub(super) fn restore(&mut self, fields: &TrackerFields, at: HistoryTimes) {
        self.made = FIELDS.into_iter().find_map(|(field, kind)| Some((fields.time(field, at)?, kind)));
        self.lame_duck = self.made.and(fields.get("lameduck_run"));
    }
}
