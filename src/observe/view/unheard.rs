//! For how long the leaders of a group have not heard from a peer that still answers us.
//!
//! A leader's own figure starts again with each term, and a peer that is cut off from the leader starts one
//! election after another. So the time is added up here, over all leaders that a majority backs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Answer, Contact, GroupView, PeerView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEARD_LATELY, SILENT_EPOCHS_MIN};
use crate::base::stamp::Stamp;

/// A healthy group has no entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnheardPeers(BTreeMap<PeerId, UnheardSince>);

#[derive(Clone, Debug)]
struct UnheardSince {
    /// The id of the server's run. A new run starts a new clock.
    run: Name,
    elapsed: Duration,
    /// When the last epoch opened, if it showed that the leader does not hear the peer.
    running_at: Option<Stamp>,
}

impl UnheardPeers {
    /// Returns for how long we have seen this, if the last epoch showed it too.
    pub(crate) fn elapsed(&self, peer: PeerId) -> Option<Duration> {
        self.0.get(&peer).filter(|clock| clock.running_at.is_some()).map(|clock| clock.elapsed)
    }

    pub(super) fn update(&mut self, group: &GroupView, opened: Stamp) {
        let (mut before, has_majority) = (std::mem::take(&mut self.0), group.has_majority());
        for peer in group.peers.iter().filter(|peer| peer.member && !is_heard(peer, has_majority)) {
            let answers = peer.answer != Answer::None || peer.symptoms.answers_statsz;
            // One lost reply does not start the clock again. A longer silence has rules of its own.
            if !answers && peer.symptoms.silence.is_some_and(|silence| silence.epochs >= SILENT_EPOCHS_MIN) {
                continue;
            }
            let clock = before.remove(&peer.id).filter(|clock| clock.run == peer.server_id);
            if answers && has_majority && peer.contact != Contact::Unknown {
                let elapsed = clock.map_or(Duration::ZERO, |clock| {
                    clock.elapsed + clock.running_at.map_or(Duration::ZERO, |last| opened.since(last))
                });
                self.0.insert(
                    peer.id,
                    UnheardSince { run: peer.server_id.clone(), elapsed, running_at: Some(opened) },
                );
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
