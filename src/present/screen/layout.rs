//! The layout of the screen: incidents, groups with their peers, recent events and the footer.

use std::cmp::Reverse;
use std::time::Duration;

use super::keys::{Controls, Sort};
use super::{Size, incidents, short_names};
use crate::base::code::META_107;
use crate::base::name::ShortNames;
use crate::base::rejection::Rejection;
use crate::base::text::printable;
use crate::present::assessment::Status;
use crate::present::peers;
use crate::present::report::words::{clusters, no_answer, shown_or, tolerance};
use crate::present::status::{GroupStatus, PeerStatus, RecentEvent, SystemStatus};
use crate::present::text::line::{Line, hard_wrapped};
use crate::present::text::style::{Tone, ago, width};

/// The maximum number of recent events on the screen.
const EVENTS_MAX: usize = 12;

/// Returns the second line of the header: the age of the status, the poll interval, the system and the
/// selected groups.
pub(super) fn subtitle(status: &SystemStatus, age: Duration) -> String {
    let age = if age < Duration::from_secs(1) { "just now".to_owned() } else { format!("{} ago", ago(age)) };
    let system = status.system.as_ref().map_or_default(|system| format!(" · system {system}"));
    let only = match status.only.as_slice() {
        [] => String::new(),
        names => format!(" · only {}", names.join(", ")),
    };
    let every = match Duration::from_millis(status.interval_ms) {
        whole if (1..10).contains(&whole.as_secs()) && whole.subsec_millis() < 100 => {
            format!("{}s", whole.as_secs())
        }
        interval => ago(interval),
    };
    format!("updated {age} · polling every {every}{system}{only}")
}

/// Returns everything between the header and the footer.
pub(super) fn body(status: &SystemStatus, controls: &Controls, size: Size, now_ns: i64) -> Vec<Line> {
    let (columns, names) = (size.columns, &short_names(status, size));
    let mut lines = incidents::lines(status, controls.details, size, now_ns, names);
    let (groups, hidden) = chosen(status, controls);
    for group in groups {
        group_lines(group, status, controls, columns, names, &mut lines);
        lines.push(Line::default());
    }
    let mut remark = |tone, text: &str| lines.extend([Line::toned(tone, text), Line::default()]);
    if status.groups.is_empty() {
        remark(Tone::Unknown, "no meta group found");
    }
    if hidden > 0 {
        remark(Tone::Faint, &format!("healthy meta groups, not shown: {hidden}"));
    }
    if let Some(left_out) = status.left_out.get("groups") {
        remark(Tone::Faint, &format!("and {left_out} more meta groups"));
    }
    events(status, controls.details, names, &mut lines);
    notes(status, columns, names, &mut lines);
    while lines.last().is_some_and(|line| line.spans.is_empty()) {
        lines.pop();
    }
    lines.into_iter().map(|line| line.cut(columns)).collect()
}

/// Returns the screen's body for when the servers reject our credentials. Nothing could be polled, so there
/// are no peer tables.
pub(super) fn rejected(
    rejection: Rejection,
    status: Option<&SystemStatus>,
    controls: &Controls,
    size: Size,
    now_ns: i64,
) -> Vec<Line> {
    let mut lines = incidents::labelled("next", rejection.advice(), size.columns);
    if let Some(status) = status {
        lines.push(Line::default());
        let names = &short_names(status, size);
        lines.extend(incidents::lines(status, controls.details, size, now_ns, names));
        events(status, controls.details, names, &mut lines);
    }
    lines.into_iter().map(|line| line.cut(size.columns)).collect()
}

