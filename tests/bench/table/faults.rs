//! The faults, each followed by the manual's repair. Each function gets the servers that its row has chosen.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::json;

use super::gate::{hold, stop_with_copy, wait_for_ok};
use super::operations::{protecting_interest, scale_to, start_spare};
use super::pause;
use super::record::{Effect, FOREVER, Span};
use super::streams::Stream;
use super::system::{Begun, System, ensure, shell};

/// Long enough for an outage of 90 seconds, and for the servers to close a silent route.
pub(super) const LONG: f64 = 105.0;
/// Just long enough that a lost quorum must page.
pub(super) const BRIEF: f64 = 18.0;

/// Runs a shell command for each server, with its store as `$1` and a path on another disk as `$2`.
async fn in_stores(system: &System, servers: &[String], script: &str) -> io::Result<()> {
    for server in servers {
        shell(script, &[&system.store(server), &system.directory.join(server).join("copy")]).await?;
    }
    Ok(())
}

fn set_frozen(system: &System, servers: &[String], frozen: bool) -> io::Result<()> {
    let is_set = |server: &String| system.with_disk(server, |disk| disk.set_frozen(frozen));
    ensure(servers.iter().all(is_set), "fsfreeze has failed")
}

/// Restarts the servers one at a time without an OK, and runs `while_stopped` for each in between.
async fn restart(
    system: &System,
    servers: &[String],
    while_stopped: impl AsyncFn(&[String]) -> io::Result<()>,
) -> io::Result<()> {
    for server in servers.chunks(1) {
        let turn = system.stopping.lock().await;
        // Another server may just have been stopped after an OK, and its memory streams must refill first.
        let others =
            system.recorder.get().stops.iter().rfind(|it| it.server != server[0]).map(|it| it.down.1);
        pause(others.map_or(0.0, |back| (back + 20.0 - system.recorder.now()).max(0.0))).await;
        let stopped = system.take_down(Effect::Stopped, server, "TERM").await?;
        while_stopped(server).await?;
        system.end(stopped).await?;
        drop(turn);
        pause(if servers.len() > 1 { 20.0 } else { 0.0 }).await;
    }
    Ok(())
}

pub(super) async fn crash(system: &System, servers: &[String], seconds: f64) -> io::Result<()> {
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    hold(system, servers, seconds).await?;
    system.end(crashed).await
}

pub(super) async fn freeze(system: &System, servers: &[String], seconds: f64) -> io::Result<()> {
    let frozen = system.begin(Effect::Frozen, servers).await?;
    system.signal(&servers[0], "STOP").await?;
    hold(system, servers, seconds).await?;
    system.signal(&servers[0], "CONT").await?;
    system.end(frozen).await
}

/// Drops the packets that `effect` stands for.
pub(super) async fn drop_packets(system: &System, servers: &[String], effect: Effect) -> io::Result<()> {
    let dropping = system.begin(effect, servers).await?;
    hold(system, servers, LONG).await?;
    system.end(dropping).await
}

/// Silences the hosts, and kills their servers and watchers.
async fn switch_off(system: &System, servers: &[String]) -> io::Result<Begun> {
    let dead = system.begin(Effect::Dead, servers).await?;
    let hosts = system.servers.iter().filter(|server| servers.contains(&server.name));
    let watchers = hosts.map(|server| format!("watcher{}", server.host));
    system.terminate(&Vec::from_iter(watchers.chain(servers.iter().cloned())), "KILL").await.map(|()| dead)
}

pub(super) async fn dead_host(system: &System, servers: &[String]) -> io::Result<()> {
    let dead = switch_off(system, servers).await?;
    hold(system, servers, LONG).await?;
    system.end(dead).await
}

