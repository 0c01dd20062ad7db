//! Parses the table "RAFT Meta Group Information". Its columns have changed between CLI versions, so they are
//! found by their headers.

use serde::Serialize;
use serde_json::{Value, json};

use super::Unusable;
use super::cells::{cell, cells, is_border, is_bottom_border};
use crate::base::duration::parse_duration;
use crate::base::name::{Name, PeerId};

pub(super) const TITLE: &str = "RAFT Meta Group Information";
const COPY_AGAIN: &str = "copy the whole table, from its title to its bottom border. If the terminal is too \
    narrow, use `nats server report jetstream > FILE`";

/// A completely parsed "RAFT Meta Group Information" table.
pub(super) struct MetaTable {
    pub(super) leader: String,
    /// The leader's `meta_cluster`, as in `/jsz`.
    pub(super) meta_cluster: Value,
    /// Whether the CLI has removed a common suffix from the server names.
    pub(super) is_compacted: bool,
}

/// A row of the table. It is serialized as an entry of `replicas` in `/jsz`.
#[derive(Serialize)]
struct Peer<'a> {
    name: &'a str,
    /// The Raft peer ID. Empty for older CLI versions, which don't print it.
    #[serde(rename = "peer")]
    id: &'a str,
    #[serde(skip)]
    is_leader: bool,
    current: bool,
    offline: bool,
    #[serde(rename = "active")]
    active_ns: i64,
    lag: u64,
}

/// Whether the line is the title of the meta group table, as opposed to a sentence that mentions it.
pub(super) fn is_title(line: &str) -> bool {
    line.split_once(TITLE).is_some_and(|(before, _)| before.trim_end().ends_with(['│', '║', '|']))
}

/// Whether this row describes a meta group peer. Such rows are recognized by having at least two boolean
/// cells, unlike any other row in the report.
pub(super) fn is_peer_row(row: &[&str]) -> bool {
    row.iter().filter(|cell| cell.parse::<bool>().is_ok()).count() >= 2
}

pub(super) fn damaged(line: usize, problem: &str) -> Unusable {
    Unusable { reason: format!("has a meta group table that {problem} (line {line})"), hint: COPY_AGAIN }
}

/// Parses a meta group table from the lines after its title, up to and including its bottom border.
pub(super) fn parse<'a>(
    (title_line, title): (usize, &str),
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
) -> Result<MetaTable, Unusable> {
    // Find the header row, skipping borders and the single-cell rows onto which a long title wraps.
    let header = lines.find(|(_, line)| !is_border(line) && cells(line).len() != 1);
    let (mut last_line, headers) = header.map_or((title_line, Vec::new()), |(at, line)| (at, cells(line)));
    let has = |names: &&[&str]| names.iter().any(|name| cell(&headers, &headers, name).is_some());
    let required: [&[&str]; 6] = [
        &["Name", "Connection Name"],
        &["Leader"],
        &["Current"],
        &["Online", "Offline"],
        &["Active"],
        &["Lag"],
    ];
    if let Some(missing) = required.iter().find(|names| !has(names)) {
        return Err(damaged(last_line, &format!("is cut off or wrapped before the column {}", missing[0])));
    }
    // Count only columns with a header. A log prefix that ends in `|` adds an empty cell to each row of an
    // ASCII table.
    let columns = headers.iter().filter(|header| !header.is_empty()).count();
    let mut peers = Vec::new();
    for (at, line) in lines {
        last_line = at;
        if peers.is_empty() && is_border(line) {
            continue;
        }
        if is_bottom_border(line, columns) {
            return assemble(title, &peers).map_err(|problem| damaged(title_line, problem));
        }
        let row = cells(line);
        if row.len() != headers.len() {
            break;
        }
        peers.push(Peer::parse(&headers, &row).map_err(|problem| damaged(at, &problem))?);
    }
    Err(damaged(last_line, "is cut off or interrupted before its bottom border"))
}

fn assemble(title: &str, peers: &[Peer<'_>]) -> Result<MetaTable, &'static str> {
    let (leaders, followers): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| peer.is_leader);
    let [leader] = leaders[..] else { return Err("doesn't have exactly one leader") };
    if followers.is_empty() {
        return Err("lists only the leader");
    }
    if leader.offline || !leader.current {
        return Err("shows its own leader as offline or not current");
    }
    let cluster = title.split_once("Lead cluster:").and_then(|(_, rest)| rest.split(['│', '║', '|']).next());
    // Derive the peer ID from the displayed name, which the CLI may have shortened. The pipeline recognizes
    // the leader only if its peer ID is the hash of its name.
    let id = PeerId::of_server(leader.name);
    let meta_cluster = json!({
        "name": cluster.unwrap_or_default().trim(), "leader": leader.name, "peer": id,
        "replicas": followers, "cluster_size": peers.len(),
    });
    let is_compacted = !leader.id.is_empty() && leader.id != id.as_str();
    Ok(MetaTable { leader: leader.name.to_owned(), meta_cluster, is_compacted })
}

impl<'a> Peer<'a> {
    fn parse(headers: &[&str], row: &[&'a str]) -> Result<Self, String> {
        let get = |header: &str| cell(headers, row, header);
        let text = |header: &str| get(header).unwrap_or_default();
        let invalid =
            |header: &str| format!("has the invalid value \"{}\" under {header}", Name::new(text(header)));
        let flag =
            |header: &str| text(header).to_ascii_lowercase().parse::<bool>().map_err(|_| invalid(header));
        let current = flag("Current")?;
        let name = get("Name").or_else(|| get("Connection Name")).filter(|name| !name.is_empty());
        Ok(Self {
            name: name.ok_or("has a row without a name")?,
            id: text("ID"),
            is_leader: match text("Leader").to_ascii_lowercase().as_str() {
                "yes" => true,
                "" => false,
                _ => return Err(invalid("Leader")),
            },
            current,
            offline: if get("Online").is_some() { !flag("Online")? } else { flag("Offline")? },
            active_ns: active_ns(text("Active"), current).ok_or_else(|| invalid("Active"))?,
            lag: text("Lag").replace(',', "").parse().map_err(|_| invalid("Lag"))?,
        })
    }
}

/// Converts the time since the last contact to nanoseconds, where 0 means that there was no contact.
pub(super) fn active_ns(text: &str, is_current: bool) -> Option<i64> {
    match text {
        "never" => Some(0),
        // Older CLIs round to 10 ms, so `0.00s` means either "never" or "just now". For a current peer,
        // assume "just now" (1 ns).
        "0.00s" => Some(i64::from(is_current)),
        _ => {
            let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
            let duration = parse_duration(&digits.replace(['µ', 'μ'], "u")).ok()?;
            Some(sign * i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
        }
    }
}