fn chosen<'a>(status: &'a SystemStatus, controls: &Controls) -> (Vec<&'a GroupStatus>, usize) {
    let wanted = |group: &&GroupStatus| !controls.only_problems || group.status != Status::Ok;
    let mut groups: Vec<&GroupStatus> = status.groups.iter().filter(wanted).collect();
    match controls.sort {
        Sort::Worst => {}
        Sort::Name => groups.sort_by(|a, b| a.group.cmp(&b.group)),
        Sort::Lag => {
            groups.sort_by_key(|group| Reverse(group.peers.iter().filter_map(|peer| peer.lag).max()));
        }
    }
    let hidden = status.groups.len() - groups.len();
    (groups, hidden)
}

fn group_lines(
    group: &GroupStatus,
    status: &SystemStatus,
    controls: &Controls,
    columns: usize,
    names: &ShortNames,
    lines: &mut Vec<Line>,
) {
    let mut head = Line::toned(group.status, group.status.as_str());
    head.push(Some(Tone::Strong), &format!("  meta group {}", group.group));
    let leader = match (&group.leader, &group.leaderless) {
        (Some(leader), _) => format!(", leader {leader}"),
        (None, Some(why)) => format!(", {why}"),
        (None, None) => String::new(),
    };
    head.push(None, &names.apply(&leader));
    head.push(Some(Tone::Faint), &clusters(&group.clusters));
    lines.push(head);
    lines.push(numbers(group, status));
    let peers = peers::with_fitted_names(&peers(group, controls), &group.peers, names, Some(columns));
    // When too few peers respond for a quorum, omit the evidence line below each silent peer, because the
    // incident about the lost quorum already explains the outage.
    let with_evidence = controls.details || group.quorum.is_none_or(|quorum| group.answering >= quorum);
    lines.extend(peers::table(&peers, Some(columns), with_evidence));
    let hidden = group.peers.len() - peers.len();
    let more = group.more_peers + hidden as u64;
    if more > 0 {
        let what = if hidden > 0 { "more, not shown" } else { "more" };
        lines.push(Line::toned(Tone::Faint, &format!("  {more} {what}")));
    }
}

/// Returns a line such as `2 of 3 online, quorum 2, cannot tolerate a failure`. Without a leader the online
/// count is unknown, so the line counts the responding peers instead.
fn numbers(group: &GroupStatus, status: &SystemStatus) -> Line {
    let (count, what) = group.online.map_or((group.answering, "responding"), |online| (online, "online"));
    let (size, quorum) = (shown_or(group.size, "?"), shown_or(group.quorum, "?"));
    let mut line = Line::plain(&format!("  {count} of {size} {what}, quorum {quorum}"));
    let may_be_too_high = count > group.answering
        || status
            .incidents
            .iter()
            .any(|it| it.incident.check == META_107 && it.incident.group == group.group);
    if let Some(text) = group.failures_left.and_then(|left| tolerance(left, may_be_too_high)) {
        let is_last = group.failures_left == Some(0) && group.size.is_some_and(|size| size > 2);
        line.push(None, ", ");
        line.push(is_last.then_some(Tone::Bad), &text);
    }
    if group.rescue {
        line.push(Some(Tone::Warning), ", quorum lowered by an operator");
    }
    line
}

fn peers<'a>(group: &'a GroupStatus, controls: &Controls) -> Vec<&'a PeerStatus> {
    let wanted = |peer: &&PeerStatus| !controls.only_problems || !peer.verdict.is_well();
    let mut peers: Vec<&PeerStatus> = group.peers.iter().filter(wanted).collect();
    match controls.sort {
        Sort::Worst => {}
        Sort::Name => peers.sort_by(|a, b| (a.name.is_none(), &a.name).cmp(&(b.name.is_none(), &b.name))),
        Sort::Lag => peers.sort_by_key(|peer| Reverse(peer.lag)),
    }
    peers
}

/// Adds the recent events. Events of open incidents are shown only with `details`, because they repeat the
/// incident list above.
fn events(status: &SystemStatus, details: bool, names: &ShortNames, lines: &mut Vec<Line>) {
    let is_open =
        |event: &RecentEvent| status.incidents.iter().any(|it| it.incident.incident == event.incident);
    let mut events = status.recent.iter().filter(|event| details || !is_open(event)).peekable();
    if events.peek().is_none() {
        return;
    }
    lines.push(Line::toned(Tone::Strong, "RECENT EVENTS"));
    lines.extend(events.take(EVENTS_MAX).map(|event| event_line(event, names)));
    lines.push(Line::default());
}

