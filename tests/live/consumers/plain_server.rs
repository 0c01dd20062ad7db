//! A `tls://` address asks for TLS, but some client libraries decide by the server's greeting instead.

use serde_json::json;

use super::pagers::{self, PASSWORD, Pagers};
use crate::cluster::process::free_port;
use crate::fixtures::commands::eventually;
use crate::fixtures::server::Server;

/// Returns the pagers that send their credentials to a server without TLS, which `servers` puts into a list.
async fn logging_in(servers: impl Fn(&str) -> String) -> (Vec<&'static str>, usize) {
    let commands = pagers::from_environment(&[("NATS_USER", "pager"), ("NATS_PASSWORD", PASSWORD)]);
    let (mut names, count) = (Vec::new(), commands.len());
    for (name, mut command) in commands {
        let plain = Server::with("debug: true\ntrace: true").await;
        // The first connection is the fixture's probe.
        let closed = || plain.log().matches("Client connection closed").count();
        eventually(async || (closed() == 1, json!(plain.log()))).await;
        command.env("NATS_URL", servers(plain.url().trim_start_matches("nats://")));
        let _running = Pagers::start("a login", vec![(name, command)], None, plain.home.path());
        let has_logged_in = || plain.log().contains("[CONNECT");
        eventually(async || (has_logged_in() || closed() > 1, json!([name, plain.log()]))).await;
        names.extend(has_logged_in().then_some(name));
    }
    (names, count)
}

#[tokio::test]
async fn no_pager_sends_its_password_in_plain_text_if_any_address_asks_for_tls() {
    let closed = free_port().unwrap();
    let (alone, _) = logging_in(|plain| format!("tls://{plain}")).await;
    let (mixed, _) = logging_in(|plain| format!("nats://{plain},tls://127.0.0.1:{closed}")).await;
    assert_eq!((alone, mixed), (vec![], vec![]));

    let (control, count) = logging_in(|plain| format!("nats://{plain},nats://127.0.0.1:{closed}")).await;
    assert_eq!(control.len(), count, "{control:?}");
}
