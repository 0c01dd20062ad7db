//! Subscribers and users of the `nats` CLI often read only the summary, so it must warn where a restart is harmful.

use super::watcher_explanations::System;

const CAUTION: &str = ". Don't restart yet.";
const READ_ONLY: &str =
    "replies HEALTHZ JetStream meta layer write error: write 1.blk: read-only file system";

/// Returns the summaries of the open alerts, which must be the same in heartbeats and on the status page. In
/// `lines`, `#` stands for the part that the servers' names share.
fn summaries(prefix: &str, cluster: &str, lines: &[(u32, &str)]) -> Vec<String> {
    let header = format!("group #1 #2 #3 leader #1 version 2.14 cluster {cluster}").replace('#', prefix);
    let lines: Vec<_> = lines.iter().map(|(seconds, line)| (*seconds, line.replace('#', prefix))).collect();
    let lines: Vec<_> = lines.iter().map(|(seconds, line)| (*seconds, line.as_str())).collect();
    let system = System::with_header(&header, &lines);
    let (assessment, pipeline) = (system.watcher.assessment(), &system.watcher.pipeline);
    let summaries = assessment.incidents.iter().map(|alert| {
        let summary = pipeline.summary_of(alert, assessment.step).unwrap();
        assert!(assessment.page_summary(alert).is_none_or(|page| page == summary), "{summary}");
        summary
    });
    summaries.collect()
}

#[test]
fn summary_warns_only_where_a_restart_can_destroy_data() {
    let cannot_write = format!("#1 says #3 lost 11s; #3 {READ_ONLY}");
    for (fault, expected) in [
        ("#3 disabled; #1 says #3 lost 20s", "s3 is offline (JetStream disabled). Don't restart yet"),
        (&cannot_write, "s3 cannot write to its disk. Don't restart yet"),
        ("#3 crashed; #1 says #3 lost 20s", "s3 crashed"),
    ] {
        assert_eq!(
            summaries("s", "prod", &[(20, fault)]),
            [format!("prod: {expected}. 2 of 3 peers online.")]
        );
    }
    let crashes = summaries("s", "prod", &[(20, "#2 crashed; #3 crashed; nobody leads")]);
    assert!(crashes.len() == 3 && !crashes.concat().contains(CAUTION), "{crashes:#?}");
}

#[test]
fn caution_and_server_fit_beside_long_names() {
    let (long_prefix, long_cluster) = ("production-europe-west-jetstream-nats-0", "c".repeat(40));
    let two_read_only = format!("nobody leads; #2 {READ_ONLY}; #3 {READ_ONLY}");
    for (prefix, cluster) in [("s0", "prod"), (long_prefix, "prod"), (long_prefix, &long_cluster)] {
        for fault in [
            "#3 disabled; #1 says #3 lost 20s",
            "#2 disabled; #3 disabled; nobody leads",
            "#1 disabled; #2 disabled; #3 disabled",
            &two_read_only,
        ] {
            let summaries = summaries(prefix, cluster, &[(40, fault)]);
            assert!(summaries.concat().contains("03"), "{summaries:#?}");
            for summary in &summaries {
                let is_whole = summary.contains(CAUTION) && !summary.contains("… ");
                assert!(is_whole && summary.chars().count() <= 109, "{summaries:#?}");
            }
        }
    }
}
