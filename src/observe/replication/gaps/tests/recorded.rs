//! Tests gap detection on counts recorded from real servers; see `tests/data/counts/README.md`.

use std::fs::File;
use std::io::{BufRead, BufReader};

use flate2::read::GzDecoder;
use serde_json::{Value, json};

use crate::base::stamp::parse_wall_ns;
use crate::decide::requests::Request;
use crate::decide::stop_gate::fixture::{answer, gather};
use crate::decide::stop_gate::{Safety, StopRequest};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::support::{one_in, path};

fn recordings(name: &str) -> impl Iterator<Item = Value> {
    let file = File::open(path(&format!("counts/{name}.ndjson.gz"))).unwrap();
    BufReader::new(GzDecoder::new(file)).lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap())
}

/// Makes the fake cluster report the counts of one recorded snapshot or sample.
fn report(cluster: &mut FakeCluster, stream: &Value, list: &Value) {
    let name = stream["stream"].as_str().unwrap();
    let replicas = list["replicas"].as_object().unwrap();
    cluster.changes.clear();
    cluster.change_all(name, "/config", stream["config"].clone());
    for (server, state) in (1..).zip(replicas.values()) {
        let first_ns = state["first_ts"].as_str().and_then(parse_wall_ns).unwrap_or(0).max(0);
        let age = list["time"].as_f64().unwrap() - first_ns as f64 / 1e9;
        cluster.change(server, name, "/state", state.clone());
        cluster.change(server, name, "/state/first_ts", cluster.ago(age as u64));
    }
    // Gap detection doesn't depend on which server leads a consumer, so s1 leads them all.
    let consumers = list["consumers"].as_object().unwrap().iter().map(|(name, it)| {
        json!({"name": name, "cluster": {"leader": "s1"}, 
            "config": {"filter_subjects": it["filters"], "durable_name": (it["durable"] == true).then_some(name)},
            "num_pending": it["num_pending"], "num_ack_pending": it["num_ack_pending"]})
    });
    cluster.change(1, name, "/consumer_detail", consumers.collect::<Value>());
}

/// Runs `ok-to-stop --any` on a recording. The samples are repeated if it needs more than were recorded.
fn ask(stream: &Value, accepts_difference: bool) -> Safety {
    let mut cluster = FakeCluster::new(3, &[(stream["stream"].as_str().unwrap(), &[1, 2, 3])]);
    let (snapshots, samples) = stream["lists"].as_array().unwrap().split_at(2);
    let mut lists = snapshots.iter().chain(samples.iter().cycle());
    let accepted = accepts_difference.then(|| format!("APP/{}", stream["stream"].as_str().unwrap()));
    let stop =
        StopRequest { any: true, accept_difference: Vec::from_iter(accepted), ..StopRequest::default() };
    let evidence = gather(&mut cluster, &stop, |cluster, request| {
        if matches!(request, Request::Lists(..) | Request::Sample(..)) {
            report(cluster, stream, lists.next().unwrap());
        }
        answer(cluster, request);
    });
    evidence.decision(&stop).safety()
}

/// A replica that is missing needed messages makes `ok-to-stop` fail, even if the difference is accepted.
#[test]
fn real_gaps_block_stop_in_recorded_counts() {
    for stream in one_in(3, recordings("holes")) {
        if stream["situation"] == "hole-on-the-consumers-leader" {
            assert_eq!(ask(&stream, false), Safety::Unknown);
        } else {
            assert_eq!([ask(&stream, false), ask(&stream, true)], [Safety::Unsafe; 2], "{stream}");
        }
    }
}

/// The recordings lack the consumers' positions, so they can't show that the leftovers of a queue are unneeded.
#[test]
fn leftovers_are_never_gaps_in_recorded_counts() {
    for stream in one_in(40, recordings("leftovers")) {
        let is_queue = stream["config"]["retention"] != "limits";
        assert_eq!(ask(&stream, is_queue), Safety::Safe, "{stream}");
    }
}
