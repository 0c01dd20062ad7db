//! Decides when to write the state file, and how long publishing waits for it.
//!
//! If a watcher published an event and crashed before saving it, the restarted watcher would open the same
//! incident under a second ID. Events therefore wait for the write, but only briefly, so that a hung disk
//! can't block alerts.

use std::time::Duration;

use crate::base::log::Line;
use crate::base::stamp::Stamp;

/// The longest time that publishing waits for the state file to be written.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait before a failed write of the state file is retried. The retry normally follows the next
/// epoch, but a reserve watcher runs no epochs.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Tracks the writes of the state file, and which events it already contains.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Persistence {
    present: bool,
    /// Whether the state has changes that still need to be written.
    behind: bool,
    /// Whether the state file is being written.
    saving: bool,
    /// Whether the last write of the state file failed or took too long. Until a write succeeds, events are
    /// published without waiting to be saved.
    pub(super) failing: bool,
    /// Whether we are waiting to retry a failed write.
    backing_off: bool,
    /// When the current write or backoff started. The next call to `advance` sets it.
    since: Option<Stamp>,
    /// The write in progress covers all events before this outbox position.
    saving_until: u64,
    /// The state file contains all events before this outbox position.
    saved_until: u64,
}

impl Persistence {
    pub(super) fn new(present: bool) -> Self {
        Self { present, ..Self::default() }
    }

    /// Records that the state file is out of date, if there is one.
    pub(super) fn change(&mut self) {
        self.behind = self.present;
    }

    /// Marks all events as unsaved when this watcher becomes active, because its earlier writes of the state
    /// file may hold another watcher's events.
    pub(super) fn begin(&mut self) {
        self.change();
        (self.saving_until, self.saved_until) = (0, 0);
    }

    /// Allows a failed write of the state file to be retried, now that another poll has ended.
    pub(super) fn epoch_ended(&mut self) {
        self.backing_off = false;
    }

    /// Returns whether to write the state file now, and if so marks the write as started. `end` is the
    /// outbox's next free position, so the write covers all events before it.
    pub(super) fn wants_to_save(&mut self, end: u64) -> bool {
        let wants = self.behind && !self.saving && !self.backing_off;
        if wants {
            (self.saving, self.behind, self.since) = (true, false, None);
            self.saving_until = end;
        }
        wants
    }

    /// Times out a hung write, and ends the backoff after a failed one.
    pub(super) fn advance(&mut self, now: Stamp, lines: &mut Vec<Line>) {
        if !self.saving && !self.backing_off {
            return;
        }
        let waited = now.since(*self.since.get_or_insert(now));
        if self.saving && waited >= TIMEOUT {
            self.fail("the disk is not responding", lines);
        }
        self.backing_off &= waited < BACKOFF_MAX;
    }

    /// Records the result of writing the state file.
    pub(super) fn saved(&mut self, saved: Result<(), String>, lines: &mut Vec<Line>) {
        self.saving = false;
        match saved {
            Ok(()) => {
                self.saved_until = self.saving_until;
                if std::mem::take(&mut self.failing) {
                    lines.push(Line::warn("the state file can be written again"));
                }
            }
            Err(why) => {
                (self.behind, self.backing_off, self.since) = (true, true, None);
                self.fail(&why, lines);
            }
        }
    }

    fn fail(&mut self, why: &str, lines: &mut Vec<Line>) {
        if !std::mem::replace(&mut self.failing, true) {
            let text = format!(
                "cannot save the state: {why}. Monitoring continues, but a restart would lose the open \
                 incidents"
            );
            lines.push(
                Line::error(text)
                    .hint("free disk space or fix the file. The write is retried after every poll"),
            );
        }
    }

    /// Whether events can be published without waiting for the state file, because it is up to date, disabled
    /// or unwritable.
    pub(super) fn is_safe(&self) -> bool {
        !self.present || self.failing || (!self.behind && !self.saving)
    }

    /// Returns the outbox position up to which events can be published without waiting for the state file.
    /// `end` is the outbox's next free position.
    pub(super) fn safe_until(&self, end: u64) -> u64 {
        if self.is_safe() { end } else { self.saved_until }
    }

    /// When the current write of the state file times out.
    pub(super) fn next_due(&self) -> Option<Stamp> {
        let since = self.since.filter(|_| self.saving && !self.failing)?;
        Some(since.plus(TIMEOUT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_state_file_write_is_retried_without_polls() {
        let (mut persistence, mut lines) = (Persistence::new(true), Vec::new());
        persistence.change();
        assert!(persistence.wants_to_save(0));
        persistence.saved(Err("the disk is full".to_owned()), &mut lines);
        let tried = (0..60).find(|second| {
            let wants = persistence.wants_to_save(0);
            persistence.advance(Stamp::new(second * 1_000_000_000, 0), &mut lines);
            wants
        });
        assert_eq!(tried, Some(11));
        persistence.saved(Ok(()), &mut lines);
        assert!(!persistence.failing && !persistence.wants_to_save(0));
    }

    /// Events that are in the state file can be published while later changes are still unsaved. A write that
    /// started before this watcher became active releases no events.
    #[test]
    fn saved_events_are_published_despite_unsaved_changes() {
        let (mut persistence, mut lines) = (Persistence::new(true), Vec::new());
        for (end, safe) in [(3, 0), (5, 3), (8, 5)] {
            persistence.change();
            assert!(persistence.wants_to_save(end));
            // The state changes again before it is written.
            persistence.change();
            assert_eq!(persistence.safe_until(9), safe);
            persistence.saved(Ok(()), &mut lines);
            assert_eq!(persistence.safe_until(9), end);
        }
        assert!(persistence.wants_to_save(9));
        persistence.begin();
        persistence.saved(Ok(()), &mut lines);
        assert_eq!(persistence.safe_until(9), 0);
        assert!(persistence.wants_to_save(9));
        persistence.saved(Ok(()), &mut lines);
        assert_eq!(persistence.safe_until(9), 9);
    }
}
