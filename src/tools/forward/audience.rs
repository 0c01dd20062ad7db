//! Who is behind a receiver, and which events they get.
//!
//! A side without a quorum has an alert about every server that it cannot reach. Those name the incident of the lost
//! quorum, and people get only that one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::notice::Notice;
use super::webhook::LANES_MAX;
use super::{Forward, ReceiverKind, is_critical, is_folded};
use crate::decide::alert::State;

/// Who reads what a receiver gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverAudience {
    /// A plain webhook or an Alertmanager, which decides for itself.
    Program,
    /// People read every message.
    Chat,
    /// Every message wakes somebody.
    Pager,
}

/// The open incidents that an audience was told of.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NotifiedIncidents(BTreeSet<String>);

impl NotifiedIncidents {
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

/// Who gets a notice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recipients {
    programs: bool,
    chats: bool,
    pagers: bool,
    /// With `--only-critical`, this decides for all webhooks and chats.
    only_critical: Option<bool>,
}

impl Recipients {
    pub(super) fn include(self, audience: ReceiverAudience, kind: ReceiverKind) -> bool {
        match (audience, kind) {
            (ReceiverAudience::Pager, _) => self.pagers,
            (ReceiverAudience::Chat, _) => self.only_critical.unwrap_or(self.chats),
            (ReceiverAudience::Program, ReceiverKind::Webhook) => self.only_critical.unwrap_or(self.programs),
            // An Alertmanager routes by the severity itself.
            (ReceiverAudience::Program, ReceiverKind::Alertmanager) => self.programs,
        }
    }
}

impl Forward {
    /// Lets webhooks and chats get only what a pager gets. Call this before [`Self::restore`].
    pub(crate) fn set_only_critical(&mut self) {
        self.only_critical = Some(NotifiedIncidents::default());
    }

    /// Continues `--only-critical` after a restart. If the last run was without it, the receivers have seen every
    /// open alert begin, so they get those ends, too.
    pub(super) fn restore_only_critical(&mut self, saved: Option<NotifiedIncidents>) {
        if let Some(told) = &mut self.only_critical {
            *told = saved.unwrap_or_else(|| NotifiedIncidents(self.followed.keys().cloned().collect()));
        }
    }

    /// Returns who gets a notice. `is_wanted` is false if `--only-firing` leaves it out.
    pub(super) fn recipients(&mut self, notice: &Notice, is_wanted: bool) -> Recipients {
        // An end that only heartbeats show does not name the lost quorum.
        let ends_folded = notice.state == State::Resolved
            && self.followed.get(&notice.incident).is_some_and(|followed| is_folded(&followed.labels));
        let is_own = !is_folded(&notice.labels) && !ends_folded;
        let pages = is_own && is_critical(&notice.labels);
        Recipients {
            programs: is_wanted,
            chats: self.shown.admits(notice, is_own && is_wanted),
            pagers: self.paged.admits(notice, pages),
            only_critical: self.only_critical.as_mut().map(|told| told.admits(notice, pages)),
        }
    }
}
