//! The output of `metawatch view`, as text or JSON: a table of each group's peers, and any problems.

use schemars::JsonSchema;
use serde::Serialize;

use super::assessment::{Assessment, GroupAssessment, Status};
use super::peers;
use super::report::words::{clusters, no_answer, shown_or, tolerance};
use super::report::{CheckReport, FindingReport};
use super::status::{PeerStatus, group_status};
use super::text::line::{Line, aligned};
use super::text::names;
use super::text::style::{Style, Tone, ago, folded};
use crate::base::name::{Name, ShortNames};
use crate::base::number::thousands;
use crate::base::text::{join_some, printable};
use crate::decide::asset_text::counted;
use crate::decide::check::Finding;
use crate::observe::view::{ClusterView, EpochFacts, GroupView, Part};
use crate::publish::event::snapshot::part;
use crate::publish::event::{self, Snapshot};

/// The maximum number of servers, findings or unreadable replies that `view` prints in one list.
const LISTED_MAX: usize = 200;

/// Which parts of a view are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    All,
    /// Only what has a problem or is unknown.
    Problems,
}

impl Shown {
    /// Whether to show `group`. A group that looks healthy now is still shown if a watcher has an alert about
    /// it.
    fn includes(self, group: &GroupAssessment<'_>, report: &CheckReport) -> bool {
        self == Self::All
            || group.status != Status::Ok
            || report.bad().any(|finding| finding.held.is_some() && finding.group == group.view.key.as_str())
    }
}

/// The JSON output of `metawatch view`: the meta groups and their peers, plus the same status and problems as
/// in `metawatch check`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ViewDocument {
    #[serde(flatten)]
    snapshot: Snapshot,
    /// The overall status, which is never `OK` without evidence.
    status: Status,
    /// The status in one line of text.
    summary: String,
    /// The problems that were found, the worst first.
    findings: Vec<FindingReport>,
    /// Problems of the system that concern no particular peer, such as two servers with the same name.
    warnings: Vec<String>,
    /// Informational remarks, which don't affect the status.
    notes: Vec<String>,
}

/// Returns the verdict and the problems that a view shows.
pub(crate) fn problems(assessment: &Assessment<'_>) -> CheckReport {
    CheckReport::from_status(Status::Warning, assessment, 0)
}

pub(crate) fn document(assessment: &Assessment<'_>, report: CheckReport, shown: Shown) -> ViewDocument {
    let Assessment { step, alerts, .. } = *assessment;
    let groups =
        assessment.groups.iter().filter(|group| shown.includes(group, &report)).map(|group| group.view);
    let verdict = |finding: &Finding| {
        assessment.group(&finding.group).map_or(finding.verdict, |group| group.judge(finding).verdict)
    };
    let snapshot =
        Snapshot::of_groups(groups, &step.view, &step.findings, alerts, &step.heartbeat.monitor, verdict);
    let CheckReport { status, summary, findings, warnings, notes, .. } = report;
    ViewDocument { snapshot, status, summary, findings, warnings, notes }
}

/// Renders the output of `view`. If there are more than a few groups, each gets only one line. If `screen`
/// gives a terminal width, columns are dropped and lines are wrapped to fit.
pub(crate) fn render(
    assessment: &Assessment<'_>,
    report: &CheckReport,
    shown: Shown,
    style: Style,
    screen: Option<usize>,
) -> String {
    let view = &assessment.step.view;
    let names = names::of_view(view, screen);
    let mut groups = assessment.ranked();
    groups.retain(|group| shown.includes(group, report));
    let body = match groups.len() {
        0 if report.has_unreachable_group() => String::new(),
        0 if assessment.groups.is_empty() => "no meta group found\n\n".to_owned(),
        0 => "no meta group has a problem\n\n".to_owned(),
        count if count <= event::GROUPS_NAMED_MAX => groups
            .iter()
            .map(|group| group_table(group, report, shown, style, screen, &names) + "\n")
            .collect(),
        _ => overview(&groups, assessment, style, &names),
    };
    let (status, summary) = (style.paint(report.status, report.status.as_str()), printable(&report.summary));
    let head = names.apply(&format!("{summary}\n{}", assessment.assets.lines()));
    let text = format!(
        "{status}  {head}\n{body}{}{}",
        outsiders(view, style),
        epoch_summary(view, report, style, &names)
    );
    screen.map_or_else(|| text.clone(), |columns| folded(&text, columns))
}

