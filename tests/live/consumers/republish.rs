//! Runs the test of `republish.py`, which needs the same client library as the Python pager.

use super::pagers;
use crate::cluster::binary::nats_server;
use crate::cluster::tested_version;
use crate::support::skipped;

#[test]
fn republish_script_recovers_a_stream_a_queue_and_a_bucket() {
    let Some(mut python) = pagers::recipe("republishing.py") else {
        return skipped("republish.py, because nats-py or the nats CLI is missing");
    };
    let server = nats_server(tested_version().as_deref()).unwrap();
    let output = python.arg(server).env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
