//! The steps, and the rows that are made of them.

use std::io;

use futures_util::future::LocalBoxFuture;

use super::faults::{self, BRIEF, LONG};
use super::layout::Layout;
use super::record::Effect::{Partitioned, RouteDead};
use super::system::System;
use super::{VERSIONS, gate, is_at_least, operations};
use crate::support::Random;
use Kind::{Fault, Once, Twice};
use Target::{All, Follower, Followers, Leader, LeaderAndFollower, Nobody, OtherSite};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// An operation that runs undisturbed, and then again while every OK is obeyed.
    Twice,
    /// An operation that cannot be repeated.
    Once,
    Fault,
}

/// The servers of the home site that a step works on, by their role in the meta group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The step works on a follower's streams, if any, so every server may be stopped meanwhile.
    Nobody,
    Follower,
    Leader,
    Followers,
    LeaderAndFollower,
    All,
    /// All servers of the second site instead.
    OtherSite,
}

/// Where a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// On one cluster from nats-server 2.11 on, and in pairs.
    Cluster,
    /// Also on 2.10, and in the other layouts.
    Everywhere,
    /// Only in the layouts with two sites.
    Sites,
    /// Not in pairs, because its proxies, or the idle meta log that it needs, don't go with other steps.
    Alone,
}

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) target: Target,
    scope: Scope,
    pub(super) run: for<'a> fn(&'a System, &'a [String]) -> LocalBoxFuture<'a, io::Result<()>>,
}

/// Each line has the fields of a [`Step`], with a function of the system and the servers, and its other arguments.
macro_rules! steps {
    ($($name:literal, $kind:ident, $target:ident, $scope:ident, $run:path $(, $argument:expr)*;)*) => {
        &[$(Step { name: $name, kind: $kind, target: $target, scope: Scope::$scope,
            run: |system, servers| Box::pin($run(system, servers $(, $argument)*)) }),*]
    };
}

/// The steps that wait 10 minutes for an alert about lost messages come first, so that they don't end last.
static STEPS: &[Step] = steps! {
    "removal", Fault, Follower, Cluster, faults::remove;
    "emptied-store", Fault, Follower, Cluster, faults::empty_store;
    "rolled-back-store", Fault, Follower, Cluster, faults::roll_back;
    "two-rolled-back-stores", Fault, Followers, Cluster, faults::roll_back;
    "read-only-disk", Fault, Follower, Cluster, faults::read_only_disk;
    "read-only-leader", Fault, Leader, Cluster, faults::read_only_disk;
    "power-cut", Fault, Follower, Everywhere, faults::power_cut;
    "site-power-cut", Fault, All, Cluster, faults::power_cut;
    "retire-server", Once, Follower, Cluster, operations::retire_server;
    "two-read-only-disks", Fault, Followers, Cluster, faults::read_only_disk;
    "full-disk", Fault, Follower, Cluster, faults::full_disk;
    "no-descriptors", Fault, Follower, Cluster, faults::no_descriptors;
    "write-error", Fault, Leader, Cluster, faults::write_error;
    "site-without-descriptors", Fault, All, Cluster, faults::no_descriptors;
    "damaged-consumer", Fault, Follower, Cluster, faults::damage_consumer;
    "lost-block", Fault, Follower, Cluster, faults::lose_block;
    "hung-disk", Fault, Follower, Cluster, faults::hang_disk, LONG;
    "two-hung-disks", Fault, LeaderAndFollower, Cluster, faults::hang_disk, LONG;
    "all-disks-hung", Fault, All, Cluster, faults::hang_disk, LONG;
    "crash", Fault, Follower, Cluster, faults::crash, LONG;
    "leader-crash", Fault, Leader, Cluster, faults::crash, LONG;
    "freeze", Fault, Follower, Cluster, faults::freeze, LONG;
    "leader-freeze", Fault, Leader, Cluster, faults::freeze, LONG;
    "dead-host", Fault, Follower, Everywhere, faults::dead_host;
    "dead-leader", Fault, Leader, Cluster, faults::dead_host;
    "partition", Fault, Follower, Everywhere, faults::drop_packets, Partitioned;
    "leader-partition", Fault, Leader, Cluster, faults::drop_packets, Partitioned;
    "site-partition", Fault, OtherSite, Sites, faults::drop_packets, Partitioned;
    "dead-route", Fault, Followers, Everywhere, faults::drop_packets, RouteDead;
    "dead-leader-route", Fault, LeaderAndFollower, Cluster, faults::drop_packets, RouteDead;
    "wrong-route-password", Fault, Follower, Cluster, faults::wrong_password;
    "lost-quorum", Fault, Followers, Everywhere, faults::crash, LONG;
    "brief-lost-quorum", Fault, LeaderAndFollower, Cluster, faults::crash, BRIEF;
    "all-down", Fault, All, Everywhere, faults::crash, LONG;
    "late-leader-crash", Fault, LeaderAndFollower, Alone, faults::crash_with_late_leader;
    "late-replies", Fault, All, Alone, faults::delay_replies, 20, BRIEF * 5.0;
    "brief-hung-disk", Fault, Follower, Alone, faults::hang_disk, BRIEF;
    "removed-replica", Fault, Follower, Cluster, faults::remove_replica;
    "brief-crash", Fault, Follower, Cluster, faults::crash, 0.0;
    "brief-freeze", Fault, Follower, Cluster, faults::freeze, BRIEF;
    "slow-restore", Twice, Nobody, Cluster, operations::restore, 60.0;
    "quick-restore", Twice, Nobody, Cluster, operations::restore, 0.0;
    "recreate", Twice, Nobody, Everywhere, operations::recreate;
    "purge", Twice, Nobody, Everywhere, operations::purge;
    "move", Twice, Nobody, Cluster, operations::move_streams;
    "scale", Twice, Nobody, Cluster, operations::scale;
    "limits", Twice, Nobody, Cluster, operations::edit_limits;
    "consumers", Twice, Nobody, Cluster, operations::add_and_delete_consumers;
    "accounts", Twice, Nobody, Cluster, operations::add_and_delete_account;
    "step-downs", Twice, Nobody, Cluster, operations::step_down;
    "reload", Twice, Nobody, Cluster, operations::reload;
    "restart-watchers", Twice, Nobody, Cluster, operations::restart_watchers;
    "restart-forwarder", Twice, Nobody, Cluster, operations::restart_forwarder;
    "add-server", Once, Nobody, Cluster, operations::add_server;
    "upgrade", Once, Nobody, Cluster, operations::upgrade;
    "rolling-restart", Once, Nobody, Cluster, rolling_restart;
};

