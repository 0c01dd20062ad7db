//! The replies of recent epochs. A reply that repeats the last one is not parsed again.

#[expect(clippy::disallowed_types, reason = "it is only looked up in: its order does not matter")]
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use memchr::memchr;
use memchr::memmem::Finder;

use super::{REPLIES_MAX, ServerKey};
use crate::observe::wire::{Changes, Reject, Reply, Template, Templates};

/// A cached reply is evicted after its server has missed this many epochs.
const FORGOTTEN_AFTER: u64 = 16;
/// How many bytes at the start of a reply are searched for the server ID.
const ID_SEARCH_BYTES: usize = 512;
/// Finds the JSON key that precedes the server ID.
static ID: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\"id\":\""));

/// The last bytes of a server ID, used as the cache key. A collision only causes a cache miss.
type IdSuffix = [u8; 16];

/// The last reply of each server. It is passed from one epoch to the next and affects only the cost of an
/// epoch: without it, an epoch parses everything.
#[derive(Debug, Default)]
pub(crate) struct LastReplies {
    known: Vec<CachedReply>,
    #[expect(clippy::disallowed_types, reason = "see above")]
    /// The index in `known` for each server ID suffix. This is only a hint.
    places: HashMap<IdSuffix, usize>,
    /// The index in `known` to try first, because servers tend to respond in the same order each time.
    next: usize,
    templates: Templates,
    changes: Changes,
    /// The servers that the last epoch expected.
    expected: Vec<ServerKey>,
    is_enabled: bool,
}

/// The last reply of one server.
#[derive(Debug)]
struct CachedReply {
    run: IdSuffix,
    reply: Arc<Reply>,
    /// The byte pattern against which the server's next reply is matched instead of being parsed, if any.
    template: Option<Arc<Template>>,
    /// The epoch in which the reply arrived.
    epoch: u64,
    /// Whether this was the only reply with this server ID suffix in its epoch.
    alone: bool,
    /// The server's index in the previous epoch's server list, as a lookup hint.
    hint: Option<usize>,
    /// Whether the last epoch expected every peer that the reply lists.
    lists_expected: bool,
}

/// A decoded reply, and how it compares with the same server's previous reply.
pub(super) struct DecodedReply {
    pub(super) reply: Arc<Reply>,
    /// Whether the same server process gave the same reply in the previous epoch. The sequence number, the
    /// times since the last contacts and the load may differ.
    pub(super) unchanged: bool,
    /// Whether the load differs from the one in the previous epoch.
    pub(super) new_load: bool,
    /// The server's likely index in the epoch's server list.
    pub(super) hint: Option<usize>,
    known: Option<usize>,
}

impl LastReplies {
    /// Returns an empty cache for a series of epochs.
    pub(crate) fn new() -> Self {
        Self { is_enabled: true, ..Self::default() }
    }

    /// Decodes a `JSZ` reply to epoch number `epoch`. Reuses the server's cached reply if only counters and
    /// times have changed.
    pub(super) fn read(&mut self, epoch: u64, payload: &[u8]) -> Result<DecodedReply, Reject> {
        let Self { known, places, next, templates, changes, .. } = self;
        if !self.is_enabled {
            let reply = Arc::new(templates.decode_jsz(payload)?.0);
            return Ok(DecodedReply { reply, unchanged: false, new_load: false, hint: None, known: None });
        }
        let run = id_suffix(payload);
        let is_next = known.get(*next).is_some_and(|known| known.run == run);
        let place = if is_next { Some(*next) } else { places.get(&run).copied() };
        *next = place.map_or(0, |place| place + 1);
        let mut last = place.and_then(|place| known.get_mut(place));
        if let Some(again) = last.as_deref_mut().filter(|last| last.epoch >= epoch) {
            again.alone = false;
            last = None;
        }
        let Some(last) = last else {
            let (reply, template) = templates.decode_jsz(payload)?;
            let reply = Arc::new(reply);
            let known = if place.is_none() { self.keep(run, &reply, template, epoch) } else { None };
            return Ok(DecodedReply { reply, unchanged: false, new_load: false, hint: None, known });
        };
        let in_a_row = last.alone && last.epoch + 1 == epoch;
        let repeats =
            last.template.as_ref().is_some_and(|template| template.repeats(payload, &last.reply, changes));
        let (same, new_load) = if repeats {
            (true, changes.apply(Arc::make_mut(&mut last.reply)))
        } else {
            let (reply, template) = templates.decode_jsz(payload)?;
            let same = reply.says_the_same(&last.reply);
            let new_load = reply.jetstream.usage() != last.reply.jetstream.usage();
            (last.reply, last.template) = (Arc::new(reply), template);
            (same, new_load)
        };
        (last.epoch, last.alone) = (epoch, true);
        let (reply, unchanged) = (Arc::clone(&last.reply), same && in_a_row);
        Ok(DecodedReply { reply, unchanged, new_load, hint: last.hint, known: place })
    }

