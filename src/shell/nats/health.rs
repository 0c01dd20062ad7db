//! Runs health checks on the servers, which is the cheap way to detect a replica that cannot write. In some
//! nats-server versions `HEALTHZ` can modify the server, so [`HealthPlan`] decides which requests are safe to
//! send.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::asset_snapshot::{compresses, is_same_cluster};
use super::collect::PING_JSZ;
use super::connect::FailoverHandle;
use super::renewed_link::RenewedLink;
use super::request::{first_reply, reply_from, run_blocking};
use crate::base::name::Name;
use crate::base::number::bytes;
use crate::base::subject::is_subject;
use crate::decide::diagnosis::Question;
use crate::decide::impact::{HealthResponse, HealthResponses, HealthRound};
use crate::decide::requests::HealthErrors;
use crate::observe::asset_snapshot::{
    ApiReply, AssetListReply, AssetSnapshot, Gateways, HealthCheck, HealthPlan, ListDetail, TargetServer,
};
use crate::observe::inventory::StreamRecords;
use crate::shell::clock::Clock;

/// How many servers are queried at once. Their replies together must stay below `max_pending`.
const CONCURRENCY: usize = 16;
/// How many health requests a server gets at once. The limit is low, because our regular `JSZ` poll queues
/// behind them.
const REQUESTS_PER_SERVER: usize = 8;
/// The delay before a health check is repeated to confirm an error that may be transient.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Runs health checks over a connection. The timeout applies to each request separately, because the number of
/// requests grows with the number of accounts.
pub(super) struct Requester {
    link: FailoverHandle,
    limit: Duration,
    has_timed_out: AtomicBool,
}

impl Requester {
    pub(super) fn new(link: FailoverHandle, limit: Duration) -> Self {
        Self { link, limit, has_timed_out: AtomicBool::new(false) }
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out.load(Ordering::Relaxed)
    }

    /// Runs health checks on these servers and adds the results to `snapshot`, which must already contain the
    /// servers' asset lists.
    pub(super) async fn add_to(
        &self,
        snapshot: &mut AssetSnapshot,
        targets: &[TargetServer],
        counted_errors: HealthErrors,
    ) {
        let checks = of_each(targets, |target| self.check(target, snapshot, counted_errors)).await;
        for (target, check) in targets.iter().zip(checks) {
            snapshot.faults.add_check(target.peer, check);
        }
    }

    async fn check_group(
        &self,
        group: &[TargetServer],
        detail: ListDetail,
        clock: Clock,
    ) -> (Vec<HealthResponse>, AssetSnapshot) {
        let (mut snapshot, mut failures) = (AssetSnapshot::new(clock.now()), Vec::new());
        for (target, list) in group.iter().zip(of_each(group, |target| self.list(target, detail)).await) {
            failures.push(list.as_ref().and_then(|list| list.as_ref().err().cloned()));
            let (Some(list), target) = (list, target.clone()) else { continue };
            snapshot = run_blocking(move || {
                snapshot.add(&target, list);
                snapshot
            })
            .await;
        }
        let listed = &snapshot;
        let checks = of_each(group, |target| async move {
            let began = clock.now();
            (self.check(target, listed, HealthErrors::Lasting).await, clock.now().since(began))
        });
        // If listing a server's assets failed, treat its health check as failed too, because some accounts may
        // not have been checked.
        let response = |((check, took), failure): ((Result<_, _>, _), Option<String>)| HealthResponse {
            check: check.and_then(|check| failure.map_or(Ok(check), Err)),
            took,
        };
        (checks.await.into_iter().zip(failures).map(response).collect(), snapshot)
    }

