//! Subscribers and users of the `nats` CLI often read only the summary, so it must warn where a restart is harmful.

use super::watcher_explanations::System;

const NO_RESTART: &str = ". Don't restart yet.";
const NO_RELOAD: &str = ". Don't restart or reload yet.";
const READ_ONLY: &str =
    "replies HEALTHZ JetStream meta layer write error: write 1.blk: read-only file system";

/// In `lines`, `#` stands for the part that the servers' names share.
fn system(prefix: &str, cluster: &str, lines: &[(u32, &str)]) -> System {
    let header = format!("group #1 #2 #3 leader #1 version 2.14 cluster {cluster}").replace('#', prefix);
    let lines: Vec<_> = lines.iter().map(|(seconds, line)| (*seconds, line.replace('#', prefix))).collect();
    let lines: Vec<_> = lines.iter().map(|(seconds, line)| (*seconds, line.as_str())).collect();
    System::with_header(&header, &lines)
}

/// Returns the summaries of the open alerts, which must be the same in heartbeats and on the status page.
fn summaries(prefix: &str, cluster: &str, lines: &[(u32, &str)]) -> Vec<String> {
    let system = system(prefix, cluster, lines);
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
        (
            "#3 disabled; #1 says #3 lost 20s",
            "s3 is offline (JetStream disabled). Don't restart or reload yet",
        ),
        (&cannot_write, "s3 cannot write to its disk. Don't restart yet"),
        ("#3 crashed; #1 says #3 lost 20s", "s3 crashed"),
    ] {
        assert_eq!(
            summaries("s", "prod", &[(20, fault)]),
            [format!("prod: {expected}. 2 of 3 peers online.")]
        );
    }
    let crashes = summaries("s", "prod", &[(20, "#2 crashed; #3 crashed; nobody leads")]);
    assert!(crashes.len() == 3 && !crashes.concat().contains("Don't"), "{crashes:#?}");
}

#[test]
fn caution_and_server_fit_beside_long_names() {
    let (long_prefix, long_cluster) = ("production-europe-west-jetstream-nats-0", "c".repeat(40));
    let two_read_only = format!("nobody leads; #2 {READ_ONLY}; #3 {READ_ONLY}");
    for (prefix, cluster) in [("s0", "prod"), (long_prefix, "prod"), (long_prefix, &long_cluster)] {
        for (fault, caution) in [
            ("#3 disabled; #1 says #3 lost 20s", NO_RELOAD),
            ("#2 disabled; #3 disabled; nobody leads", NO_RELOAD),
            ("#1 disabled; #2 disabled; #3 disabled", NO_RELOAD),
            (&two_read_only, NO_RESTART),
        ] {
            let summaries = summaries(prefix, cluster, &[(40, fault)]);
            assert!(summaries.concat().contains("03"), "{summaries:#?}");
            for summary in &summaries {
                let is_whole = summary.contains(caution) && !summary.contains("… ");
                assert!(is_whole && summary.chars().count() <= 109, "{summaries:#?}");
            }
        }
    }
}

#[test]
fn caution_does_not_cost_a_long_host_name() {
    let fault = [(20, "#3 disabled; #1 says #3 lost 20s")];
    assert_eq!(
        summaries("production-europe-west-jetstream-nats-0", "production", &fault),
        [
            "production: production-europe-west-jetstream-nats-03 has JetStream disabled. Don't restart or reload yet."
        ]
    );
}

#[test]
fn first_line_of_check_keeps_the_caution_when_it_is_shortened() {
    let cannot_write = format!("#1 says #3 lost 11s; #3 {READ_ONLY}");
    for prefix in ["s", &"nats-".repeat(30)] {
        for (fault, caution) in [
            ("#3 disabled; #1 says #3 lost 20s", Some(NO_RELOAD)),
            ("#2 disabled; #3 disabled; nobody leads", Some(NO_RELOAD)),
            ("#1 disabled; #2 disabled; #3 disabled", Some(NO_RELOAD)),
            ("#2 crashed; #3 disabled; nobody leads", Some(NO_RELOAD)),
            (&cannot_write, Some(NO_RESTART)),
            ("#3 crashed; #1 says #3 lost 20s", None),
        ] {
            let mut system = system(prefix, "prod", &[(40, fault)]);
            let line = system.command(true).check().summary.replace(';', ".") + ".";
            assert!(caution.map_or(!line.contains("Don't"), |it| line.contains(it)), "{fault}: {line}");
            assert!(line.len() <= 141 && (prefix != "s" || !line.contains('…')), "{line}");
        }
    }
}

#[test]
fn first_line_of_check_warns_without_a_watcher() {
    let line = |fault| system("s", "prod", &[(40, fault)]).command(false).check().summary;
    assert!(line("#2 disabled; #3 disabled; nobody leads").contains("Don't restart or reload yet"));
    let without_group = line("#1 disabled; #2 disabled; #3 disabled");
    assert!(
        without_group.ends_with(". Don't restart or reload yet if the servers had streams"),
        "{without_group}"
    );
}

/// A leaf domain stays without a leader after a reload has disabled JetStream and another has enabled it again.
#[test]
fn lost_quorum_warns_only_if_a_quorum_has_lost_its_meta_log() {
    let fault = |stores: &str, empty: &str| {
        let stores = stores.chars().map(|number| format!("; #{number} has streams 1"));
        let empty = empty.chars().map(|number| format!("; #{number} replies RAFTZ with an empty log"));
        format!("nobody leads{}", stores.chain(empty).collect::<String>())
    };
    for (stores, empty, warns) in [
        ("123", "123", true),
        ("123", "23", true),
        ("123", "3", false),
        ("123", "", false),
        // A new group, and two servers that have lost their whole stores.
        ("", "123", false),
        ("1", "23", false),
    ] {
        let system = system("s", "prod", &[(20, &fault(stores, empty))]);
        let page = system.watcher.events.iter().find(|event| event.check == "META_006").unwrap();
        assert_eq!(page.summary.contains(NO_RELOAD), warns, "{stores} {empty}: {}", page.summary);
        assert_eq!(system.watcher.check().summary.contains("Don't"), warns, "{stores} {empty}");
        assert!(
            !warns
                || matches!(&page.advice[..], [step] if step.is(crate::message::AdviceKind::RestartWarning)),
            "{page:#?}"
        );
    }
    let late = system("s", "prod", &[(30, &fault("123", "")), (2, &fault("123", "123"))]);
    assert!(late.watcher.events.last().unwrap().summary.contains(NO_RELOAD));
}
