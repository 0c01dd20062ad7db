use regex::Regex;

use super::super::names::PLACEHOLDERS;
use super::super::passages::unmarked;
use super::super::{ALERTS, PROCEDURES, entries, html};
use super::*;
use crate::publish::history::StreamList;

fn streams(names: &[&str]) -> StreamList {
    let named = names.iter().map(|name| ("APP".to_owned(), (*name).to_owned()));
    StreamList { count: names.len(), named: named.collect() }
}

fn unknown() -> Situation {
    Situation { ids: vec!["7hQ2".into()], check: "META_001".into(), is_open: true, ..Situation::default() }
}

/// One server of an otherwise healthy cluster has crashed.
fn crash() -> Situation {
    Situation {
        section: Some("crashed".into()),
        server: Some("nats-2".into()),
        is_still_a_peer: true,
        is_only_fault: true,
        versions: ["2.15.4".into()].into(),
        has_one_domain: true,
        has_one_cluster: true,
        account: Some("APP".into()),
        interest_streams: Some(streams(&[])),
        ..unknown()
    }
}

fn topics() -> impl Iterator<Item = String> {
    entries().flat_map(|entry| -> Vec<_> {
        entry.causes().map(Some).chain([None]).map(|cause| Topic { entry, cause }.name('.')).collect()
    })
}

fn text(situation: &Situation, topic: &str, platform: Option<Platform>) -> String {
    Plan::new(situation, Some(topic), platform).unwrap().text(Style::new(false), 10_000)
}

fn on_hosts(situation: &Situation, topic: &str) -> String {
    text(situation, topic, Some(Platform::Hosts))
}

fn page(situation: &Situation, query: &[(&str, &str)]) -> String {
    let parameter = |name: &str| Some(query.iter().find(|it| it.0 == name)?.1.to_owned());
    html::page_at("runbook.md", parameter, std::slice::from_ref(situation)).unwrap()
}

#[test]
fn every_condition_shows_and_omits_its_passage() {
    // One old server among new ones is enough to show a passage.
    let with = |version: &str| Situation { versions: [version.into(), "2.15.4".into()].into(), ..crash() };
    let cases = [
        (
            "interest",
            "rejoin",
            "--retention limits",
            Situation { interest_streams: Some(streams(&["A"])), ..crash() },
        ),
        ("leaf-domain", "remove", "$JS.API.SERVER.REMOVE", Situation { has_one_domain: false, ..crash() }),
        ("supercluster", "META_006", "check that site", Situation { has_one_cluster: false, ..crash() }),
        ("removed", "META_001.crashed", "metawatch history", Situation { is_still_a_peer: false, ..crash() }),
        (
            "several-down",
            "lost-store",
            "wait 2 minutes before",
            Situation { is_only_fault: false, ..crash() },
        ),
        ("empties-streams", "META_001.crashed", "install a newer version", with("2.14.4")),
        ("before-2.11", "META_109", "failed to load", with("2.10.29")),
        ("before-2.12", "lost-store", "don't follow these steps", with("2.11.17")),
        ("before-2.14", "META_001.cannot_write", "keeps its leadership", with("2.12.15")),
        ("before-2.14.7", "remove", "80 % full", with("2.14.6")),
        ("before-2.15", "remove", "can reset R1 consumers", with("2.15.0-RC.1")),
        ("before-2.15", "remove", "can reset R1 consumers", with("unreadable")),
    ];
    for (condition, topic, words, situation) in &cases {
        assert!(on_hosts(situation, topic).contains(words), "{condition}");
        assert!(on_hosts(&unknown(), topic).contains(words), "{condition}");
        assert!(!on_hosts(&crash(), topic).contains(words), "{condition}");
        let page = page(&crash(), &[("topic", topic), ("incident", "7hQ2")]);
        let is_folded = |fold: &str| fold.split("</details>").next().is_some_and(|it| it.contains(words));
        assert!(*condition == "interest" || page.split("<details>").skip(1).any(is_folded), "{condition}");
    }
    for (platform, has_hosts, has_pods) in
        [(None, true, true), (Some(Platform::Hosts), true, false), (Some(Platform::Kubernetes), false, true)]
    {
        let text = text(&crash(), "rejoin", platform);
        assert_eq!(
            [text.contains("sudo mv <FILE>"), text.contains("kubectl")],
            [has_hosts, has_pods],
            "{text}"
        );
    }
    let has_alias = |situation| on_hosts(&situation, "META_006").contains("MetawatchQuorumLost");
    assert!(has_alias(unknown()) && !has_alias(Situation { summary: "quorum lost".into(), ..unknown() }));
    assert!(on_hosts(&unknown(), "interest").contains("Return to your task"));
    assert!(!on_hosts(&unknown(), "rejoin").contains("Return to your task"));

    let used = Regex::new(r"<!--only:(.*?)-->").unwrap();
    let used = [ALERTS.text, PROCEDURES.text].into_iter().flat_map(|text| used.captures_iter(text));
    let used: BTreeSet<_> = used.map(|found| found[1].to_owned()).collect();
    let tested = cases.iter().map(|case| case.0).chain(["hosts", "kubernetes", "alone", "general"]);
    assert_eq!(used, tested.map(str::to_owned).collect());
}