    /// Requests a server's streams and, depending on `detail`, its consumers. Returns `None` if the server has
    /// none.
    async fn list(
        &self,
        target: &TargetServer,
        detail: ListDetail,
    ) -> Option<Result<AssetListReply, String>> {
        (target.totals != Some((0, 0))).then_some(())?;
        let requesting = async {
            self.check_reply_fits(target).await?;
            let gzip = detail != ListDetail::Accounts && self.compresses(target);
            self.request_api(PING_JSZ, target.list_request(detail), &target.run, gzip).await
        };
        Some(requesting.await)
    }

    async fn check(
        &self,
        target: &TargetServer,
        snapshot: &AssetSnapshot,
        counted_errors: HealthErrors,
    ) -> Result<HealthCheck, String> {
        let plan = HealthPlan::new(target, snapshot)?;
        let mut first = self.execute(target, &plan).await?;
        // A healthy peer is briefly not current while many streams or consumers are being created.
        if counted_errors == HealthErrors::Lasting && first.meta_error.is_some() {
            sleep(REPEAT_AFTER).await;
            first = self.execute(target, &plan).await?;
        }
        if counted_errors == HealthErrors::All || !first.needs_repeating() {
            return Ok(first);
        }
        sleep(REPEAT_AFTER).await;
        Ok(match self.execute(target, &plan).await {
            Ok(second) => second.confirmed_by(&first),
            Err(_) => first,
        })
    }

    async fn execute(&self, target: &TargetServer, plan: &HealthPlan) -> Result<HealthCheck, String> {
        self.check_reply_fits(target).await?;
        let mut check = self.healthz(target, HealthPlan::META_REQUEST.to_owned(), false).await?;
        if check.unchecked_reason().is_some() {
            return Ok(check);
        }
        let (subject, gzip) = (Question::Raft.subject(), self.compresses(target));
        let payloads: Vec<String> =
            plan.raftz_accounts().into_iter().map(|it| target.voters_request(it)).collect();
        let raftz =
            stream::iter(payloads).map(|payload| self.request_api(&subject, payload, &target.run, gzip));
        let with_a_reason =
            plan.read_raftz(raftz.buffered(REQUESTS_PER_SERVER).try_collect().await?, &mut check)?;
        let payloads = plan.account_requests().into_iter().chain(with_a_reason);
        let mut parts = stream::iter(payloads)
            .map(|payload| self.healthz(target, payload, gzip))
            .buffered(REQUESTS_PER_SERVER);
        while let Some(part) = parts.try_next().await? {
            check.merge(part);
        }
        Ok(check)
    }

    fn compresses(&self, target: &TargetServer) -> bool {
        compresses(&self.link.client.server_info(), target)
    }

    async fn healthz(
        &self,
        target: &TargetServer,
        payload: String,
        gzip: bool,
    ) -> Result<HealthCheck, String> {
        let (subject, run) = (Question::Health(target.run.clone()).subject(), target.run.clone());
        if !is_subject(&subject) {
            return Err("its server ID is not valid in a subject".to_owned());
        }
        let decode = move |json: &mut dyn Read| HealthCheck::read(json, &run).map(Some);
        self.request(&subject, "$SYS.REQ.SERVER.*.HEALTHZ", &payload, gzip, decode).await
    }

    /// Fails if the reply could exceed `max_payload` on a leaf node connection, which the server would then
    /// close. In the worst case, a reply lists every replica.
    async fn check_reply_fits(&self, target: &TargetServer) -> Result<(), String> {
        let own = self.link.client.server_info();
        if is_same_cluster(&own, target) || !target.may_exceed(own.max_payload) {
            return Ok(());
        }
        let subject = format!("$SYS.REQ.SERVER.{}.STATSZ", own.server_id);
        match self.request_api::<Gateways>(&subject, "{}".to_owned(), &Name::new(&own.server_id), true).await
        {
            Ok(reply) if reply.has_gateway_to(&target.cluster) => Ok(()),
            Ok(_) | Err(_) => Err(format!(
                "a reply above max_payload ({}) would close a leaf node connection",
                bytes(own.max_payload as u64)
            )),
        }
    }