async fn rolling_restart(system: &System, _: &[String]) -> io::Result<()> {
    gate::rolling_restart(system).await
}

pub(super) struct Row {
    /// The layout or the pair's seed, and the steps, as in `leaf/crash` or `pair-7/purge+freeze`.
    pub(super) name: String,
    pub(super) layout: Layout,
    pub(super) version: String,
    pub(super) steps: Vec<&'static Step>,
    /// For a pair: the seed that also chooses the servers and the second step's start.
    pub(super) seed: Option<u64>,
}

impl Row {
    pub(super) fn has_step(&self, prefix: &str) -> bool {
        self.steps.iter().any(|step| step.name.starts_with(prefix))
    }

    /// Returns the version of nats-server that the row starts with.
    pub(super) fn first_version(&self) -> &str {
        let older =
            ["2.14.6", "2.12.8", "2.11.11", "2.10.25"].into_iter().find(|old| old[..4] < self.version[..4]);
        older.filter(|_| self.has_step("upgrade")).unwrap_or(&self.version)
    }
}

/// Returns the rows of each step's scope. The older ones of [`VERSIONS`] run only on one cluster.
pub(super) fn table(versions: &[&str]) -> Vec<Row> {
    let mut rows = Vec::new();
    for step in STEPS {
        for version in versions {
            for layout in [Layout::Cluster, Layout::Supercluster, Layout::Leaf] {
                let is_wanted = match (layout, step.scope) {
                    (Layout::Cluster, Scope::Cluster | Scope::Alone) => is_at_least(version, [2, 11]),
                    (Layout::Cluster, scope) => scope == Scope::Everywhere,
                    (_, Scope::Cluster | Scope::Alone) => false,
                    (_, Scope::Everywhere | Scope::Sites) => !VERSIONS[1..].contains(version),
                };
                let (name, version) = (format!("{}/{}", layout.name(), step.name), (*version).to_owned());
                rows.extend(is_wanted.then(|| Row { name, layout, version, steps: vec![step], seed: None }));
            }
        }
    }
    rows
}

/// Returns one pair of different steps for each seed, on one cluster.
pub(super) fn pairs(version: &str, seeds: std::ops::Range<u64>) -> Vec<Row> {
    let pair = |seed| {
        let mut steps = Vec::from_iter(
            STEPS.iter().filter(|step| [Scope::Cluster, Scope::Everywhere].contains(&step.scope)),
        );
        Random::new(seed).shuffle(&mut steps);
        let name = format!("pair-{seed}/{}+{}", steps[0].name, steps[1].name);
        Row {
            name,
            layout: Layout::Cluster,
            version: version.to_owned(),
            steps: steps[..2].to_vec(),
            seed: Some(seed),
        }
    };
    seeds.map(pair).collect()
}
