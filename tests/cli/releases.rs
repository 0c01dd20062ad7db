//! Backward compatibility, checked against the files in `tests/data/releases`: programs written for an
//! earlier release keep working, and its stored files load without loss.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use metawatch::forward::answer::Answer;
use metawatch::forward::{Forward, ForwardRules, ReceiverKind, SavedForward};
use metawatch::replicated_state::ReplicatedState;
use metawatch::shell::state_file::{Persistent, StateFile, StateLocation};
use metawatch::stamp::Stamp;
use regex::Regex;
use serde_json::Value;

use super::{CommandOutput, finish, metawatch};
use crate::core::recordings::read;
use crate::support::{is_json_superset, path, pipeline};

pub(crate) const RELEASES: [&str; 19] = [
    "ae79cf5", "56180db", "7cbc2ad", "ceade69", "4849147", "61dccd4", "fa4bd9a", "294a590", "1b37eb2",
    "be830ff", "0ae168f", "7b54c78", "6403f32", "3256010", "f1c0e48", "118b6a5", "6d2288f", "cf42833",
    "4902ce3",
];

/// The public interface that other programs can depend on, as a set of text lines.
#[derive(Default)]
pub(crate) struct Surface(pub(crate) BTreeSet<String>);

impl Surface {
    /// Adds the path and type of every value in a JSON document to the interface.
    pub(crate) fn json(&mut self, at: &str, value: &Value) {
        let kind = match value {
            Value::Object(fields) => {
                let by_server = [".routes", ".reporters", ".opinions", ".named_leaders"];
                let by_server = by_server.iter().any(|map| at.ends_with(map));
                for (name, value) in fields {
                    self.json(&format!("{at}.{}", if by_server { "*" } else { name }), value);
                }
                return;
            }
            Value::Array(all) => return all.iter().for_each(|value| self.json(&format!("{at}[]"), value)),
            Value::Null => return,
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
        };
        self.0.insert(format!("{at} {kind}"));
    }

    /// Adds every metric with its type and the names of its labels.
    pub(crate) fn metrics(&mut self, at: &str, page: &str) {
        let label = Regex::new(r#"(\w+)=""#).unwrap();
        for line in page.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                self.0.insert(format!("{at} {family}"));
            } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
                self.0
                    .extend(label.captures_iter(labels).map(|label| format!("{at} {name}{{{}}}", &label[1])));
            }
        }
    }

    /// Adds every flag with its short form, environment variable, default and possible values.
    fn flags(&mut self, command: &str, help: &str) {
        let flag = Regex::new(r"^  (-\w,|   ) (--[\w-]+)").unwrap();
        let detail = Regex::new(r"^ +(?:\[(env: \w+|default: \S+)\]$|- ([\w-]+):)").unwrap();
        let mut at = command.to_owned();
        for line in help.lines() {
            if let Some(flag) = flag.captures(line) {
                at = format!("{command} {}", &flag[2]);
                self.0.extend([at.clone(), format!("{at} {}", &flag[1][..2]).trim_end().to_owned()]);
            } else if let Some(detail) = detail.captures(line) {
                self.0.insert(format!("{at} {}", detail.get(1).or(detail.get(2)).unwrap().as_str()));
            }
        }
    }

    /// Returns the interface lines that an earlier release had but that are missing now. `list` names the
    /// file to read in each release's directory.
    pub(crate) fn missing(&self, list: &str) -> Vec<String> {
        let text = |release| std::fs::read_to_string(path(&format!("releases/{release}/{list}"))).unwrap();
        let all = RELEASES.map(text).concat();
        all.lines()
            .filter(|line| !line.starts_with('#') && !self.0.contains(*line))
            .map(str::to_owned)
            .collect()
    }

    /// Writes the interface lines to a file named `list`, in the directory of the release given by
    /// `$RELEASE`.
    pub(crate) fn write(&self, list: &str) {
        let release = std::env::var("RELEASE").expect("RELEASE names a directory in tests/data/releases");
        let text: String = self.0.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(path(&format!("releases/{release}/{list}")), text).unwrap();
    }
}

