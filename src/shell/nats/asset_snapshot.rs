//! Requests the lists of streams and consumers. Several servers are asked at once only for
//! a sample, or by a command that has found all of them healthy.
//!
//! A server disconnects a client whose backlog exceeds `max_pending`, so a large reply could interrupt
//! polling. The lists therefore use a separate connection, unless a watcher cannot open one. They are also
//! decoded on another thread, so that they don't delay the epochs.
//!
//! An *asset* is a stream or a consumer, and a *snapshot* combines the asset lists of several servers. A
//! *sample* reads the replicas' message counts on several servers at the same moment, so that they can be
//! compared.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::{Client, ServerInfo};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::collect::PING_JSZ;
use super::connect::{Link, LinkEvent};
use super::request::{first_reply, reply_from, run_blocking};
use crate::base::name::Name;
use crate::base::number::bytes;
use crate::decide::diagnosis::Question;
use crate::observe::asset_snapshot::{
    ApiReply, AssetKey, AssetSnapshot, Gateways, ListDetail, RaftzSupport, Sample, SampleScope, TargetServer,
};
use crate::observe::replication::SAMPLE_PAUSE;

/// How many small requests a server gets at once.
const CONCURRENCY: usize = 8;
/// The maximum number of missing streams per server for which [`AssetLister::explain`] requests a health check.
const HEALTH_MAX: usize = 256;
/// An upper estimate of the bytes per stream or consumer in a `JSZ` reply that omits their configurations.
const ASSET_BYTES: u64 = 1_000;
/// Compression is requested if the estimated reply size exceeds this multiple of `max_payload`. For
/// comparison, the default `max_pending` is 64 times `max_payload`.
const UNCOMPRESSED_MAX: u64 = 8;

/// The connection on which streams and consumers are listed.
pub(crate) struct AssetLister {
    pub(crate) link: Link,
    /// How long to wait for each reply.
    pub(crate) reply_timeout: Duration,
    /// How many servers are asked for their lists at once.
    pub(crate) at_once: usize,
}

impl AssetLister {
    /// Requests each target server's list of streams and consumers, and adds it to `snapshot`.
    pub(crate) async fn collect(
        &mut self,
        mut snapshot: AssetSnapshot,
        targets: &[TargetServer],
        detail: ListDetail,
    ) -> AssetSnapshot {
        for chunk in targets.chunks(self.at_once) {
            let mut fitting = Vec::new();
            for target in chunk {
                match self.check_list_fits(target).await {
                    Ok(()) => fitting.push(target.clone()),
                    Err(why) => {
                        snapshot.skipped.insert(target.peer);
                        snapshot.add(target, Err(why));
                    }
                }
            }
            let replies = self
                .request_each(
                    PING_JSZ,
                    self.compresses_any(chunk),
                    fitting.iter().map(|it| (&it.run, vec![it.list_request(detail)])).collect(),
                )
                .await;
            snapshot = run_blocking(move || {
                for (target, replies) in fitting.iter().zip(replies) {
                    snapshot.add(
                        target,
                        replies.and_then(|mut it| it.pop().ok_or_else(|| "no reply".to_owned())),
                    );
                }
                snapshot
            })
            .await;
        }
        snapshot
    }

    /// Requests the streams' message counts from several servers at the same moment. Each server gets its own
    /// request, because a broadcast would also reach servers behind leaf node connections, which a large reply
    /// can close.
    pub(super) async fn sample(&mut self, scope: &SampleScope, targets: &[TargetServer]) -> Sample {
        let targets: Vec<&TargetServer> =
            targets.iter().filter(|it| scope.servers.contains(&it.peer)).collect();
        let (client, reply_timeout) = (self.link.client.clone(), self.reply_timeout);
        let mut sample = Sample::default();
        sleep(SAMPLE_PAUSE).await;
        for (account, detail) in scope.requests() {
            // Always compress a list of all accounts, because its size also depends on the number of accounts.
            let gzip = account.is_none() || self.needs_gzip(&targets, detail);
            let requests = targets.iter().map(|it| {
                let payload = it.sample_request(account, detail);
                send_request(&client, PING_JSZ, payload, &it.run, gzip, reply_timeout)
            });
            let replies = tokio::select! {
                biased;
                replies = join_all(requests) => replies,
                why = self.connection_failure(PING_JSZ) => targets.iter().map(|_| Err(why.clone())).collect(),
            };
            let has_failed = replies.iter().any(Result::is_err);
            targets.iter().zip(replies).for_each(|(target, reply)| sample.add(target, detail, reply));
            if has_failed {
                break;
            }
        }
        sample
    }

