//! Reads what operators paste into tickets and chats: the output of `nats server report jetstream`, and
//! excerpts of `/jsz`. Each table or excerpt is converted to a `/jsz` response and evaluated like a saved one.

mod cells;
mod excerpt;
mod report;
mod responses;
mod table;

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::server_index::{ServerIndex, is_same_server};
use crate::base::failure::{Failure, FailureKind};
use crate::base::name::Name;
use crate::observe::view::RemarkKind;
use responses::Responses;

/// The size limit for pasted text. Larger input is parsed only as JSON. For scale, the output of
/// `nats server report jetstream` for 100 servers is about 35 KiB.
pub(super) const BYTES_MAX: usize = 250 << 10;
const SKIPPED: &str =
    "part of the input may show an outage, but was not evaluated. Pass that part by itself, in full";

/// The content of a paste.
pub(super) enum Paste {
    /// Everything recognized in the paste, with each table, excerpt or JSON document converted to a `/jsz`
    /// response.
    Views { responses: Vec<Box<RawValue>>, remarks: Vec<(RemarkKind, String)> },
    /// The paste contains only server replies or recorded polls. This is its text without quote markers such
    /// as `>`.
    Json(String),
}

/// One server's view of its meta group, from a pasted CLI table or `/jsz` excerpt.
struct Snapshot {
    line: usize,
    /// The line number of the preceding "JetStream Summary" table. Snapshots that follow different summaries
    /// come from different runs of the CLI.
    summary_line: Option<usize>,
    domain: String,
    meta_cluster: Value,
    /// The peers that the summary doesn't list, and that therefore didn't respond to the CLI.
    absent: Vec<String>,
}

/// Why a paste cannot be evaluated.
struct Unusable {
    /// The part of the error message that follows the file name.
    reason: String,
    hint: &'static str,
}

/// Parses pasted CLI tables and `/jsz` excerpts. Returns `None` if the text should be read as plain JSON
/// instead.
pub(super) fn read(bytes: &[u8], name: &str) -> Result<Option<Paste>, Failure> {
    parse(bytes).map_err(|Unusable { reason, hint }| {
        Failure::new(FailureKind::Input, format!("{name} {reason}"), hint)
    })
}

/// The error for input over [`BYTES_MAX`] that contains no usable JSON either.
pub(super) fn too_large(name: &str) -> Failure {
    let message = format!(
        "{name} is over the {} KiB limit for pasted text, and contains no readable poll or server reply",
        BYTES_MAX >> 10
    );
    let hint = "pass only the report or the /jsz excerpt, or use the output of `nats server request jetstream`, \
        which can be larger";
    Failure::new(FailureKind::Input, message, hint)
}

/// The warning about skipped text that may show an outage.
pub(super) fn skipped_warning(is_over_limit: bool) -> String {
    if !is_over_limit {
        return SKIPPED.to_owned();
    }
    format!(
        "part of the input may show an outage, but was not evaluated. The input is over the {} KiB limit for \
         pasted text, so pass that part by itself",
        BYTES_MAX >> 10
    )
}

fn parse(bytes: &[u8]) -> Result<Option<Paste>, Unusable> {
    let text = cells::plain_text(&String::from_utf8_lossy(bytes));
    let complete = Responses::find(text.as_bytes());
    let rest = without(&text, &complete.ranges);
    let report::Reports { mut snapshots, mut remarks, other_table } = report::parse(&rest)?;
    let is_recording = text.contains("\"replies\":");
    let is_quoted = complete.ranges.len() > Responses::find(bytes).ranges.len();
    // Handle `/jsz` responses here if they are quoted, as in an email, or mixed with NATS replies. Given such
    // a mix, the JSON reader would skip one of the two kinds.
    let is_pasted_jsz = !is_recording && complete.has_jsz() && (is_quoted || !complete.replies.is_empty());
    // A truncated recording or reply must not be mistaken for a `/jsz` excerpt, although it contains
    // `meta_cluster` too.
    let is_json = snapshots.is_empty() && !is_pasted_jsz && (is_recording || rest.contains("\"server\":"));
    let (excerpts, ranges): (Vec<_>, Vec<_>) =
        if is_json { Vec::new() } else { excerpt::parse(&rest)? }.into_iter().unzip();
    snapshots.extend(excerpts);
    if snapshots.is_empty() && !is_pasted_jsz {
        let Some(title) = other_table.filter(|_| complete.ranges.is_empty()) else {
            return Ok(is_quoted.then_some(Paste::Json(text)));
        };
        let reason = format!("contains the table \"{title}\", which doesn't describe the meta group");
        return Err(Unusable { reason, hint: report::RUN_REPORT });
    }
    snapshots.sort_by_key(|snapshot| snapshot.line);
    remarks.extend(competing_leaders_warning(&snapshots).map(|warning| (RemarkKind::Warning, warning)));
    remarks
        .extend(flags_offline(&without(&rest, &ranges)).then(|| (RemarkKind::Warning, SKIPPED.to_owned())));
    let responses = snapshots.iter().filter_map(Snapshot::as_jsz).chain(complete.as_jsz()).collect();
    Ok(Some(Paste::Views { responses, remarks }))
}

