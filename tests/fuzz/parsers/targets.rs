//! One fuzz target for each of metawatch's parsers. None of them opens a connection.

use super::samples::{self, SECOND};
use super::{Target, assets};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::base::subject::{is_subject, subject_token};
use crate::base::text::printable;
use crate::input::recording::{RecordingClock, items};
use crate::message::incidents::Incidents;
use crate::observe::view::HistoryTimes;
use crate::observe::wire::health::{decode_healthz, decode_raftz};
use crate::observe::wire::{self, Reject, decode_jsz};
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::{CheckReport, Report, nagios, prometheus};
use crate::publish::replicated_state::ReplicatedState;
use crate::shell::commands::CommandLine;
use crate::shell::files::offline;
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::nats::service::fuzz as requests;
use crate::support::pipeline;
use crate::watcher::election::PeerMessage;

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target { name: "jsz", samples: samples::jsz, run: jsz },
    Target {
        name: "replies",
        samples: || [samples::statsz(), samples::advisories(), samples::follow_up_replies()].concat(),
        run: |_, input| is_read(wire::decode_statsz(input)) | advisory(input) | follow_up_reply(input),
    },
    Target { name: "inventory", samples: assets::replies, run: assets::reply },
    Target { name: "contexts", samples: samples::contexts, run: context },
    Target { name: "recordings", samples: samples::recordings, run: file },
    Target { name: "files", samples: samples::operator_files, run: file },
    Target { name: "pasted", samples: samples::pasted, run: file },
    Target { name: "states", samples: samples::states, run: state },
    Target { name: "aux_states", samples: assets::documents, run: assets::document },
    Target { name: "peers", samples: samples::peer_messages, run: peer_messages },
    Target { name: "events", samples: samples::events, run: event },
    Target { name: "requests", samples: requests::samples, run: requests::run },
    Target { name: "words", samples: || WORDS.map(Into::into).into(), run: word },
    Target { name: "flags", samples: || FLAGS.map(Into::into).into(), run: flags },
];

const WORDS: [&str; 6] = [
    "2026-11-22T20:43:42.300123456+01:00",
    "2026-11-22T20:43:42Z",
    "2.12.8-RC.1",
    "k2My6qdB",
    "nats://user:pass%2Cword@one.test:4222,tls://[::1]:4223, two.test",
    "wss://token@one.test/nats",
];
const FLAGS: [&str; 3] = [
    "run --interval 1s --checks default,META_003 --prefix ops.watch --system eu --remind 1h30m",
    "check --format json --group hub --lost-contact 15s --timeout 2.5s",
    "listen --count 3",
];

#[track_caller]
pub(super) fn check_message(text: &str) {
    assert!(text.len() <= 2_000 && !text.contains(char::is_control), "{text:?}");
}

fn is_read<T>(decoded: Result<T, Reject>) -> bool {
    decoded.inspect_err(|reject| check_message(&reject.detail)).is_ok()
}

