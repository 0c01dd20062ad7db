//! Asks `ok-to-stop` about every server, and obeys it.

use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::faults::LONG;
use super::record::{Answer, Effect, Span, Stop, TIMED_ALERT_MAX, is_timed};
use super::system::{NOT_RUNNING, PATIENCE, System, ensure};
use super::{each, pause};
use crate::network::hosts::OUTSIDE;

/// How long a refusal may outlast the repair, or the previous stop.
const REFUSAL_MAX: f64 = 90.0;
/// An OK may overlook a fault that is younger than this.
pub(super) const BLIND_FOR: f64 = 3.0;

/// Runs `ok-to-stop` for a server, or `impact` without one. Returns the answer's index in the record.
async fn ask(system: &System, server: Option<&str>, wait: u64) -> io::Result<usize> {
    let words = match server {
        Some(server) if wait == 0 => format!("ok-to-stop {server}"),
        Some(server) => format!("ok-to-stop {server} --wait={wait}s"),
        None => "impact".to_owned(),
    };
    record_answer(system, server, &words).await
}

async fn record_answer(system: &System, server: Option<&str>, words: &str) -> io::Result<usize> {
    let (asked, mut command) = (system.recorder.now(), system.metawatch(OUTSIDE, words)?);
    command.arg("--format=json");
    let output = command.stdout(Stdio::piped()).spawn()?.wait_with_output().await?;
    let mut json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    json["code"] = output.status.code().into();
    let answer = Answer { server: server.map(str::to_owned), span: Span(asked, system.recorder.now()), json };
    let answers = &mut system.recorder.get().answers;
    answers.push(answer);
    Ok(answers.len() - 1)
}

/// Waits until a server may stop, for a step that then stops it for good.
pub(super) async fn wait_for_ok(system: &System, server: &str) -> io::Result<()> {
    // The other step of a pair can lose messages, and that page refuses every stop until it expires.
    let deadline = system.recorder.now() + PATIENCE + TIMED_ALERT_MAX;
    while first_ok(system, &[server.to_owned()], 20, |_| true).await?.is_none() {
        // It can also empty a store on purpose, and the operator then knows that this server keeps its own.
        let refusal = ask(system, Some(server), 0).await?;
        let blocking = system.recorder.get().answers[refusal].json["blocking"].clone();
        if blocking[0].is_object() && each(&blocking).all(|it| it["losses"] == json!(["empty_store"])) {
            let words = format!("ok-to-stop {server} --keep-messages=false");
            let answer = record_answer(system, Some(server), &words).await?;
            if system.recorder.get().answers[answer].json["code"] == 0 {
                break;
            }
        }
        ensure(system.recorder.now() < deadline, "`ok-to-stop` keeps refusing")?;
        pause(0.5).await;
    }
    Ok(())
}

/// Asks about all these servers at once, and returns the first that gets an OK and may be stopped.
async fn first_ok(
    system: &System,
    servers: &[String],
    wait: u64,
    may_stop: impl Fn(&str) -> bool,
) -> io::Result<Option<(String, usize)>> {
    let mut answers: FuturesUnordered<_> =
        servers.iter().map(async |it| (it, ask(system, Some(it), wait).await)).collect();
    while let Some((server, index)) = answers.next().await {
        let (index, is_stoppable) = (index?, !system.is(server, &NOT_RUNNING));
        let is_stoppable = is_stoppable && !system.is(server, &[Effect::Frozen, Effect::DiskHung]);
        let (record, now) = (system.recorder.get(), system.recorder.now());
        let is_outdated =
            record.touches.iter().any(|it| it.effect != Effect::Edited && it.span.0 > now - BLIND_FOR);
        if record.answers[index].json["code"] == 0 && is_stoppable && !is_outdated && may_stop(server) {
            return Ok(Some((server.clone(), index)));
        }
    }
    Ok(None)
}

/// Follows `write-error` for a server whose store can be copied: ignores the R1 and R2 streams that only its failing
/// disk endangers, and then obeys the OK. Returns `false` if another step has a fault too, which that procedure excludes.
pub(super) async fn stop_with_copy(
    system: &System,
    server: &str,
    repair: impl AsyncFn() -> io::Result<()>,
) -> io::Result<bool> {
    let attempt = async |_| {
        if system.claimed.borrow().iter().any(|other| other != server) {
            return Ok(false);
        }
        let refusal = ask(system, Some(server), 0).await?;
        let [blocking, changing] =
            ["blocking", "changing"].map(|list| system.recorder.get().answers[refusal].json[list].clone());
        // After a crash of its other server, an R2 memory stream can't be saved, so the operator gives it up.
        let is_given_up = |it: &Value| it["broken"] == true && it["losses"] == json!(["only_copy_in_memory"]);
        // After a crash of all its servers, an R3 one elects no leader, which needs the last resort of `several-disks`.
        let is_leaderless =
            |it: &Value| it["stream"] == "R3_MEMORY" && it["because"] == json!(["it has no leader"]);
        if each(&blocking).any(|it| is_given_up(it) || is_leaderless(it)) {
            return Ok(false);
        }
        // The copy also covers the risk of an empty store, which the other step of a pair may have raised.
        let covered = [json!(["failing_disk"]), json!(["empty_store", "failing_disk"])];
        let saved =
            each(&blocking).filter(|it| covered.contains(&it["losses"]) && it["replicas"].as_u64() < Some(3));
        let fuller = each(&changing).filter(|it| it["may_have_holes"] == true && it["broken"] == true);
        let flag = |name, it: &Value| format!(" --{name}=APP/{}", it["stream"].as_str().unwrap_or_default());
        let flags = saved.map(|it| flag("ignore", it)).chain(fuller.map(|it| flag("accept-difference", it)));
        let flags = String::from_iter(flags);
        let answer = record_answer(system, Some(server), &format!("ok-to-stop {server}{flags}")).await?;
        let is_allowed = system.recorder.get().answers[answer].json["code"] == 0;
        let has_stopped = is_allowed && stop_for(system, server, answer, &repair).await?;
        ensure(has_stopped, "`ok-to-stop` keeps refusing after the copy").map(|()| true)
    };
    system.retry(attempt).await
}

