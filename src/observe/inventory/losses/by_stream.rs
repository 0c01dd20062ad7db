//! A map with one value for each stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::observe::asset_snapshot::AssetKey;

/// Values by account and stream, so that each account's ID is stored only once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ByStream<T>(BTreeMap<Arc<str>, BTreeMap<Arc<str>, T>>);

impl<T> ByStream<T> {
    pub(super) fn get(&self, key: &AssetKey) -> Option<&T> {
        self.0.get(&key.account)?.get(&key.stream)
    }

    pub(super) fn get_mut(&mut self, key: &AssetKey) -> Option<&mut T> {
        self.0.get_mut(&key.account)?.get_mut(&key.stream)
    }

    pub(super) fn insert(&mut self, key: &AssetKey, value: T) {
        self.0.entry(key.account.clone()).or_default().insert(key.stream.clone(), value);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (AssetKey, &T)> {
        self.0.iter().flat_map(|(account, streams)| {
            streams.iter().map(|(stream, value)| (AssetKey::of_stream(account, stream), value))
        })
    }
}
