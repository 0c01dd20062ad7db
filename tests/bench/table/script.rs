//! Takes the system through one row: the setup, the steps, a gated rolling restart, and the final checks.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use futures_util::future::try_join_all;
use serde_json::json;

use super::record::{Effect, FOREVER, Page, Record, Recorder, Span, is_timed, still_firing};
use super::rows::{Kind, Row, Step, Target};
use super::system::{FORWARDER, System, ensure};
use super::{gate, is_at_least, pause};
use crate::support::Random;

/// A server looks for orphaned streams 30 seconds after it starts, so the steps begin later than that.
const WARM_UP: f64 = 40.0;
/// How long an operation's effects are watched before anything else happens. META_107 waits 30 seconds.
const UNDISTURBED: f64 = 40.0;
/// How long alerts may stay open at the end. It covers the flap window and Alertmanager's group interval.
const RESOLVE_WITHIN: f64 = 170.0;

pub(super) async fn run(row: &Row, logs: &Path) -> Record {
    let recorder = Recorder::new();
    let attempt = async {
        let directory = tempfile::tempdir()?;
        let system = System::new(row, &recorder, directory.path(), logs).await?;
        let result = tokio::select! {
            result = async { set_up(&system, row).await?; play(&system, row).await } => result,
            result = system.supervise() => result,
        };
        collect(&system);
        result
    };
    let aborted = attempt.await.err().map(|error| error.to_string());
    Record { aborted, ..std::mem::take(&mut recorder.get()) }
}

async fn set_up(system: &System, row: &Row) -> io::Result<()> {
    let spare = Vec::from_iter(system.servers.iter().filter(|it| it.is_spare).map(|it| &it.name));
    let _until_added = system.begin(Effect::Absent, &spare).await?;
    let [first, second] = system.watchers();
    let unwatched = [
        system.begin(Effect::WatcherDown, &[first]).await?,
        system.begin(Effect::WatcherDown, &[second]).await?,
    ];
    let unforwarded = system.begin(Effect::ForwarderDown, &[FORWARDER]).await?;
    system.servers.iter().try_for_each(|server| system.configure(server, |_| ()))?;
    system.start_missing()?;
    let started = system.recorder.now();
    for stream in &system.streams {
        system.create(stream).await?;
    }
    // The roles are the same in every row, so that a step always hits the active watcher's host or never does.
    let leader = &system.home()[0].name;
    let can_choose = is_at_least(row.first_version(), [2, 11]);
    let elect = async |attempt: usize| {
        let leads = system.meta_leader().await.as_ref() == Some(leader);
        if !leads && attempt.is_multiple_of(3) {
            let request = can_choose.then(|| json!({"placement": {"tags": [leader]}}));
            system.request("META.LEADER.STEPDOWN", request.into()).await?;
        }
        ensure(leads, "the first server does not become the meta leader")
    };
    system.retry(elect).await?;
    system.workload.start(&system.streams, system.home()[0], &system.thread);
    for touch in unwatched.into_iter().chain([unforwarded]) {
        system.end(touch).await?;
        pause(4.0).await;
    }
    pause((started + WARM_UP - system.recorder.now()).max(10.0)).await;
    let now = system.recorder.now();
    let works = system.wait_until(40.0, || system.failing(now - 20.0, true).is_empty()).await;
    ensure(works, &format!("the setup has failed for {:?}", system.failing(now - 20.0, true)))
}