    fn keep(
        &mut self,
        run: IdSuffix,
        reply: &Arc<Reply>,
        template: Option<Arc<Template>>,
        epoch: u64,
    ) -> Option<usize> {
        if self.known.len() >= REPLIES_MAX {
            return None;
        }
        self.places.insert(run, self.known.len());
        let reply = Arc::clone(reply);
        self.known.push(CachedReply {
            run,
            reply,
            template,
            epoch,
            alone: true,
            hint: None,
            lists_expected: false,
        });
        Some(self.known.len() - 1)
    }

    /// Stores the servers that the new epoch expects. Returns whether the last epoch expected the same
    /// servers.
    pub(super) fn expects<'a>(&mut self, expected: impl Iterator<Item = &'a ServerKey> + Clone) -> bool {
        let same = self.is_enabled && self.expected.iter().eq(expected.clone());
        if self.is_enabled && !same {
            self.expected = expected.cloned().collect();
        }
        same
    }

    /// Whether the last epoch expected every peer listed in the cached reply at index `read`.
    pub(super) fn lists_expected(&self, read: Option<usize>) -> bool {
        read.and_then(|place| self.known.get(place)).is_some_and(|known| known.lists_expected)
    }

    /// Stores whether this epoch expects every peer listed in the cached reply at index `read`.
    pub(super) fn set_lists_expected(&mut self, read: Option<usize>, lists_expected: bool) {
        if let Some(known) = read.and_then(|place| self.known.get_mut(place)) {
            known.lists_expected = lists_expected;
        }
    }

    /// Stores the server's index in the current epoch, as a lookup hint for the next.
    pub(super) fn found(&mut self, read: Option<usize>, hint: usize) {
        if let Some(known) = read.and_then(|place| self.known.get_mut(place)) {
            known.hint = Some(hint);
        }
    }

    /// Evicts the cached replies of servers that no longer respond, once every [`FORGOTTEN_AFTER`] epochs.
    pub(super) fn begin(&mut self, epoch: u64) {
        if !epoch.is_multiple_of(FORGOTTEN_AFTER) {
            return;
        }
        self.templates.forget_unused();
        let is_over = |known: &CachedReply| known.epoch + FORGOTTEN_AFTER < epoch;
        if !self.known.iter().any(is_over) {
            return;
        }
        let mut places = vec![None; self.known.len()];
        let mut left = Vec::with_capacity(self.known.len());
        for (before, known) in std::mem::take(&mut self.known).into_iter().enumerate() {
            if !is_over(&known) {
                places[before] = Some(left.len());
                left.push(known);
            }
        }
        self.known = left;
        self.places.retain(|_, place| match places[*place] {
            Some(new) => {
                *place = new;
                true
            }
            None => false,
        });
    }
}

impl DecodedReply {
    /// Returns this reply's index in the [`LastReplies`] cache, if it is stored there.
    pub(super) fn known(&self) -> Option<usize> {
        self.known
    }
}

fn id_suffix(payload: &[u8]) -> IdSuffix {
    let beginning = &payload[..payload.len().min(ID_SEARCH_BYTES)];
    let start = ID.find(beginning).map_or(0, |at| at + ID.needle().len());
    let id = &beginning[start..];
    let id = &id[..memchr(b'"', id).unwrap_or(id.len())];
    let mut end = IdSuffix::default();
    let length = id.len().min(end.len());
    end[..length].copy_from_slice(&id[id.len() - length..]);
    end
}
