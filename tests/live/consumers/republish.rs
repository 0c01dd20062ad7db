//! Runs the tests of `republish.py`, which need the same client library as the Python pager.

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

fn run(recipe: &str) {
    let Some(mut python) = pagers::recipe(recipe) else {
        return skipped("republish.py, because nats-py or the nats CLI is missing");
    };
    let server = nats_server(tested_version().as_deref()).unwrap();
    let output = python.arg(server).env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
