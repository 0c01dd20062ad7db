//! The peers of a group as a table, for `view` with and without `--watch`.

use crate::base::name::ShortNames;
use crate::base::text::printable;
use crate::decide::check::Verdict;
use crate::present::report::words::{
    EVIDENCE_LABELS, VERDICT_LABELS, WITHOUT_LEADER, cause_label, display_text, shown_or,
};
use crate::present::status::PeerStatus;
use crate::present::text::line::{Line, Span, hard_wrapped};
use crate::present::text::style::{Tone, width};

/// The space between two columns.
const GAP: usize = 2;
/// The maximum width of a cell, except in the PEER and STATUS columns. Longer text is truncated.
const CELL_MAX: usize = 34;
/// The minimum width of a shortened peer name. If there is still too little room, the status is truncated
/// instead.
const NAME_MIN: usize = 12;
const EVIDENCE_INDENT: &str = "    ";

struct Column {
    head: &'static str,
    /// When the table is too wide, the column with the highest value is dropped first. 0 means never.
    drop_order: u8,
    kind: ColumnKind,
    cell: fn(&PeerStatus) -> String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ColumnKind {
    Plain,
    /// Shown in the colour of the peer's verdict.
    Coloured,
    /// Shown only when the output isn't a terminal.
    NotOnScreen,
}

const COLUMNS: [Column; 7] = [
    Column { head: "PEER", drop_order: 0, kind: ColumnKind::Coloured, cell: PeerStatus::label },
    Column { head: "ID", drop_order: 0, kind: ColumnKind::NotOnScreen, cell: |peer| peer.id.clone() },
    Column {
        head: "CLUSTER",
        drop_order: 3,
        kind: ColumnKind::Plain,
        cell: |peer| shown_or(peer.cluster.as_ref(), "–"),
    },
    Column { head: "STATE", drop_order: 1, kind: ColumnKind::Plain, cell: |peer| peer.state.clone() },
    Column { head: "LAST SEEN", drop_order: 2, kind: ColumnKind::Plain, cell: |peer| peer.contact.clone() },
    Column { head: "LAG", drop_order: 4, kind: ColumnKind::Plain, cell: |peer| shown_or(peer.lag, "–") },
    Column { head: "STATUS", drop_order: 0, kind: ColumnKind::Coloured, cell: verdict },
];

fn verdict(peer: &PeerStatus) -> String {
    if peer.verdict == Verdict::Unknown && peer.state == WITHOUT_LEADER.0 {
        return WITHOUT_LEADER.1.to_owned();
    }
    let cause = peer.cause.map_or_default(|cause| format!(" ({})", cause_label(&cause.to_string())));
    format!("{}{cause}", display_text(&VERDICT_LABELS, &peer.verdict.to_string()))
}

/// Returns copies of the `listed` peers, with names that are short enough for the STATUS column to fit on the
/// screen. `group` holds all peers of their meta group, so that the shortened names stay distinct.
pub(super) fn with_fitted_names(
    listed: &[&PeerStatus],
    group: &[PeerStatus],
    names: &ShortNames,
    screen: Option<usize>,
) -> Vec<PeerStatus> {
    let status_width = listed.iter().map(|peer| width(&verdict(peer))).max().unwrap_or(0);
    let room =
        screen.map_or(usize::MAX, |columns| columns.saturating_sub(status_width + 2 * GAP).max(NAME_MIN));
    let in_group = ShortNames::of(group.iter().filter_map(|peer| Some(names.get(peer.name.as_deref()?))));
    let fitted = listed.iter().map(|&peer| PeerStatus {
        name: peer.name.as_deref().map(|name| in_group.fit(names.get(name), room)),
        says: names.apply(&peer.says),
        ..peer.clone()
    });
    fitted.collect()
}

/// Renders the table for a terminal that is `screen` columns wide. With `None`, nothing is truncated and the
/// peer IDs are included.
pub(super) fn table(peers: &[PeerStatus], screen: Option<usize>, with_evidence: bool) -> Vec<Line> {
    let (columns, cell_max) = screen.map_or((usize::MAX, usize::MAX), |columns| (columns, CELL_MAX));
    if peers.is_empty() {
        return Vec::new();
    }
    let cell = |column: &Column, peer: &PeerStatus| {
        // Cutting the end off a name could make two peers look alike.
        let cell_max = if column.kind == ColumnKind::Plain { cell_max } else { usize::MAX };
        let mut text = Line::plain(&printable(&(column.cell)(peer))).cut(cell_max).text();
        if text.is_empty() {
            text.push('–');
        }
        text
    };
    let widest = |column: &Column| {
        let cells = peers.iter().map(|peer| width(&cell(column, peer)));
        cells.max().unwrap_or(0).max(column.head.len())
    };
    let mut shown: Vec<(&Column, usize)> = COLUMNS.iter().map(|column| (column, widest(column))).collect();
    shown.retain(|(column, _)| screen.is_none() || column.kind != ColumnKind::NotOnScreen);
    let total = |shown: &[(&Column, usize)]| shown.iter().map(|(_, wide)| wide + GAP).sum::<usize>();
    while total(&shown) > columns {
        let first = shown.iter().enumerate().filter(|(_, (column, _))| column.drop_order > 0);
        let Some((index, _)) = first.max_by_key(|(_, (column, _))| column.drop_order) else { break };
        shown.remove(index);
    }
    let mut heads = Line::default();
    for (column, wide) in &shown {
        heads.push(Some(Tone::Faint), &format!("  {:<wide$}", column.head));
    }
    let mut lines = vec![trimmed(heads)];
    for peer in peers {
        let tone = Tone::from(peer.verdict);
        let mut line = Line::default();
        for (column, wide) in &shown {
            let text = cell(column, peer);
            line.push(None, "  ");
            line.push((column.kind == ColumnKind::Coloured).then_some(tone), &text);
            line.push(None, &" ".repeat(wide - width(&text)));
        }
        lines.push(trimmed(line.cut(columns)));
        let evidence =
            hard_wrapped(&printable(&evidence(peer)), columns.saturating_sub(EVIDENCE_INDENT.len()));
        for piece in evidence.iter().filter(|piece| with_evidence && !piece.is_empty()) {
            let mut below = Line::plain(EVIDENCE_INDENT);
            below.push(Some(Tone::Faint), piece);
            lines.push(below);
        }
    }
    lines
}

/// Describes the evidence that a peer is offline, and how the other servers see it.
fn evidence(peer: &PeerStatus) -> String {
    let witnesses = peer.witnesses.iter().map(|witness| display_text(&EVIDENCE_LABELS, witness));
    witnesses.chain([peer.says.as_str()]).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

/// Removes trailing spaces from a line.
fn trimmed(mut line: Line) -> Line {
    while let Some(Span { text, .. }) = line.spans.last_mut() {
        let kept = text.trim_end().len();
        text.truncate(kept);
        if kept > 0 {
            break;
        }
        line.spans.pop();
    }
    line
}
