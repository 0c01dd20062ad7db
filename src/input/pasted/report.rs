//! Finds the reports of `nats server report jetstream` in a text. A report is a summary table, followed by one
//! meta group table for each leader, or by a warning if there is no leader.

use std::collections::BTreeSet;

use serde_json::json;

use super::cells::{cell, cells, is_border};
use super::table::{self, MetaTable, TITLE};
use super::{Snapshot, Unusable};
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::input::server_index::{ServerIndex, is_same_server};
use crate::observe::view::RemarkKind;

pub(super) const RUN_REPORT: &str = "run `nats server report jetstream` in the system account, without filters, \
    and pass its complete output";
pub(super) const NO_LEADER: &str = "No cluster meta leader found";
const COMPACTED: &str = "the server names in the table are shortened or edited, so the leader's ID and the names \
    in suggested commands may be wrong. `nats server report jetstream --no-compact` prints the full names";

/// Everything that was parsed from the `nats server report jetstream` output in a text.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) remarks: Vec<(RemarkKind, String)>,
    /// The title of the first table that is not part of a JetStream report, for the error message.
    pub(super) other_table: Option<Name>,
}

/// The table "JetStream Summary", which has a row for each server that responded.
#[derive(Default)]
struct Summary<'a> {
    line: usize,
    headers: Vec<&'a str>,
    rows: Vec<Vec<&'a str>>,
    /// The rows of the servers that are marked as leader.
    leaders: Vec<Vec<&'a str>>,
    /// The servers of all rows.
    servers: ServerIndex<'a>,
    /// The number of meta group tables that follow this summary.
    tables: usize,
}

pub(super) fn parse(text: &str) -> Result<Reports, Unusable> {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty());
    let (mut reports, mut summaries) = (Reports::default(), Vec::<Summary<'_>>::new());
    let (mut is_compacted, mut follows_border) = (false, false);
    while let Some((at, line)) = lines.next() {
        let row = cells(line);
        if table::is_title(line) {
            let table = table::parse((at, line), &mut lines)?;
            is_compacted |= table.is_compacted;
            reports.snapshots.push(snapshot(at, table, summaries.last_mut()));
        } else if line.trim_start_matches(['#', ' ']).starts_with(TITLE)
            && is_borderless(lines.clone().next())
        {
            let reason = format!(
                "has a meta group table in Markdown, CSV or TSV format (line {at}), which doesn't show whether \
                 rows are missing at the end"
            );
            return Err(Unusable {
                reason,
                hint: "run the report again without NATS_TABLE_FORMAT and LLMFORMAT",
            });
        } else if table::is_peer_row(&row) {
            return Err(table::damaged(at, "is cut off at the top"));
        } else if line.contains(NO_LEADER) {
            return Err(without_leader(line));
        } else if row.first().is_some_and(|title| title.starts_with("JetStream Summary")) {
            summaries.push(Summary { line: at, ..Summary::default() });
        } else if ["Server", "Cluster", "Streams"].iter().all(|header| row.contains(header)) {
            // If the table's title was pasted too, it has already started an empty summary. Replace that
            // entry.
            summaries.pop_if(|summary| summary.headers.is_empty());
            summaries.push(Summary { line: at, headers: row, ..Summary::default() });
        } else if let Some(summary) = summaries.last_mut().filter(|summary| summary.continues_with(&row)) {
            summary.add(row);
        } else if let ([title], true) = (&row[..], follows_border) {
            reports.other_table.get_or_insert_with(|| Name::new(title));
        }
        follows_border = is_border(line);
    }
    for summary in summaries {
        summary.check_complete()?;
        reports.remarks.extend(summary.leaderless_domains().map(|warning| (RemarkKind::Warning, warning)));
    }
    reports.remarks.extend(is_compacted.then(|| (RemarkKind::Caveat, COMPACTED.to_owned())));
    Ok(reports)
}

/// Whether the line after a title is a header row rather than a border.
fn is_borderless(next: Option<(usize, &str)>) -> bool {
    next.is_some_and(|(_, line)| line.contains("Leader") && line.contains("Current"))
}

fn without_leader(warning: &str) -> Unusable {
    let numbers: Vec<u32> =
        warning.split(NO_LEADER).skip(1).flat_map(str::split_whitespace).flat_map(str::parse).collect();
    let counts = match numbers[..] {
        [size, responded, quorum] => {
            format!(": {responded} of {size} servers responded, and the quorum is {quorum}")
        }
        _ => String::new(),
    };
    Unusable {
        reason: format!("reports that the meta group has no leader{counts}"),
        hint: "start any servers that are down, and run `metawatch check` against the system to tell an election \
               from a lost quorum",
    }
}

