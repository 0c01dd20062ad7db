//! Tests a crash, a freeze and a lost quorum on each nats-server version that the manual lists as tested.
//! `tests/stories` covers the default version.

use std::collections::BTreeSet;

use regex::Regex;

use crate::cluster::binary::{DEFAULT_VERSION, nats_server};
use crate::fixtures::outages;
use crate::support::skipped;

macro_rules! versions {
    ($($test:ident: $version:literal,)*) => {
        const VERSIONS: &[&str] = &[DEFAULT_VERSION, $($version),*];
        $(
            #[tokio::test]
            async fn $test() {
                play($version).await;
            }
        )*
    };
}

versions! {
    outages_on_2_10_25: "2.10.25",
    outages_on_2_12_8: "2.12.8",
    outages_on_2_14_6: "2.14.6",
    outages_on_2_15_3: "2.15.3",
}

async fn play(version: &str) {
    if nats_server(Some(version)).is_err() {
        return skipped(&format!("the outages on nats-server {version}, which is not installed"));
    }
    outages::crash(Some(version)).await;
    outages::freeze(Some(version)).await;
    outages::lost_quorum(Some(version)).await;
}

#[test]
fn manual_lists_tested_versions() {
    let page = include_str!("../../docs/compatibility.md");
    let claim = page.lines().find(|line| line.contains("tested against real servers")).unwrap();
    let named: BTreeSet<&str> =
        Regex::new(r"\d+\.\d+\.\d+").unwrap().find_iter(claim).map(|it| it.as_str()).collect();
    assert_eq!(named, VERSIONS.iter().copied().collect());
}
