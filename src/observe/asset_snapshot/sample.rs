//! A sample: the counts of streams, which several servers are asked for at the same moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Asset, AssetKey, AssetListReply, AssetSnapshot, ListDetail, StreamSample, TargetServer};
use crate::base::name::PeerId;

/// Each request makes a server read all its streams, so with more accounts one request for all is cheaper.
const ACCOUNTS_MAX: usize = 4;

/// What a sample must cover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SampleScope {
    pub(crate) servers: BTreeSet<PeerId>,
    accounts: BTreeMap<Arc<str>, ListDetail>,
}

/// The replies to the requests of one [`SampleScope`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    streams: BTreeMap<AssetKey, StreamSample>,
    failures: BTreeMap<PeerId, String>,
}

impl SampleScope {
    pub(in crate::observe) fn add(
        &mut self,
        account: &Arc<str>,
        servers: impl Iterator<Item = PeerId>,
        detail: ListDetail,
    ) {
        self.servers.extend(servers);
        self.accounts.entry(account.clone()).and_modify(|it| *it = detail.max(*it)).or_insert(detail);
    }

    /// Returns the account and the detail of each request. `None` stands for all accounts.
    pub(crate) fn requests(&self) -> Vec<(Option<&str>, ListDetail)> {
        let mut requests = Vec::new();
        // A later reply replaces the counts of an earlier one, and a queue's counts must be those beside its consumers.
        for detail in [ListDetail::Streams, ListDetail::Consumers] {
            let accounts = self.accounts.iter().filter(|(_, wanted)| **wanted == detail);
            if accounts.clone().count() > ACCOUNTS_MAX {
                requests = vec![(None, detail)];
            } else {
                requests.extend(accounts.map(|(account, _)| (Some(&**account), detail)));
            }
        }
        requests
    }
}

impl Sample {
    /// Adds the reply of a server to a request with this detail, or the reason why there is none.
    pub(crate) fn add(
        &mut self,
        target: &TargetServer,
        detail: ListDetail,
        reply: Result<AssetListReply, String>,
    ) {
        if let Err(why) = reply.and_then(|reply| reply.add_to(&mut self.streams, target.peer, detail)) {
            self.failures.insert(target.peer, format!("{} did not list its streams: {why}", target.name));
        }
    }
}

impl Asset {
    /// Returns the counts of a stream that was listed with its configuration.
    pub(in crate::observe) fn as_sample(&self) -> StreamSample {
        let replicas = self.replicas.iter().map(|replica| (replica.server, replica.counts())).collect();
        StreamSample { replicas, backlogs: Some(self.backlogs.clone()) }
    }
}

impl AssetSnapshot {
    /// Adds a sample that was taken after this snapshot. A server that failed in it has not listed its assets.
    pub(crate) fn add_sample(&mut self, Sample { streams, failures }: Sample) {
        self.samples += 1;
        for (key, moment) in streams.into_iter().filter(|(_, moment)| moment.replicas.len() > 1) {
            self.assets.entry(key).and_modify(|asset| asset.samples.push(moment));
        }
        for (peer, failure) in failures {
            self.servers.remove(&peer);
            self.failures.push(failure);
        }
    }
}
