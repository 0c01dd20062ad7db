//! Writes the result of `metawatch check` as metrics for the node exporter's textfile collector. The
//! `/metrics` endpoint ([`crate::status::metrics`]) reuses the series about meta groups.
//!
//! Every series always exists and always has the same labels; an unknown number is `NaN`. Names can change,
//! so they are in separate `_info` series.

use std::time::Duration;

use super::exposition::{Exposition, Family, Format, number};
use super::numbers::{GroupNumbers, PeerNumbers};
use super::{CheckReport, Report};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::check::{CHECKS, Verdict};
use crate::decide::impact::AssetReport;
use crate::observe::view::EpochFacts;
use crate::observe::wire::Row;
use crate::present::assets::AssetOverview;

pub(crate) fn render(Report { check, assets }: Report<'_>) -> String {
    let mut page = Exposition::new(Format::Prometheus);
    of_check(&mut page, check);
    of_assets(&mut page, assets, &check.groups);
    page.into_text()
}

/// Writes all metrics of a check report, except those about streams and consumers.
pub(crate) fn of_check(page: &mut Exposition, report: &CheckReport) {
    page.info("metawatch_info", "The version of metawatch.")
        .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1);
    status(page, report.code);
    of_epoch(page, report.facts.as_ref());
    of_groups(page, &report.groups);
    of_checks(page, &report.groups);
    let about_peers = report.findings.iter().filter(|finding| finding.check == code::META_001);
    let peers = about_peers.filter_map(|finding| finding.peer.as_ref());
    let mut peers: Vec<_> = peers.filter(|peer| peer.verdict != Verdict::Gone).cloned().collect();
    peers.sort_by(|one, other| (&one.group, &one.id).cmp(&(&other.group, &other.id)));
    of_peers(page, &peers);
}

/// Writes the `metawatch_status` gauge. `code` is the exit code of the overall status.
pub(crate) fn status(page: &mut Exposition, code: u8) {
    page.gauge("metawatch_status", "The overall status: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.")
        .single(code);
}

/// Writes the response counts, duration and end time of the last epoch, if there was one.
pub(crate) fn of_epoch(page: &mut Exposition, epoch: Option<&EpochFacts>) {
    page.gauge("metawatch_servers_heard", "Servers that responded to the last poll.")
        .single(epoch.map_or(0, |epoch| epoch.heard));
    page.gauge("metawatch_servers_expected", "Servers that should have responded to the last poll.")
        .single(number(epoch.map(|epoch| epoch.expected)));
    let seconds = epoch.map(|epoch| format!("{:.6}", epoch.closed.since(epoch.opened).as_secs_f64()));
    page.gauge("metawatch_epoch_seconds", "Duration of the last poll.").single(number(seconds));
    let help = "End time of the last poll, in seconds since the Unix epoch.";
    let closed = epoch.map(|epoch| unix_seconds(epoch.closed));
    page.gauge("metawatch_epoch_timestamp_seconds", help).single(number(closed));
}

pub(crate) fn unix_seconds(at: Stamp) -> String {
    let ns = at.wall_ns();
    format!("{}.{:03}", ns / 1_000_000_000, ns / 1_000_000 % 1_000)
}

pub(crate) fn of_groups(page: &mut Exposition, groups: &[GroupNumbers]) {
    type Value = fn(&GroupNumbers) -> String;
    let metrics: [(&'static str, &str, Value); 10] = [
        ("metawatch_meta_peers", "Peers of the meta group, including offline ones.", |group| {
            number(group.numbers.size)
        }),
        ("metawatch_meta_online", "Peers that are online.", |group| number(group.numbers.online)),
        ("metawatch_meta_quorum", "Peers that are needed for a quorum.", |group| {
            number(group.numbers.quorum)
        }),
        (
            "metawatch_meta_failures_left",
            "How many more peers can fail before the JetStream API goes down. Negative if quorum is lost \
             or depends on stuck peers.",
            |group| number(group.numbers.failures_left),
        ),
        ("metawatch_meta_answering", "Peers that responded.", |group| number(group.numbers.answering)),
        ("metawatch_meta_offline", "Peers that are offline (META_001).", |group| group.offline.to_string()),
        ("metawatch_meta_suspected", "Peers that may be offline.", |group| group.suspected.to_string()),
        ("metawatch_meta_silent", "Peers that did not respond.", |group| group.silent.to_string()),
        ("metawatch_meta_not_current", "Peers that are responding, but are behind the leader.", |group| {
            group.not_current.to_string()
        }),
        ("metawatch_meta_lag", "How many operations the slowest peer is behind.", |group| number(group.lag)),
    ];
    for (name, help, value) in metrics {
        page.gauge(name, help).samples(groups.iter().map(|group| (group.labels(), value(group))));
    }
    let help = "The leader of the meta group; empty if there is none.";
    let mut family = page.info("metawatch_meta_group_info", help);
    for group in groups {
        let [domain, name] = group.labels();
        family.sample(&[domain, name, ("leader", group.numbers.leader.as_deref().unwrap_or_default())], 1);
    }
}

/// Writes the results of the checks for the groups.
pub(crate) fn of_checks(page: &mut Exposition, groups: &[GroupNumbers]) {
    let help =
        "Result of each check for the group, or for its worst peer: 0 passing, 1 failing, NaN unknown.";
    let mut family = page.gauge("metawatch_meta_check", help);
    for check in CHECKS {
        for group in groups {
            for (code, verdict) in group.checks.iter().filter(|(code, _)| *code == check.code) {
                let [domain, name] = group.labels();
                family.sample(&[("check", code), domain, name], of_verdict(*verdict, Verdict::Fault));
            }
        }
    }
}

fn of_verdict(verdict: Verdict, what: Verdict) -> &'static str {
    match verdict {
        Verdict::Unknown => "NaN",
        verdict if verdict == what => "1",
        Verdict::Clear | Verdict::Gone | Verdict::Suspect | Verdict::Fault => "0",
    }
}