    /// Requests the number of voters in each stream's and consumer's Raft group, and adds them to `snapshot`.
    /// Stops at the first failure, because the other servers would probably fail in the same way.
    pub(super) async fn count_voters(&mut self, snapshot: &mut AssetSnapshot, targets: &[TargetServer]) {
        let targets = Vec::from_iter(targets.iter().filter(|target| target.raftz() != RaftzSupport::Absent));
        for chunk in targets.chunks(self.at_once) {
            if snapshot.raftz_failure.is_some() || !snapshot.failures.is_empty() {
                return;
            }
            let accounts = Vec::from_iter(chunk.iter().map(|it| snapshot.replicated_accounts(it.peer)));
            let requests = chunk.iter().zip(&accounts).map(|(target, accounts)| {
                (&target.run, accounts.iter().map(|account| target.voters_request(account)).collect())
            });
            let replies = self
                .request_each(&Question::Raft.subject(), self.compresses_any(chunk), requests.collect())
                .await;
            for ((target, accounts), replies) in chunk.iter().zip(accounts).zip(replies) {
                snapshot.add_voters(target, accounts, replies);
            }
        }
    }

    /// Adds the position of the meta log to `snapshot`. The replies are small, so all servers are asked at once.
    pub(super) async fn find_meta_log(&mut self, snapshot: &mut AssetSnapshot, targets: &[TargetServer]) {
        let can_ask = snapshot.raftz_failure.is_none();
        let targets =
            Vec::from_iter(targets.iter().filter(|it| can_ask && it.raftz() != RaftzSupport::Absent));
        let (client, subject, limit) =
            (self.link.client.clone(), Question::Raft.subject(), self.reply_timeout);
        let requests = targets
            .iter()
            .map(|it| send_request(&client, &subject, it.meta_node_request(), &it.run, false, limit));
        let replies = tokio::select! {
            biased;
            replies = join_all(requests) => replies,
            _ = self.connection_failure(&subject) => Vec::new(),
        };
        snapshot.add_meta_nodes(
            targets.into_iter().zip(replies).filter_map(|(target, reply)| Some((target, reply.ok()?))),
        );
    }

    /// Adds the Raft groups in a server's system account to `snapshot`. The request selects that account with an
    /// empty account name.
    pub(super) async fn add_system_groups(&mut self, snapshot: &mut AssetSnapshot, target: &TargetServer) {
        let payloads = vec![target.voters_request("")];
        let replies = self.request_all(&Question::Raft.subject(), payloads, &target.run).await;
        snapshot.add_voters(target, ["".into()], replies);
    }

    /// Requests a health check for each stream that a server should have listed but didn't, and adds the results
    /// to `snapshot`. A check is skipped if it could modify the server, as `HEALTHZ` does in some versions. Each
    /// entry of `streams` is `(server, stream, is_replicated)`.
    pub(super) async fn explain(
        &mut self,
        snapshot: &mut AssetSnapshot,
        streams: Vec<(TargetServer, AssetKey, bool)>,
    ) {
        let mut by_server = BTreeMap::<_, Vec<_>>::new();
        for (target, key, is_replicated) in streams {
            let payload = target.health_request(&key, is_replicated);
            let requests = by_server.entry((target.peer, target.run)).or_default();
            requests.extend(payload.map(|payload| (key, payload)));
        }
        for ((peer, run), streams) in by_server {
            let (keys, payloads): (Vec<_>, Vec<_>) = streams.into_iter().take(HEALTH_MAX).unzip();
            let replies = self.request_all(&Question::Health(run.clone()).subject(), payloads, &run).await;
            for (key, reply) in keys.into_iter().zip(replies.unwrap_or_default()) {
                snapshot.add_health(peer, key, reply);
            }
        }
    }

    /// Fails if a server's list could close a leaf node connection by exceeding `max_payload`. Routes and gateways
    /// have no such limit (nats-server, `server/leafnode.go`).
    async fn check_list_fits(&mut self, target: &TargetServer) -> Result<(), String> {
        let own = self.link.client.server_info();
        if !is_same_cluster(&own, target) && target.may_exceed(own.max_payload) {
            let subject = format!("$SYS.REQ.SERVER.{}.STATSZ", own.server_id);
            let run = Name::new(&own.server_id);
            let replies = self.request_all::<Gateways>(&subject, vec!["{}".to_owned()], &run).await;
            if !replies.is_ok_and(|replies| replies.iter().any(|it| it.has_gateway_to(&target.cluster))) {
                return Err(format!(
                    "skipped, because a reply above max_payload ({}) would close a leaf node connection; \
                     connect to a server in its cluster",
                    bytes(own.max_payload as u64)
                ));
            }
        }
        Ok(())
    }

