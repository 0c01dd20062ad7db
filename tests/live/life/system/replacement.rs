//! The manual's steps for replacing a cluster.

use super::*;
use crate::cluster::tested_version_deletes_messages;

impl System {
    pub(super) async fn replace_cluster(&mut self, servers: [&'static str; 3], cluster: &str) {
        let has_site = self.cluster.runs(LEAF[0]);
        let new = start_replacement(servers, cluster, has_site).await;

        let (_, history) = run_json(&self.urls(), ADMIN, "history").await;
        assert!(self.paged.drain(..).all(|check| history.to_string().contains(check)), "{history:#}");
        let earlier_pages = self.pages().await.1.len();

        self.forwarder.take().unwrap().stop().await;
        self.running().into_iter().for_each(|index| self.stop_watcher(index));

        for file in std::fs::read_dir(self.state.path()).unwrap().map(Result::unwrap) {
            if !file.file_name().to_string_lossy().starts_with("forward") {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
        self.names.iter().zip(servers).for_each(|((name, _), server)| name.move_to(&new.url(server)));
        if has_site {
            self.move_site(&new).await;
        }
        self.replaced = Some((std::mem::replace(&mut self.cluster, new), earlier_pages));
        self.main = servers;
        self.add_streams(10).await;

        self.start_watchers("").await;
        self.restart_forwarder().await;
        let (code, report) = run_json(&self.urls(), ADMIN, "doctor --system prod --state none").await;
        // The test's administrator is unrestricted, which must be the only warning besides one about the version.
        let items = report["items"].as_array().unwrap().iter();
        let problems: Vec<_> = items.filter(|it| it["outcome"] != "ok" && it["outcome"] != "note").collect();
        assert_eq!(
            (code, problems.len()),
            (1, 1 + usize::from(tested_version_deletes_messages())),
            "{report:#}"
        );
        assert!(problems[0]["text"].as_str().unwrap().contains("may remove servers"), "{report:#}");
    }

    /// Restarts the site's servers one at a time, with the addresses of the new hub.
    async fn move_site(&mut self, hub: &Cluster) {
        let site = LEAF.map(|name| self.cluster.url(name)).join(",");
        self.cluster.set_extra(&hub.leaf_settings(LEAF[0]));
        for name in LEAF {
            allowed(&site, ADMIN, name).await;
            self.cluster.stop(name).await.unwrap();
            self.cluster.boot(name).unwrap();
        }
        allowed(&site, ADMIN, "--any --group edge").await;
    }
}

async fn start_replacement(servers: [&str; 3], cluster: &str, is_hub: bool) -> Cluster {
    if !is_hub {
        return start_cluster(nodes(servers, cluster, "").into()).await;
    }
    // This leaf node never starts. It only makes the hub listen for leaf nodes.
    let leaf = Node { leaf_of: Some(cluster.into()), domain: "edge".into(), ..Node::new(LEAF[0], "edge") };
    let layout =
        Layout { nodes: [&nodes(servers, cluster, "hub")[..], &[leaf]].concat(), ..Layout::default() };
    let mut hub = Cluster::prepare(layout.version(tested_version().as_deref())).await.unwrap();
    servers.iter().for_each(|name| hub.boot(name).unwrap());
    hub.wait_until_healthy().await.unwrap();
    hub
}