/// Stops a server and reboots its host.
async fn stop(system: &System, server: &str, answer: usize) -> io::Result<bool> {
    stop_for(system, server, answer, async || system.with_disk(server, |disk| disk.mount_again())).await
}

/// Stops a server for some `work`. It stays down until the replicated streams work without it, or for longer than any
/// election takes. Returns `false` if another stop is under way, which outdates the answer.
async fn stop_for(
    system: &System,
    server: &str,
    answer: usize,
    work: impl AsyncFn() -> io::Result<()>,
) -> io::Result<bool> {
    let Ok(_turn) = system.stopping.try_lock() else { return Ok(false) };
    let was_free = system.claimed.borrow_mut().insert(server.to_owned());
    let signal = if system.recorder.get().stops.len().is_multiple_of(2) { "USR2" } else { "TERM" };
    let stopped = system.take_down(Effect::Stopped, &[server.to_owned()], signal).await?;
    let exited = system.recorder.now();
    work().await?;
    pause(5.0).await;
    let has_resumed =
        || system.failing(exited, false).iter().all(|it| !system.recorder.get().survives_a_stop(it, exited));
    system.wait_until(20.0, has_resumed).await;
    let down = Span(exited, system.recorder.now());
    system.recorder.get().stops.push(Stop { server: server.to_owned(), answer, down });
    system.claimed.borrow_mut().retain(|name| name != server || !was_free);
    system.end(stopped).await.map(|()| true)
}

fn members(system: &System) -> Vec<String> {
    system.members().map(|server| server.name.clone()).collect()
}

/// Asks while the script runs, and stops each server once, as soon as it gets an OK. The OK for a server that a
/// step is working on is left to [`hold`], so that the fault lasts as long as the step says.
pub(super) async fn during_script(system: &System) -> io::Result<()> {
    let (mut stopped, is_over) = (BTreeSet::new(), || system.recorder.get().repaired_at.is_some());
    while !is_over() {
        if system.is_asking.get() {
            let is_free = |it: &str| !stopped.contains(it) && !system.claimed.borrow().contains(it);
            let round = async {
                ask(system, None, 0).await?;
                let found = first_ok(system, &members(system), 15, is_free).await?;
                pause(if found.is_none() { 5.0 } else { 0.0 }).await;
                io::Result::Ok(found)
            };
            let found =
                tokio::select! { found = round => found?, _ = system.wait_until(3_600.0, is_over) => None };
            if let Some((server, answer)) = found {
                stopped.extend(stop(system, &server, answer).await?.then_some(server));
            }
        }
        pause(0.25).await;
    }
    Ok(())
}

/// Lets a fault last. If it lasts long, an OK for one of the faulty servers is obeyed before the repair.
pub(super) async fn hold(system: &System, faulty: &[String], seconds: f64) -> io::Result<()> {
    system.is_asking.set(true);
    pause(seconds).await;
    let running = faulty.iter().filter(|it| seconds >= LONG && !system.is(it, &NOT_RUNNING)).cloned();
    match first_ok(system, &Vec::from_iter(running), 0, |_| true).await? {
        Some((server, answer)) => stop(system, &server, answer).await.map(drop),
        None => Ok(()),
    }
}

/// Restarts every server once, in the order and as fast as `ok-to-stop` allows. If it keeps refusing them all,
/// one is stopped anyway, to see whether that breaks anything.
pub(super) async fn rolling_restart(system: &System) -> io::Result<()> {
    let (mut remaining, began) = (members(system), system.recorder.now());
    let mut refused_since = began;
    while let Some(next) = remaining.first().cloned() {
        let found = first_ok(system, &remaining, 10, |it| !system.claimed.borrow().contains(it)).await?;
        let last = system.recorder.get().answers.iter().rposition(|it| it.server.as_ref() == Some(&next));
        let (last, now) = (last.unwrap_or_default(), system.recorder.now());
        let is_waiting =
            each(&system.recorder.get().answers[last].json["alerts"]).any(|it| is_timed(&it["check"]));
        if let Some((server, answer)) = found {
            if stop(system, &server, answer).await? {
                remaining.retain(|name| *name != server);
            }
            refused_since = system.recorder.now();
        } else if (is_waiting && now < began + TIMED_ALERT_MAX) || !system.claimed.borrow().is_empty() {
            pause(15.0).await;
            refused_since = now;
        } else if now > refused_since + REFUSAL_MAX {
            return stop(system, &next, last).await.map(drop);
        }
        remaining.retain(|name| !system.is(name, &[Effect::Absent]));
        pause(if refused_since < now { 1.0 } else { 0.0 }).await;
    }
    Ok(())
}
