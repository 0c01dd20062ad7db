//! Formats the cost of a failure for one screen of 80 columns and 24 rows.

use super::{Cost, CostKind, FailureCost, ServerCost};
use crate::base::name::elided;
use crate::base::text::join_some;
use crate::decide::asset_text::counted;
use crate::decide::stop_gate::Safety;
use crate::present::text::style::{Style, Tone, width, wrapped};

const COLUMNS: usize = 80;
/// The rows of the section, which leaves three for the summary of `doctor`.
const ROWS: usize = 21;
/// The most rows that one cost, or one thing that was not checked, may take.
const ENTRY_ROWS: usize = 3;
/// How many of the things that were not checked are shown.
const NOT_CHECKED_MAX: usize = 2;
const SERVER_WIDTH_MAX: usize = 16;
/// A name that is elided to less than this tells the reader nothing.
const ASSET_WIDTH_MIN: usize = 12;
const TITLE: &str = "What one failure can cost";
const CURE_TITLE: &str = "cure: metawatch explain";

/// Returns the section, after an empty line.
pub(crate) fn section(cost: &FailureCost, style: Style) -> String {
    let (costly, free): (Vec<_>, Vec<_>) = cost.servers.iter().partition(|it| !it.costs.is_empty());
    let end: Vec<String> = describe_free(cost, &free).into_iter().chain(not_checked(cost)).collect();
    let mut lines = vec![style.paint(Tone::Strong, TITLE)];
    if !costly.is_empty() {
        lines[0] += &format!("{CURE_TITLE:>0$}", COLUMNS - TITLE.len());
        lines.extend(table(cost, &costly, ROWS.saturating_sub(1 + end.len())));
    }
    lines.extend(end);
    format!("\n{}\n", lines.join("\n"))
}

/// Returns the rows of as many servers as fit into `room`, but of at least one, and a row about the rest.
fn table(cost: &FailureCost, servers: &[&ServerCost], room: usize) -> Vec<String> {
    let labels: Vec<String> = servers.iter().map(|server| label(cost, server)).collect();
    let label_width = labels.iter().map(|label| width(label)).max().unwrap_or(0);
    let cures = servers.iter().flat_map(|server| &server.costs).map(|it| width(&it.explain));
    let text_width = COLUMNS.saturating_sub(label_width + cures.max().unwrap_or(0) + 4);
    let padded = |text: &str, to: usize| format!("{text}{}", " ".repeat(to.saturating_sub(width(text))));
    let rows_of = |server: &ServerCost, label: &str, may_add_rows| {
        let mut rows = Vec::new();
        for own in &server.costs {
            for (number, text) in describe(cost, own, text_width, may_add_rows).iter().enumerate() {
                let label = padded(if rows.is_empty() { label } else { "" }, label_width);
                let cure = if number == 0 { own.explain.as_str() } else { "" };
                rows.push(format!("{label}  {}  {cure}", padded(text, text_width)).trim_end().to_owned());
            }
        }
        rows
    };
    let (mut lines, mut shown) = (Vec::new(), 0);
    for (server, label) in servers.iter().zip(&labels) {
        let fits = |rows: &Vec<String>| lines.len() + rows.len() < room;
        // A server's costs matter more than the names of its streams.
        let rows = Some(rows_of(server, label, true)).filter(fits);
        let rows = rows.unwrap_or_else(|| rows_of(server, label, false));
        if shown > 0 && !fits(&rows) {
            break;
        }
        lines.extend(rows);
        shown += 1;
    }
    let rest = &servers[shown..];
    let refused = rest.iter().filter(|it| it.ok_to_stop == Safety::Unsafe).count();
    let more = counted(rest.len() as u64, "more server");
    lines.push(match (rest.len(), refused) {
        (0, _) => "--format json lists every stream and consumer.".to_owned(),
        (_, 0) => format!("--format json lists everything, and {more}."),
        _ => format!("--format json lists everything, and {more} (ok-to-stop refuses {refused})."),
    });
    lines
}