/// Removes these ascending ranges from the text. Line numbers are preserved.
fn without(text: &str, ranges: &[Range<usize>]) -> String {
    let (mut rest, mut end) = (String::new(), 0);
    for range in ranges {
        rest.push_str(&text[end..range.start]);
        rest.extend(text[range.clone()].matches('\n'));
        end = range.end;
    }
    rest + &text[end..]
}

/// Whether unparsed text might describe an outage, because it contains part of the output of
/// `nats server report jetstream` or marks a peer as offline.
pub(super) fn may_show_outage(skipped: &[u8]) -> bool {
    let text = String::from_utf8_lossy(skipped);
    table::is_title(&text) || text.contains(report::NO_LEADER) || flags_offline(&text)
}

fn flags_offline(text: &str) -> bool {
    text.split("\"offline\":").skip(1).any(|value| value.trim_start().starts_with("true"))
}

/// Warns if one run of `nats server report jetstream` shows two leaders of the same group. The CLI prints a
/// table for each server that claims to lead.
fn competing_leaders_warning(snapshots: &[Snapshot]) -> Option<String> {
    // For each run of the CLI, the position of the next leader's view that lists a server.
    let mut listed_by: BTreeMap<_, ServerIndex<'_, usize>> = BTreeMap::new();
    let mut first = None;
    for (position, earlier) in snapshots.iter().enumerate().rev().filter(|(_, it)| it.is_leader_view()) {
        let (leader, index) = (earlier.leader()?, listed_by.entry(earlier.summary_line).or_default());
        let domain = Some(earlier.domain.as_str()).filter(|domain| !domain.is_empty());
        let later = index.get(leader, domain).filter(|later| !snapshots[**later].is_led_by(leader)).min();
        first = later.map(|later| (leader, *later)).or(first);
        earlier.replicas().for_each(|name| index.update(name, domain, |next| *next = position));
    }
    let (leader, later) = first?;
    let [earlier, later] = [leader, snapshots[later].leader()?].map(Name::new);
    Some(format!(
        "the input shows both {earlier} and {later} as leader, either because of an election or because both \
         claim to be the leader"
    ))
}

impl Snapshot {
    fn new(line: usize, meta_cluster: Value) -> Self {
        Self { line, summary_line: None, domain: String::new(), meta_cluster, absent: Vec::new() }
    }

    fn leader(&self) -> Option<&str> {
        self.meta_cluster["leader"].as_str()
    }

    fn is_led_by(&self, name: &str) -> bool {
        self.leader().is_some_and(|leader| is_same_server(leader, name))
    }

    fn replicas(&self) -> impl Iterator<Item = &str> {
        self.meta_cluster["replicas"].as_array().into_iter().flatten().filter_map(|row| row["name"].as_str())
    }

    /// Whether this is the leader's own view. A follower lists either no replicas, or the leader among them.
    fn is_leader_view(&self) -> bool {
        self.leader().is_some_and(|leader| self.replicas().all(|name| name != leader))
            && self.replicas().next().is_some()
    }

    fn as_jsz(&self) -> Option<Box<RawValue>> {
        let (id, config) = (format!("line-{}", self.line), json!({"domain": self.domain}));
        to_raw_value(&json!({"server_id": id, "config": config, "meta_cluster": self.meta_cluster, "absent": self.absent})).ok()
    }
}

#[cfg(test)]
mod tests;