pub(crate) fn of_peers(page: &mut Exposition, peers: &[PeerNumbers]) {
    let each = |family: Family<'_>, value: &dyn Fn(&PeerNumbers) -> String| {
        family.samples(peers.iter().map(|peer| (peer.labels(), value(peer))));
    };
    let offline = "Whether the peer is offline (META_001). NaN if unknown.";
    each(page.gauge("metawatch_meta_peer_offline", offline), &|peer| {
        of_verdict(peer.verdict, Verdict::Fault).to_owned()
    });
    let suspected = "Whether the peer may be offline. NaN if unknown.";
    each(page.gauge("metawatch_meta_peer_suspected", suspected), &|peer| {
        of_verdict(peer.verdict, Verdict::Suspect).to_owned()
    });
    let current = "Whether the leader lists the peer as current. NaN if unknown.";
    each(page.gauge("metawatch_meta_peer_current", current), &|peer| {
        number(of_row(peer, 1, |row| Some(u64::from(row.current))))
    });
    let active = "How long ago the leader heard from the peer. NaN if unknown, or if there was no contact since the election.";
    each(page.gauge("metawatch_meta_peer_active_seconds", active), &|peer| {
        let ago = of_row(peer, Duration::ZERO, Row::last_contact);
        number(ago.map(|ago| format!("{}.{:09}", ago.as_secs(), ago.subsec_nanos())))
    });
    let lag = "How many operations the peer is behind, according to the leader. NaN if unknown.";
    each(page.gauge("metawatch_meta_peer_lag", lag), &|peer| number(of_row(peer, 0, |row| Some(row.lag))));
    let help = "The name of the peer, and the cluster it was last seen in.";
    let mut family = page.info("metawatch_meta_peer_info", help);
    for peer in peers {
        let [domain, group, id] = peer.labels();
        let name = peer.name.as_deref().unwrap_or_default();
        family.sample(&[("cluster", &peer.cluster), domain, group, ("name", name), id], 1);
    }
}

/// Reads a value from the peer's entry in the leader's peer list. The leader has no entry, so it gets
/// `of_leader`.
fn of_row<T>(peer: &PeerNumbers, of_leader: T, value: impl Fn(&Row) -> Option<T>) -> Option<T> {
    if peer.leader { Some(of_leader) } else { peer.row.as_ref().and_then(value) }
}

/// Writes each group's stream and consumer metrics. They are `NaN` if the group's streams haven't been
/// listed.
pub(crate) fn of_assets(page: &mut Exposition, assets: &AssetOverview, groups: &[GroupNumbers]) {
    for (name, help, value) in ASSET_METRICS {
        let value = |group: &GroupNumbers| number(assets.of_group(&group.numbers.name).map(value));
        page.gauge(name, help).samples(groups.iter().map(|group| (group.labels(), value(group))));
    }
}

type AssetValue = fn(&AssetReport) -> u64;

const ASSET_METRICS: [(&str, &str, AssetValue); 9] = [
    ("metawatch_streams_unavailable", "Streams without a quorum.", |of| of.impact.streams.unavailable),
    (
        "metawatch_streams_no_margin",
        "Degraded streams, which have a broken replica or would lose their quorum with the next failure.",
        |of| of.impact.streams.no_margin,
    ),
    ("metawatch_consumers_unavailable", "Consumers without a quorum.", |of| of.impact.consumers.unavailable),
    (
        "metawatch_consumers_no_margin",
        "Degraded consumers, which have a broken replica or would lose their quorum with the next failure.",
        |of| of.impact.consumers.no_margin,
    ),
    (
        "metawatch_inventory_complete",
        "Whether all streams and consumers are known; if not, more may be affected.",
        |of| of.impact.complete.into(),
    ),
    ("metawatch_inventory_age_seconds", "The age of the oldest part of the inventory.", |of| {
        of.impact.age_ms / 1_000
    }),
    ("metawatch_catch_up_peers", "Peers that are responding, but are not known to have caught up.", |of| {
        of.catch_up.len() as u64
    }),
    ("metawatch_catch_up_streams", "Stream replicas that are behind.", |of| {
        of.catch_up.values().map(|peer| peer.streams).fold(0, u64::saturating_add)
    }),
    ("metawatch_catch_up_messages", "Messages that lagging stream replicas still have to copy.", |of| {
        of.catch_up.values().map(|peer| peer.messages).fold(0, u64::saturating_add)
    }),
];
