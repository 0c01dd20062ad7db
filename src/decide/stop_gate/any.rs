//! The ruling about any one server: those about each, merged.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::{AssetQuorum, Ruling, Safety, Stop};
use crate::base::name::{Name, base62};
use crate::observe::gate_reports::GateReport;

impl Ruling {
    /// Adds the ruling about another server that may be the one to stop. What both list is kept once.
    pub(super) fn add_alternative(&mut self, server: String, other: Self) {
        fn extend<T, K: Ord>(list: &mut Vec<T>, more: Vec<T>, key: impl Fn(&T) -> K) {
            let mut known: BTreeSet<K> = list.iter().map(&key).collect();
            list.extend(more.into_iter().filter(|entry| known.insert(key(entry))));
        }
        self.may_not_stop.extend((other.safety() == Safety::Unsafe).then_some(server));
        self.may_not_stop.sort();
        let Self {
            meta, alerts, blocking, interrupted, changing, unknown, ignored, voters_unchecked, ..
        } = other;
        self.meta.extend(meta);
        self.meta.sort_by_key(|left| (left.group.clone(), left.in_sync));
        self.meta.dedup_by(|better, worst| better.group == worst.group);
        extend(&mut self.alerts, alerts, |it| (it.check.clone(), it.group.clone(), it.peer.clone()));
        extend(&mut self.unknown, unknown, String::clone);
        for (list, more) in [
            (&mut self.blocking, blocking),
            (&mut self.interrupted, interrupted),
            (&mut self.changing, changing),
            (&mut self.ignored, ignored),
        ] {
            extend(list, more, |AssetQuorum { asset, quorum, .. }| {
                (quorum.group.clone(), asset.account.clone(), asset.stream.clone(), asset.consumer.clone())
            });
        }
        self.voters_unchecked |= voters_unchecked;
    }

    /// Returns what the watchers are told of this answer to `stop`.
    pub(crate) fn report(&self, stop: &Stop) -> GateReport {
        let asked = Sha256::digest(serde_json::to_vec(stop).unwrap_or_default());
        let short = self.meta.iter().filter(|left| !left.holds());
        let meta = short.map(|left| match &left.because[..] {
            [] => "the meta group is too small to lose a peer".to_owned(),
            because => because.join(", "),
        });
        let alerts = self.alerts.iter().map(|alert| format!("{} is critical", alert.check));
        let why = |AssetQuorum { quorum, loses_messages, .. }: &AssetQuorum| match &quorum.because[..] {
            [] if *loses_messages => "it would lose its messages".to_owned(),
            [] => "it has too few replicas".to_owned(),
            because => because.join(", "),
        };
        let blocking = self.blocking.iter().map(|it| (it.asset.to_string(), why(it)));
        let changing =
            self.changing.iter().map(|it| (it.asset.to_string(), "its members are changing".to_owned()));
        GateReport {
            groups: self.meta.iter().map(|left| left.group.clone()).collect(),
            flags_hash: Name::new(&base62(&asked).take(16).map(char::from).collect::<String>()),
            open: self.safety() == Safety::Safe,
            reasons: self.unknown.iter().cloned().chain(meta).chain(alerts).collect(),
            asset_count: (self.blocking.len() + self.changing.len()) as u64,
            assets: blocking.chain(changing).collect(),
        }
        .bounded()
    }
}
