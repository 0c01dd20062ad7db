//! Checks the manual's links, and the runbook as `metawatch explain` prints it.

use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

use super::check;

fn documents_in(dir: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)).unwrap();
    let files = files.map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md")).collect()
}

fn documents() -> Vec<PathBuf> {
    ["", ".github", "docs", "docs/internals", "examples"].map(documents_in).concat()
}

/// Returns a document's text without its code blocks.
fn prose(document: &Path) -> String {
    fs::read_to_string(document).unwrap().split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub gives to the headings of a document.
fn anchors(document: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.collect::<String>().trim().to_lowercase().replace(' ', "-")
    };
    prose(document).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn no_dead_links_or_orphan_documents() {
    let link = Regex::new(r"\]\(([^)#:]*)(?:#([^)]+))?\)").unwrap();
    let (mut linked, mut dead) = (Vec::new(), Vec::new());
    for document in documents() {
        for found in link.captures_iter(&prose(&document)) {
            let target =
                if found[1].is_empty() { document.clone() } else { document.with_file_name(&found[1]) };
            let has_anchor = |anchor: regex::Match| anchors(&target).iter().any(|own| own == anchor.as_str());
            match target.canonicalize() {
                Ok(file) if found.get(2).is_none_or(has_anchor) => linked.push(file),
                _ => dead.push(format!("{}: {}", document.display(), &found[0])),
            }
        }
    }
    assert!(dead.is_empty(), "{dead:#?}");
    for document in ["docs", "docs/internals"].map(documents_in).concat() {
        assert!(
            linked.contains(&document.canonicalize().unwrap()),
            "nothing links to {}",
            document.display()
        );
    }
}

#[test]
fn no_documented_or_shipped_export_is_public() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/deploy");
    let shipped = ["user.conf", "service-export.conf"].map(|name| deploy.join(name));
    let export = Regex::new(r#"(?m)\{ (stream|service): ".*|^\s*nsc add export .*"#).unwrap();
    let restricted = Regex::new(r"accounts: \[\w| --private ").unwrap();
    let texts = documents().into_iter().chain(shipped).map(|file| fs::read_to_string(file).unwrap());
    let text: String = texts.collect();
    let (private, public): (Vec<_>, Vec<_>) =
        export.find_iter(&text).map(|found| found.as_str()).partition(|line| restricted.is_match(line));
    assert!(public.is_empty() && !private.is_empty(), "{public:#?}");
}

#[test]
fn cited_explain_topics_exist() {
    let named =
        Regex::new(r"metawatch explain ((?:\w+_\d+|Metawatch\w+|all-down|differing|edit|evacuate|interest|leftovers|lost-store|rebuild|rejoin|remove|restart|scale-down|scale|stale-voters)(?: [a-z_]+`)?)").unwrap();
    let text: String = documents().iter().map(|document| fs::read_to_string(document).unwrap()).collect();
    assert!(named.is_match(&text));
    for found in named.captures_iter(&text) {
        let words: Vec<&str> = found[1].trim_end_matches('`').split(' ').collect();
        let is_procedure = words[0].starts_with(char::is_lowercase);
        let part = match words[..] {
            _ if is_procedure => "\nSteps\n",
            ["META_001"] => "\nCauses\n",
            _ => "\nAction\n",
        };
        check(&[&["explain"], &words[..]].concat(), "", 0, &[words[0], part], &[]);
    }
}

#[test]
fn explain_prints_runbook_for_check_or_single_cause() {
    let codes = super::check_codes();
    let codes: Vec<&str> = codes.iter().map(String::as_str).collect();
    check(&["explain"], "", 0, &codes, &[]);
    let listed =
        check(&["explain", "meta_001"], "", 0, &["META_001: a peer is offline", "\nCauses\n"], &[]).out;
    assert!(!listed.contains("META_002") && !listed.contains("Cause:"), "{listed}");
    assert!(listed.lines().count() <= 45, "{listed}");
    let runbook = prose(&Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/runbook.md"));
    let entry = runbook.split("\n## ").find(|entry| entry.starts_with("META_001:")).unwrap();
    let headings: Vec<&str> = entry.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert!(headings.len() > 10, "{headings:?}");
    for heading in headings {
        assert!(listed.contains(&format!("\n  {heading}: ")), "{heading}:\n{listed}");
        for cause in heading.split(", ") {
            check(
                &["explain", "META_001", cause],
                "",
                0,
                &[&format!("Cause: {heading}\n"), "\nAction\n"],
                &[],
            );
        }
    }
    let words = ["metawatch ok-to-stop", "Cause: crashed,", "systemctl status nats-server", "dmesg -T"];
    let one = check(&["explain", "META_001", "crashed"], "", 0, &words, &[]);
    assert_eq!(one.out.matches("Cause:").count(), 1, "{}", one.out);
    // `explain` must accept a cause for checks other than META_001 too, because notifications suggest such
    // commands.
    check(&["explain", "META_006", "too_few_members"], "", 0, &["nats server cluster rescue"], &[]);
}

#[test]
fn explain_shows_crash_advice_on_first_screen() {
    let printed = check(&["explain", "META_001", "crashed"], "", 0, &[], &[]).out;
    let screen = printed.lines().take(23).collect::<Vec<_>>().join("\n");
    let at = |words| screen.find(words).unwrap_or_else(|| panic!("{words} is missing:\n{screen}"));
    assert!(at("1. Run `metawatch history`") < at("`metawatch explain rejoin`"));
    assert!(at("`metawatch explain rejoin`") < at("start the server"));
    assert!(at("start the server") < at("`metawatch explain lost-store`"));
    assert!(at("`metawatch explain lost-store`") < at("systemctl start nats-server"));
}

/// Events, scripts and older manuals name these `explain` topics, so each must keep working.
#[test]
fn explain_accepts_topics_of_earlier_releases() {
    let topics = "all-down differing edit evacuate interest leftovers lost-store rebuild rejoin remove restart scale \
                  scale-down stale-voters";
    for topic in topics.split(' ') {
        check(&["explain", topic], "", 0, &[&format!("{topic}: "), "\nSteps\n  1. "], &[]);
    }
}

/// `ok-to-stop` can succeed although replicas differ. The procedures must warn about this, or an operator
/// could discard the replica with the most messages.
#[test]
fn procedures_warn_of_differing_replicas() {
    let text = |entry| {
        check(&["explain", entry], "", 0, &[], &[]).out.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    for text in ["evacuate", "remove", "scale-down"].map(text) {
        assert!(text.contains("differ, stop here") && text.contains("explain rebuild"), "{text}");
    }
    for text in ["rebuild", "differing", "stale-voters"].map(text) {
        let at = |words| text.find(words).unwrap_or_else(|| panic!("{words} is missing:\n{text}"));
        assert!(at("the server with the most messages") < at("Make s1 the stream's leader"));
        assert!(at("Make s1 the stream's leader") < at("sudo mv").min(at("--replicas 1")));
    }
}

#[test]
fn explain_covers_prometheus_alerts() {
    let rules = check(&["example", "metawatch.rules.yml"], "", 0, &["- alert: "], &[]).out;
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let printed = check(&["explain", alert], "", 0, &[alert], &[]).out;
        assert!(printed.contains("\nAction\n") || printed.contains("\nCauses\n"), "{printed}");
    }
    check(&["explain", "metawatchpeeroffline", "crashed"], "", 0, &["META_001: ", "Cause: crashed"], &[]);
    check(&["explain", "MetawatchQuorumLost"], "", 0, &["META_006: "], &[]);
}

#[test]
fn explain_suggests_valid_topics() {
    for (words, error_parts) in [
        (&["META_999"][..], &["no entry META_999", "META_001, META_002", "SERVER_019"][..]),
        (&["\u{1b}[2J"], &["no entry", "META_001"]),
        (&["crashed"], &["metawatch explain META_001 crashed"]),
        (&["META_001", "crash"], &["META_001 has no cause crash", "crashed, "]),
        (&["META_006", "crash"], &["omit the cause: `metawatch explain META_006`"]),
    ] {
        assert_eq!(check(&[&["explain"], words].concat(), "", 1, &[], error_parts).out, "");
    }
}