#[test]
fn plan_without_facts_has_every_word_of_its_topic() {
    let command = Regex::new(r"\(`metawatch\s+explain\s[^)]*\)|\bs[13]\b").unwrap();
    for name in topics() {
        let (Topic { entry, cause }, plan) =
            (Topic::parse(&name, '.').unwrap(), text(&unknown(), &name, None));
        let general = entry.text(cause, Style::new(false), 10_000);
        let mut rest = &*plan;
        for word in command.replace_all(&general, "").split(|it: char| !it.is_ascii_alphanumeric()) {
            rest = rest.split_once(word).unwrap_or_else(|| panic!("no {word} in {plan}")).1;
        }
    }
}

#[test]
fn no_mark_or_example_name_is_left() {
    let left = Regex::new(r"<!--|\*\*|\]\(|```|\bs[13]\b[^.-]").unwrap();
    for name in topics() {
        for (situation, platform) in
            [(unknown(), None), (crash(), Some(Platform::Hosts)), (crash(), Some(Platform::Kubernetes))]
        {
            let text = text(&situation, &name, platform);
            assert!(!left.is_match(&text), "{:?} in {text}", left.find(&text));
        }
    }
    // A comment at the start of a line would make Markdown viewers show that line as raw HTML.
    let opening = Regex::new(r"(?m)^\s*(\d+\. |- )?<!--").unwrap();
    assert!(
        [ALERTS.text, PROCEDURES.text]
            .iter()
            .all(|it| !opening.is_match(it) && !unmarked(it).contains("<!--"))
    );
}

#[test]
fn common_plans_for_kubernetes_have_no_host_commands() {
    for topic in ["META_001.crashed", "META_006", "lost-store", "rejoin"] {
        let text = text(&unknown(), topic, Some(Platform::Kubernetes));
        assert!(!text.contains("sudo") && !text.contains("systemctl"), "{text}");
        assert!(on_hosts(&unknown(), topic).contains("sudo"), "{topic}");
    }
}

#[test]
fn every_placeholder_in_a_command_is_known() {
    let (block, word) = (Regex::new(r"(?s)```sh(.*?)```").unwrap(), Regex::new(r"[\w$.-]+").unwrap());
    let literal = ["FILENAME", "ARGV", "END", "NATS_URL", "NATS_CREDS", "NATS_CONTEXT"];
    for commands in [ALERTS.text, PROCEDURES.text].iter().flat_map(|text| block.captures_iter(text)) {
        for word in word.find_iter(&commands[1]).map(|found| found.as_str()) {
            let is_capitals = word.len() > 1 && word.chars().all(|it| it.is_ascii_uppercase() || it == '_');
            let mut known = PLACEHOLDERS.split(' ').chain(literal);
            assert!(!is_capitals || known.any(|known| known == word), "{word}");
        }
    }
}

#[test]
fn shared_procedures_appear_once_and_in_order() {
    let situation = Situation { interest_streams: Some(streams(&["EVENTS"])), ..crash() };
    let text = on_hosts(&situation, "rejoin");
    let commands = [
        "sudo mv <STORE_DIR>/jetstream",
        "'EVENTS' --retention limits",
        "Only now",
        "--publish",
        "--wait 30m",
        "'<NAME>' --retention interest",
    ];
    let places = commands.map(|words| text.find(words).unwrap_or_else(|| panic!("no {words} in {text}")));
    assert!(places.is_sorted() && text.matches("--wait 30m").count() == 1, "{text}");
}

/// Once the reader has switched the streams to limits retention, the watcher sees no interest stream any more.
#[test]
fn step_that_restores_interest_retention_is_never_omitted() {
    assert!(on_hosts(&crash(), "lost-store").contains("--retention interest"));
}

#[test]
fn omitted_step_keeps_its_number() {
    let text = on_hosts(&crash(), "lost-store");
    assert!(text.contains("\n  2. (Skip: for several failed servers)\n\n  3. Save the output"), "{text}");
}