/// Returns a line such as `  20:43:42 CRITICAL s3 is offline …`. The time is in UTC.
fn event_line(event: &RecentEvent, names: &ShortNames) -> Line {
    let time = event.at.get(11..19).unwrap_or(&event.at);
    let mut line = Line::toned(Tone::Faint, &format!("  {time} "));
    let status = event.status;
    line.push(Some(Tone::from(status)), &format!("{:<8} ", status.as_str()));
    line.push(None, &names.apply(&event.summary));
    line
}

fn notes(status: &SystemStatus, columns: usize, names: &ShortNames, lines: &mut Vec<Line>) {
    let epoch = &status.epoch;
    let peers = status.groups.iter().flat_map(|group| &group.peers).filter(|peer| !peer.verdict.is_well());
    let is_listed = |name: &String| peers.clone().any(|peer| peer.name.as_ref() == Some(name));
    if !epoch.missing.iter().all(is_listed) {
        let text = names.apply(&no_answer(&epoch.missing, epoch.expected, epoch.heard));
        lines.extend(
            hard_wrapped(&printable(&text), columns).iter().map(|line| Line::toned(Tone::Unknown, line)),
        );
    }
    for note in &status.notes {
        let text = format!("note: {}", names.apply(note));
        lines.extend(hard_wrapped(&printable(&text), columns).iter().map(|line| Line::plain(line)));
    }
}

/// Returns the help screen, which lists the key bindings.
pub(super) fn help(columns: usize) -> Vec<Line> {
    let keys = [
        ("q", "quit (also Esc and Ctrl-C)"),
        ("p, space", "pause the display; polling continues"),
        ("s", "sort: worst first, by name, by lag"),
        ("d", "details: every incident with its reasons, steps and events"),
        ("o", "only problems: hide what is healthy"),
        ("↑ ↓, k j", "scroll by a line"),
        ("PgUp PgDn, b f", "scroll by a page"),
        ("Home End, g G", "to the top, to the end"),
        ("?", "back"),
    ];
    let mut lines = vec![Line::toned(Tone::Strong, "KEYS")];
    for (key, action) in keys {
        let mut line = Line::toned(Tone::Strong, &format!("  {key:<15} "));
        line.push(None, action);
        lines.push(line.cut(columns));
    }
    lines.push(Line::default());
    let note = "Alerts, with their causes and ages, come from a running watcher. Without one, this command \
        only knows what has happened since it started. It publishes nothing.";
    lines.extend(hard_wrapped(note, columns).iter().map(|line| Line::toned(Tone::Faint, line)));
    lines
}

/// Returns the footer: the key bindings and the scroll position.
pub(super) fn footer(controls: &Controls, (from, to, of): (usize, usize, usize), columns: usize) -> Line {
    let place = if from == 0 && to == of { String::new() } else { format!(" {}-{to} of {of}", from + 1) };
    let pause = if controls.paused { "p resume" } else { "p pause" };
    let only = if controls.only_problems { "o show all" } else { "o problems only" };
    let long = format!("q quit  {pause}  s sort: {}  {only}  ↑↓ scroll  ? help", controls.sort.as_str());
    let short = format!("q quit  {pause}  ? help");
    let room = columns.saturating_sub(place.len());
    let fits = |text: &&String| width(text) <= room;
    let keys = [&long, &short].into_iter().find(fits).cloned().unwrap_or_else(|| "q  ?".to_owned());
    let blank = room.saturating_sub(width(&keys));
    Line::toned(Tone::Faint, &format!("{keys}{:blank$}{place}", "")).cut(columns)
}