pub(crate) fn released_program() -> PathBuf {
    std::env::var_os("METAWATCH_OLD").expect("METAWATCH_OLD names the program of a release").into()
}

/// Returns the recording that an earlier metawatch release made while a follower was paused for 15 s.
fn pause(release: &str) -> String {
    String::from_utf8(read(&path(&format!("releases/{release}/pause.ndjson.gz")))).unwrap()
}

fn surface_of_commands(program: &Path) -> Surface {
    let run = |arguments: &[&str], input: &str| -> CommandOutput {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().env("XDG_CONFIG_HOME", "/nowhere").env("COLUMNS", "100");
        finish(command, input)
    };
    let mut surface = Surface::default();
    let help = run(&["--help"], "").out;
    let commands = help.split_once("Commands:\n").unwrap().1.split_once("\n\n").unwrap().0;
    for command in Regex::new(r"(?m)^  ([\w-]+)").unwrap().captures_iter(commands) {
        surface.flags(&command[1], &run(&[&command[1], "--help"], "").out);
        let wrong = run(&[&command[1], "--no-such-flag"], "").code.unwrap();
        surface.0.insert(format!("{} exits {wrong} on wrong usage", &command[1]));
    }
    let inputs = [
        ("health", super::lines(&super::healthy())),
        ("a fault", pause("ae79cf5")),
        ("nothing", String::new()),
    ];
    let label = Regex::new(r"(\S+)=").unwrap();
    for (name, input) in &inputs {
        for command in [&["check", "--from", "-"][..], &["view", "--from", "-"], &["replay", "-"]] {
            let output = run(&[command, &["--format", "json"]].concat(), input);
            surface.0.insert(format!("{} exits {} on {name}", command[0], output.code.unwrap()));
            for document in serde_json::Deserializer::from_str(&output.out).into_iter() {
                surface.json(&format!("{} ", command[0]), &document.unwrap());
            }
        }
        surface.metrics("check", &run(&["check", "--from", "-", "--format", "prometheus"], input).out);
        let nagios = run(&["check", "--from", "-"], input).out;
        let data = nagios.lines().next().and_then(|line| line.split_once('|')).unwrap_or_default().1;
        surface.0.extend(label.captures_iter(data).map(|label| format!("check nagios {}", &label[1])));
    }
    surface
}

