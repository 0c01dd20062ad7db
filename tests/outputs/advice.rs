//! Checks that metawatch and the nats CLI accept every command that an alert suggests.

use std::collections::BTreeSet;
use std::process::Command;

use regex::Regex;

use super::program::run;
use crate::core::scenarios;
use crate::decide::advice::{self, GroupCase, PeerCase};
use crate::message::CauseKind;
use crate::support::skipped;

/// Collects the suggested commands from the scenarios' events, from the string literals in `decide/advice`,
/// and from two pieces of advice that build their arguments at run time.
fn suggested() -> BTreeSet<String> {
    let events = scenarios::all().iter().flat_map(|(_, played)| &played.events);
    let explained = events.filter_map(|it| it.event.explain.clone());
    let written =
        Regex::new(r#"["`]((?:nats|metawatch) [\w -]+)["`]|run_metawatch\(\s*"[^"]*",\s*"([^"]+)""#).unwrap();
    let mut commands: BTreeSet<String> = explained.collect();
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/decide/advice")).unwrap() {
        let file = file.unwrap().path();
        let source =
            if file.ends_with("tests.rs") { String::new() } else { std::fs::read_to_string(file).unwrap() };
        // A comment can mention a command without its arguments.
        let source: String = source.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        commands.extend(written.captures_iter(&source).map(|found| match found.get(1) {
            Some(command) => command.as_str().to_owned(),
            None => format!("metawatch {}", &found[2]),
        }));
    }
    let case = PeerCase {
        name: Some("-it's s3"),
        id: "3ahZoO2Q",
        can_agree: true,
        through: None,
        answers: false,
        off_since_start: true,
        removed: false,
        diagnosis: &[],
        losses: None,
        may_reset_consumers: true,
    };
    let advice = advice::for_peer(CauseKind::JetstreamDisabled, &case).into_iter();
    let advice = advice.chain(advice::for_group(CauseKind::TooFewMembers, &GroupCase::default()));
    commands.extend(advice.filter_map(|advice| advice.command));
    commands
}

/// Returns a local address that nothing listens on.
fn closed_port() -> String {
    format!("127.0.0.1:{}", crate::shell::demo::process::free_port().unwrap())
}

#[test]
fn suggested_metawatch_commands_parse() {
    let (commands, server) = (suggested(), closed_port());
    assert!(
        commands.contains("metawatch ok-to-stop --any") && commands.contains("metawatch explain restart")
    );
    for command in commands.iter().filter_map(|command| command.strip_prefix("metawatch ")) {
        let words: Vec<&str> = command.split(' ').collect();
        let is_offline = words[0] == "explain";
        let flags = if is_offline {
            &[][..]
        } else {
            &["--server", &server, "--prefix", "p", "--inbox-prefix", "_I"]
        };
        let output = run(&[&words, flags].concat(), "");
        let printed = output.out + &output.err;
        let has_run =
            if is_offline { output.code == Some(0) } else { printed.contains("connection refused") };
        assert!(has_run, "metawatch {command}: {printed}");
    }
}

#[test]
fn suggested_nats_commands_parse() {
    if Command::new("nats").arg("--version").output().is_err() {
        return skipped("the suggested commands, because the nats CLI is not installed");
    }
    let (commands, server, home) = (suggested(), closed_port(), tempfile::tempdir().unwrap());
    assert!(commands.iter().any(|command| command.starts_with("nats server cluster peer-remove ")));
    for command in commands.iter().filter_map(|command| command.strip_prefix("nats ")) {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("nats --server {server} {command}")]).env("XDG_CONFIG_HOME", home.path());
        let printed = String::from_utf8_lossy(&shell.output().unwrap().stderr).into_owned();
        assert!(printed.contains("no servers available"), "nats {command}: {printed}");
    }
}
