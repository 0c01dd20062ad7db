//! What operators do to a healthy system. Each function gets the servers that its row has chosen.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::application::connect;
use super::layout::Settings;
use super::record::{Effect, FOREVER};
use super::streams::{busy_on, idle_on};
use super::system::{FORWARDER, System, ensure};
use super::{each, gate, is_at_least, pause};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs an action that interrupts these streams on purpose. If it deletes messages, they are no longer owed.
async fn editing(
    system: &System,
    streams: &[&str],
    deletes: bool,
    action: impl AsyncFn(&str) -> io::Result<()>,
) -> io::Result<()> {
    let edited = system.begin(Effect::Edited, streams).await?;
    for stream in streams {
        let forget_until = |time| deletes.then(|| system.workload.log(stream).forget_until(time));
        forget_until(FOREVER);
        action(stream).await?;
        forget_until(system.recorder.now() + 1.0);
    }
    system.end(edited).await
}

/// Backs up a stream, deletes it, and uploads the backup in pieces that take this long in all.
pub(super) async fn restore(system: &System, _: &[String], seconds: f64) -> io::Result<()> {
    let client = |attempt| system.client(system.home()[0].domain, false, attempt);
    let back_up = async |attempt| {
        let (client, mut archive) = (client(attempt), Vec::new());
        let inbox = client.0.new_inbox();
        let mut chunks = client.0.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
        let request = json!({"deliver_subject": inbox}).to_string();
        let reply = client.request("$JS.API.STREAM.SNAPSHOT.ARCHIVE", request, TIMEOUT).await?;
        while let Some(chunk) = timeout(TIMEOUT, chunks.next()).await?.filter(|it| !it.payload.is_empty()) {
            archive.extend(chunk.payload);
            if let Some(reply) = chunk.reply {
                client.0.publish(reply, "".into()).await.map_err(io::Error::other)?;
            }
        }
        ensure(!archive.is_empty(), "the backup is empty")?;
        Ok((json!({"config": reply["config"], "state": reply["state"]}), archive))
    };
    let (request, archive) = system.retry(back_up).await?;
    let upload = async |attempt| {
        let client = client(attempt);
        client.request("$JS.API.STREAM.DELETE.ARCHIVE", String::new(), TIMEOUT).await.ok();
        let reply = client.request("$JS.API.STREAM.RESTORE.ARCHIVE", request.to_string(), TIMEOUT).await?;
        let subject = reply["deliver_subject"].as_str().unwrap_or_default();
        for chunk in archive.chunks(archive.len().div_ceil(30)) {
            client.0.request(subject.to_owned(), chunk.to_vec().into()).await.map_err(io::Error::other)?;
            pause(seconds / 30.0).await;
        }
        client.request(subject, String::new(), TIMEOUT).await.map(drop)
    };
    system.workload.log("ARCHIVE").is_being_restored = true;
    editing(system, &["ARCHIVE"], false, async |_| system.retry(&upload).await).await?;
    system.workload.log("ARCHIVE").is_being_restored = false;
    Ok(())
}

pub(super) async fn recreate(system: &System, servers: &[String]) -> io::Result<()> {
    editing(system, &["QUEUE", "R2_FILE", &busy_on(&servers[0])], true, async |name| {
        system.request(&format!("STREAM.DELETE.{name}"), Value::Null).await?;
        system.create(system.streams.iter().find(|it| it.name == name).expect("a known stream")).await
    })
    .await
}

pub(super) async fn purge(system: &System, servers: &[String]) -> io::Result<()> {
    let streams = ["R3_FILE", "R3_MEMORY", "QUEUE", "INTEREST", &busy_on(&servers[0])];
    editing(system, &streams, true, async |name| {
        let request = if name.starts_with("R3") { json!({"keep": 20}) } else { Value::Null };
        system.request(&format!("STREAM.PURGE.{name}"), request).await.map(drop)
    })
    .await
}

pub(super) async fn edit_limits(system: &System, servers: &[String]) -> io::Result<()> {
    editing(system, &["R3_FILE", "R3_MEMORY", &busy_on(&servers[0])], true, async |name| {
        system.edit(name, json!({"max_msgs": 50})).await?;
        pause(5.0).await;
        system.edit(name, json!({"max_msgs": 1_000_000})).await
    })
    .await
}