#[test]
fn cli_stays_compatible_with_earlier_releases() {
    let missing = surface_of_commands(Path::new(env!("CARGO_BIN_EXE_metawatch"))).missing("commands.txt");
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
#[ignore = "writes a list for a release: see tests/data/releases/README.md"]
fn write_release_snapshot_of_commands() {
    surface_of_commands(&released_program()).write("commands.txt");
}

#[test]
fn events_match_all_released_schemas() {
    let released = [
        "7cbc2ad", "ceade69", "4849147", "61dccd4", "fa4bd9a", "294a590", "1b37eb2", "be830ff", "0ae168f",
        "7b54c78", "6403f32", "3256010", "f1c0e48", "118b6a5", "6d2288f", "cf42833", "4902ce3",
    ]
    .map(|release| std::fs::read_to_string(path(&format!("releases/{release}/schema.json"))).unwrap());
    let replayed = super::run(&["replay", "-", "--format", "json", "--quiet"], &pause("7cbc2ad")).out;
    let mut all: Vec<Value> = replayed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(!all.is_empty());
    for release in [
        "7cbc2ad", "ceade69", "4849147", "61dccd4", "fa4bd9a", "294a590", "1b37eb2", "be830ff", "0ae168f",
        "7b54c78", "6403f32", "3256010", "f1c0e48", "118b6a5", "6d2288f", "cf42833", "4902ce3",
    ] {
        let (_, stored) = open::<ReplicatedState>(&format!("releases/{release}/run.state"));
        all.extend(stored["waiting"].as_array().unwrap().iter().cloned());
    }
    for schema in released.into_iter().chain([super::run(&["schema"], "").out]) {
        let schema = crate::core::contract::Schema::new(&schema);
        all.iter().for_each(|message| assert_eq!(schema.violation(&message["event"]), None));
    }
}

/// Recordings from earlier releases must still replay. Each has a 15-second pause of a follower, which is
/// critical by default but not with `--lost-contact 1m`.
#[test]
fn released_recordings_replay() {
    for input in RELEASES.map(pause) {
        let fires = |flags: &[&str], variables: &[(&str, &str)]| {
            let mut command = metawatch(&[&["replay", "-", "--format", "json", "--quiet"], flags].concat());
            command.envs(variables.iter().copied());
            let output = finish(command, &input);
            assert_eq!((output.code, output.err.as_str()), (Some(0), ""));
            output.out.contains(r#""severity":"critical""#)
        };
        assert!(fires(&[], &[]));
        assert!(!fires(&["--lost-contact", "1m"], &[]));
        assert!(!fires(&[], &[("METAWATCH_LOST_CONTACT", "1m")]));
        assert!(fires(&["--lost-contact", "1m", "--lost-contact-silent", "4s"], &[]));
    }
}

/// Opens a copy of a state file, and returns both the parsed state and the raw JSON.
fn open<T: Persistent>(file: &str) -> (T, Value) {
    let (dir, text) = (tempfile::tempdir().unwrap(), std::fs::read_to_string(path(file)).unwrap());
    let copy = dir.path().join("state");
    std::fs::write(&copy, &text).unwrap();
    let (_, state) = StateFile::open(&StateLocation::In(copy)).unwrap().unwrap();
    (state.expect("it is not set aside"), serde_json::from_str(text.lines().nth(1).unwrap()).unwrap())
}

fn a_minute_after(wall_ns: &Value) -> Stamp {
    Stamp::new(0, wall_ns.as_i64().unwrap()).plus(Duration::from_secs(60))
}

#[test]
fn released_watcher_state_loads() {
    for release in RELEASES {
        let (state, stored) = open::<ReplicatedState>(&format!("releases/{release}/run.state"));
        let mut pipeline = pipeline(Duration::from_secs(1));
        let (waiting, rejected) = pipeline.adopt(state, a_minute_after(&stored["alerts"][0]["told_ns"]));
        assert!(!waiting.is_empty() && rejected == 0, "{release}");
        let again = serde_json::to_value(pipeline.replicated_state(waiting.iter())).unwrap();
        for part in ["alerts", "waiting", "system"] {
            assert!(
                is_json_superset(&again[part], &stored[part]),
                "{release}:\n{}\n{}",
                again[part],
                stored[part]
            );
        }
    }
}

#[test]
fn released_forwarder_state_loads() {
    // The first release has no `forward`.
    for release in &RELEASES[1..] {
        let (saved, stored) = open::<SavedForward>(&format!("releases/{release}/forward.state"));
        let now = a_minute_after(&stored["standing"][0]["since_ns"]);
        let (name, queue): (String, Vec<Value>) =
            serde_json::from_value(stored["waiting"][0].clone()).unwrap();
        let rules = ForwardRules { keep: Duration::from_secs(3_600), only_firing: false };
        let mut forward = Forward::new(vec![(ReceiverKind::Webhook, name)], rules, now);
        forward.restore(saved, now);
        assert_eq!(forward.waiting(), queue.len());
        let again = serde_json::to_value(forward.save()).unwrap();
        assert!(is_json_superset(&again["standing"], &stored["standing"]), "{again}\n{stored}");
        assert!(is_json_superset(&again["waiting"][0][1], &stored["waiting"][0][1]), "{again}\n{stored}");
        // Deliver a queued notification with `wake`, `next` and `done`, because programs written for earlier
        // releases still call these methods.
        forward.wake(now);
        let post = forward.next(now).unwrap();
        assert!(queue.iter().any(|event| event["body"] == *post.body), "{post:?}");
        forward.done(post.receiver, &Answer::Status { code: 200, retry_after: None }, now);
        assert_eq!(forward.waiting(), queue.len() - 1);
    }
}
