//! Runs the tests of `republish.py`, which need the same client library as the Python pager.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use regex::Regex;

use super::pagers;
use crate::cluster::binary::nats_server;
use crate::cluster::tested_version;
use crate::support::skipped;

#[test]
fn republish_script_recovers_a_stream_a_queue_and_a_bucket() {
    run("republishing.py");
}

#[test]
fn republish_script_reports_gaps_repeats_and_reordering() {
    run("republishing_doubts.py");
}

#[test]
fn republish_script_reads_stores_and_backups() {
    run("republishing_stores.py");
}

/// In the joined file, a later module's name would silently replace an earlier one's.
#[test]
fn republish_modules_define_each_name_once() {
    let definition = Regex::new(r"(?m)^(?:(?:async def|def|class|type) (\w+)|(\w+)(?::.*)? = )").unwrap();
    let (script, mut names) = (shipped_script(), BTreeSet::new());
    for found in definition.captures_iter(&script) {
        let (_, [name]) = found.extract();
        assert!(names.insert(name), "{name} is defined twice");
    }
    assert!(names.contains("main") && names.contains("TIMEOUT"), "{names:?}");
}

fn shipped_script() -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_metawatch")).args(["example", "republish.py"]).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

fn run(recipe: &str) {
    let Some(mut python) = pagers::recipe(recipe) else {
        return skipped("republish.py, because nats-py or the nats CLI is missing");
    };
    let server = nats_server(tested_version().as_deref()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("republish.py");
    fs::write(&script, shipped_script()).unwrap();
    python.arg(server).env("REPUBLISH_SCRIPT", script).env("PYTHONDONTWRITEBYTECODE", "1");
    let output = python.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
