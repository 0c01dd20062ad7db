//! Advice on an outage in a supercluster whose root cause is a whole cluster, a link between clusters, or
//! another server's host.

use super::{instruct, run};
use crate::base::code;
use crate::base::name::Name;
use crate::decide::check::attribution::Attribution;
use crate::decide::check::clusters;
use crate::message::Advice;
use crate::message::AdviceKind::ReadRunbook;

/// Returns the advice for the peer called `name`. The first step addresses the root cause.
pub(super) fn for_peer(attribution: &Attribution, name: &str) -> Vec<Advice> {
    let mut steps = match attribution {
        Attribution::OwnCluster(_) | Attribution::Clusters(_) => {
            let mut steps = for_clusters(attribution.names());
            steps.push(instruct(
                "do not remove these peers, because they rejoin by themselves when the cluster is back",
            ));
            steps
        }
        Attribution::Link { cluster, from } => vec![
            instruct(format!(
                "check the gateways (or leaf node connections) between clusters {from} and {cluster}, in \
                 both directions ({name} itself is running)"
            )),
            run("list the gateway connections of each server", "nats server request gateways"),
        ],
        Attribution::SilentHosts(hosts) => {
            let hosts = hosts.iter().map(Name::to_string).collect::<Vec<_>>().join(" and ");
            vec![
                instruct(format!(
                    "check {hosts} first. The host is probably down, frozen or off the network"
                )),
                instruct(format!(
                    "do not restart {name}. It is running, and should recover within a minute, when the \
                     gateway connection times out"
                )),
            ]
        }
    };
    // The runbook section is normally chosen by the alert's `CauseKind`. Supercluster root causes have
    // none of their own, so name the section explicitly.
    let command = format!("{} {} {}", ReadRunbook.command(), code::META_001, attribution.topic());
    steps.push(Advice { command: Some(command), ..ReadRunbook.step("read the runbook") });
    steps
}

pub(super) fn for_clusters(lost: &[Name]) -> Vec<Advice> {
    let Some(lost) = clusters::describe(lost) else { return Vec::new() };
    vec![
        instruct(format!(
            "check the site of {lost} (power, network) and its gateways or leaf node connections"
        )),
        instruct(format!(
            "run `metawatch check` in {lost}. If the servers are up, this is a network partition, and they \
             may still serve their own clients"
        )),
    ]
}
