//! The servers, watchers and forwarder on which a row's steps run.

mod replacement;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Step, Topology};
use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::slow_auth::{Backend, Frontend};
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Node, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, allowed, connect, eventually, run_json};
use crate::fixtures::forward::{Forwarder, Mock};

const LEAF: [&str; 3] = ["e1", "e2", "e3"];
/// Longer than META_101 needs to page for a group that a watcher wrongly remembers.
const QUIET_FOR: Duration = Duration::from_secs(36);

pub(super) struct System {
    cluster: Cluster,
    /// A cluster that was replaced but still runs, and the number of pages before the replacement.
    replaced: Option<(Cluster, usize)>,
    /// The movable address of each server in `main`, if the topology has them.
    names: Vec<(Arc<Backend>, Frontend)>,
    /// The servers that metawatch connects to.
    main: [&'static str; 3],
    /// `None` for a watcher that is stopped.
    watchers: Vec<Option<Sidecar>>,
    forwarder: Option<Forwarder>,
    pagerduty: Mock,
    /// The directory for the state files, which outlive a cluster.
    state: tempfile::TempDir,
    /// The checks that have paged as expected, and so must stay in the history.
    paged: Vec<&'static str>,
}

fn nodes(names: [&str; 3], cluster: &str, domain: &str) -> [Node; 3] {
    names.map(|name| Node { domain: domain.into(), ..Node::new(name, cluster) })
}

async fn start_cluster(nodes: Vec<Node>) -> Cluster {
    Cluster::start(Layout { nodes, ..Layout::default() }.version(tested_version().as_deref())).await.unwrap()
}

impl System {
    pub(super) async fn start(topology: Topology, watchers: usize) -> Self {
        let main = super::SAME_NAMES;
        let leaf = nodes(LEAF, "edge", "edge").map(|node| Node { leaf_of: Some("main".into()), ..node });
        let nodes = match topology {
            Topology::Single(domain) => nodes(main, "main", domain).into(),
            Topology::BehindNames => nodes(main, "main", "").into(),
            Topology::WithLeaf => [nodes(main, "main", "hub"), leaf].concat(),
        };
        let mut system = Self {
            cluster: start_cluster(nodes).await,
            replaced: None,
            names: Vec::new(),
            main,
            watchers: (0..watchers).map(|_| None).collect(),
            forwarder: None,
            pagerduty: Mock { records_quiet: true, ..Mock::default() },
            state: tempfile::tempdir().unwrap(),
            paged: Vec::new(),
        };
        if let Topology::BehindNames = topology {
            let backends = main.map(|name| Backend::new(&system.cluster.url(name)));
            system.names = backends.map(|it| (Arc::clone(&it), Frontend::start(&[it]).unwrap())).into();
        }
        system.add_streams(50).await;
        system.start_watchers("").await;
        system.restart_forwarder().await;
        allowed(&system.urls(), ADMIN, "--any").await;
        system
    }

    fn urls(&self) -> String {
        if self.names.is_empty() {
            return self.main.map(|name| self.cluster.url(name)).join(",");
        }
        self.names.iter().map(|(_, name)| name.url.as_str()).collect::<Vec<_>>().join(",")
    }

    fn servers(&self, cluster: &str) -> [&'static str; 3] {
        if cluster == "edge" { LEAF } else { self.main }
    }

    /// Creates R1 and R3 streams. They have the same names in every cluster, as after a migration.
    async fn add_streams(&self, messages: usize) {
        let app = Application(connect(&self.cluster.url(self.main[0]), "app").await);
        let streams = assets(&[(1, 3), (3, 1)]);
        app.create(&streams, "file").await.unwrap();
        app.fill(&streams, messages).await.unwrap();
    }