/// Returns a server's short name, after that of its meta group if another group has a server of the same name.
fn label(cost: &FailureCost, ServerCost { server, group, .. }: &ServerCost) -> String {
    let name = cost.short_names.fit(server, SERVER_WIDTH_MAX);
    let is_ambiguous = cost.servers.iter().any(|other| other.server == *server && other.group != *group);
    if is_ambiguous { elided(&format!("{group}/{name}"), SERVER_WIDTH_MAX) } else { name }
}

/// Wraps the text of a cost, and fills its last row with the names of the first streams and consumers. If none
/// fits there, the names get a row of their own, provided that `may_add_row` is set.
fn describe(cost: &FailureCost, own: &Cost, columns: usize, may_add_row: bool) -> Vec<String> {
    let mut rows = entry(&cost.short_names.apply(&own.text), columns);
    // A refusal has several reasons, and the names would seem to belong to the last one.
    let has_names = own.kind != CostKind::Refused && !own.assets.is_empty();
    let Some(last) = rows.last_mut().filter(|_| has_names) else { return rows };
    let names = first_names(own, columns.saturating_sub(width(last) + width(": ")));
    if !names.is_empty() {
        *last += &format!(": {names}");
    } else if may_add_row {
        last.extend((width(last) < columns).then_some(':'));
        rows.push(format!("  {}", first_names(own, columns.saturating_sub(2))));
    }
    rows
}

/// Returns `APP/A, APP/B, …` with as many names as fit into `room`, which may be none.
fn first_names(cost: &Cost, room: usize) -> String {
    let mut names = String::new();
    let mut shown = 0;
    for asset in &cost.assets {
        let after = if shown + 1 < cost.assets.len() { width(", …") } else { 0 };
        let separator = if shown == 0 { "" } else { ", " };
        let left = room.saturating_sub(width(&names) + width(separator) + after);
        let name = asset.to_string();
        let name = if shown == 0 && left >= ASSET_WIDTH_MIN { elided(&name, left) } else { name };
        if width(&name) > left {
            break;
        }
        names += &format!("{separator}{name}");
        shown += 1;
    }
    if (1..cost.assets.len()).contains(&shown) { names + ", …" } else { names }
}

fn describe_free(cost: &FailureCost, servers: &[&ServerCost]) -> Vec<String> {
    if servers.is_empty() {
        return Vec::new();
    }
    let names = join_some(servers.iter().map(|server| label(cost, server)));
    let which = if servers.len() == 1 { names } else { format!("one of {names}") };
    wrapped(
        &format!("No stream or consumer stops if {which} fails, and ok-to-stop would allow its stop."),
        COLUMNS,
    )
}

/// Shows each reason once, because the servers of a cluster usually fail to list their streams for the same one, and
/// would hide the other reasons.
fn not_checked(cost: &FailureCost) -> Vec<String> {
    let (mut lines, mut left) = (Vec::new(), Vec::from_iter(&cost.not_checked));
    for _ in 0..NOT_CHECKED_MAX {
        let Some(first) = left.first().copied() else { break };
        let before = left.len();
        left.retain(|other| other.reason != first.reason);
        let alike = match before - left.len() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more for this reason)"),
        };
        lines.extend(entry(
            &format!("Not checked: {}{alike}", cost.short_names.apply(&first.to_string())),
            COLUMNS,
        ));
    }
    if !left.is_empty() {
        lines.push(format!("Not checked: {} more, which --format json lists", left.len()));
    }
    lines
}

/// Wraps `text` with a hanging indent, and cuts it off after [`ENTRY_ROWS`].
fn entry(text: &str, columns: usize) -> Vec<String> {
    if width(text) <= columns {
        return vec![text.to_owned()];
    }
    let columns = columns.saturating_sub(2);
    let mut rows = wrapped(text, columns);
    if rows.len() > ENTRY_ROWS {
        let rest = rows.split_off(ENTRY_ROWS - 1).join(" ");
        rows.push(rest.chars().take(columns.saturating_sub(1)).chain(['…']).collect());
    }
    let indented = |(number, row): (usize, &String)| {
        format!("{}{}", if number == 0 { "" } else { "  " }, elided(row, columns))
    };
    rows.iter().enumerate().map(indented).collect()
}