/// Checks that the strict and the lenient JSZ decoder agree.
fn jsz(_: &[u8], input: &[u8]) -> bool {
    let decoded = decode_jsz(input);
    if let (Ok(strict), Some(rest)) = (&decoded, input.strip_prefix(b"{"))
        && strict.flaws.is_empty()
    {
        // A field of the wrong type forces the fallback to the lenient decoder.
        let lenient = decode_jsz(&[br#"{"error":7,"#, rest].concat()).expect("one bad field");
        assert_eq!((&lenient.server, &lenient.jetstream), (&strict.server, &strict.jetstream));
    }
    decoded.iter().flat_map(|reply| &reply.flaws).for_each(|flaw| check_message(flaw));
    is_read(decoded)
}

fn advisory(input: &[u8]) -> bool {
    let subjects =
        [wire::ELECTIONS, "$JS.EVENT.ADVISORY.SERVER.REMOVED", "$JS.EVENT.ADVISORY.SERVER.OUT_OF_STORAGE"];
    let read = subjects.map(|subject| wire::decode_advisory(subject, input).is_some_and(is_read));
    wire::decode_event("$SYS.SERVER.N1.SHUTDOWN", input).is_some_and(is_read) || read.contains(&true)
}

fn follow_up_reply(input: &[u8]) -> bool {
    is_read(decode_healthz(input)) | is_read(decode_raftz(input))
}

/// Checks that a context file yields a configuration or a one-line error, which never contains a secret from
/// the environment.
fn context(_: &[u8], input: &[u8]) -> bool {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, input).expect("a file");
    let flags = ConnectFlags { context: Some(file.path().display().to_string()), ..ConnectFlags::default() };
    let secret = file.path().file_name().expect("a name").to_string_lossy().chars().rev().collect::<String>();
    let config = ConnectConfig::resolve(&flags, &Env::new([("HOME", "/nowhere"), ("SECRET", &secret)]));
    let error = config.as_ref().err().map(ToString::to_string).unwrap_or_default();
    assert!(!error.contains(char::is_control) && !error.contains(&secret), "{error:?}");
    config.is_ok()
}

/// Processes the input as `check --from` would, and checks that the warnings about it are few and short.
fn file(_: &[u8], input: &[u8]) -> bool {
    assert!(items(input, 1).count() <= input.len());
    let (file, mut complaints) = (tempfile::NamedTempFile::new().expect("a file"), Vec::new());
    std::fs::write(&file, input).expect("a file");
    let seen = offline::read(file.path(), samples::settings(), &mut |text| complaints.push(text.to_owned()));
    complaints.extend(seen.as_ref().err().map(ToString::to_string));
    assert!(complaints.len() <= 50);
    complaints.iter().for_each(|complaint| check_message(complaint));
    let Ok(seen) = seen else { return false };
    let report = CheckReport::full(&Assessment::new(&seen.step, &seen.alerts), seen.epochs.into());
    let report = Report { check: &report, assets: AssetOverview::NONE };
    nagios::render(report).lines().for_each(|line| assert!(!line.contains(char::is_control), "{line:?}"));
    assert!(prometheus::render(report).ends_with('\n'));
    true
}

/// Checks that a watcher keeps working from any replicated state that it can parse, and can read back what it
/// then saves.
fn state(_: &[u8], input: &[u8]) -> bool {
    let Ok(state) = serde_json::from_slice::<ReplicatedState>(input) else { return false };
    let (mut pipeline, mut clock) = (pipeline(SECOND), RecordingClock::default());
    let now = Stamp::new(0, samples::epochs().find_map(|epoch| epoch.opened_ns()).expect("a time"));
    if let Some(history) = state.history.clone() {
        pipeline.inherit(history, HistoryTimes { received: now, confirmed: now, now });
    }
    let (waiting, _) = pipeline.adopt(state.clone(), now);
    for (number, epoch) in (1..3).zip(samples::epochs()) {
        let gathered = epoch.play(&mut clock, now, |opened| pipeline.plan(number, opened, SECOND));
        pipeline.step(&gathered);
    }
    pipeline.merge(state, now);
    let saved = serde_json::to_vec(&pipeline.replicated_state(waiting.iter())).expect("JSON");
    serde_json::from_slice::<ReplicatedState>(&saved).expect("its own state");
    true
}

fn peer_messages(_: &[u8], input: &[u8]) -> bool {
    let (mut watcher, mut now) = (samples::watcher("b"), Stamp::new(0, 0).plus(SECOND * 10));
    let lines = input.split(|byte| *byte == b'\n');
    let messages: Vec<_> = lines.map(serde_json::from_slice::<PeerMessage>).collect();
    for message in messages.iter().flatten() {
        now = now.plus(SECOND / 10);
        watcher.receive(message.clone(), now);
        watcher.tick(true, now);
        watcher.due_message(now);
    }
    watcher.tick(true, watcher.next_tick(now).plus(SECOND * 60));
    messages.iter().all(Result::is_ok) && watcher.refused == 0
}

fn event(sample: &[u8], input: &[u8]) -> bool {
    let mut incidents = Incidents::default();
    let read = [sample, input, sample].map(|payload| {
        serde_json::from_slice(payload).map(|event| incidents.event(&event, SECOND)).is_ok()
            | serde_json::from_slice(payload).map(|heartbeat| incidents.heartbeat(&heartbeat, SECOND)).is_ok()
    });
    incidents.quiet(incidents.quiet_at().unwrap_or_default());
    read[1]
}

/// Fuzzes the parsers for timestamps, versions, names and server lists.
fn word(_: &[u8], input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    check_message(&Name::new(&text).to_string());
    assert!(!printable(&text).contains(char::is_control));
    let token = subject_token(&text);
    assert!(is_subject(&token) && !token.contains('.'), "{token:?}");
    let time = parse_wall_ns(&text).map(|wall_ns| Stamp::new(0, wall_ns).to_string());
    let flags = ConnectFlags { server: Some((&*text).into()), no_context: true, ..ConnectFlags::default() };
    let servers = ConnectConfig::resolve(&flags, &Env::new::<&str, &str>([]));
    time.is_some() | wire::version(&text).is_some() | PeerId::parse(&text).is_some() | servers.is_ok()
}

fn flags(_: &[u8], input: &[u8]) -> bool {
    let text = format!("metawatch {}", String::from_utf8_lossy(input));
    CommandLine::read(&text.split(' ').map(Into::into).collect::<Vec<_>>()).is_ok()
}
