//! Who is behind a receiver, and which events they get.
//!
//! A side without a quorum has an alert about every server that it cannot reach. Those name the incident of the lost
//! quorum, and people get only that one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::notice::Notice;
use super::webhook::LANES_MAX;
use super::{Forward, is_critical, is_folded};
use crate::decide::alert::State;

/// Who reads what a receiver gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// A plain webhook or an Alertmanager, which decides for itself.
    Program,
    /// People read every message.
    Chat,
    /// Every message wakes somebody.
    Pager,
}

/// The open incidents that an audience was told of.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Told(BTreeSet<String>);

impl Told {
    /// Returns whether the audience gets a notice. It always gets the end of what it saw begin.
    fn admits(&mut self, notice: &Notice, is_wanted: bool) -> bool {
        if notice.state == State::Resolved {
            return self.0.remove(&notice.incident) || is_wanted;
        }
        if is_wanted && self.0.insert(notice.incident.clone()) && self.0.len() > LANES_MAX {
            self.0.pop_first();
        }
        is_wanted
    }
}

impl Forward {
    /// Returns the audiences that get a notice. `is_wanted` is false if `--only-firing` leaves it out.
    pub(super) fn audiences(&mut self, notice: &Notice, is_wanted: bool) -> Vec<Audience> {
        // An end that only heartbeats show does not name the lost quorum.
        let ends_folded = notice.state == State::Resolved
            && self.followed.get(&notice.incident).is_some_and(|followed| is_folded(&followed.labels));
        let is_own = !is_folded(&notice.labels) && !ends_folded;
        let gets = [
            (Audience::Program, is_wanted),
            (Audience::Chat, self.shown.admits(notice, is_own && is_wanted)),
            (Audience::Pager, self.paged.admits(notice, is_own && is_critical(&notice.labels))),
        ];
        gets.into_iter().filter(|(_, gets)| *gets).map(|(audience, _)| audience).collect()
    }
}