pub(super) async fn power_cut(system: &System, servers: &[String]) -> io::Result<()> {
    // Linux writes dirty pages back after 30 seconds, so this is nearly the most that a power cut can lose.
    in_stores(system, servers, r#"sync --file-system "$1""#).await?;
    pause(27.0).await;
    let dead = switch_off(system, servers).await?;
    for server in servers {
        system.with_disk(server, |disk| disk.abort().and_then(|()| disk.mount_again()))?;
    }
    system.mark(Effect::DataLost, servers).await?;
    hold(system, servers, 30.0).await?;
    system.end(dead).await
}

pub(super) async fn wrong_password(system: &System, servers: &[String]) -> io::Result<()> {
    let server = system.servers.iter().find(|it| it.name == servers[0]).expect("a known server");
    let set = |is_wrong| system.configure(server, |settings| settings.has_wrong_password = is_wrong);
    let wrong = system.begin(Effect::WrongPassword, servers).await?;
    restart(system, servers, async |_| set(true)).await?;
    hold(system, servers, LONG).await?;
    restart(system, servers, async |_| set(false)).await?;
    system.end(wrong).await
}

/// Follows `lost-store`.
pub(super) async fn empty_store(system: &System, servers: &[String]) -> io::Result<()> {
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    in_stores(system, servers, r#"rm -r "$1""#).await?;
    system.mark(Effect::DataLost, servers).await?;
    system.is_asking.set(true);
    protecting_interest(system, system.end(crashed)).await
}

/// Restores snapshots of the servers' disks that are 40 seconds old. If that is a majority, the whole site was
/// down, and the remaining server returns late. Its replicas are then ahead, so they are replaced (META_106).
pub(super) async fn roll_back(system: &System, servers: &[String]) -> io::Result<()> {
    set_frozen(system, servers, true)?;
    in_stores(system, servers, r#"rm -rf "$2"; cp -a "$1" "$2""#).await?;
    set_frozen(system, servers, false)?;
    pause(40.0).await;
    let others = system.home().into_iter().map(|it| it.name.clone()).filter(|it| !servers.contains(it));
    let others = Vec::from_iter(others.filter(|_| servers.len() > 1));
    let late = system.take_down(Effect::Crashed, &others, "KILL").await?;
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    in_stores(system, servers, r#"rm -r "$1"; cp -a "$2" "$1""#).await?;
    system.mark(Effect::DataLost, servers).await?;
    hold(system, servers, BRIEF).await?;
    system.end(crashed).await?;
    let names =
        Vec::from_iter(system.streams.iter().filter(|it| it.replicas == 3).map(|it| &*it.name)).join(" ");
    in_stores(system, &others, &format!(r#"cd "$1/APP/streams"; rm -rf {names} TEMP "$1"/SYS/_js_/?-R3*"#))
        .await?;
    if others.is_empty() {
        system.end(late).await
    } else {
        protecting_interest(system, system.end(late)).await
    }
}

/// Loses one block file of a replica, and then follows `rebuild` by scaling the stream down and up.
pub(super) async fn lose_block(system: &System, servers: &[String]) -> io::Result<()> {
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    let removed = in_stores(system, servers, r#"rm "$1/APP/streams/ARCHIVE/msgs/2.blk""#).await;
    // The other step of a pair may have restored or moved the stream.
    if removed.is_err() && system.recorder.get().was("ARCHIVE", &[Effect::Edited], Span(0.0, FOREVER)) {
        return system.end(crashed).await;
    }
    removed?;
    system.mark(Effect::DataLost, servers).await?;
    // The other replicas elect a leader meanwhile, so the one that scaling keeps is complete.
    hold(system, servers, BRIEF).await?;
    system.end(crashed).await?;
    pause(55.0).await;
    // Scaling down could keep this replica while the other step of a pair has broken a complete one.
    system.wait_until(2.0 * LONG, || system.claimed.borrow().len() <= servers.len()).await;
    scale_to(system, "ARCHIVE", [1, 3]).await
}

/// Zeroes the state file of an R1 consumer during a crash, and later creates the consumer again.
pub(super) async fn damage_consumer(system: &System, servers: &[String]) -> io::Result<()> {
    let is_there = |it: &&Stream| system.store(&servers[0]).join("APP/streams").join(&it.name).exists();
    let mut streams = system.streams.iter().filter(|it| it.is_busy && it.replicas == 1);
    // The other step of a pair may have moved the server's stream away.
    let Some(stream) = streams.find(is_there) else { return Ok(()) };
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    in_stores(system, servers, &format!(r#"shred -n0 -zx "$1/APP/streams/{}/obs/all/o.dat""#, stream.name))
        .await?;
    let damaged = system.begin(Effect::ConsumerDamaged, servers).await?;
    pause(5.0).await;
    system.end(crashed).await?;
    hold(system, &[], LONG + 15.0).await?;
    let remove = format!(r#"rm -rf "$1/APP/streams/{}/obs/all""#, stream.name);
    wait_for_ok(system, &servers[0]).await?;
    restart(system, servers, async |server| in_stores(system, server, &remove).await).await?;
    system.request(&format!("CONSUMER.CREATE.{}.all", stream.name), stream.consumer_request("all")).await?;
    system.end(damaged).await
}

/// If writes fail on several servers, the job pauses. A write to the meta log would cost the quorum, which is
/// easier to detect, and which the rows for a lost quorum test already.
async fn fail_writes(system: &System, servers: &[String]) -> io::Result<Begun> {
    system.workload.is_job_paused.fetch_or(servers.len() > 1, Relaxed);
    pause(5.0).await;
    system.begin(Effect::WritesFail, servers).await
}

/// Follows `repair-disk`, which puts a copy back because unmounting discards whatever wasn't synced. Several broken
/// servers restart without an OK, which is the last resort of `several-disks`.
pub(super) async fn read_only_disk(system: &System, servers: &[String]) -> io::Result<()> {
    let failing = fail_writes(system, servers).await?;
    servers.iter().try_for_each(|server| system.with_disk(server, |disk| disk.abort()))?;
    hold(system, servers, LONG).await?;
    let repair = async |server: &[String]| {
        in_stores(system, server, r#"rm -rf "$2"; cp -a "$1" "$2""#).await?;
        system.with_disk(&server[0], |disk| disk.mount_again())?;
        in_stores(system, server, r#"rm -r "$1"; cp -a "$2" "$1""#).await
    };
    if servers.len() > 1 || !stop_with_copy(system, &servers[0], async || repair(servers).await).await? {
        restart(system, servers, repair).await?;
    }
    system.end(failing).await
}

pub(super) async fn full_disk(system: &System, servers: &[String]) -> io::Result<()> {
    let failing = system.begin(Effect::WritesFail, servers).await?;
    in_stores(system, servers, r#"fallocate -l 1G "$1.big" || cat /dev/zero >"$1.rest" || true"#).await?;
    hold(system, servers, LONG).await?;
    in_stores(system, servers, r#"rm "$1.big" "$1.rest""#).await?;
    restart(system, servers, async |_| Ok(())).await?;
    system.end(failing).await
}

/// Lowers a resource limit of the servers. Files and connections that are already open stay open.
async fn limit(system: &System, servers: &[String], low: &str, usual: &str) -> io::Result<Begun> {
    let set = async |limit: &str| {
        let pids = servers.iter().filter_map(|server| system.pid(server));
        shell(&String::from_iter(pids.map(|pid| format!("prlimit --pid={pid} --{limit}:\n"))), &[]).await
    };
    let failing = fail_writes(system, servers).await?;
    set(low).await?;
    // Without descriptors, streams keep working for about 30 seconds (measured on 2.15.4).
    hold(system, servers, LONG + 30.0).await?;
    set(usual).await.map(|()| failing)
}

pub(super) async fn write_error(system: &System, servers: &[String]) -> io::Result<()> {
    let failing = limit(system, servers, "fsize=0", "fsize=unlimited").await?;
    restart(system, servers, async |_| Ok(())).await?;
    system.end(failing).await
}

/// Follows `open-files`.
pub(super) async fn no_descriptors(system: &System, servers: &[String]) -> io::Result<()> {
    let failing = limit(system, servers, "nofile=3", "nofile=1024").await?;
    pause(30.0).await;
    let script = r#"cd "$1/SYS/_js_"; ls _meta_/snapshots | grep -q 'snap.*[0-9]$' || rm -r _meta_"#;
    restart(system, servers, async |server| in_stores(system, server, script).await).await?;
    system.end(failing).await
}

/// Freezes the file systems while the meta log is idle, because a server that must write to it drops out of the
/// meta group, which is easier to detect.
pub(super) async fn hang_disk(system: &System, servers: &[String], seconds: f64) -> io::Result<()> {
    system.workload.is_job_paused.store(true, Relaxed);
    // In its first minute, a server also writes for its orphan check and its first meta snapshot.
    pause(35.0).await;
    let hung = system.begin(Effect::DiskHung, servers).await?;
    set_frozen(system, servers, true)?;
    hold(system, servers, seconds).await?;
    set_frozen(system, servers, false)?;
    system.end(hung).await
}

/// Delays the first server's `JSZ` replies. Nothing else is wrong with it, so the record has no touch.
pub(super) async fn delay_replies(
    system: &System,
    servers: &[String],
    by: u64,
    seconds: f64,
) -> io::Result<()> {
    let proxies = system.proxies.as_ref().expect("the step's name selects the proxies");
    proxies.delay(&servers[0], Duration::from_secs(by));
    hold(system, &[], seconds).await?;
    ensure(!proxies.is_ineffective(), "the proxies have delayed no reply")?;
    proxies.delay(&servers[0], Duration::ZERO);
    Ok(())
}

pub(super) async fn crash_with_late_leader(system: &System, servers: &[String]) -> io::Result<()> {
    let crash = async {
        pause(5.0).await;
        crash(system, &servers[1..], LONG).await
    };
    tokio::try_join!(delay_replies(system, servers, 5, LONG), crash).map(drop)
}

/// Moves a replica away from a crashed server, which then returns.
pub(super) async fn remove_replica(system: &System, servers: &[String]) -> io::Result<()> {
    start_spare(system).await?;
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    hold(system, servers, BRIEF).await?;
    let removal = system.request("STREAM.PEER.REMOVE.R3_FILE", json!({"peer": servers[0]}));
    // The other step of a pair can keep a second server down until this one is back.
    let is_stuck = system.wait_until(FOREVER, || system.claimed.borrow().len() > servers.len());
    tokio::select! { result = removal => drop(result?), _ = async { is_stuck.await; pause(LONG).await } => {} }
    system.end(crashed).await
}

/// Removes a crashed server by mistake, and then follows `rejoin`, but recovers no message from the old store.
pub(super) async fn remove(system: &System, servers: &[String]) -> io::Result<()> {
    let crashed = system.take_down(Effect::Crashed, servers, "KILL").await?;
    hold(system, servers, BRIEF).await?;
    system.request("SERVER.REMOVE", json!({"peer": servers[0]})).await?;
    let removed = system.begin(Effect::Removed, servers).await?;
    in_stores(system, servers, r#"rm -r "$1""#).await?;
    protecting_interest(system, async {
        // A removed server cannot rejoin for 5 minutes.
        pause(185.0).await;
        // Marked only now, so that the judge still catches a refusal that blames the heir of its streams.
        system.mark(Effect::DataLost, servers).await?;
        system.end(crashed).await?;
        pause(15.0).await;
        system.end(removed).await
    })
    .await
}
