//! All example pagers against a cluster in operator mode, as the user `pager` that the manual creates with
//! nsc.

use super::pagers::{self, Pagers};
use crate::fixtures::commands::eventually;
use crate::nsc::operator::{OperatorCluster, nsc_steps};

#[tokio::test]
async fn pagers_authenticate_with_creds_file() {
    let Some(mut cluster) = OperatorCluster::start().await else { return };
    cluster.run(&nsc_steps("docs/consumers.md"));
    let watcher = format!("metawatch run --no-context --server {} --creds sys.creds", cluster.url("s1"));
    cluster.spawn("watcher", &format!("{watcher} --state none"));
    // The user `pager` must also be allowed to send requests to the watcher.
    let client = cluster.client("pager.creds").await;
    eventually(async || {
        let reply = client.request("metawatch.alerts", "".into()).await;
        (reply.is_ok(), format!("{reply:?}").into())
    })
    .await;

    let credentials = cluster.file("pager.creds");
    let variables = [("NATS_URL", cluster.url("s1")), ("NATS_CREDS", credentials.to_str().unwrap())];
    let commands = pagers::from_environment(&variables);
    let mut pagers = Pagers::start("a crash in operator mode", commands, None, &cluster.file(""));
    cluster.kill("s3");
    // A page about s3 proves that the pagers have authenticated, because they would otherwise page about
    // missing heartbeats.
    pagers.expect(&["+: s3 "]).await;
}
