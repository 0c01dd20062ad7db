//! Auxiliary states: the stream inventory, the incident history and the server restart records. These JSON
//! documents are large and rarely change, so they are replicated separately from the *main state*, which
//! holds the alerts and undelivered events.
//!
//! Events wait for the main state to be replicated, so an inventory of several megabytes inside it would
//! delay every alert. A changed main state therefore carries only the digests of the auxiliary states, and
//! their contents follow when it is sent again. A watcher that is missing an auxiliary state requests a
//! resend. A handover to a new active watcher includes all contents, because that watcher may have none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use crate::base::name::base62;

/// The maximum size of each [`AuxState`], such as the stream inventory, in bytes of JSON.
pub(crate) const AUX_STATE_BYTES_MAX: usize = 8 << 20;

/// An auxiliary state: a large JSON document that is saved and replicated separately from the alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AuxState {
    /// Which streams and consumers live on which peers.
    Inventory,
    /// The incident history.
    Incidents,
    /// Each server's latest server ID, and its recent restarts.
    Runs,
}

impl AuxState {
    pub(crate) const ALL: [Self; 3] = [Self::Inventory, Self::Incidents, Self::Runs];

    /// The auxiliary state's JSON key in messages between watchers, which is also the extension of its file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Inventory => "inventory",
            Self::Incidents => "incidents",
            Self::Runs => "runs",
        }
    }
}

/// The digests, and optionally the contents, of the auxiliary states that accompany a replicated state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Offers {
    #[serde(rename = "annexes", default, skip_serializing_if = "BTreeMap::is_empty")]
    aux_states: BTreeMap<String, Offer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Offer {
    digest: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<Arc<RawValue>>,
}

/// One watcher's inventory, incident history and restart records, and which of them still have to be parsed,
/// saved or sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuxStates {
    /// The digest and content of each auxiliary state.
    held: BTreeMap<AuxState, (String, Arc<RawValue>)>,
    /// The digest of each auxiliary state as last received from the active watcher. It differs from the
    /// digest in `held` if we have since changed our copy.
    received: BTreeMap<AuxState, String>,
    unread: BTreeMap<AuxState, Arc<RawValue>>,
    unsaved: BTreeMap<AuxState, Arc<RawValue>>,
    unsent: BTreeSet<AuxState>,
    /// Whether we are missing any of the active watcher's auxiliary states. Unknown (`None`) until its
    /// digests arrive, because our auxiliary files may be older than our state file.
    missing: Option<bool>,
    /// Whether the file of an auxiliary state was missing or damaged at startup, and no other watcher has
    /// sent its auxiliary states since.
    pub(crate) has_lost_file: bool,
    /// The inventory of watchers that began without state, which has yet to be merged into ours.
    pub(crate) displaced_inventory: Option<Arc<RawValue>>,
}

impl AuxStates {
    /// Stores new content for `aux_state`, and queues it to be written to disk and sent to the other
    /// watchers. Returns false if the content is unchanged.
    pub(super) fn keep(&mut self, aux_state: AuxState, content: Arc<RawValue>) -> bool {
        let digest = digest_of(&content);
        if self.holds(aux_state, &digest) {
            return false;
        }
        self.unsaved.insert(aux_state, content.clone());
        self.unsent.insert(aux_state);
        self.held.insert(aux_state, (digest, content));
        true
    }

    fn holds(&self, aux_state: AuxState, digest: &str) -> bool {
        self.held.get(&aux_state).is_some_and(|(held, _)| held == digest)
    }

    /// Replaces `aux_state` with content that was loaded from its file or received from another watcher.
    pub(crate) fn restore(&mut self, aux_state: AuxState, content: Arc<RawValue>) {
        self.unsent.remove(&aux_state);
        self.unread.insert(aux_state, content.clone());
        self.held.insert(aux_state, (digest_of(&content), content));
    }

    pub(crate) fn held(&self, aux_state: AuxState) -> Option<&RawValue> {
        self.held.get(&aux_state).map(|(_, content)| &**content)
    }

    /// Queues new content for `aux_state` to be written to disk, without sending it to the other watchers.
    pub(crate) fn refresh(&mut self, aux_state: AuxState, content: Arc<RawValue>) {
        self.unread.entry(aux_state).and_modify(|unread| *unread = content.clone());
        self.unsaved.insert(aux_state, content);
    }

