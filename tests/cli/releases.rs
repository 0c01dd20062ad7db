//! Compatibility, checked against the files in `tests/data/releases`: programs written for the last release keep
//! working, and the recordings and events of every release can be read.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;
use serde_json::Value;

use super::{CommandOutput, finish, metawatch};
use crate::support::{LAST_RELEASE, RELEASES, gunzipped, path};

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

    /// Returns the interface lines that the last release had but that are missing now. `list` names the file to
    /// read in its directory.
    pub(crate) fn missing(&self, list: &str) -> Vec<String> {
        let all = std::fs::read_to_string(path(&format!("releases/{LAST_RELEASE}/{list}"))).unwrap();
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
    gunzipped(&path(&format!("releases/{release}/pause.ndjson.gz")))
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
fn cli_stays_compatible_with_last_release() {
    let missing = surface_of_commands(Path::new(env!("CARGO_BIN_EXE_metawatch"))).missing("commands.txt");
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
#[ignore = "writes a list for a release: see tests/data/releases/README.md"]
fn write_release_snapshot_of_commands() {
    surface_of_commands(&released_program()).write("commands.txt");
}

#[test]
fn new_and_stored_events_match_released_schema() {
    let released = std::fs::read_to_string(path(&format!("releases/{LAST_RELEASE}/schema.json"))).unwrap();
    let replayed = super::run(&["replay", "-", "--format", "json", "--quiet"], &pause("7cbc2ad")).out;
    let mut all: Vec<Value> = replayed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(!all.is_empty());
    for release in &RELEASES[2..] {
        let state = std::fs::read_to_string(path(&format!("releases/{release}/run.state"))).unwrap();
        let stored: Value = serde_json::from_str(state.lines().nth(1).unwrap()).unwrap();
        all.extend(stored["waiting"].as_array().unwrap().iter().cloned());
    }
    for schema in [released, super::run(&["schema"], "").out] {
        let schema = crate::support::schema::Schema::new(&schema);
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
