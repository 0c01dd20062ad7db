//! Chooses the requests that check a server's replicas without stalling or hanging the server.
//!
//! For example, a `HEALTHZ` without an account is never sent. It looks up every account that has ever had
//! streams, and each account that an operator has deleted blocks the server's `JSZ` replies for up to 1.9 s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;

use super::faults::{ConsumerNode, HealthCheck, ReplicaHealthError, describe_wal_error};
use super::reply::RaftReply;
use super::{AssetKey, AssetSnapshot, ListDetail, TargetServer};
use crate::base::name::PeerId;
use crate::observe::wire::healthz_can_deadlock;
use crate::observe::wire::version::healthz_is_read_only;

/// The maximum number of per-stream `HEALTHZ` requests in one server's health check.
const STREAMS_MAX: usize = 256;

/// Up to this many accounts, checking all of them is cheaper than listing the streams to see which accounts have any.
const FEW_ACCOUNTS: u64 = 16;

/// Which requests check a server's replicas. The choice depends on the server's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthMethod {
    /// Send one `HEALTHZ` request for each account that has streams.
    Accounts,
    /// Send one `RAFTZ` request per account, and `HEALTHZ` only for streams with a missing Raft node. On
    /// these versions, a `HEALTHZ` request for a stream that is being deleted can deadlock the server.
    RaftGroups,
}

/// The requests of one server's health check, after [`HealthPlan::META_REQUEST`].
#[derive(Clone, Debug)]
pub(crate) struct HealthPlan {
    pub(crate) method: HealthMethod,
    /// The Raft groups in which the server should have a node, by account. An account may have none.
    raft_groups: BTreeMap<Arc<str>, Vec<(AssetKey, Box<str>)>>,
}

impl TargetServer {
    /// Chooses the method for this server's version. Fails if `HEALTHZ` could modify the server; see
    /// [`Self::health_request`].
    pub(crate) fn health_method(&self) -> Result<HealthMethod, String> {
        match self.version.as_str() {
            version if healthz_can_deadlock(version) => Ok(HealthMethod::RaftGroups),
            version if healthz_is_read_only(version, true) => Ok(HealthMethod::Accounts),
            _ => Err("health checks are skipped on servers before 2.11.5".to_owned()),
        }
    }

    /// Whether this server's health check names a consumer that it has failed to load.
    pub(crate) fn checks_consumers(&self) -> bool {
        self.health_method() == Ok(HealthMethod::Accounts)
    }
}

impl HealthPlan {
    /// The `HEALTHZ` payload that checks only the meta group.
    pub(crate) const META_REQUEST: &str = r#"{"js-meta-only":true,"details":true}"#;

    /// Returns the least that a group's servers must list for their health checks.
    pub(crate) fn least_detail(group: &[TargetServer]) -> ListDetail {
        let checks_all = |it: &TargetServer| {
            it.checks_consumers() && it.accounts.is_some_and(|count| count <= FEW_ACCOUNTS)
        };
        if group.iter().all(checks_all) { ListDetail::Accounts } else { ListDetail::Streams }
    }

    /// Plans the health check of `target`. It uses all servers' stream lists in `snapshot`, because a replica
    /// that `target` failed to create appears only in the other servers' lists.
    pub(crate) fn new(target: &TargetServer, snapshot: &AssetSnapshot) -> Result<Self, String> {
        let mut plan = Self { method: target.health_method()?, raft_groups: BTreeMap::new() };
        for (key, asset) in &snapshot.assets {
            let is_member = asset.replicas.iter().any(|it| it.members().any(|peer| peer == target.peer));
            // Check every account if possible: an R1 stream that failed to load is in no server's `JSZ`
            // reply, so it could be in any account.
            if is_member || plan.method == HealthMethod::Accounts {
                let groups = plan.raft_groups.entry(key.account.clone()).or_default();
                groups.extend(asset.raft_group.clone().filter(|_| is_member).map(|name| (key.clone(), name)));
            }
        }
        // A server that has streams but listed none was asked only for its accounts.
        let unlisted = snapshot.servers.values().filter(|it| it.totals.0 > 0 && snapshot.assets.is_empty());
        let accounts = unlisted.flat_map(|server| server.accounts.iter().flatten());
        plan.raft_groups.extend(accounts.map(|account| (account.clone(), Vec::new())));
        Ok(plan)
    }