fn group_table(
    group: &GroupAssessment<'_>,
    report: &CheckReport,
    shown: Shown,
    style: Style,
    screen: Option<usize>,
    names: &ShortNames,
) -> String {
    let mut text = format!(
        "{}\n  {}\n",
        style.paint(Tone::Strong, &names.apply(&heading(group.view))),
        numbers(group, report)
    );
    let all = group_status(group, usize::MAX, 0).peers;
    let listed: Vec<&PeerStatus> =
        all.iter().filter(|peer| shown == Shown::All || !peer.verdict.is_well()).collect();
    let listed = peers::with_fitted_names(&listed, &all, names, screen);
    text.extend(peers::table(&listed, screen, true).iter().map(|line| line.painted(style) + "\n"));
    if let hidden @ 1.. = all.len() - listed.len() {
        text += &format!("  {} not shown\n", counted(hidden as u64, "healthy peer"));
    }
    let mut bad = report.bad().filter(|finding| finding.group == group.view.key.as_str());
    for finding in bad.by_ref().take(LISTED_MAX) {
        let check = style.paint(finding.status(), finding.check);
        text.push_str(&format!("  {check}  {}\n", printable(&names.apply(&finding.summary))));
    }
    if let more @ 1.. = bad.count() {
        text.push_str(&format!("  and {more} more findings\n"));
    }
    text
}

