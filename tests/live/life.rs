//! A table of the operations in a system's life, such as replacing a cluster or retiring a site.
//!
//! Every row ends with the same rule. After the manual's steps, no page is open, and `check` and
//! `ok-to-stop --any` say OK. A crash loop then pages and makes `ok-to-stop` refuse.

mod system;

use Step::*;
use system::System;

/// The servers at the start of a row.
#[derive(Clone, Copy)]
enum Topology {
    /// The cluster `main`, with this JetStream domain.
    Single(&'static str),
    /// The cluster `main`, which metawatch reaches through addresses that can move, like DNS names.
    BehindNames,
    /// The cluster `main` as a hub, and the leaf domain `edge`.
    WithLeaf,
}

/// Something that an operator does, or an expectation. Servers are selected by their cluster's name.
#[derive(Clone, Copy, Debug)]
enum Step {
    Start(&'static str),
    Crash(&'static str),
    /// Stops the servers 5 seconds apart, so that alerts about the first two stay open.
    StopOneByOne(&'static str),
    /// Starts the stopped main cluster on its old addresses, with empty stores and these names.
    Rebuild {
        servers: [&'static str; 3],
        cluster: &'static str,
    },
    /// Sends the watchers a signal. If they are suspended during a rebuild, they find a cluster that already
    /// has a leader, as when addresses move. A watcher that polls the new servers sooner can take them for the
    /// old group, and then warns that its streams are lost.
    SignalWatchers(&'static str),
    /// Starts a separate cluster with this domain, and restarts metawatch with its addresses.
    SwitchToNewCluster(&'static str),
    /// Follows the manual's steps for replacing a cluster, while the old one keeps running. From here on,
    /// nothing may page until the final crash loop.
    Replace {
        servers: [&'static str; 3],
        cluster: &'static str,
    },
    /// Makes two servers crash repeatedly, and waits for the page.
    CrashLoop,
    /// Starts the stopped leaf site with this cluster name and domain.
    RenameLeaf(&'static str),
    /// Starts one server of the stopped leaf site without a cluster.
    ShrinkLeafToStandalone,
    /// Starts the stopped leaf site without a connection for the system account.
    DetachLeaf,
    /// Restarts the running watchers one at a time, with this `METAWATCH_RETIRED`.
    RestartWatchers(&'static str),
    /// Follows the manual's steps for retiring this group.
    Retire(&'static str),
    /// Stops this many watchers, which keep their state files.
    StopWatchers(usize),
    /// Starts the stopped watchers with this `METAWATCH_RETIRED`, and makes one of them the active one.
    StartWatchers(&'static str),
    /// Deletes what the stopped watchers know about the servers and their streams.
    DeleteServerRecords,
    ExpectPage(&'static str),
    ExpectNoPage,
    ExpectOkToStop,
    ExpectLog(&'static str),
}

async fn run(topology: Topology, watchers: usize, steps: &[Step]) {
    let mut system = System::start(topology, watchers).await;
    for step in steps {
        system.apply(*step).await;
    }
    system.expect_healthy().await;
    system.expect_crash_loop_to_page_and_block().await;
}

macro_rules! rows {
    (#[$attribute:meta] $($name:ident: $topology:expr, $watchers:literal, $steps:expr;)*) => {$(
        #[tokio::test]
        #[$attribute]
        async fn $name() {
            use Topology::*;
            run($topology, $watchers, &$steps).await;
        }
    )*};
}

const SAME_NAMES: [&str; 3] = ["s1", "s2", "s3"];
const NEW_NAMES: [&str; 3] = ["n1", "n2", "n3"];

rows! {
    #[doc = "CI runs this row."]
    blue_green_with_open_alerts: Single(""), 2,
        [StopOneByOne("main"), ExpectPage("META_001"), SwitchToNewCluster(""), ExpectLog("another system")];
    rebuild_with_new_names_under_running_watchers: Single(""), 2,
        [SignalWatchers("STOP"), Crash("main"), Rebuild { servers: NEW_NAMES, cluster: "main" },
         SignalWatchers("CONT")];
    watchers_restart_on_a_cluster_that_took_their_addresses: Single(""), 2,
        [StopWatchers(2), Crash("main"), Rebuild { servers: NEW_NAMES, cluster: "green" }, StartWatchers(""),
         ExpectPage("META_101"), Retire("default")];
    site_is_retired_with_five_watchers: WithLeaf, 5,
        [StopOneByOne("edge"), ExpectPage("META_101"), ExpectOkToStop, Retire("edge")];
}

rows! {
    #[ignore = "one of the long tests"]
    replace_cluster_that_has_an_alert: Single(""), 3,
        [CrashLoop, Replace { servers: NEW_NAMES, cluster: "green" }];
    replace_cluster_with_same_names: Single(""), 3,
        [Replace { servers: SAME_NAMES, cluster: "main" }];
    replace_cluster_behind_dns_names: BehindNames, 3,
        [Replace { servers: NEW_NAMES, cluster: "green" }];
    replace_hub_and_move_its_site: WithLeaf, 3,
        [Replace { servers: NEW_NAMES, cluster: "green" }, ExpectLog("6 of 6 servers")];
    blue_green_with_late_watcher: Single(""), 3,
        [StopWatchers(1), SwitchToNewCluster(""), StartWatchers("")];
    blue_green_to_new_domain_with_open_alerts: Single("blue"), 3,
        [StopOneByOne("main"), ExpectPage("META_001"), SwitchToNewCluster("green")];
    old_cluster_is_retired_as_its_addresses_move: Single(""), 2,
        [StopOneByOne("main"), ExpectPage("META_001"), StopWatchers(2),
         Rebuild { servers: NEW_NAMES, cluster: "green" }, StartWatchers("default"), ExpectLog("another system")];
    addresses_move_to_new_cluster: Single(""), 3,
        [SignalWatchers("STOP"), Crash("main"), Rebuild { servers: NEW_NAMES, cluster: "green" },
         SignalWatchers("CONT"), ExpectPage("META_101"), ExpectOkToStop, Retire("default")];
    rebuild_with_same_names: Single(""), 3,
        [StopOneByOne("main"), StopWatchers(3), DeleteServerRecords,
         Rebuild { servers: SAME_NAMES, cluster: "main" }, StartWatchers("")];
    rebuild_with_new_names_and_restarted_watchers: Single(""), 3,
        [StopOneByOne("main"), StopWatchers(3), Rebuild { servers: NEW_NAMES, cluster: "main" },
         StartWatchers("")];
    rebuild_with_new_names_and_late_watcher: Single(""), 3,
        [StopWatchers(1), StopOneByOne("main"), SignalWatchers("STOP"),
         Rebuild { servers: NEW_NAMES, cluster: "main" }, SignalWatchers("CONT"), ExpectNoPage,
         StartWatchers("")];
    site_gets_new_cluster_name_and_domain: WithLeaf, 3,
        [Crash("edge"), RenameLeaf("lyon"), ExpectPage("META_101"), Retire("edge")];
    site_shrinks_to_standalone_server: WithLeaf, 3,
        [StopOneByOne("edge"), ShrinkLeafToStandalone, ExpectPage("META_101"), Retire("edge")];
    site_leaves_system_account: WithLeaf, 1,
        [Crash("edge"), DetachLeaf, ExpectPage("META_101"), Retire("edge")];
    site_is_retired_while_one_watcher_is_down: WithLeaf, 3,
        [Crash("edge"), ExpectPage("META_101"), StopWatchers(1), Retire("edge"), StartWatchers("edge"),
         RestartWatchers("")];
    retired_site_returns_and_fails: WithLeaf, 3,
        [Crash("edge"), ExpectPage("META_101"), RestartWatchers("typo, edge"), ExpectNoPage, Start("edge"),
         ExpectLog("remove it from --retired"), ExpectOkToStop, Crash("edge"), ExpectPage("META_101"),
         Retire("edge")];
}