async fn play(system: &System, row: &Row) -> io::Result<()> {
    system.recorder.get().warm_at = system.recorder.now();
    let mut random = row.seed.map(Random::new);
    let steps = row.steps.iter().enumerate().map(|(index, step)| {
        let mut draw = |limit| random.as_mut().map_or(0, |random| random.below(limit));
        // The second step of a pair begins during the first, or a few seconds after its repair.
        let (delay, overlaps, follower) = (draw(25) as f64, draw(2) == 0, draw(2));
        (step, follower, (index > 0).then_some((delay, overlaps)))
    });
    let finished = std::cell::Cell::new(0);
    let steps = steps.map(async |(step, follower, start)| {
        if let Some((delay, overlaps)) = start {
            system.wait_until(FOREVER, || overlaps || finished.get() > 0).await;
            pause(if overlaps { delay } else { delay / 3.0 }).await;
        }
        take_step(system, step, follower).await.map(|()| finished.update(|count| count + 1))
    });
    let script = async {
        try_join_all(steps).await?;
        system.recorder.get().repaired_at = Some(system.recorder.now());
        Ok(())
    };
    tokio::try_join!(script, gate::during_script(system))?;
    gate::rolling_restart(system).await?;
    let now = system.recorder.now();
    let works = system.wait_until(100.0, || system.failing(now, true).is_empty()).await;
    for stream in system.streams.iter().filter(|stream| works && stream.is_busy && !stream.is_queue()) {
        let read_back =
            async |it| system.workload.read_back(system.client(stream.domain, false, it), &stream.name).await;
        system.retry(read_back).await?;
    }
    // The last stop's losses take a few audits to confirm, and a page for them may follow.
    pause(15.0).await;
    let is_calm = || still_firing(system.receivers.events().iter()).all(|it| is_timed(&it["check"]));
    system.wait_until(RESOLVE_WITHIN, || !system.receivers.have_open_pages() && is_calm()).await;
    // Every row stops a server, so silence would mean that the rules had nothing to judge.
    ensure(!system.receivers.events().is_empty(), "the receivers have got no event")
}

/// Returns the servers for a step. `follower` chooses between the two followers.
async fn choose(system: &System, target: Target, follower: usize) -> Vec<String> {
    let leader = system.meta_leader().await;
    let mut servers =
        Vec::from_iter(system.home().iter().filter(|it| !it.is_spare).map(|it| it.name.clone()));
    servers.sort_by_key(|name| Some(name) != leader.as_ref());
    servers[1..].reverse();
    servers[1..].rotate_left(follower);
    match target {
        Target::Nobody | Target::Follower => servers[1..2].to_vec(),
        Target::Leader => servers[..1].to_vec(),
        Target::Followers => servers[1..].to_vec(),
        Target::LeaderAndFollower => servers[..2].to_vec(),
        Target::All => servers,
        Target::OtherSite => system.servers[3..].iter().map(|server| server.name.clone()).collect(),
    }
}

async fn take_step(system: &System, step: &Step, follower: usize) -> io::Result<()> {
    let mut chosen = choose(system, step.target, follower).await;
    while step.target != Target::Nobody && chosen.iter().any(|it| system.claimed.borrow().contains(it)) {
        pause(1.0).await;
        chosen = choose(system, step.target, follower).await;
    }
    let (servers, claim) = (&chosen, if step.target == Target::Nobody { &[][..] } else { &chosen });
    system.claimed.borrow_mut().extend(claim.iter().cloned());
    if step.kind == Kind::Twice {
        (step.run)(system, servers).await?;
        pause(UNDISTURBED).await;
    }
    system.is_asking.update(|is_asking| is_asking || step.kind != Kind::Fault);
    (step.run)(system, servers).await?;
    system.workload.is_job_paused.store(false, Relaxed);
    system.claimed.borrow_mut().retain(|name| !claim.contains(name));
    Ok(())
}

/// Completes the record with what the receivers got.
fn collect(system: &System) {
    let (recorder, (pages, _)) = (&system.recorder, system.receivers.take());
    let (record, seconds) = (&mut *recorder.get(), |at: Instant| (at - recorder.began.0).as_secs_f64());
    record.end = recorder.now();
    for page in pages.into_iter().filter(|page| page.is_critical && page.pager != "webhook") {
        let span = Span(seconds(page.at), page.resolved_at.map_or(FOREVER, seconds));
        record.pages.push(Page { receiver: page.pager.to_owned(), check: page.check, peer: page.peer, span });
    }
    for event in system.receivers.events() {
        let at = event["timestamp"].as_str().and_then(|text| humantime::parse_rfc3339(text).ok());
        let at = at.and_then(|at| at.duration_since(recorder.began.1).ok());
        record.events.extend(at.map(|at| (at.as_secs_f64(), event)));
    }
}