    /// Returns the per-account `HEALTHZ` payloads. Without `details`, a server stops at its first error, so a
    /// transient error could hide a permanent one.
    pub(crate) fn account_requests(&self) -> Vec<String> {
        let accounts = self.raft_groups.keys().filter(|_| self.method == HealthMethod::Accounts);
        accounts.map(|account| json!({"account": account, "details": true}).to_string()).collect()
    }

    /// Returns the accounts to ask `RAFTZ` about.
    pub(crate) fn raftz_accounts(&self) -> Vec<&str> {
        let replicated = self.raft_groups.iter().filter(|(_, groups)| !groups.is_empty());
        replicated
            .filter(|_| self.method == HealthMethod::RaftGroups)
            .map(|(account, _)| &**account)
            .collect()
    }

    /// Adds the `RAFTZ` replies for [`Self::raftz_accounts`] to `check`, and returns a `HEALTHZ` payload for
    /// each stream with a missing Raft node.
    ///
    /// These requests are safe even if the node is missing because its stream is being deleted: the stream is
    /// already unassigned by then, so the server skips it.
    pub(crate) fn read_raftz(
        &self,
        replies: Vec<RaftReply>,
        check: &mut HealthCheck,
    ) -> Result<Vec<String>, String> {
        let mut streams = BTreeSet::new();
        for (account, reply) in self.raftz_accounts().into_iter().zip(replies) {
            let mut nodes: BTreeMap<_, _> = reply.into_data()?.into_values().flatten().collect();
            for (key, name) in &self.raft_groups[account] {
                let Some(node) = nodes.remove(name) else {
                    streams.insert(key.stream());
                    continue;
                };
                let write_error = node.wal_error.as_ref().map(describe_wal_error);
                let unhealthy =
                    (node.leader.is_none() || node.catching_up).then_some(ReplicaHealthError::Unhealthy);
                let health_error = write_error.map(ReplicaHealthError::WriteError).or(unhealthy);
                check.health_errors.extend(health_error.map(|health_error| (key.clone(), health_error)));
            }
            let consumers =
                nodes.into_iter().filter(|(name, _)| name.starts_with("C-")).map(|(name, node)| {
                    let peers = node.peers.iter().flatten().filter_map(|(id, _)| PeerId::parse(id)).collect();
                    let is_healthy = node.leader.is_some() && node.wal_error.is_none();
                    (name, ConsumerNode { is_healthy, peers })
                });
            check.unlisted_consumers.get_or_insert_default().extend(consumers);
        }
        let request = |key: AssetKey| json!({"account": key.account, "stream": key.stream, "details": true});
        Ok(streams.into_iter().take(STREAMS_MAX).map(|key| request(key).to_string()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rules::Rules;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::observe::view::{self, History};

    /// Returns the health check plan for s1, which has not created its replica of the stream `LOST`.
    fn plan(version: &'static str) -> Result<HealthPlan, String> {
        let all: &[u8] = &[1, 2, 3];
        let assets = [("FULL", all), ("LOST", all), ("ONE", &[1]), ("VOTING", all), ("WELL", all)];
        let (mut cluster, mut history) =
            (FakeCluster { version, ..FakeCluster::new(3, &assets) }, History::default());
        cluster.change(1, "LOST", "", ());
        let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let targets = TargetServer::all_of(&view::merge(&epoch, &mut history, &Rules::default()).groups[0]);
        let s1 = targets.iter().find(|target| target.name.as_str() == "s1").unwrap();
        HealthPlan::new(s1, &cluster.snapshot(AssetSnapshot::new(cluster.now), &targets))
    }

    #[test]
    fn few_accounts_are_checked_without_listing_their_streams() {
        let detail = |version, accounts| {
            let (mut cluster, mut history) =
                (FakeCluster { version, ..FakeCluster::new(3, &[]) }, History::default());
            let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
            let view = view::merge(&epoch, &mut history, &Rules::default());
            let mut targets = TargetServer::all_of(&view.groups[0]);
            targets.iter_mut().for_each(|target| target.accounts = Some(1));
            targets[2].accounts = accounts;
            (HealthPlan::least_detail(&targets), targets)
        };
        for (version, accounts) in [("2.15.4", Some(17)), ("2.15.4", None), ("2.12.8", Some(1))] {
            assert_eq!(detail(version, accounts).0, ListDetail::Streams, "{version} {accounts:?}");
        }
        let (detail, targets) = detail("2.15.4", Some(16));
        assert_eq!(detail, ListDetail::Accounts);
        // Only s2 has JetStream for the account B, which s1 must be asked about too.
        let mut snapshot = AssetSnapshot::default();
        for (target, id) in targets.iter().zip(["A", "B"]) {
            let data = json!({"streams": 1, "consumers": 0, "meta_cluster": {}, "account_details": [{"id": id, "name": id}]});
            let reply = json!({"server": {"id": target.run}, "data": data}).to_string();
            snapshot.add(target, crate::observe::asset_snapshot::ApiReply::read(reply.as_bytes()));
        }
        let requests = HealthPlan::new(&targets[0], &snapshot).unwrap().account_requests();
        assert_eq!(requests, ["A", "B"].map(|id| json!({"account": id, "details": true}).to_string()));
    }

    #[test]
    fn account_healthz_is_sent_only_to_safe_versions() {
        for version in ["2.11.5", "2.11.8", "2.12.12", "2.14.3", "2.15.3"] {
            let plan = plan(version).unwrap();
            assert_eq!(plan.account_requests(), [r#"{"account":"AKEY","details":true}"#], "{version}");
            assert!(plan.raftz_accounts().is_empty(), "{version}");
        }
        for version in ["2.11.9", "2.11.17", "2.12.0", "2.12.11", "2.14.0-RC.1", "2.14.2"] {
            let plan = plan(version).unwrap();
            assert_eq!(
                (plan.account_requests().len(), plan.raftz_accounts()),
                (0, vec!["AKEY"]),
                "{version}"
            );
        }
        assert!(["2.10.29", "2.11.4", "unknown"].into_iter().all(|version| plan(version).is_err()));
    }

    #[test]
    fn unhealthy_consumer_raft_node_triggers_consumer_query() {
        let [s1, s2, unasked] = ["s1", "s2", "s3"].map(PeerId::of_server);
        let healthy =
            json!({"C-R3F-a": {"size": 3, "leader": "x", "peers": {s2.as_str(): {}, unasked.as_str(): {}}}});
        for (of_s2, is_needed) in [
            (healthy.clone(), false),
            (json!({}), true),
            (json!({"C-R3F-a": {"size": 3}}), true),
            (json!({"C-R3F-a": {"size": 3, "leader": "x", "wal_error": {}}}), true),
        ] {
            let mut checks = [&healthy, &of_s2].map(|nodes| {
                let reply = json!({"server": {"id": "N1"}, "data": {"AKEY": nodes}}).to_string();
                let (replies, mut check) =
                    (vec![RaftReply::read(reply.as_bytes()).unwrap()], HealthCheck::default());
                plan("2.12.8").unwrap().read_raftz(replies, &mut check).unwrap();
                check
            });
            assert_eq!(
                HealthCheck::need_consumers([s1, s2].into_iter().zip(&mut checks)),
                is_needed,
                "{of_s2}"
            );
        }
    }

    #[test]
    fn requests_stream_healthz_only_if_raft_node_is_missing() {
        let nodes = json!({
            "FULL": {"size": 3, "leader": "x", "wal_error": {"Err": 28}},
            "VOTING": {"size": 3},
            "WELL": {"size": 3, "leader": "x"},
        });
        let reply = json!({"server": {"id": "N1"}, "data": {"AKEY": nodes}}).to_string();
        let mut check = HealthCheck::default();
        let asked =
            plan("2.12.8").unwrap().read_raftz(vec![RaftReply::read(reply.as_bytes()).unwrap()], &mut check);
        assert_eq!(asked.unwrap(), [r#"{"account":"AKEY","details":true,"stream":"LOST"}"#]);
        let health_errors: Vec<_> =
            check.health_errors.iter().map(|(key, it)| (&*key.stream, it.clone())).collect();
        let full = ReplicaHealthError::WriteError("node write error: no space left on device".into());
        assert_eq!(health_errors, [("FULL", full), ("VOTING", ReplicaHealthError::Unhealthy)]);
    }
}