/// Waits until a stream has a leader and this many current replicas, and returns their servers.
async fn settled(system: &System, stream: &str, replicas: usize, without: &str) -> io::Result<Vec<String>> {
    let check = async |_| {
        let cluster = system.request(&format!("STREAM.INFO.{stream}"), Value::Null).await?["cluster"].take();
        let names = each(&cluster["replicas"]).map(|it| &it["name"]).chain([&cluster["leader"]]);
        let names = Vec::from_iter(names.filter_map(Value::as_str).map(str::to_owned));
        let is_current = each(&cluster["replicas"]).all(|replica| replica["current"] == true);
        let is_settled = is_current && names.len() == replicas && names.iter().all(|name| name != without);
        ensure(is_settled, &format!("{stream} does not settle: {cluster}")).map(|()| names)
    };
    system.retry(check).await
}

/// Moves the replica on `server`, or on any server if it has none.
async fn move_replica(system: &System, stream: &str, replicas: usize, server: &str) -> io::Result<()> {
    let holders = settled(system, stream, replicas, "").await?;
    let from = holders.iter().find(|name| *name == server).unwrap_or(&holders[0]);
    let request = json!({"server": from, "cluster": system.layout.home()});
    system.request(&format!("ACCOUNT.STREAM.MOVE.APP.{stream}"), request).await?;
    settled(system, stream, replicas, from).await.map(drop)
}

pub(super) async fn move_streams(system: &System, servers: &[String]) -> io::Result<()> {
    editing(system, &["R2_FILE", &busy_on(&servers[0])], false, async |name| {
        move_replica(system, name, if name == "R2_FILE" { 2 } else { 1 }, &servers[0]).await
    })
    .await
}

pub(super) async fn scale_to(system: &System, stream: &str, counts: [usize; 2]) -> io::Result<()> {
    let edited = system.begin(Effect::Edited, &[stream]).await?;
    for replicas in counts {
        system.edit(stream, json!({"num_replicas": replicas})).await?;
        settled(system, stream, replicas, "").await?;
        pause(3.0).await;
    }
    system.end(edited).await
}

pub(super) async fn scale(system: &System, servers: &[String]) -> io::Result<()> {
    scale_to(system, &busy_on(&servers[0]), [3, 1]).await?;
    scale_to(system, "R3_MEMORY", [2, 3]).await?;
    scale_to(system, "KV_BUCKET", [1, 3]).await
}

pub(super) async fn add_and_delete_consumers(system: &System, servers: &[String]) -> io::Result<()> {
    let names = ["R3_FILE", "R3_MEMORY", "R2_FILE", "KV_BUCKET", &busy_on(&servers[0])];
    for stream in system.streams.iter().filter(|stream| names.contains(&&*stream.name)) {
        let ephemeral = json!({"stream_name": stream.name, "config": {"ack_policy": "explicit"}});
        system.request(&format!("CONSUMER.CREATE.{}", stream.name), ephemeral).await?;
        let durable = stream.consumer_request("new");
        system.request(&format!("CONSUMER.CREATE.{}.new", stream.name), durable).await?;
        pause(4.0).await;
        system.request(&format!("CONSUMER.DELETE.{}.new", stream.name), Value::Null).await?;
    }
    Ok(())
}

/// Changes the configuration of each server, and reloads one at a time.
async fn reload_with(system: &System, change: impl Fn(&mut Settings)) -> io::Result<()> {
    for server in &system.servers {
        system.configure(server, &change)?;
        system.signal(&server.name, "HUP").await?;
        pause(1.0).await;
    }
    Ok(())
}

pub(super) async fn reload(system: &System, _: &[String]) -> io::Result<()> {
    let limit = 10_000 + system.recorder.now() as usize;
    reload_with(system, |settings| settings.extra = format!("max_connections: {limit}")).await
}

