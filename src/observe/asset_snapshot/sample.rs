//! A sample holds the message counts of streams, requested from several servers at the same moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Asset, AssetKey, AssetListReply, AssetSnapshot, ListDetail, StreamSample, TargetServer};
use crate::base::failure::Why;
use crate::base::name::PeerId;

/// Above this many accounts, a single request for all accounts is cheaper, because every request makes the
/// server read all its streams.
const ACCOUNTS_MAX: usize = 4;

/// The servers and accounts from which the next sample must request message counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SampleScope {
    pub(crate) servers: BTreeSet<PeerId>,
    accounts: BTreeMap<Arc<str>, ListDetail>,
}

/// The replies to the requests of one [`SampleScope`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    streams: BTreeMap<AssetKey, StreamSample>,
    failures: BTreeMap<PeerId, Why>,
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

    /// Returns the account and the level of detail of each `JSZ` request. `None` stands for all accounts.
    pub(crate) fn requests(&self) -> Vec<(Option<&str>, ListDetail)> {
        let mut requests = Vec::new();
        // Requests with consumers go last: a later reply overwrites earlier counts, and the counts of an
        // interest or work queue stream must come from the same reply as its consumer backlogs.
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
    /// Adds a server's reply to the sample, or records why the request failed.
    pub(crate) fn add(
        &mut self,
        target: &TargetServer,
        detail: ListDetail,
        reply: Result<AssetListReply, String>,
    ) {
        if let Err(why) = reply.and_then(|reply| reply.add_to(&mut self.streams, target.peer, detail)) {
            self.failures.insert(target.peer, target.did_not_list(why));
        }
    }
}

impl Asset {
    /// Returns the stream's counts from the snapshot itself, in the form of a sample. The snapshot must
    /// include the configurations, because consumer backlogs are recorded only if the retention policy is
    /// known.
    pub(in crate::observe) fn as_sample(&self) -> StreamSample {
        let replicas = self.replicas.iter().map(|replica| (replica.server, replica.counts())).collect();
        StreamSample { replicas, backlogs: Some(self.backlogs.clone()) }
    }
}

impl AssetSnapshot {
    /// Adds a sample that was taken after this snapshot. A server that failed to provide its sample is
    /// treated as if it had not listed its assets.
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
