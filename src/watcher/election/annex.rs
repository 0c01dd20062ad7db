//! Documents that are shared beside the replicated state, because they are large and change seldom.
//!
//! Every state names the digests of the active watcher's annexes. Their contents follow with a repetition of
//! the state, so they never lengthen a state that an event waits for. A watcher that lacks one asks for the
//! state again. A state that is handed to a new active watcher carries them all, because it may have none.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use crate::name::base62;

/// The largest annex, in bytes of JSON.
pub(crate) const ANNEX_BYTES_MAX: usize = 8 << 20;

/// A document beside the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Annex {
    /// Which streams and consumers live on which peers.
    Inventory,
    /// The closed incidents.
    Incidents,
    /// The last run of each server, and the recent restarts.
    Runs,
}

impl Annex {
    pub(crate) const ALL: [Self; 3] = [Self::Inventory, Self::Incidents, Self::Runs];

    /// Its key in a state, and the ending of its file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Inventory => "inventory",
            Self::Incidents => "incidents",
            Self::Runs => "runs",
        }
    }
}

/// What a state says about the annexes of its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offers {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    annexes: BTreeMap<String, Offer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Offer {
    digest: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<Arc<RawValue>>,
}

impl PartialEq for Offer {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest && self.content.is_some() == other.content.is_some()
    }
}

impl Eq for Offer {}

/// The annexes of one watcher.
#[derive(Clone, Debug, Default)]
pub(crate) struct Annexes {
    /// The digest and the content of each.
    held: BTreeMap<Annex, (String, Arc<RawValue>)>,
    /// The digests that came from the active watcher. What is held may have been added to since.
    received: BTreeMap<Annex, String>,
    unread: BTreeMap<Annex, Arc<RawValue>>,
    unsaved: BTreeMap<Annex, Arc<RawValue>>,
    unsent: BTreeMap<Annex, Arc<RawValue>>,
    lacking: bool,
    /// Whether a file was missing or damaged at the start, and no other watcher has sent its annexes since.
    pub(crate) has_lost_file: bool,
}

impl Annexes {
    /// Stores a new content. Returns whether it differs from the last one.
    pub(super) fn keep(&mut self, annex: Annex, content: Arc<RawValue>) -> bool {
        let digest = digest_of(&content);
        if self.holds(annex, &digest) {
            return false;
        }
        self.unsaved.insert(annex, content.clone());
        self.unsent.insert(annex, content.clone());
        self.held.insert(annex, (digest, content));
        true
    }

    fn holds(&self, annex: Annex, digest: &str) -> bool {
        self.held.get(&annex).is_some_and(|(held, _)| held == digest)
    }

    /// Continues with a content that an earlier run or another watcher has made.
    pub(crate) fn restore(&mut self, annex: Annex, content: Arc<RawValue>) {
        self.unsent.remove(&annex);
        self.unread.insert(annex, content.clone());
        self.held.insert(annex, (digest_of(&content), content));
    }

    pub(crate) fn held(&self, annex: Annex) -> Option<&RawValue> {
        self.held.get(&annex).map(|(_, content)| &**content)
    }

    /// Saves a content that differs from the held one only in its times, and is not worth sending.
    pub(crate) fn refresh(&mut self, annex: Annex, content: Arc<RawValue>) {
        self.unread.entry(annex).and_modify(|unread| *unread = content.clone());
        self.unsaved.insert(annex, content);
    }

    /// Returns, once, a content that was restored.
    pub(crate) fn take_unread(&mut self, annex: Annex) -> Option<Arc<RawValue>> {
        self.unread.remove(&annex)
    }

    /// Returns, once, a content that its file lacks.
    pub(crate) fn take_unsaved(&mut self, annex: Annex) -> Option<Arc<RawValue>> {
        self.unsaved.remove(&annex)
    }

    /// Records that a write has failed.
    pub(crate) fn mark_unsaved(&mut self, annex: Annex) {
        self.unsaved.extend(self.held.get(&annex).map(|(_, content)| (annex, content.clone())));
    }

    pub(crate) fn is_unsaved(&self, annex: Annex) -> bool {
        self.unsaved.contains_key(&annex)
    }

    /// Whether the active watcher has an annex that never arrived here.
    pub(super) fn is_lacking(&self) -> bool {
        self.lacking
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Another watcher lacks something. If a change is about to be sent, it is most likely that.
    pub(super) fn ask(&mut self) {
        if self.unsent.is_empty() {
            self.unsent = self.held.iter().map(|(annex, (_, content))| (*annex, content.clone())).collect();
        }
    }

    /// Returns the digests and, if `with_contents`, the unsent contents, which then count as sent.
    pub(super) fn offers(&mut self, with_contents: bool) -> Offers {
        let offers = self.held.iter().map(|(annex, (digest, _))| {
            let content = if with_contents { self.unsent.remove(annex) } else { None };
            (annex.name().to_owned(), Offer { digest: digest.clone(), content })
        });
        Offers { annexes: offers.collect() }
    }

    /// Returns all contents, for a watcher that takes over.
    pub(super) fn all(&self) -> Offers {
        let offers = self.held.iter().map(|(annex, (digest, content))| {
            (annex.name().to_owned(), Offer { digest: digest.clone(), content: Some(content.clone()) })
        });
        Offers { annexes: offers.collect() }
    }

    /// Takes in what was handed over. Histories are merged, but an active watcher's own inventory is the newer.
    pub(super) fn inherit(&mut self, mut offers: Offers, active: bool) {
        if active && self.held.contains_key(&Annex::Inventory) {
            offers.annexes.remove(Annex::Inventory.name());
        }
        self.receive(offers);
    }

    /// Takes in the offers of the active watcher. Annexes of later versions are ignored.
    pub(super) fn receive(&mut self, mut offers: Offers) {
        (self.lacking, self.has_lost_file) = (false, false);
        for annex in Annex::ALL {
            let Some(Offer { digest, content }) = offers.annexes.remove(annex.name()) else { continue };
            if self.holds(annex, &digest) || self.received.get(&annex) == Some(&digest) {
                continue;
            }
            match content.filter(|content| digest_of(content) == digest) {
                Some(content) => {
                    self.received.insert(annex, digest);
                    if content.get().len() <= ANNEX_BYTES_MAX {
                        self.unsaved.insert(annex, content.clone());
                        self.restore(annex, content);
                    }
                }
                None => self.lacking = true,
            }
        }
    }
}

fn digest_of(content: &RawValue) -> String {
    base62(&Sha256::digest(content.get())).take(16).map(char::from).collect()
}