/// Adds an account with a stream, and retires it as the manual says.
pub(super) async fn add_and_delete_account(system: &System, _: &[String]) -> io::Result<()> {
    reload_with(system, |settings| settings.has_tenant = true).await?;
    let tenant = connect(system.home()[0], "tenant", "tenant").await?;
    let create = ("$JS.API.STREAM.CREATE.OWN", r#"{"name": "OWN", "num_replicas": 3}"#);
    for (subject, body) in [create, ("OWN", "")] {
        system.retry(async |_| tenant.request(subject, body.to_owned(), TIMEOUT).await).await?;
    }
    pause(25.0).await;
    system.request("ACCOUNT.PURGE.TENANT", Value::Null).await?;
    // The reply only says that the purge has begun, and a server cannot finish it without the account.
    pause(10.0).await;
    reload_with(system, |settings| settings.has_tenant = false).await
}

pub(super) async fn step_down(system: &System, _: &[String]) -> io::Result<()> {
    system.request("META.LEADER.STEPDOWN", Value::Null).await?;
    for stream in system.streams.iter().filter(|stream| stream.replicas == 3) {
        system.request(&format!("STREAM.LEADER.STEPDOWN.{}", stream.name), Value::Null).await?;
        if stream.consumers.contains(&"all") {
            system.request(&format!("CONSUMER.LEADER.STEPDOWN.{}.all", stream.name), Value::Null).await?;
        }
    }
    Ok(())
}

/// Runs work that creates replicas under the manual's `interest` procedure.
pub(super) async fn protecting_interest(
    system: &System,
    work: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    system.edit("INTEREST", json!({"retention": "limits"})).await?;
    system.mark(Effect::Edited, &["INTEREST"]).await?;
    pause(120.0).await;
    work.await?;
    settled(system, "INTEREST", 3, "").await?;
    system.edit("INTEREST", json!({"retention": "interest"})).await
}

pub(super) async fn start_spare(system: &System) -> io::Result<()> {
    let now = system.recorder.now();
    // Only the first touch is the spare server's absence.
    system.recorder.get().touches.iter_mut().take(1).for_each(|it| it.span.1 = it.span.1.min(now));
    system.start_missing()?;
    pause(15.0).await;
    Ok(())
}

pub(super) async fn add_server(system: &System, servers: &[String]) -> io::Result<()> {
    start_spare(system).await?;
    editing(system, &["R3_FILE", "KV_BUCKET"], false, async |name| {
        move_replica(system, name, 3, &servers[0]).await
    })
    .await
}

/// Follows the manual's `remove` procedure for a running server, but moves R1 and R2 streams with the API where
/// the servers cannot evacuate.
pub(super) async fn retire_server(system: &System, servers: &[String]) -> io::Result<()> {
    let (server, can_evacuate) = (&servers[0], is_at_least(&system.version, [2, 15]));
    start_spare(system).await?;
    let work = async {
        let edited =
            system.begin(Effect::Edited, &Vec::from_iter(system.streams.iter().map(|it| &it.name))).await?;
        system.edit(&idle_on(server), json!({"placement": null})).await?;
        if can_evacuate {
            system.request("SERVER.EVACUATE", json!({"peer": server})).await?;
        }
        for (name, replicas) in system.streams.iter().map(|it| (&it.name, it.replicas)).filter(|it| it.1 < 3)
        {
            if !can_evacuate && settled(system, name, replicas, "").await?.contains(server) {
                move_replica(system, name, replicas, server).await?;
            }
            settled(system, name, replicas, server).await?;
        }
        gate::wait_for_ok(system, server).await?;
        let _turn = system.stopping.lock().await;
        let stopped = system.take_down(Effect::Stopped, servers, "TERM").await?;
        system.request("SERVER.REMOVE", json!({"peer": server})).await?;
        system.mark(Effect::Removed, servers).await?;
        let _for_good = system.begin(Effect::Absent, servers).await?;
        system.end(stopped).await?;
        if !can_evacuate {
            // The move can leave a stale voter, which the last step of `stale-voters` removes.
            scale_to(system, "R2_MEMORY", [1, 2]).await?;
        }
        system.end(edited).await
    };
    protecting_interest(system, work).await
}

pub(super) async fn upgrade(system: &System, _: &[String]) -> io::Result<()> {
    system.program.replace(crate::cluster::binary::nats_server(Some(&system.version))?);
    gate::rolling_restart(system).await
}

/// Restarts one watcher gracefully, kills the other, and then restarts both at once.
pub(super) async fn restart_watchers(system: &System, _: &[String]) -> io::Result<()> {
    let watchers = system.watchers();
    for (names, signal) in [(&watchers[..1], "TERM"), (&watchers[1..], "KILL"), (&watchers[..], "TERM")] {
        system.end(system.take_down(Effect::WatcherDown, names, signal).await?).await?;
        pause(10.0).await;
    }
    Ok(())
}

pub(super) async fn restart_forwarder(system: &System, _: &[String]) -> io::Result<()> {
    for signal in ["TERM", "KILL", "TERM"] {
        system.end(system.take_down(Effect::ForwarderDown, &[FORWARDER.to_owned()], signal).await?).await?;
        pause(5.0).await;
    }
    Ok(())
}
