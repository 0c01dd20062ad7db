//! A command connects with mutual TLS. `tests/shell/connect/tls.rs` has the other ways to succeed and fail.

use crate::fixtures::program::run;
use crate::fixtures::server::{Certificates, Server};

#[tokio::test]
async fn mutual_tls_requires_trust_in_both_directions() {
    let mut server = Server::new();
    let Certificates { ca, other_ca, server: pair, client, foreign, .. } = Certificates::new(&server);
    server.start(&format!("tls {{ {pair}, ca_file: {ca:?}, verify: true, timeout: 60 }}")).await;
    let url = server.url();
    for (ca, (cert, key), expected) in [
        (&ca, &client, r#""topic":"connection","outcome":"ok""#),
        (&other_ca, &client, "signed by an unknown authority"),
        (&ca, &foreign, "--tlscert"),
    ] {
        let doctor = ["doctor", "--format", "json", "--state", "none", "--server", &url];
        let output = run(&[&doctor[..], &["--tlsca", ca, "--tlscert", cert, "--tlskey", key]].concat(), "");
        assert!(output.out.contains(expected), "no {expected:?} in {output:?}");
    }
}
