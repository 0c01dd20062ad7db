//! Asks servers for their full health check, which is the cheap way to learn that a replica cannot write.

use std::io::Read;
use std::time::Duration;

use async_nats::HeaderMap;
use flate2::read::GzDecoder;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::asset_snapshot::run_blocking;
use super::connect::FailoverHandle;
use super::request::OpenRequest;
use crate::base::name::{Name, bytes, is_subject};
use crate::decide::diagnosis::Question;
use crate::decide::impact::{HealthAnswer, HealthAnswers, HealthRound};
use crate::observe::asset_snapshot::{ApiReply, AssetSnapshot, Gateways, HealthCheck, TargetServer};
use crate::shell::clock::Clock;

/// How many servers are asked at once. Their replies together must stay below `max_pending`.
const AT_ONCE: usize = 16;
/// A complaint that may pass by itself must be repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// A reply of up to this many bytes is not worth another thread.
const SMALL: usize = 1 << 10;

/// Adds the health checks of these servers to a snapshot.
pub(crate) async fn add_to(
    link: &FailoverHandle,
    snapshot: &mut AssetSnapshot,
    targets: &[TargetServer],
    limit: Duration,
) {
    let checks = of_each(targets, |target| check(link, target, limit)).await;
    for (target, check) in targets.iter().zip(checks) {
        snapshot.faults.add_check(target.peer, check);
    }
}

/// Carries out a watcher's round. Its connection is new each time, which shows whether the watcher can still open
/// one, and a large reply then cannot cost it the connection of the epochs.
pub(super) async fn round(
    observing: &FailoverHandle,
    round: &HealthRound,
    clock: Clock,
    limit: Duration,
) -> HealthAnswers {
    let link = observing.beside("inventory").await.map_err(|failure| failure.to_string())?;
    let link = &link.failover_handle();
    let answers = of_each(&round.targets, |target| async move {
        let began = clock.now();
        let check = lasting(link, target, limit).await;
        (target.run.clone(), HealthAnswer { check, took: clock.now().since(began) })
    });
    Ok(answers.await.into_iter().collect())
}

/// Asks all these servers, and returns the results in the same order.
pub(crate) async fn of_each<'a, F: Future>(
    targets: &'a [TargetServer],
    ask: impl FnMut(&'a TargetServer) -> F,
) -> Vec<F::Output> {
    let asked: Vec<F> = targets.iter().map(ask).collect();
    stream::iter(asked).buffered(AT_ONCE).collect().await
}

/// Returns the health check of a server without the complaints that pass within a second.
pub(crate) async fn lasting(
    link: &FailoverHandle,
    target: &TargetServer,
    limit: Duration,
) -> Result<HealthCheck, String> {
    let first = check(link, target, limit).await?;
    if !first.needs_repeating() {
        return Ok(first);
    }
    sleep(REPEAT_AFTER).await;
    Ok(match check(link, target, limit).await {
        Ok(second) => second.confirmed_by(&first),
        Err(_) => first,
    })
}

async fn check(link: &FailoverHandle, target: &TargetServer, limit: Duration) -> Result<HealthCheck, String> {
    if !target.has_harmless_health_check() {
        return Err("servers before 2.11.5 are not asked for their health".to_owned());
    }
    let (subject, run) = (Question::Health(target.run.clone()).subject(), target.run.clone());
    if !is_subject(&subject) {
        return Err("its id is not valid in a subject".to_owned());
    }
    let asking = async {
        fits_the_way(link, target).await?;
        ask(link, subject, HealthCheck::REQUEST, move |json| HealthCheck::read(json, &run)).await
    };
    let late = |_| Err(format!("no reply within {}", humantime::format_duration(limit)));
    timeout(limit, asking).await.unwrap_or_else(late)
}

/// A reply names every replica at worst, and a server closes a leaf link over which a message above its
/// `max_payload` arrives.
async fn fits_the_way(link: &FailoverHandle, target: &TargetServer) -> Result<(), String> {
    let own = link.client.server_info();
    let is_near = own.server_id == target.run.as_str()
        || own.cluster.as_deref().is_some_and(|cluster| Name::new(cluster) == target.cluster);
    if is_near || !target.may_exceed(own.max_payload) {
        return Ok(());
    }
    let subject = format!("$SYS.REQ.SERVER.{}.STATSZ", own.server_id);
    match ask(link, subject, "{}", |json| ApiReply::<Gateways>::read(json)).await {
        Ok(reply) if reply.has_gateway_to(&target.cluster) => Ok(()),
        Ok(_) | Err(_) => Err(format!(
            "a reply above max_payload ({}) would cut a leaf link",
            bytes(own.max_payload as u64)
        )),
    }
}

/// Returns the first reply to a request, decoded.
async fn ask<T: Send + 'static>(
    link: &FailoverHandle,
    subject: String,
    payload: &'static str,
    decode: impl FnOnce(&mut dyn Read) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (mut refusals, mut headers) = (link.refusals(), HeaderMap::new());
    headers.insert("Accept-Encoding", "gzip");
    let request = OpenRequest { headers: Some(headers), ..OpenRequest::new(subject.clone(), payload) };
    let mut replies = request.send(&link.client).await?;
    let reply = loop {
        tokio::select! {
            biased;
            reply = replies.next() => break reply.ok_or("nobody takes the request")?,
            Ok(refused) = refusals.recv() => if refused == subject {
                return Err("no permission for $SYS.REQ.SERVER.*.HEALTHZ".to_owned());
            },
        }
    };
    let is_small = reply.payload.len() <= SMALL;
    let decode = move || {
        let encoding = reply.headers.as_ref().and_then(|headers| headers.get("Content-Encoding"));
        if encoding.is_some_and(|encoding| encoding.as_str() == "gzip") {
            decode(&mut GzDecoder::new(&*reply.payload))
        } else {
            decode(&mut &*reply.payload)
        }
    };
    if is_small { decode() } else { run_blocking(decode).await }
}