    /// Returns the reply from the server with the ID `run`, ignoring other servers with the same name.
    async fn request_api<D: DeserializeOwned + Send + 'static>(
        &self,
        subject: &str,
        payload: String,
        run: &Name,
        gzip: bool,
    ) -> Result<ApiReply<D>, String> {
        self.request(subject, subject, &payload, gzip, reply_from(run.clone())).await
    }

    /// Returns the first reply that `decode` accepts. `permission` is the subject to show in the error if the
    /// request is denied.
    async fn request<T: Send + 'static>(
        &self,
        subject: &str,
        permission: &str,
        payload: &str,
        gzip: bool,
        decode: impl Fn(&mut dyn Read) -> Result<Option<T>, String> + Clone + Send + 'static,
    ) -> Result<T, String> {
        let denial = self.link.denial(subject.to_owned());
        let reply = timeout(self.limit, first_reply(&self.link.client, subject, payload, gzip, decode));
        tokio::select! {
            biased;
            reply = reply => reply.unwrap_or_else(|_| {
                self.has_timed_out.store(true, Ordering::Relaxed);
                Err(format!("no reply within {}", humantime::format_duration(self.limit)))
            }),
            () = denial => Err(format!("no permission for {permission}")),
        }
    }
}

/// Runs a watcher's round of health checks on their own connection, so that a large reply cannot close the polling
/// connection.
pub(super) async fn round(
    links: &mut RenewedLink,
    round: &HealthRound,
    clock: Clock,
    limit: Duration,
) -> HealthResponses {
    let (link, connect_failure) = match links.renew().await {
        Ok(new) => (Some(new), None),
        Err(failure) => (links.fallback(), Some(failure.message)),
    };
    let Some(link) = link else { return HealthResponses { connect_failure, ..HealthResponses::default() } };
    let responses =
        list_and_check(&link.failover_handle(), &round.targets, |_| ListDetail::Streams, clock, limit).await;
    links.keep(link);
    HealthResponses { connect_failure, ..responses }
}

/// Lists each group in this `detail`, and checks its servers' health. Listing consumers is more expensive, so the
/// check is repeated with them only if `HealthCheck::need_consumers` requires it.
pub(crate) async fn list_and_check(
    link: &FailoverHandle,
    targets: &[TargetServer],
    detail: fn(&[TargetServer]) -> ListDetail,
    clock: Clock,
    limit: Duration,
) -> HealthResponses {
    let requester = Requester::new(link.clone(), limit);
    let mut results = HealthResponses::default();
    for group in targets.chunk_by(|one, next| one.group == next.group) {
        let (mut first, snapshot) = requester.check_group(group, detail(group), clock).await;
        let streams = run_blocking(move || StreamRecords::of_listing(&snapshot)).await;
        results.streams.insert(group[0].group.clone(), streams);
        let checks = group
            .iter()
            .zip(&mut first)
            .filter_map(|(target, it)| Some((target.peer, it.check.as_mut().ok()?)));
        if HealthCheck::need_consumers(checks) {
            let (second, _) = requester.check_group(group, ListDetail::Consumers, clock).await;
            for (first, second) in first.iter_mut().zip(second) {
                // If the check with consumers fails, keep any stream errors from the first check.
                if second.check.is_ok() || first.check.as_ref().is_ok_and(|it| it.health_errors.is_empty()) {
                    *first = second;
                }
            }
        }
        results.by_server.extend(group.iter().map(|target| target.run.clone()).zip(first));
    }
    results
}

/// Queries the servers concurrently, and returns the results in the order of `targets`.
async fn of_each<'a, F: Future>(
    targets: &'a [TargetServer],
    send_request: impl FnMut(&'a TargetServer) -> F,
) -> Vec<F::Output> {
    let requests: Vec<F> = targets.iter().map(send_request).collect();
    stream::iter(requests).buffered(CONCURRENCY).collect().await
}
