//! Reads what operators paste into tickets and chats: the output of `nats server report jetstream`, and
//! excerpts of `/jsz`. Each table or excerpt is converted to a `/jsz` response and evaluated like a saved one.

mod cells;
mod excerpt;
mod report;
mod table;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::base::name::Name;
use crate::observe::view::RemarkKind;
use crate::shell::failure::{Failure, FailureKind};
use crate::tools::recording::items;
use crate::tools::recording::items::{InvalidItem, item_of};

/// Longer input is read only as JSON. The report of 100 servers has about 35 KiB.
pub(super) const BYTES_MAX: usize = 250 << 10;

/// The content of a paste.
#[derive(Default)]
pub(super) struct Paste {
    /// One `/jsz` response for each table or excerpt that is evaluated.
    pub(super) responses: Vec<Box<RawValue>>,
    pub(super) remarks: Vec<(RemarkKind, String)>,
}

/// One server's view of its meta group, from a table or an excerpt.
struct Snapshot {
    line: usize,
    /// The line of the last summary table before it. Snapshots after different summaries are from different runs.
    summary_line: Option<usize>,
    domain: String,
    meta_cluster: Value,
}

/// Why a paste cannot be evaluated.
struct Unusable {
    /// Follows the name of the file.
    reason: String,
    hint: &'static str,
}

/// Returns `None` if the text is not a paste, and should be read as JSON.
pub(super) fn read(bytes: &[u8], name: &str) -> Result<Option<Paste>, Failure> {
    let text = cells::plain_text(&String::from_utf8_lossy(bytes));
    if !text.lines().any(table::is_title) && has_complete_responses(bytes, &text) {
        return Ok(None);
    }
    parse(&text).map_err(|Unusable { reason, hint }| {
        Failure::new(FailureKind::Input, format!("{name} {reason}"), hint)
    })
}

/// Replies count even if they are damaged, so that a truncated recording is not mistaken for an excerpt.
fn has_complete_responses(bytes: &[u8], text: &str) -> bool {
    let mut values = items(bytes, 1);
    ["\"server\":", "\"replies\":"].iter().any(|key| text.contains(key))
        || std::iter::from_fn(|| values.next_value(true))
            .flatten()
            .any(|(line, value)| !matches!(item_of(value, line), Err(InvalidItem::Other(_))))
}

fn parse(text: &str) -> Result<Option<Paste>, Unusable> {
    let report::Reports { mut snapshots, mut remarks, other_table } = report::parse(text)?;
    // Other JSON, such as the output of `nats server list --json`, has a `cluster_size` too.
    if snapshots.is_empty() || text.contains(excerpt::KEY) {
        snapshots.extend(excerpt::parse(text)?);
    }
    if snapshots.is_empty() {
        let Some(title) = other_table else { return Ok(None) };
        let reason = format!("contains the table \"{title}\", which doesn't describe the meta group");
        return Err(Unusable { reason, hint: report::RUN_REPORT });
    }
    snapshots.sort_by_key(|snapshot| snapshot.line);
    let latest = latest_of_each_group(snapshots, &mut remarks);
    Ok(Some(Paste { responses: latest.iter().filter_map(Snapshot::as_jsz).collect(), remarks }))
}

/// A paste has no timestamps, so the order of the text is taken as the order in time.
fn latest_of_each_group(snapshots: Vec<Snapshot>, remarks: &mut Vec<(RemarkKind, String)>) -> Vec<Snapshot> {
    let mut latest: Vec<Snapshot> = Vec::new();
    let mut has_dropped = false;
    for snapshot in snapshots.into_iter().rev() {
        let Some(later) = latest.iter().find(|later| later.replaces(&snapshot)) else {
            latest.push(snapshot);
            continue;
        };
        has_dropped = true;
        // One run of the CLI prints a table for each server that claims to lead.
        if !snapshot.leader().is_some_and(|leader| later.is_led_by(leader))
            && later.summary_line == snapshot.summary_line
        {
            let [earlier, later] = [&snapshot, later].map(|one| Name::new(one.leader().unwrap_or_default()));
            let warning = format!(
                "the input shows both {earlier} and {later} as leader, either because of an election or because \
                 both claim to lead; only the view of {later} was evaluated"
            );
            remarks.push((RemarkKind::Warning, warning));
        }
    }
    if has_dropped {
        let caveat =
            "the input shows a meta group more than once, and only the last occurrence was evaluated";
        remarks.push((RemarkKind::Caveat, caveat.to_owned()));
    }
    latest
}

impl Snapshot {
    fn leader(&self) -> Option<&str> {
        self.meta_cluster["leader"].as_str()
    }

    fn is_led_by(&self, name: &str) -> bool {
        self.leader().is_some_and(|leader| report::is_same_server(leader, name))
    }

    fn replicas(&self) -> impl Iterator<Item = &str> {
        self.meta_cluster["replicas"].as_array().into_iter().flatten().filter_map(|row| row["name"].as_str())
    }

    /// A follower lists either nobody, or the leader among the others.
    fn is_of_leader(&self) -> bool {
        self.leader().is_some_and(|leader| self.replicas().all(|name| name != leader))
            && self.replicas().next().is_some()
    }

    /// Whether both are leaders' views of the same group.
    fn replaces(&self, earlier: &Self) -> bool {
        let is_known = |snapshot: &Self| !snapshot.domain.is_empty();
        let domains_differ = is_known(self) && is_known(earlier) && self.domain != earlier.domain;
        let mut members = self.replicas().chain(self.leader());
        !domains_differ
            && members.any(|name| earlier.is_led_by(name))
            && self.is_of_leader()
            && earlier.is_of_leader()
    }

    fn as_jsz(&self) -> Option<Box<RawValue>> {
        let (id, config) = (format!("line-{}", self.line), json!({"domain": self.domain}));
        to_raw_value(&json!({"server_id": id, "config": config, "meta_cluster": self.meta_cluster})).ok()
    }
}

#[cfg(test)]
mod tests;
