//! Finds the silent host behind a *bystander*: a healthy peer that is unreachable because of a gateway
//! connection.
//!
//! A server sends to another cluster over a single outbound gateway connection, to a random server there
//! (nats-server `server/gateway.go`). If that host goes silent, everything that is sent over the connection
//! is lost until its pings time out. `STATSZ` doesn't say where a connection leads, so the host is only a
//! probable cause.

use std::time::Duration;

use super::Explanation;
use crate::base::name::Name;
use crate::base::stamp::human_duration;
use crate::base::text::join_some;
use crate::decide::check::Context;
use crate::decide::check::attribution::{Attribution, NAMED_MAX};
use crate::decide::check::clusters::{self, is_lost_to_leader};
use crate::decide::check::meta_001::out_of_contact_for;
use crate::observe::view::{Answer, GroupView, PeerView};

/// How long after a host goes silent it can still be blamed for cutting off a healthy peer. With the default
/// ping settings, the gateway connection to that host timed out after 31 to 47 s (measured on 2.12.8 and
/// 2.15.3).
const GATEWAY_TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// A healthy peer can appear to drop out up to this long before the failed host that cut it off, because both
/// times are only accurate to a heartbeat or a poll.
const EARLIER_MAX: Duration = Duration::from_secs(5);

pub(super) fn explain(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> Option<Explanation> {
    let is_lost = is_lost_to_leader(peer);
    // If the leader is still in contact with the peer, the broken path is the one to the watcher's cluster.
    let far_end = if is_lost { clusters::of_leader(group) } else { clusters::of_watcher(group, context) }?;
    // Leaf nodes that extend the meta group have no gateways, so a dead gateway connection cannot explain
    // their outage.
    let has_gateways = [far_end, &peer.cluster].into_iter().all(|it| context.history.has_gateways_to(it));
    if !peer.is_alive() || *far_end == peer.cluster || !has_gateways {
        return None;
    }
    // A dead gateway connection into the peer's cluster cuts off that whole cluster at once.
    let is_whole = if is_lost {
        clusters::is_cut_off_from_leader(group, &peer.cluster)
    } else {
        clusters::is_silent(group, &peer.cluster)
    };
    let outbound = silent_hosts(group, far_end, peer, context);
    let (hosts, gateway) = if outbound.is_empty() && is_whole {
        (silent_hosts(group, &peer.cluster, peer, context), format!("the gateway from {far_end}"))
    } else {
        (outbound, "its gateway".to_owned())
    };
    let (first, silent_for) = hosts.first()?;
    let names: Vec<Name> = hosts.iter().map(|(host, _)| Name::new(&host.label())).collect();
    let which = if names.len() == 1 { "which is silent" } else { "which are silent" };
    let any = names.iter().map(Name::to_string).collect::<Vec<_>>().join(" or ");
    let state = if peer.symptoms.leader_still_hears { "unreachable from metawatch" } else { "partitioned" };
    let because = vec![
        format!(
            "{} in cluster {} stopped responding {} ago",
            first.label(),
            first.cluster,
            human_duration(*silent_for)
        ),
        sign_of_life(peer),
        "a gateway connection to an unresponsive host takes up to a minute to time out".to_owned(),
    ];
    Some(Explanation {
        headline: format!("{} is probably {state}: {gateway} led to {any}, {which}", peer.label()),
        attribution: Attribution::SilentHosts(names),
        because,
    })
}

/// Returns the silent servers of a cluster whose failure may have cut off the peer, sorted by name, each with
/// the length of its silence.
fn silent_hosts<'a>(
    group: &'a GroupView,
    cluster: &'a Name,
    peer: &PeerView,
    context: &Context<'_>,
) -> Vec<(&'a PeerView, Duration)> {
    // A server whose process exited cannot cut off other peers: its gateway connections close, and the other
    // ends reconnect at once.
    let has_exited = |host: &PeerView| {
        host.has_announced_stop()
            || (host.symptoms.routes_closed && !context.history.trackers(group, host).routes.went_stale)
    };
    let out_for = unreachable_for(peer, context);
    let hosts = clusters::members(group, cluster).filter(|host| !host.is_alive() && !has_exited(host));
    let hosts = hosts.filter_map(|host| {
        let answered = host.last_heard.map(|at| context.now.since(at));
        let silent_for = answered.into_iter().chain(host.leader_heard).min()?;
        (silent_for < GATEWAY_TIMEOUT_MAX && out_for <= silent_for + EARLIER_MAX)
            .then_some((host, silent_for))
    });
    let mut hosts: Vec<_> = hosts.take(NAMED_MAX).collect();
    hosts.sort_by_key(|(host, _)| &host.name);
    hosts
}

/// Returns a lower bound for how long the peer has been unreachable from the leader or from metawatch.
fn unreachable_for(peer: &PeerView, context: &Context<'_>) -> Duration {
    let unanswered = peer.symptoms.silence.map(|silence| context.now.since(silence.since));
    out_of_contact_for(peer).max(unanswered).unwrap_or_default()
}

fn sign_of_life(peer: &PeerView) -> String {
    let (name, neighbors) = (peer.label(), &peer.symptoms.still_receive);
    if peer.answer != Answer::None || peer.symptoms.answers_statsz {
        format!("{name} is responding to metawatch, but the leader has no contact with it")
    } else if peer.symptoms.leader_still_hears {
        format!("{name} is unreachable from metawatch, but still in contact with the meta leader")
    } else {
        format!(
            "messages from {name} are still reaching {}",
            join_some(neighbors.iter().map(Name::to_string))
        )
    }
}
