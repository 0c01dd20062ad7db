//! Tracks how long no leader has heard from a peer that still responds to us.
//!
//! A peer that is partitioned from the leader starts one election after another, and the leader's `active`
//! time restarts with each term, so it might never reach the threshold for lost contact. The time is
//! therefore added up here, across all leaders that have a majority.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Answer, Contact, GroupView, PeerView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEARD_LATELY, SILENT_EPOCHS_MIN};
use crate::base::stamp::Stamp;

/// A timer for each responding peer that the leader does not hear from. Empty in a healthy group.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnheardPeers(BTreeMap<PeerId, UnheardSince>);

#[derive(Clone, Debug)]
struct UnheardSince {
    /// The peer's server ID. If it changes, the server has restarted, and `elapsed` starts from zero.
    run: Name,
    elapsed: Duration,
    /// The start of the last epoch if the timer is running; `None` if that epoch did not show a lack of
    /// leader contact.
    running_at: Option<Stamp>,
}

impl UnheardPeers {
    /// Returns how long no leader has heard from the peer; `None` unless the last epoch confirmed the lack of
    /// contact.
    pub(crate) fn elapsed(&self, peer: PeerId) -> Option<Duration> {
        self.0.get(&peer).filter(|clock| clock.running_at.is_some()).map(|clock| clock.elapsed)
    }

    pub(super) fn update(&mut self, group: &GroupView, opened: Stamp) {
        let (mut before, has_majority) = (std::mem::take(&mut self.0), group.has_majority());
        for peer in group.members().filter(|peer| !is_heard(peer, has_majority)) {
            let answers = peer.answer != Answer::None || peer.symptoms.answers_statsz;
            // One lost reply doesn't reset the timer. A longer silence does, and is handled by other rules.
            if !answers && peer.symptoms.silence.is_some_and(|silence| silence.epochs >= SILENT_EPOCHS_MIN) {
                continue;
            }
            let clock = before.remove(&peer.id).filter(|clock| clock.run == peer.server_id);
            if answers && has_majority && peer.contact != Contact::Unknown {
                let elapsed = clock.map_or(Duration::ZERO, |clock| {
                    clock.elapsed + clock.running_at.map_or(Duration::ZERO, |last| opened.since(last))
                });
                let run = peer.server_id.clone();
                self.0.insert(peer.id, UnheardSince { run, elapsed, running_at: Some(opened) });
            } else if let Some(clock) = clock {
                self.0.insert(peer.id, UnheardSince { running_at: None, ..clock });
            }
        }
    }
}

fn is_heard(peer: &PeerView, has_majority: bool) -> bool {
    match peer.leader_heard {
        Some(ago) => ago <= HEARD_LATELY,
        None => peer.contact == Contact::Fresh || (peer.leader && has_majority),
    }
}