    pub(super) async fn apply(&mut self, step: Step) {
        match step {
            Step::Start(site) => self.start_changed(&self.servers(site), |_| {}),
            Step::Crash(site) => self.servers(site).iter().for_each(|name| self.cluster.kill(name).unwrap()),
            Step::StopOneByOne(site) => {
                for name in self.servers(site).iter().rev() {
                    self.cluster.stop(name).await.unwrap();
                    sleep(Duration::from_secs(5)).await;
                }
            }
            Step::Rebuild { servers, cluster } => self.rebuild(servers, cluster).await,
            Step::SignalWatchers(name) => {
                self.watchers.iter().flatten().for_each(|it| it.signal(name).unwrap())
            }
            Step::SwitchToNewCluster(domain) => self.switch_to_new_cluster(domain).await,
            Step::Replace { servers, cluster } => self.replace_cluster(servers, cluster).await,
            Step::CrashLoop => {
                self.expect_crash_loop_to_page_and_block().await;
                self.paged.push("META_103");
            }
            Step::RenameLeaf(name) => {
                self.start_changed(&LEAF, |node| (node.cluster, node.domain) = (name.into(), name.into()));
            }
            Step::ShrinkLeafToStandalone => self.start_changed(&["e1"], |node| node.cluster.clear()),
            Step::DetachLeaf => self.start_changed(&LEAF, |node| node.shares_system_account = false),
            Step::RestartWatchers(retired) => self.restart_watchers(&self.running(), retired).await,
            Step::Retire(group) => {
                self.restart_watchers(&self.running(), group).await;
                self.expect_pages(<[_]>::is_empty).await;
                self.expect_log(&format!("meta group {group} was retired")).await;
                self.restart_watchers(&self.running(), "").await;
            }
            Step::StopWatchers(count) => (0..count).for_each(|index| self.stop_watcher(index)),
            Step::StartWatchers(retired) => {
                let others = self.running();
                self.start_watchers(retired).await;
                others.into_iter().for_each(|index| self.stop_watcher(index));
                self.wait_for_watchers(self.running().len()).await;
                self.start_watchers("").await;
            }
            Step::DeleteServerRecords => {
                for index in 0..self.watchers.len() {
                    for extension in ["runs", "inventory"] {
                        std::fs::remove_file(self.state.path().join(format!("w{index}.{extension}")))
                            .unwrap();
                    }
                }
            }
            Step::ExpectPage(check) => {
                self.expect_pages(|pages| pages.iter().any(|page| page["class"] == check)).await;
                self.paged.push(check);
            }
            Step::ExpectNoPage => self.expect_pages(<[_]>::is_empty).await,
            Step::ExpectOkToStop => drop(allowed(&self.urls(), ADMIN, "--any").await),
            Step::ExpectLog(words) => self.expect_log(words).await,
        }
    }

    fn start_changed(&mut self, servers: &[&str], change: impl Fn(&mut Node)) {
        servers.iter().for_each(|name| self.cluster.reconfigure(name, &change));
        servers.iter().for_each(|name| self.cluster.boot(name).unwrap());
    }

    async fn rebuild(&mut self, servers: [&'static str; 3], cluster: &str) {
        for (old, new) in std::mem::replace(&mut self.main, servers).into_iter().zip(servers) {
            self.cluster.wipe(old).unwrap();
            self.cluster.reconfigure(old, |node| node.name = new.into());
        }
        self.start_changed(&servers, |node| node.cluster = cluster.into());
        self.cluster.wait_until_healthy().await.unwrap();
        self.add_streams(10).await;
    }

    async fn switch_to_new_cluster(&mut self, domain: &str) {
        self.main = super::NEW_NAMES;
        let green = start_cluster(nodes(self.main, "green", domain).into()).await;
        let _blue = std::mem::replace(&mut self.cluster, green);
        self.add_streams(10).await;
        for (moved, index) in self.running().into_iter().enumerate() {
            self.stop_watcher(index);
            self.start_watcher(index, "");
            self.wait_for_watchers(moved + 1).await;
            if moved == 0 {
                self.restart_forwarder().await;
            }
        }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.watchers.len()).filter(|index| self.watchers[*index].is_some()).collect()
    }

    fn start_watcher(&mut self, index: usize, retired: &str) {
        let name = format!("w{index}");
        let state = self.state.path().join(&name);
        let flags = ["--system", "prod", "--state", state.to_str().unwrap()];
        let variables = [("METAWATCH_RETIRED", retired)];
        let watcher =
            Sidecar::start_in(&self.cluster, BINARY.as_ref(), &name, &self.urls(), &flags, &variables);
        self.watchers[index] = Some(watcher.unwrap());
    }

    fn stop_watcher(&mut self, index: usize) {
        let mut watcher = self.watchers[index].take().unwrap();
        watcher.signal("TERM").unwrap();
        assert_eq!(watcher.wait().unwrap(), Some(0), "{}", watcher.log());
    }

    async fn start_watchers(&mut self, retired: &str) {
        for index in 0..self.watchers.len() {
            if self.watchers[index].is_none() {
                self.start_watcher(index, retired);
            }
        }
        self.wait_for_watchers(self.watchers.len()).await;
    }

    async fn restart_watchers(&mut self, running: &[usize], retired: &str) {
        for index in running {
            self.stop_watcher(*index);
            self.start_watcher(*index, retired);
            self.wait_for_watchers(running.len()).await;
        }
    }