#[test]
fn server_is_named_only_where_it_can_mean_no_other() {
    assert!(on_hosts(&crash(), "write-error").contains("ok-to-stop nats-2 --format json"));
    for topic in ["remove", "rescue", "rebuild", "several-disks", "restart", "rejoin"] {
        assert!(!text(&crash(), topic, None).contains(" nats-2 "), "{topic}");
    }
    assert!(on_hosts(&crash(), "remove").contains("peer-remove <SERVER>\n"));
    let after = |removed: &[&str]| {
        let situation = Situation { removed: removed.iter().map(|it| (*it).into()).collect(), ..crash() };
        text(&situation, "rejoin", None)
    };
    assert!(after(&["nats-0"]).contains("kubectl exec nats-0 -c"));
    assert!(after(&["nats-0", "nats-1"]).contains("kubectl exec <SERVER> -c"));
}

#[test]
fn several_streams_are_listed_instead_of_filled_in() {
    let list = StreamList { count: 30, ..streams(&["A", "B"]) };
    let text = on_hosts(&Situation { interest_streams: Some(list), ..crash() }, "interest");
    assert!(text.contains("are APP/A, APP/B, and 28 more.") && text.contains("edit '<NAME>'"), "{text}");
}

#[cfg(unix)]
#[test]
fn names_stay_text() {
    for name in [
        "it's",
        "$(id)",
        "a\"b;c",
        "<b>*x*</b>",
        "[x](y)",
        "a\\",
        "{{body}}",
        "NAME",
        "s3",
        "日本 <!--steps-->",
    ] {
        let situation = Situation {
            server: Some(name.into()),
            summary: format!("{name} crashed"),
            interest_streams: Some(streams(&[name])),
            ..crash()
        };
        for (topic, start) in [("interest", "nats stream edit "), ("write-error", "metawatch ok-to-stop ")] {
            let text = on_hosts(&situation, topic);
            assert!(text.contains(&format!("  {name} crashed\n")), "{text}");
            let arguments = text.lines().find_map(|line| line.trim().strip_prefix(start)).unwrap();
            let script = format!("printf '%s\\n' {}", arguments.trim_end_matches("> answer.json"));
            let printed = std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(String::from_utf8(printed).unwrap().lines().next(), Some(name));
            let page = page(&situation, &[("topic", topic), ("incident", "7hQ2")]);
            assert!(
                !page.contains("<b>") && !page.contains(r#"href="y""#) && !page.contains("<em>"),
                "{page}"
            );
        }
    }
    for name in ["--force", "@file", "a`b", "a\nb", "a\u{202e}b"] {
        let situation =
            Situation { server: Some(name.into()), interest_streams: Some(streams(&[name])), ..crash() };
        assert!(on_hosts(&situation, "interest").contains("edit '<NAME>'"), "{name}");
        assert!(on_hosts(&situation, "write-error").contains("ok-to-stop <SERVER> "), "{name}");
    }
}

#[test]
fn link_in_a_notification_opens_the_advised_procedure() {
    let removal = Situation { check: "META_109".into(), procedure: Some("rejoin".into()), ..unknown() };
    let plan = page(&removal, &[("topic", "META_109..7hQ2")]);
    assert!(plan.contains("<h1>rejoin: ") && plan.contains("?topic=META_109&amp;incident=7hQ2\""), "{plan}");
    assert!(page(&removal, &[("topic", "META_109"), ("incident", "7hQ2")]).contains("<h1>META_109: "));
    let general = page(&removal, &[("topic", "META_001.crashed")]);
    assert_eq!(page(&removal, &[("topic", "META_001.crashed.other")]), general);
}

#[test]
fn arguments_choose_the_incident_and_the_topic() {
    let other = |id: &str, check: &str, section: &str| Situation {
        ids: vec![id.into(), format!("{id}merged")],
        check: check.into(),
        section: Some(section.into()),
        ..unknown()
    };
    let situations = [other("a", "META_006", "too_few_members"), crash(), other("b", "META_001", "stopping")];
    for (words, expected) in [
        ("", Some("a META_006")),
        ("META_001", Some("7hQ2 META_001.crashed")),
        ("META_001 stopping", Some("b META_001.stopping")),
        ("bmerged", Some("b META_001.stopping")),
        ("lost-store", Some("a lost-store")),
        ("lost-store 7hQ2", Some("7hQ2 lost-store")),
        ("META_001.ghost 7hQ2", Some("7hQ2 META_001.ghost")),
        ("lost-store mistyped", None),
        ("mistyped", None),
        ("META_109", None),
    ] {
        let plan = Plan::choose(&situations, &Vec::from_iter(words.split_whitespace()), Platform::Hosts);
        let chosen = plan.map(|plan| format!("{} {}", plan.incident(), plan.topic.name('.')));
        assert_eq!(chosen.as_deref(), expected, "{words}");
    }
}
