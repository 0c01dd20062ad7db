//! Seed inputs for fuzzing: real output from `tests/data`, and the states and messages that metawatch derives
//! from it.

use std::io::{Read, Write};
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::input::recording::{Item, Player, RecordedEpoch, items};
use crate::pipeline::{Settings, Step};
use crate::publish::replicated_state::ReplicatedState;
use crate::support::{files, path, pipeline};
use crate::watcher::election::{Election, WatcherIdentity};

type Samples = Vec<Vec<u8>>;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The epochs of four recorded server failures, one JSON line each.
pub(super) static LINES: LazyLock<Samples> = LazyLock::new(|| {
    let mut text = String::new();
    for name in [
        "recordings/R_crash_leader-2.15.1",
        "recordings/S_full-2.10.25",
        "recordings/S_removed-2.15.1",
        "cases/13-jetstream-off-on-purpose",
    ] {
        let packed = read(&format!("{name}.ndjson.gz"));
        flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut text).expect("a recording");
    }
    text.lines().map(Into::into).collect()
});

pub(super) fn read(below: &str) -> Vec<u8> {
    std::fs::read(path(below)).expect("a sample")
}

pub(super) fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("JSON")
}

pub(super) fn settings() -> Settings {
    pipeline(SECOND).settings().clone()
}

pub(super) fn epochs() -> impl Iterator<Item = Box<RecordedEpoch<'static>>> {
    let items = LINES.iter().flat_map(|line| items(line, 1));
    items.filter_map(|item| if let Ok(Item::Epoch(epoch)) = item { Some(epoch) } else { None })
}

pub(super) fn jsz() -> Samples {
    epochs().flat_map(|epoch| epoch.replies).map(|reply| reply.get().into()).collect()
}

pub(super) fn statsz() -> Samples {
    epochs().filter_map(|epoch| epoch.statsz).flatten().map(|reply| reply.get().into()).collect()
}

pub(super) fn advisories() -> Samples {
    epochs().flat_map(|epoch| epoch.events).map(|event| event.payload.get().into()).collect()
}

pub(super) fn follow_up_replies() -> Samples {
    let mut archive =
        zip::ZipArchive::new(std::io::Cursor::new(read("files/audit.zip"))).expect("an archive");
    let unpack = |dir| {
        let file = archive.by_name(&format!("capture/{dir}/0001.json")).expect("a file");
        json(&serde_json::from_reader::<_, serde_json::Value>(file).expect("JSON"))
    };
    let (leader, follower) =
        ("accounts/SYS/servers/mq__mq-1/account_raftz", "accounts/SYS/servers/mq__mq-0/account_raftz");
    ["clusters/mq/mq-0/health", leader, follower].map(unpack).into()
}

pub(super) fn recordings() -> Samples {
    LINES.chunks(6).map(|lines| lines.join(&b'\n')).collect()
}

/// Returns context files of the nats CLI, one for each kind of authentication.
pub(super) fn contexts() -> Samples {
    let texts = [
        r#"{"description":"prod","url":"nats://a.test:4222,tls://b.test","user":"sys","password":"env://SECRET","tls_first":true,"inbox_prefix":"_M","socks_proxy":""}"#,
        r#"{"url":"wss://u:p%2C@a.test/nats","token":"data:;base64,dG9rZW4=","nsc":"","jetstream_domain":null}"#,
        r#"{"url":"a.test","creds":"~/sys.creds","ca":"$HOME/ca.pem","cert":"${HOME}/c.pem","key":"file://k.pem"}"#,
        r#"{"url":"[::1]:4222","user_jwt":"data:,a.b%2Ec","user_seed":"env://SECRET","nkey":""}"#,
    ];
    let utf16 = format!("\u{feff}{}", texts[0]).encode_utf16().flat_map(u16::to_le_bytes).collect();
    texts.map(Into::into).into_iter().chain([utf16]).collect()
}

pub(super) fn operator_files() -> Samples {
    let (cli, curl) = (read("files/cli.json"), read("files/curl.json"));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&cli).expect("gzip");
    let utf16 = format!("\u{feff}{}", String::from_utf8_lossy(&curl))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    vec![cli, curl, utf16, gzip.finish().expect("gzip"), read("files/audit.zip")]
}

pub(super) fn pasted() -> Samples {
    files("files/pasted", "").into_iter().map(|file| std::fs::read(file).expect("a sample")).collect()
}

/// Replays the recordings, and returns each step that produced events, together with the replicated state
/// after that step.
fn eventful() -> impl Iterator<Item = (Step, ReplicatedState)> {
    let mut player = Player::new(crate::pipeline::Pipeline::new(settings()), 0);
    epochs().filter_map(move |epoch| {
        let step = Some(player.play(&epoch)).filter(|step| !step.events.is_empty())?;
        let mut state = player.pipeline.replicated_state(step.events.iter());
        state.history = Some(player.pipeline.saved_history(step.view.epoch.closed));
        Some((step, state))
    })
}

pub(super) fn states() -> Samples {
    eventful().map(|(_, state)| json(&state)).collect()
}

pub(super) fn events() -> Samples {
    let events = files("events", ".json").into_iter().map(|file| std::fs::read(file).expect("an event"));
    events.chain(eventful().map(|(step, _)| json(&step.heartbeat))).collect()
}

pub(super) fn watcher(instance: &str) -> Election {
    let me = WatcherIdentity::new(instance.to_owned(), "watcher".to_owned(), 0);
    Election::new(me, SECOND, ReplicatedState::default(), Stamp::new(0, 0))
}

/// Returns short sequences of the messages that two watchers exchange during an election and state
/// replication.
pub(super) fn peer_messages() -> Samples {
    let (mut watchers, mut lines, mut states) =
        ([watcher("a"), watcher("b")], Vec::new(), eventful().take(3));
    for turn in 0..200_u32 {
        let (now, sender) = (Stamp::new(0, 0).plus(SECOND * turn / 20), &mut watchers[turn as usize % 2]);
        sender.tick(true, now);
        if turn > 100
            && sender.is_active(now)
            && let Some((_, state)) = states.next()
        {
            sender.keep(state, now);
        }
        let due = sender.due_message(now);
        for message in
            due.into_iter().chain(sender.state_messages(now, 4_096).and_then(Result::ok).unwrap_or_default())
        {
            lines.push(json(&message));
            for watcher in &mut watchers {
                watcher.receive(message.clone(), now);
            }
        }
    }
    assert!(states.next().is_none(), "no watcher became active");
    lines.windows(4).map(|lines| lines.join(&b'\n')).collect()
}