    /// Waits for two heartbeats with this many watchers, because the first may still count a stopped one.
    async fn wait_for_watchers(&self, count: usize) {
        let mut watch =
            self.cluster.observe(Watching { servers: self.urls(), ..Watching::default() }).await.unwrap();
        for _ in 0..2 {
            sleep(Duration::from_millis(500)).await;
            watch.expect_heartbeat("all watchers", |beat| beat.watchers == count as u64).await;
        }
    }

    async fn restart_forwarder(&mut self) {
        if let Some(forwarder) = self.forwarder.take() {
            forwarder.stop().await;
        }
        let (url, key) = (format!("http://{}", self.pagerduty.listen().await), "k".repeat(32));
        let (servers, state) = (self.urls(), self.state.path().join("forward").display().to_string());
        let flags = ["--server", &servers, "--state", &state, "--pagerduty", &key, "--pagerduty-url", &url];
        self.forwarder.insert(Forwarder::start(&self.cluster, &flags)).wait_for_log("forwarding to").await;
    }

    fn log_lines(&self) -> Vec<String> {
        let logs: String = self.watchers.iter().flatten().map(Sidecar::log).collect();
        logs.lines().map(str::to_owned).collect()
    }

    async fn expect_log(&self, words: &str) {
        let is_logged = || self.log_lines().iter().any(|line| line.contains(words));
        eventually(async || (is_logged(), json!([words, self.log_lines()]))).await;
    }

    /// Returns the check and the summary of each alert that is open at PagerDuty.
    async fn open_pages(&self) -> Vec<Value> {
        self.pages().await.0
    }

    /// Returns the open pages, and all pages so far.
    async fn pages(&self) -> (Vec<Value>, Vec<Value>) {
        let (mut open, mut all) = (BTreeMap::new(), Vec::new());
        for (_, event) in self.pagerduty.sent(0).await {
            let (key, payload) = (event["dedup_key"].to_string(), &event["payload"]);
            if event["event_action"] == "trigger" {
                let page = json!({"class": payload["class"], "summary": payload["summary"]});
                all.extend(open.insert(key, page.clone()).is_none().then_some(page));
            } else {
                open.remove(&key);
            }
        }
        (open.into_values().collect(), all)
    }

    async fn expect_pages(&self, are_expected: impl Fn(&[Value]) -> bool) {
        eventually(async || {
            let pages = self.open_pages().await;
            (are_expected(&pages), json!({"open pages": pages, "watchers": self.log_lines()}))
        })
        .await;
    }

    pub(super) async fn expect_healthy(&self) {
        self.expect_pages(<[_]>::is_empty).await;
        sleep(QUIET_FOR).await;
        let (mut pages, mut all) = self.pages().await;
        if let Some((_, earlier)) = self.replaced {
            pages.extend(all.split_off(earlier));
        }
        assert!(pages.is_empty(), "{pages:#?}\n{:#?}", self.log_lines());
        let (code, report) = run_json(&self.urls(), ADMIN, "check").await;
        assert_eq!(code, 0, "{}\n{:#?}", report["summary"], self.log_lines());
        let decision = allowed(&self.urls(), ADMIN, "--any").await;
        assert!(!decision.to_string().contains("unreachable"), "{decision:#}");
        let (_, history) = run_json(&self.urls(), ADMIN, "history").await;
        assert!(self.paged.iter().all(|check| history.to_string().contains(check)), "{history:#}");
    }

    pub(super) async fn expect_crash_loop_to_page_and_block(&mut self) {
        let (urls, [steady, one, other]) = (self.urls(), self.main);
        for (crash, name) in [one, other].repeat(3).into_iter().enumerate() {
            self.cluster.kill(name).unwrap();
            if crash == 0 {
                // Only a watcher's inventory makes the list complete while a server is down.
                eventually(async || {
                    let (_, impact) = run_json(&urls, ADMIN, "impact").await;
                    (impact["offline"] == json!([name]) && impact["complete"] == true, impact)
                })
                .await;
            }
            self.cluster.boot(name).unwrap();
            sleep(Duration::from_secs(3)).await;
        }
        self.expect_pages(|pages| pages.iter().any(|page| page["class"] == "META_103")).await;
        for stop in ["--any", steady] {
            eventually(async || {
                let (code, decision) = run_json(&urls, ADMIN, &format!("ok-to-stop {stop}")).await;
                assert_ne!(code, 0, "{decision:#}");
                (code == 2 && decision.to_string().contains("META_103"), decision)
            })
            .await;
        }
    }
}
