//! Tests which permission errors end a request for a server's streams.

use std::time::Duration;

use super::server::Server;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::asset_snapshot::{AssetSnapshot, ListDetail, TargetServer};
use crate::shell::nats::asset_snapshot::AssetLister;
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::nats::connect::{Retry, connect};

/// Publishes to the watchers, and lists the server's streams at once. Returns why that failed.
async fn failure_with(permissions: &str) -> String {
    let user = format!("{{ user: u, password: p, permissions {{ {permissions} }} }}");
    let server =
        Server::with(&format!("accounts {{ SYS {{ users: [{user}] }} }}\nsystem_account: SYS")).await;
    let url = format!("nats://u:p@127.0.0.1:{}", server.port);
    let flags =
        ConnectFlags { server: Some(url.into()), inbox_prefix: Some("_IN".into()), ..Default::default() };
    let link = connect(&ConnectConfig::resolve(&flags, &Env::default()).unwrap(), Retry::Once).await.unwrap();
    let info = link.client.server_info();
    let target = TargetServer {
        peer: PeerId::of_server(&info.server_name),
        name: Name::new(&info.server_name),
        run: Name::new(&info.server_id),
        cluster: Name::default(),
        group: Name::default(),
        domain: Name::default(),
        version: Name::new(&info.version),
        totals: None,
        accounts: None,
    };
    link.client.publish("metawatch.watcher.inventory", "0".into()).await.unwrap();
    let mut lister = AssetLister { link, reply_timeout: Duration::from_secs(30), at_once: 1 };
    lister
        .collect(AssetSnapshot::new(Stamp::new(0, 0)), &[target], ListDetail::Streams)
        .await
        .failures
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn only_denials_of_the_request_or_its_inbox_end_it() {
    for (permissions, expected) in [
        // This server has no meta group, so this failure shows that its reply has arrived.
        (r#"publish { deny: ["metawatch.>"] }"#, "it has left the meta group"),
        (r#"publish { deny: ["$SYS.REQ.SERVER.PING.JSZ"] }"#, "no permission for $SYS.REQ.SERVER.PING.JSZ"),
        (r#"subscribe { deny: ["_IN.*"] }"#, "no permission for _IN."),
    ] {
        let failure = failure_with(permissions).await;
        assert!(failure.contains(expected), "{permissions}: {failure}");
    }
}