    /// Takes the content of `aux_state`, if a copy has been loaded from disk or received from another watcher
    /// since the last call.
    pub(crate) fn take_unread(&mut self, aux_state: AuxState) -> Option<Arc<RawValue>> {
        self.unread.remove(&aux_state)
    }

    /// Takes the content of `aux_state`, if it still has to be written to its file.
    pub(crate) fn take_unsaved(&mut self, aux_state: AuxState) -> Option<Arc<RawValue>> {
        self.unsaved.remove(&aux_state)
    }

    /// Queues `aux_state` to be written to its file again, after a failed write.
    pub(crate) fn mark_unsaved(&mut self, aux_state: AuxState) {
        self.unsaved.extend(self.held.get(&aux_state).map(|(_, content)| (aux_state, content.clone())));
    }

    pub(crate) fn is_unsaved(&self, aux_state: AuxState) -> bool {
        self.unsaved.contains_key(&aux_state)
    }

    /// Whether the active watcher has an auxiliary state that never arrived here.
    pub(super) fn is_missing(&self) -> bool {
        self.missing == Some(true)
    }

    /// Whether we have every auxiliary state that the active watcher last announced.
    pub(super) fn are_current(&self) -> bool {
        self.missing == Some(false)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Queues all auxiliary states for resending, because another watcher is missing one and doesn't say
    /// which. Does nothing if a changed auxiliary state is already queued, since that is probably the missing
    /// one.
    pub(super) fn request_resend(&mut self) {
        if self.unsent.is_empty() {
            self.unsent.extend(self.held.keys());
        }
    }

    /// Returns the digests of all auxiliary states, to send to the other watchers. If `with_contents` is set,
    /// also includes the contents that haven't been sent yet, and marks them as sent.
    pub(super) fn offers(&mut self, with_contents: bool) -> Offers {
        let offers = self.held.iter().map(|(aux_state, (digest, content))| {
            let content = (with_contents && self.unsent.remove(aux_state)).then(|| content.clone());
            (aux_state.name().to_owned(), Offer { digest: digest.clone(), content })
        });
        Offers { aux_states: offers.collect() }
    }

    /// Returns every auxiliary state with its content, to send to a watcher that takes over.
    pub(super) fn all(&self) -> Offers {
        let offers = self.held.iter().map(|(aux_state, (digest, content))| {
            (aux_state.name().to_owned(), Offer { digest: digest.clone(), content: Some(content.clone()) })
        });
        Offers { aux_states: offers.collect() }
    }

    /// Removes what must not replace our own documents from the offers of a watcher that began without state.
    pub(super) fn displace(&mut self, offers: &mut Offers) {
        offers.aux_states.remove(AuxState::Runs.name());
        let inventory = offers.aux_states.remove(AuxState::Inventory.name());
        self.displaced_inventory = inventory.and_then(|offer| offer.content);
    }

    /// Handles the auxiliary states in another watcher's response to our `StateRequest`. If we are active and
    /// have a stream inventory, we ignore the received one, because ours is newer.
    pub(super) fn inherit(&mut self, mut offers: Offers, active: bool) {
        if active && self.held.contains_key(&AuxState::Inventory) {
            offers.aux_states.remove(AuxState::Inventory.name());
        }
        self.receive(offers);
    }

    /// Adopts the auxiliary states that the active watcher has sent, and notes whether its digests show that
    /// we are missing any. Unknown kinds from later releases are ignored.
    pub(super) fn receive(&mut self, mut offers: Offers) {
        (self.missing, self.has_lost_file) = (Some(false), false);
        for aux_state in AuxState::ALL {
            let Some(Offer { digest, content }) = offers.aux_states.remove(aux_state.name()) else {
                continue;
            };
            if self.holds(aux_state, &digest) || self.received.get(&aux_state) == Some(&digest) {
                continue;
            }
            match content.filter(|content| digest_of(content) == digest) {
                Some(content) => {
                    self.received.insert(aux_state, digest);
                    if content.get().len() <= AUX_STATE_BYTES_MAX {
                        self.unsaved.insert(aux_state, content.clone());
                        self.restore(aux_state, content);
                    }
                }
                None => self.missing = Some(true),
            }
        }
    }
}

fn digest_of(content: &RawValue) -> String {
    base62(&Sha256::digest(content.get())).take(16).map(char::from).collect()
}
