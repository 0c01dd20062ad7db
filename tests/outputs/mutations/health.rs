//! An independent oracle for whether one epoch's replies prove that all peers are healthy.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::base::name::PeerId;
use crate::core::recordings::Line;

/// The maximum age of the leader's last contact with a healthy peer.
const FRESH_NS: i64 = 10_000_000_000;

fn replies(line: &Line) -> Vec<Value> {
    line.replies.iter().filter_map(|reply| serde_json::from_slice(reply).ok()).collect()
}

fn id_of(reply: &Value) -> Option<String> {
    Some(PeerId::of_server(reply["server"]["name"].as_str()?).to_string())
}

fn rows(reply: &Value) -> impl Iterator<Item = &Value> {
    reply["data"]["meta_cluster"]["replicas"].as_array().into_iter().flatten()
}

/// Returns the IDs of all servers that were ever listed as a peer or responded as one.
pub(super) fn all_peers(lines: &[Line]) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for reply in lines.iter().flat_map(replies) {
        if reply["data"]["meta_cluster"].is_object() {
            ids.extend(id_of(&reply));
        }
        ids.extend(rows(&reply).filter_map(|row| row["peer"].as_str().map(str::to_owned)));
    }
    ids
}

/// Whether the replies show that all these peers are healthy. Each must respond with JetStream enabled. It
/// must also be a leader with a complete peer list, or appear in such a list as online with a recent contact.
pub(super) fn proves_health(line: &Line, all_peers: &BTreeSet<String>) -> bool {
    let replies = replies(line);
    let responding: BTreeSet<String> =
        replies.iter().filter(|reply| reply["data"]["meta_cluster"].is_object()).filter_map(id_of).collect();
    let leads = |reply: &&Value| reply["data"]["meta_cluster"]["leader"] == reply["server"]["name"];
    let mut healthy: BTreeSet<String> = BTreeSet::new();
    for leader in replies.iter().filter(leads) {
        let complete = leader["data"]["meta_cluster"]["cluster_size"] == rows(leader).count() + 1;
        let fresh = |row: &&Value| {
            let contact = row["active"].as_i64().unwrap_or(0);
            row["offline"] != true && (row["current"] == true || (contact > 0 && contact <= FRESH_NS))
        };
        if complete {
            healthy.extend(id_of(leader));
            healthy
                .extend(rows(leader).filter(fresh).filter_map(|row| row["peer"].as_str().map(str::to_owned)));
        }
    }
    all_peers.iter().all(|id| healthy.contains(id) && responding.contains(id))
}
