//! A sample: the counts of streams, which several servers are asked for at the same moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{AssetKey, AssetListReply, AssetSnapshot, ReplicaCounts, TargetServer};
use crate::base::name::PeerId;

/// Each request makes a server read all its streams, so with more accounts one request for all is cheaper.
const ACCOUNTS_MAX: usize = 4;

/// What a sample must cover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SampleScope {
    pub(crate) servers: BTreeSet<PeerId>,
    pub(crate) accounts: BTreeSet<Arc<str>>,
}

/// The replies to the requests of one [`SampleScope`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    streams: BTreeMap<AssetKey, SampledCounts>,
    failures: BTreeMap<PeerId, String>,
}

/// The counts of the replicas of one stream in one sample.
pub(in crate::observe) type SampledCounts = Vec<(PeerId, ReplicaCounts)>;

impl SampleScope {
    /// Returns the account of each request; `None` stands for all.
    pub(crate) fn requests(&self) -> Vec<Option<&str>> {
        if self.accounts.len() > ACCOUNTS_MAX {
            return vec![None];
        }
        self.accounts.iter().map(|account| Some(&**account)).collect()
    }
}

impl Sample {
    /// Adds a reply of a server, or the reason why there is none.
    pub(crate) fn add(&mut self, target: &TargetServer, reply: Result<AssetListReply, String>) {
        match reply.and_then(AssetListReply::into_counts) {
            Ok(streams) => {
                for (key, counts) in streams {
                    self.streams.entry(key).or_default().push((target.peer, counts));
                }
            }
            Err(why) => {
                self.failures.insert(target.peer, format!("{} did not list its streams: {why}", target.name));
            }
        }
    }
}

impl AssetSnapshot {
    /// Adds a sample that was taken after this snapshot. A server that failed in it has not listed its assets.
    pub(crate) fn add_sample(&mut self, Sample { streams, failures }: Sample) {
        self.samples += 1;
        for (key, moment) in streams.into_iter().filter(|(_, moment)| moment.len() > 1) {
            self.assets.entry(key).and_modify(|asset| asset.samples.push(moment));
        }
        for (peer, failure) in failures {
            self.servers.remove(&peer);
            self.failures.push(failure);
        }
    }
}