/// Renders one line per group, followed by a hint about `--group`.
fn overview(
    groups: &[&GroupAssessment<'_>],
    assessment: &Assessment<'_>,
    style: Style,
    short: &ShortNames,
) -> String {
    let healthy = assessment.groups.iter().filter(|group| assessment.status_of(group) == Status::Ok).count();
    let (healthy, all) = (thousands(healthy as u64), thousands(assessment.groups.len() as u64));
    let head = style.paint(Tone::Strong, &format!("{healthy} of {all} meta groups are healthy"));
    let heads = ["GROUP", "LEADER", "PEERS", "ONLINE", "CAN LOSE", "REPLIES", "STATUS"];
    let mut rows = vec![heads.map(|head| Line::toned(Tone::Faint, head))];
    for group in groups {
        let (view, impact, status) = (group.view, group.impact(), assessment.status_of(group));
        let unhealthy = || group.assessed_findings().filter(|assessed| assessed.status != Status::Ok);
        let verdict = unhealthy().map(|assessed| assessed.verdict).max();
        let worst =
            unhealthy().filter(|assessed| Some(assessed.verdict) == verdict).map(|assessed| assessed.finding);
        let own = worst.map(|finding| finding.peer.map_or(finding.check.to_owned(), |id| view.label_of(id)));
        let missed = assessment.missed_in(group).filter(|missed| missed.status() > group.status);
        let names = join_some(missed.map(|missed| missed.check.code.to_owned()).chain(own));
        let names = if names.is_empty() { names } else { format!(": {}", short.apply(&names)) };
        let leader =
            shown_or(view.authority.as_ref().map(|leader| short.apply(&leader.name.to_string())), "–");
        rows.push([
            Line::plain(view.key.as_str()),
            Line::plain(&leader),
            Line::plain(&shown_or(view.size, "?")),
            Line::plain(&shown_or(impact.online, "?")),
            Line::plain(&shown_or(impact.failures_left, "?")),
            Line::plain(&view.answering.to_string()),
            Line::toned(status, &format!("{}{names}", status.as_str())),
        ]);
    }
    let hint = "--group NAME shows one group in full, --problems only groups with problems";
    format!("{head}\n{}{hint}\n\n", aligned(&rows, style))
}

fn heading(group: &GroupView) -> String {
    let name = if group.domain == group.key {
        format!("domain {}", group.domain)
    } else if group.domain.is_empty() {
        format!("meta group {}", group.key)
    } else {
        format!("meta group {}, domain {}", group.key, group.domain)
    };
    let clusters = clusters(&group.clusters.iter().map(ToString::to_string).collect::<Vec<_>>());
    let leader = match (&group.authority, group.claimants.as_slice()) {
        (Some(authority), _) => format!(", leader {}", authority.name),
        (None, []) => format!(", {}", event::without_a_list(group)),
        (None, claimants) => {
            let names: Vec<String> = claimants.iter().map(ToString::to_string).collect();
            format!(", leadership claimed by {}", names.join(" and "))
        }
    };
    format!("{name}{clusters}{leader}")
}

fn numbers(group: &GroupAssessment<'_>, report: &CheckReport) -> String {
    let all_polled = group.all_polled();
    let (impact, group) = (group.impact(), group.view);
    let complete = match &group.authority {
        Some(authority) if !authority.complete => ", the leader's peer list is incomplete",
        _ => "",
    };
    let rescue = if group.rescue { ", quorum lowered by an operator (rescue)" } else { "" };
    let [size, quorum] = [group.size, group.quorum].map(|number| shown_or(number, "?"));
    let mut counts = Vec::new();
    counts.extend(impact.online.map(|online| format!("{online} of {size} online")));
    if all_polled && impact.online != Some(group.answering) {
        counts.push(format!("{} of {size} responding", group.answering));
    }
    counts.push(format!("quorum {quorum}"));
    let may_be_too_high = (all_polled && impact.online > Some(group.answering))
        || report.bad().any(|it| it.reports_broken_replicas(group.key.as_str()));
    counts.extend(impact.online.and(impact.failures_left).and_then(|left| tolerance(left, may_be_too_high)));
    format!("{}{complete}{rescue}", counts.join(", "))
}

fn outsiders(view: &ClusterView, style: Style) -> String {
    let others: Vec<_> = view.servers.iter().filter(|server| server.part != Part::Member).collect();
    if others.is_empty() {
        return String::new();
    }
    let heads = ["SERVER", "CLUSTER", "DOMAIN", "VERSION", "JETSTREAM"];
    let mut rows = vec![heads.map(|head| Line::toned(Tone::Faint, head))];
    let or_dash = |name: &Name| Line::plain(if name.is_empty() { "–" } else { name.as_str() });
    rows.extend(others.iter().take(LISTED_MAX).map(|server| {
        let [cluster, domain, version] = [&server.cluster, &server.domain, &server.version].map(or_dash);
        [Line::plain(server.name.as_str()), cluster, domain, version, Line::plain(part(server.part))]
    }));
    let head = style.paint(Tone::Strong, "servers that are not in a meta group");
    let more = others.len().saturating_sub(LISTED_MAX);
    let more = if more > 0 { format!("  and {more} more\n") } else { String::new() };
    format!("{head}\n{}{more}\n", aligned(&rows, style))
}

/// Describes the epoch: how many servers responded, and any missing, unreadable or inconsistent replies.
fn epoch_summary(view: &ClusterView, report: &CheckReport, style: Style, short: &ShortNames) -> String {
    let epoch @ EpochFacts { heard, expected, opened, closed, .. } = &view.epoch;
    let took = ago(closed.since(*opened));
    let line = if report.counts_all_servers() {
        format!("{heard} of {expected} servers responded in {took}, at {closed}")
    } else {
        format!("evaluated at {closed}")
    };
    let mut lines = vec![style.paint(Tone::Faint, &line)];
    if !epoch.missing.is_empty() {
        let names: Vec<String> = epoch.missing.iter().map(|name| short.apply(&name.to_string())).collect();
        lines.push(no_answer(&names, epoch.expected as u64, epoch.heard as u64));
    }
    let counts = [
        ("late", epoch.counts.late),
        ("duplicate", epoch.counts.duplicate),
        ("conflicting", epoch.counts.conflicting),
        ("unexpected", epoch.counts.unexpected),
        ("lost", epoch.counts.dropped),
    ];
    let counts: Vec<String> = counts
        .iter()
        .filter(|(_, count)| *count > 0)
        .map(|(word, count)| format!("{count} {word}"))
        .collect();
    lines.extend((!counts.is_empty()).then(|| format!("replies: {}", counts.join(", "))));
    let rejects = epoch.rejects.iter().take(LISTED_MAX);
    lines.extend(rejects.map(|(_, detail)| format!("unreadable: {}", printable(detail))));
    let more = epoch.counts.rejected.saturating_sub(epoch.rejects.len() as u64);
    lines.extend((more > 0).then(|| format!("unreadable: {more} more")));
    lines.extend(view.notes().map(|note| format!("note: {}", printable(&short.apply(note)))));
    lines.extend(view.inconsistent().map(|it| format!("inconsistent: {}", printable(it))));
    lines.join("\n") + "\n"
}
