//! The metrics of a watcher and its system in the text formats of Prometheus, served on `/metrics` by
//! `metawatch run --listen`.
//!
//! The series of meta groups have the same names as in `metawatch check --format prometheus`. Names of
//! servers and leaders are in `_info` series. A peer is identified by its id, a group by its name and domain.

use super::numbers::{Numbers, ROLES, Seen};
use crate::present::report::exposition::{Exposition, Format, number};
use crate::present::report::{GroupNumbers, prometheus};

/// Writes the metrics of the watcher and the monitored system. `numbers` is `None` before the first
/// connection.
pub(crate) fn write(page: &mut Exposition, numbers: Option<&Numbers>, version: &str) {
    page.info("metawatch_build_info", "The version of metawatch.").sample(&[("version", version)], 1);
    if let Some(numbers) = numbers {
        watcher(page, numbers);
        epochs(page, numbers);
        published(page, numbers);
        if let Some(seen) = &numbers.seen {
            system(page, seen);
            groups(page, seen);
        }
    }
}

/// Appends `metawatch_ready`, which is evaluated for each scrape, and finishes the metrics text.
pub(crate) fn whole(page: &str, ready: bool, format: Format) -> String {
    let mut end = Exposition::new(format);
    let help = "Whether this watcher is ready: it can reach the servers, or is a standby for a watcher that \
        can. Same as /readyz.";
    end.gauge("metawatch_ready", help).single(u8::from(ready));
    [page, &end.into_text()].concat()
}

fn watcher(page: &mut Exposition, numbers: &Numbers) {
    let Numbers { monitor, system, since, interval, publishing, .. } = numbers;
    let labels = [("name", monitor.name.as_str()), ("system", system.as_deref().unwrap_or_default())];
    page.info(
        "metawatch_watcher_info",
        "The name of this watcher and of its system. The system is empty if unknown.",
    )
    .sample(&labels, 1);
    page.gauge("metawatch_role", "1 for this watcher's current role, and 0 for the others.")
        .samples(ROLES.map(|role| ([("role", role)], u8::from(role == publishing.role))));
    let watchers = "How many watchers there are, including this one.";
    page.gauge("metawatch_watchers", watchers).single(publishing.watchers);
    page.gauge("process_start_time_seconds", "Start time of this watcher, in seconds since the Unix epoch.")
        .single(prometheus::unix_seconds(*since));
    page.gauge("metawatch_interval_seconds", "The poll interval while the system is healthy.")
        .single(interval.as_secs_f64());
}

fn epochs(page: &mut Exposition, numbers: &Numbers) {
    let Numbers { totals, epochs_took, complete, reconnects, .. } = numbers;
    let help =
        "Polls, by result. A complete poll finished with usable data, even if some servers did not respond.";
    let mut family = page.counter("metawatch_epochs_total", help);
    family.sample(&[("result", "complete")], totals.complete_epochs);
    family.sample(&[("result", "incomplete")], totals.epochs.saturating_sub(totals.complete_epochs));
    page.summary(
        "metawatch_epoch_duration_seconds",
        "Duration of polls.",
        totals.epochs,
        epochs_took.as_secs_f64(),
    );
    let at = number(complete.map(prometheus::unix_seconds));
    let help = "Time of the last complete poll, in seconds since the Unix epoch.";
    page.gauge("metawatch_epoch_complete_timestamp_seconds", help).single(at);
    let mut family = page.counter("metawatch_replies_total", "Replies from servers, by result.");
    for (result, count) in [
        ("used", totals.replies),
        ("late", totals.late),
        ("rejected", totals.rejected),
        ("duplicate", totals.duplicate),
        ("conflicting", totals.conflicting),
        ("unexpected", totals.unexpected),
        ("dropped", totals.dropped),
    ] {
        family.sample(&[("result", result)], count);
    }
    page.counter("metawatch_reconnects_total", "Reconnects of the connection that polls the servers.")
        .single(reconnects);
}

fn published(page: &mut Exposition, numbers: &Numbers) {
    let Numbers { publishing, losses, .. } = numbers;
    page.counter("metawatch_events_sent_total", "Alert events that were delivered.").single(publishing.sent);
    page.gauge("metawatch_events_waiting", "Alert events waiting for delivery.").single(publishing.waiting);
    page.counter("metawatch_events_lost_total", "Alert events that could not be delivered and were dropped.")
        .single(publishing.lost);
    page.counter("metawatch_lost_total", "Other data that was dropped or rejected, by kind.")
        .samples(losses.iter().map(|(kind, count)| ([("kind", *kind)], count)));
    page.counter(
        "metawatch_unreplicated_total",
        "How often the state was too large to share with other watchers.",
    )
    .single(publishing.unreplicated);
    page.gauge("metawatch_alerts_connected", "Whether the alert connection is up.")
        .single(u8::from(publishing.connected));
    let help = "1 if the state file cannot be written, so open incidents would not survive a restart.";
    page.gauge("metawatch_unsaved", help).single(u8::from(publishing.unsaved));
}

fn system(page: &mut Exposition, seen: &Seen) {
    prometheus::status(page, seen.status.code());
    prometheus::of_epoch(page, Some(&seen.epoch));
    let counts = seen.counts;
    for (name, help, count) in [
        ("metawatch_groups", "Meta groups, including those without their own series.", counts.groups),
        ("metawatch_groups_not_ok", "Meta groups that are not OK.", counts.groups_not_ok),
        ("metawatch_peers", "Peers of all meta groups.", counts.peers),
        ("metawatch_peers_offline", "Peers of all meta groups that are offline.", counts.offline),
        ("metawatch_peers_suspected", "Peers of all meta groups that may be offline.", counts.suspected),
        (
            "metawatch_servers_without_group",
            "Servers that are not in a meta group.",
            counts.servers_without_group,
        ),
    ] {
        page.gauge(name, help).single(count);
    }
    let help = "Groups and peers without their own series, because there are too many.";
    let mut family = page.gauge("metawatch_left_out", help);
    family.sample(&[("kind", "groups")], seen.groups_left_out);
    family.sample(&[("kind", "peers")], seen.peers_left_out);
    let mut family = page.gauge("metawatch_incidents", "Open incidents.");
    for ((check, severity, state), count) in &seen.incidents {
        let labels = [("check", *check), ("severity", severity.as_str()), ("state", state.as_str())];
        family.sample(&labels, count);
    }
}

fn groups(page: &mut Exposition, seen: &Seen) {
    prometheus::of_groups(page, &seen.groups);
    let help = "The worst status of the group and its peers: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.";
    page.gauge("metawatch_meta_status", help)
        .samples(seen.groups.iter().map(|group| (group.labels(), group.status.code())));
    page.counter("metawatch_meta_leader_changes_total", "Leader changes seen by polls.")
        .samples(seen.groups.iter().map(GroupNumbers::labels).zip(&seen.leader_changes));
    prometheus::of_checks(page, &seen.groups);
    prometheus::of_peers(page, &seen.peers);
}