    fn compresses_any(&self, targets: &[impl Borrow<TargetServer>]) -> bool {
        let own = self.link.client.server_info();
        targets.iter().any(|target| compresses(&own, target.borrow()))
    }

    /// Whether to request these servers' samples with gzip. Compression more than doubles a server's work, so
    /// it is used only for large lists and for servers outside our cluster.
    fn needs_gzip(&self, targets: &[&TargetServer], detail: ListDetail) -> bool {
        let own = self.link.client.server_info();
        let listed = |(streams, consumers): (u64, u64)| {
            streams.saturating_add(if detail >= ListDetail::Consumers { consumers } else { 0 })
        };
        let assets = targets.iter().map(|target| target.totals.map_or(u64::MAX, listed));
        let size = assets.fold(0, u64::saturating_add).saturating_mul(ASSET_BYTES);
        size > UNCOMPRESSED_MAX.saturating_mul(own.max_payload as u64)
            || !targets.iter().all(|target| is_same_cluster(&own, target))
    }

    /// Sends one request per payload, and returns the replies from the server whose ID is `run`, in the same
    /// order.
    async fn request_all<D: DeserializeOwned + Send + 'static>(
        &mut self,
        subject: &str,
        payloads: Vec<String>,
        run: &Name,
    ) -> Result<Vec<ApiReply<D>>, String> {
        self.request_each(subject, true, vec![(run, payloads)]).await.pop().unwrap_or(Ok(Vec::new()))
    }

    /// Does the same as [`Self::request_all`] for several servers at once.
    async fn request_each<D: DeserializeOwned + Send + 'static>(
        &mut self,
        subject: &str,
        gzip: bool,
        requests: Vec<(&Name, Vec<String>)>,
    ) -> Vec<Result<Vec<ApiReply<D>>, String>> {
        while self.link.events.try_recv().is_ok() {}
        let (client, reply_timeout, count) = (&self.link.client.clone(), self.reply_timeout, requests.len());
        let mut replies = Vec::new();
        for (run, payloads) in requests {
            let send = move |payload| send_request(client, subject, payload, run, gzip, reply_timeout);
            replies.push(stream::iter(payloads).map(send).buffered(CONCURRENCY).try_collect());
        }
        tokio::select! {
            biased;
            replies = join_all(replies) => replies,
            why = self.connection_failure(subject) => (0..count).map(|_| Err(why.clone())).collect(),
        }
    }

    /// Waits for a disconnect, or for a denial of the `request` subject or of an inbox, after which no reply will come.
    /// Returns the reason. Other denials are ignored, because they are late errors from an earlier request.
    async fn connection_failure(&mut self, request: &str) -> String {
        let inbox = self.link.client.new_inbox();
        let inboxes = inbox.rsplit_once('.').map(|(prefix, _)| prefix);
        let concerns_us =
            |denied: &str| denied == request || denied.rsplit_once('.').map(|(prefix, _)| prefix) == inboxes;
        loop {
            match self.link.events.recv().await {
                Some(LinkEvent::PermissionDenied { subject, .. }) if concerns_us(&subject) => {
                    return format!("no permission for {subject}");
                }
                Some(LinkEvent::Disconnected | LinkEvent::Closed) | None => {
                    return "the connection was lost, possibly because a reply exceeded max_pending"
                        .to_owned();
                }
                Some(_) => {}
            }
        }
    }
}

/// Whether a server is in the same cluster as the connected one (`own`).
pub(super) fn is_same_cluster(own: &ServerInfo, target: &TargetServer) -> bool {
    own.server_id == target.run.as_str()
        || own.cluster.as_deref().is_some_and(|cluster| Name::new(cluster) == target.cluster)
}

/// Whether to have a server compress its lists. That costs it milliseconds even for a short one.
pub(super) fn compresses(own: &ServerInfo, target: &TargetServer) -> bool {
    !target.has_short_lists() || !is_same_cluster(own, target)
}

async fn send_request<D: DeserializeOwned + Send + 'static>(
    client: &Client,
    subject: &str,
    payload: String,
    run: &Name,
    gzip: bool,
    reply_timeout: Duration,
) -> Result<ApiReply<D>, String> {
    let reply = first_reply(client, subject, &payload, gzip, reply_from(run.clone()));
    let late = |_| Err(format!("no reply within {} (--timeout)", humantime::format_duration(reply_timeout)));
    timeout(reply_timeout, reply).await.unwrap_or_else(late)
}
