//! The first line of a report. Monitoring systems cut long lines, so what matters most comes first.

use super::{FindingReport, Status, TOLD_MAX, no_list};
use crate::check::{self, Finding, Subject, Verdict};
use crate::event;
use crate::name::shortened;
use crate::view::{ClusterView, GroupView};

/// A summary names this many peers. With more, it would have no room for the numbers of their group.
const PEERS_NAMED_MAX: usize = 4;
/// If there are many groups, a summary quotes this many findings of each ...
const HEADS_MAX: usize = 2;
/// ... and this many bytes of them.
const HEAD_BYTES_MAX: usize = 150;

/// Returns what is wrong, followed by the numbers of the groups. If the check of a whole group fails, the
/// finding already includes its numbers, and comes first: monitoring systems cut long lines.
pub(super) fn of_system(
    status: Status,
    view: &ClusterView,
    findings: &[Finding],
    judged: &[FindingReport],
    unknown: &[String],
) -> String {
    if view.groups.len() > event::GROUPS_NAMED_MAX {
        return summary_of_many(view, findings, judged, unknown);
    }
    let heads = match status {
        Status::Ok => String::new(),
        Status::Unknown => {
            // The numbers already say that there is no complete list.
            let is_new = |why: &&String| !view.groups.iter().any(|group| no_list(group) == **why);
            first_of(unknown.iter().filter(is_new).map(String::as_str), 3).join(", ")
        }
        Status::Critical | Status::Warning => {
            let worst = judged.iter().filter(|judged| judged.is_bad()).map(FindingReport::status).max();
            let worst: Vec<&FindingReport> =
                judged.iter().filter(|judged| worst == Some(judged.status())).collect();
            let peers = worst.iter().filter(|judged| judged.peer.is_some());
            let groups = worst.iter().filter(|judged| judged.peer.is_none());
            let groups = first_of(groups.map(|judged| judged.summary.as_str()), TOLD_MAX).join(", ");
            let peers = first_of(peers.map(|judged| judged.summary.as_str()), PEERS_NAMED_MAX).join(", ");
            match (groups.is_empty(), peers.is_empty()) {
                (true, true) => first_of(view.warnings.iter().map(String::as_str), TOLD_MAX).join(", "),
                (false, false) => format!("{groups}; {peers}"),
                (_, _) => groups + &peers,
            }
        }
    };
    let listed = |group: &&GroupView| !check::of_group(findings, &group.key).iter().any(cannot_work);
    let several = view.groups.len() > 1;
    let groups: Vec<String> = view
        .groups
        .iter()
        .filter(listed)
        .map(|group| {
            let numbers = group_line(status, group, findings);
            if several { format!("{}: {numbers}", group.key) } else { numbers }
        })
        .collect();
    let groups = groups.join("; ");
    let between = if heads.is_empty() || groups.is_empty() { "" } else { "; " };
    format!("{heads}{between}{groups}")
}

/// Returns a summary such as
/// `1,112 groups, 9,999 of 10,001 servers answered; d0: s1 is offline (crashed), 8 of 9 meta peers …`.
fn summary_of_many(
    view: &ClusterView,
    findings: &[Finding],
    judged: &[FindingReport],
    unknown: &[String],
) -> String {
    let unwell = check::unhealthy_groups(view, findings);
    let mut parts = vec![event::sums(view.groups.len(), &view.epoch)];
    for group in unwell.iter().take(event::WORST_NAMED_MAX) {
        let of_group = |judged: &&FindingReport| judged.group == group.key.as_str() && judged.is_bad();
        let heads = first_of(judged.iter().filter(of_group).map(|bad| bad.summary.as_str()), HEADS_MAX);
        let mut text = vec![shortened(&heads.join(", "), HEAD_BYTES_MAX)];
        text.retain(|heads| !heads.is_empty());
        if !check::of_group(findings, &group.key).iter().any(cannot_work) {
            text.push(event::peers_online(group, check::impact(group, findings)));
        }
        parts.push(format!("{}: {}", group.key, text.join(", ")));
    }
    match unwell.len() {
        0 if unknown.is_empty() => {}
        0 => parts.extend(first_of(unknown.iter().map(String::as_str), 1)),
        many if many > event::WORST_NAMED_MAX => {
            let more = (many - event::WORST_NAMED_MAX) as u64;
            parts.push(event::more_unwell(more));
        }
        _ => {}
    }
    parts.extend(view.warnings.first().map(|warning| shortened(warning, HEAD_BYTES_MAX)));
    parts.join("; ")
}

/// Whether a finding is a fault of the whole group, whose text includes the group's numbers.
fn cannot_work(finding: &Finding) -> bool {
    finding.peer.is_none() && finding.verdict == Verdict::Fault && finding.about() == Subject::Membership
}

fn group_line(status: Status, group: &GroupView, findings: &[Finding]) -> String {
    let online = event::peers_online(group, check::impact(group, findings));
    match (status, &group.authority) {
        (Status::Ok, Some(leader)) => format!("{online}, led by {}", leader.name),
        (Status::Unknown, Some(leader)) if leader.complete => {
            format!("according to the leader {}: {online}", leader.name)
        }
        (Status::Ok | Status::Unknown | Status::Warning | Status::Critical, _) => online,
    }
}

/// Returns the first texts, and how many more there are.
fn first_of<'a>(texts: impl Iterator<Item = &'a str>, limit: usize) -> Vec<String> {
    let texts: Vec<&str> = texts.collect();
    let mut listed: Vec<String> = texts.iter().take(limit).map(|text| (*text).to_owned()).collect();
    if texts.len() > limit {
        listed.push(format!("and {} more", texts.len() - limit));
    }
    listed
}