/// Converts a meta group table to a [`Snapshot`], adding the fields that appear only in the leader's row of
/// the "JetStream Summary" table.
fn snapshot(line: usize, table: MetaTable, summary: Option<&mut Summary<'_>>) -> Snapshot {
    let MetaTable { leader, meta_cluster, .. } = table;
    let mut snapshot = Snapshot::new(line, meta_cluster);
    let Some(summary) = summary else { return snapshot };
    summary.tables += 1;
    snapshot.summary_line = Some(summary.line);
    // The CLI prints the meta group tables in the same order as the leaders appear in the summary.
    let row = summary.leaders.get(summary.tables - 1);
    if let Some(row) =
        row.filter(|row| is_same_server(summary.get(row, "Server").trim_end_matches('*'), &leader))
    {
        let number = |header| summary.get(row, header).replace(',', "").parse::<u32>().unwrap_or_default();
        summary.get(row, "Domain").clone_into(&mut snapshot.domain);
        snapshot.meta_cluster["name"] = json!(summary.get(row, "Cluster"));
        snapshot.meta_cluster["pending"] = json!(number("Pending"));
        snapshot.meta_cluster["quorum_needed"] = json!(number("Quorum Sz"));
        snapshot.meta_cluster["rescue"] = json!(summary.get(row, "Rescuing") == "true");
        let domain = Some(snapshot.domain.as_str());
        let (present, absent): (Vec<_>, Vec<_>) =
            snapshot.replicas().map(str::to_owned).partition(|name| summary.servers.contains(name, domain));
        // If only the leader responded, the report may have been limited to it by a filter.
        if !present.is_empty() {
            snapshot.absent = absent;
        }
    }
    snapshot
}

impl<'a> Summary<'a> {
    fn continues_with(&self, row: &[&str]) -> bool {
        self.tables == 0 && !row.is_empty() && row.len() == self.headers.len()
    }

    fn add(&mut self, row: Vec<&'a str>) {
        let server = self.get(&row, "Server");
        self.leaders.extend(server.ends_with('*').then(|| row.clone()));
        self.servers.insert(server.trim_end_matches('*'), Some(self.get(&row, "Domain")));
        self.rows.push(row);
    }

    fn get(&self, row: &[&'a str], header: &str) -> &'a str {
        cell(&self.headers, row, header).unwrap_or_default()
    }

    fn check_complete(&self) -> Result<(), Unusable> {
        let (line, leaders, tables) = (self.line, self.leaders.len(), self.tables);
        let reason = match tables {
            0 => format!(
                "has the table \"JetStream Summary\" (line {line}) without the table \"{TITLE}\" after it, and \
                 the summary omits offline servers"
            ),
            _ if tables < leaders => format!(
                "is cut off: the summary at line {line} marks {leaders} leaders, but only {tables} of their meta \
                 group tables follow"
            ),
            _ => return Ok(()),
        };
        Err(Unusable { reason, hint: RUN_REPORT })
    }

    /// Returns a warning about servers whose domain has no meta leader. The CLI itself doesn't report such a
    /// domain as long as some other domain has a leader.
    fn leaderless_domains(&self) -> Option<String> {
        let led: BTreeSet<&str> = self.leaders.iter().map(|row| self.get(row, "Domain")).collect();
        let is_peer = |row: &&Vec<&'a str>| {
            let [server, cluster, domain, quorum] =
                ["Server", "Cluster", "Domain", "Quorum Sz"].map(|header| self.get(row, header));
            // A standalone leaf node uses its own name as the cluster name, so it doesn't count as clustered.
            let is_clustered = !cluster.is_empty() && !is_same_server(server, cluster);
            quorum.parse::<u32>().is_ok_and(|quorum| quorum > 1) || (is_clustered && !domain.is_empty())
        };
        let peers = self.rows.iter().filter(is_peer);
        let leaderless = peers.filter(|row| !led.is_empty() && !led.contains(self.get(row, "Domain")));
        let servers = join_some(leaderless.map(|row| Name::new(self.get(row, "Server")).to_string()));
        (!servers.is_empty()).then(|| format!("the summary shows no meta leader in the domain of {servers}"))
    }
}
