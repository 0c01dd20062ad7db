//! Checks that the shipped deployment files are valid and consistent with each other and with the binary.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use regex::Regex;

use crate::cluster::binary::nats_server;
use crate::cluster::tested_version;
use crate::support::{print_line, skipped};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn shipped(name: &str) -> String {
    let file = root().join("examples/deploy").join(name);
    fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// Runs a command. If the program is not installed, reports the check as skipped and returns `None`.
fn output(command: &mut Command, what: &str) -> Option<Output> {
    let output = command.output().ok();
    if output.is_none() {
        skipped(&format!("{what}, because there is no {}", command.get_program().to_string_lossy()));
    }
    output
}

fn metawatch(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_metawatch")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns all files below a directory, recursively.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found
}

#[test]
fn shipped_env_variables_exist() {
    let help: String = [["run", "--help"], ["check", "--help"], ["forward", "--help"], ["-q", "--help"]]
        .iter()
        .map(|words| metawatch(words))
        .collect();
    let variable = Regex::new("METAWATCH_[A-Z_]+[A-Z]").unwrap();
    let known: BTreeSet<&str> = variable.find_iter(&help).map(|found| found.as_str()).collect();
    assert!(known.contains("METAWATCH_CREDS") && known.contains("METAWATCH_LISTEN_HOST"), "{known:?}");
    // `METAWATCH_LAST` looks like an environment variable, but is the name of a stream.
    let others = ["METAWATCH_LAST"];
    for file in files(&root().join("examples/deploy")) {
        let text = fs::read_to_string(&file).unwrap();
        for name in variable.find_iter(&text).map(|found| found.as_str()) {
            assert!(known.contains(name) || others.contains(&name), "{}: {name}", file.display());
        }
    }
}

/// Returns the subjects in the text between two markers, without comments.
fn subjects(text: &str, from: &str, to: &str) -> BTreeSet<String> {
    let text = text.split(from).nth(1).unwrap().split(to).next().unwrap();
    let code = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let subject = Regex::new(r"[$_a-zA-Z][$_*.>A-Za-z]*\.[$_*.>A-Za-z]+").unwrap();
    code.flat_map(|line| subject.find_iter(line).map(|found| found.as_str().to_owned()).collect::<Vec<_>>())
        .collect()
}

#[test]
fn permissions_match_in_conf_helm_and_nsc() {
    let conf = shipped("user.conf");
    let publish = subjects(&conf, "publish: [", "]");
    let subscribe = subjects(&conf, "subscribe: [", "]");
    assert!(publish.contains("$SYS.REQ.SERVER.PING.JSZ") && subscribe.contains("_METAWATCH.>"));
    let values = shipped("kubernetes/nats-values.yaml");
    assert_eq!(subjects(&values, "publish:\n", "subscribe:"), publish);
    assert_eq!(subjects(&values, "subscribe:\n", "allow_responses"), subscribe);
    let quick_start = shipped("../../docs/start.md");
    assert_eq!(subjects(&quick_start, "publish: [", "]"), publish);
    assert_eq!(subjects(&quick_start, "subscribe: [", "]"), subscribe);
    for nsc in [shipped("../../docs/permissions.md"), quick_start] {
        assert_eq!(subjects(&nsc, "--allow-pub '", "'"), publish);
        assert_eq!(subjects(&nsc, "--allow-sub '", "'"), subscribe);
    }
}

#[test]
fn pager_permissions_match_in_conf_and_nsc() {
    let guide = shipped("../../docs/consumers.md");
    let publish = subjects(&guide, "publish: [", "]");
    assert!(publish.contains("metawatch.alerts"));
    assert_eq!(subjects(&guide, "--allow-pub '", "'"), publish);
    assert_eq!(subjects(&guide, "--allow-sub '", "'"), subjects(&guide, "subscribe: [", "]"));
}

#[test]
fn systemd_units_valid_and_hardened() {
    let readme = shipped("../../docs/install.md");
    assert!(readme.contains(" /usr/local/bin/"), "the program is installed there");
    let hardening = |unit: &str| shipped(unit).split("# It needs the network").nth(1).map(str::to_owned);
    assert_eq!(hardening("metawatch.service"), hardening("metawatch-forward.service"));
    let level = Regex::new(r"exposure level for metawatch\S*: ([0-9.]+)").unwrap();
    for (name, command) in [("metawatch", "run"), ("metawatch-forward", "forward")] {
        let unit = root().join(format!("examples/deploy/{name}.service"));
        assert!(
            shipped(&format!("{name}.service"))
                .contains(&format!("ExecStart=/usr/local/bin/metawatch {command}\n"))
        );
        assert!(
            readme.contains(&format!("example {name}.service | sudo tee /etc/systemd/system/{name}.service"))
        );
        assert!(
            shipped(&format!("{name}.service")).contains("\nEnvironmentFile=-/etc/metawatch/environment\n")
        );
        assert!(
            shipped(&format!("{name}.service")).contains("\nType=exec\n"),
            "the boot waits for no server"
        );
        let mut security = Command::new("systemd-analyze");
        security.args(["security", "--offline=yes"]).arg(&unit);
        if let Some(output) = output(&mut security, "how exposed the unit is") {
            let printed = String::from_utf8_lossy(&output.stdout);
            let level: f64 =
                level.captures(&printed).unwrap_or_else(|| panic!("{output:?}"))[1].parse().unwrap();
            print_line(&format!("systemd-analyze security {name}: {level}"));
            assert!(level <= 2.5, "{printed}");
        }
        let mut verify = Command::new("systemd-analyze");
        verify.arg("verify").arg(&unit);
        if let Some(output) = output(&mut verify, "whether the unit is understood") {
            let printed = String::from_utf8_lossy(&output.stderr);
            let words = ["Unknown", "ignoring", "Failed to parse"];
            // `systemd-analyze verify` also warns about the host's other units, so keep only the lines about
            // ours.
            let own: Vec<&str> = printed.lines().filter(|line| line.contains(name)).collect();
            assert!(!own.iter().any(|line| words.iter().any(|word| line.contains(word))), "{printed}");
        }
    }
}

#[test]
fn compose_and_kubernetes_files_valid() {
    let script = root().join("tests/cli/deploy/files.py");
    let mut python = Command::new("python3");
    python.arg(&script).arg(root().join("examples/deploy"));
    let output = output(&mut python, "the files for compose and Kubernetes");
    let output = output.expect("python3 is needed by other tests, too");
    print_line(String::from_utf8_lossy(&output.stdout).trim_end());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn compose_service_configs_valid() {
    let compose = root().join("examples/deploy/compose");
    let mut server = Command::new(nats_server(tested_version().as_deref()).unwrap());
    server.arg("-t").arg("-c").arg(compose.join("nats.conf"));
    server.env("SERVER_NAME", "n1").env("METAWATCH_PASSWORD", "secret");
    let mut prometheus = Command::new("promtool");
    prometheus.args(["check", "config", "--syntax-only"]).arg(compose.join("prometheus.yml"));
    let mut alertmanager = Command::new("amtool");
    alertmanager.arg("check-config").arg(compose.join("../alertmanager.yml"));
    let files = [
        (&mut server, "nats.conf"),
        (&mut prometheus, "prometheus.yml"),
        (&mut alertmanager, "alertmanager.yml"),
    ];
    for (command, what) in files {
        if let Some(output) = output(command, what) {
            assert!(output.status.success(), "{what}: {output:?}");
        }
    }
}

#[test]
fn crate_package_has_required_files() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["package", "--list", "--locked", "--offline", "--allow-dirty"]).current_dir(root());
    let output = cargo.output().unwrap();
    let listed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    for file in ["Cargo.lock", "src/build.rs", "src/main.rs", "src/present/page/page.html", "LICENSE"] {
        assert!(listed.lines().any(|line| line == file), "{file} is not packaged:\n{listed}");
    }
}

#[test]
fn helm_values_keep_existing_nats_chart_settings() {
    let Some(chart) = std::env::var_os("METAWATCH_NATS_CHART") else {
        return skipped("the NATS chart with the values, because METAWATCH_NATS_CHART names no chart");
    };
    let mut python = Command::new("python3");
    python.arg(root().join("tests/cli/deploy/chart.py")).arg(chart);
    python.arg(root().join("examples/deploy/kubernetes/nats-values.yaml"));
    let output = python.arg(nats_server(tested_version().as_deref()).unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A reader pastes a block whole, so a command must not run after the one before has failed, and a block
/// must not apply a file that it has only just created, before the reader could edit it.
#[test]
fn kubernetes_guide_blocks_are_safe_to_paste() {
    let changelog = shipped("../../CHANGELOG.md");
    let migration = changelog.split("\n#").filter(|section| section.contains("```sh\nkubectl "));
    let mut guide = shipped("../../docs/kubernetes.md");
    guide.extend(migration);
    let created = Regex::new(r"> (\S+)").unwrap();
    let blocks: Vec<&str> =
        guide.split("```sh\n").skip(1).filter_map(|rest| rest.split("\n```").next()).collect();
    assert!(blocks.iter().any(|block| block.contains('\n')), "{blocks:?}");
    for block in blocks {
        assert!(block.lines().rev().skip(1).all(|line| line.ends_with(" &&")), "{block}");
        for file in created.captures_iter(block) {
            assert!(!block[file.get(0).unwrap().end()..].contains(&file[1]), "{block}");
        }
    }
}

#[test]
fn alertmanager_routes_to_right_receiver() {
    let rules = shipped("metawatch.rules.yml");
    let of_rules = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let checks = super::check_codes();
    let ours = of_rules.chain(checks.iter().map(String::as_str)).chain(["MetawatchQuiet"]);
    let others = [
        ("META_104", "warning", "notice"),
        ("META_107", "warning", "notice"),
        ("META_109", "warning", "notice"),
        ("MetawatchIncident check=META_104", "warning", "notice"),
        ("MetawatchIncident check=META_002", "warning", "nobody"),
        ("MetawatchIncident check=META_101", "critical", "pager"),
        ("MetawatchIncident check=META_109", "critical", "pager"),
        ("META_001", "warning", "nobody"),
        ("DiskFull", "critical", "nobody"),
    ];
    for (name, severity, receiver) in ours.map(|name| (name, "critical", "pager")).chain(others) {
        let mut amtool = Command::new("amtool");
        amtool.args(["config", "routes", "test", "--config.file", "examples/deploy/alertmanager.yml"]);
        amtool.args(format!("alertname={name} severity={severity}").split(' ')).current_dir(root());
        let Some(output) = output(&mut amtool, "the route of the Alertmanager") else { return };
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), receiver, "{name} {severity}");
    }
}

/// Each Alertmanager in a cluster waits its turn, and then sends the alerts that it had before waiting. If
/// the first instance has resolved an alert in the meantime, the outdated copy pages again. `bench
/// alertmanagers` counts the pages of a real cluster.
#[test]
fn group_interval_exceeds_alertmanager_peer_wait() {
    let mut alertmanager = Command::new("prometheus-alertmanager");
    let Some(help) = output(alertmanager.arg("--help"), "the times of the route") else { return };
    let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
    let times = |name: &str, text: &str| -> Vec<_> {
        let setting = Regex::new(&format!(r"{name}(\w+)")).unwrap();
        setting.captures_iter(text).map(|found| crate::support::parse_duration(&found[1]).unwrap()).collect()
    };
    let wait = 2 * times("--cluster.peer-timeout=", &help)[0];
    let shortest = times("group_interval: ", &shipped("alertmanager.yml")).into_iter().min().unwrap();
    assert!(shortest > wait, "the third member waits {wait:?}, but a group only {shortest:?}");
}

/// With the default of 5 minutes, a warning that returns soon after its resolution would wait that long.
#[test]
fn every_alertmanager_route_sets_group_interval() {
    let routes = shipped("alertmanager.yml");
    for route in routes.split("- matchers:").skip(1) {
        assert!(route.contains("\n      group_interval: 35s\n"), "{route}");
    }
}

/// A recurring fault needs a new Alertmanager group. In its old group, the page would wait for
/// `group_interval` instead of `group_wait`.
#[test]
fn recurring_alert_gets_new_alertmanager_group() {
    let route = shipped("alertmanager.yml");
    let (for_pager, _) = route.split_once("receiver: notice").unwrap();
    let groups: Vec<&str> = for_pager.lines().filter(|line| line.contains("group_by:")).collect();
    assert!(!groups.is_empty() && groups.iter().all(|labels| labels.contains("flaps")), "{groups:?}");
}

/// Prometheus re-sends a resolved alert for 15 minutes. If a forwarder's alerts were in the same Alertmanager
/// group, their next page would be delayed.
#[test]
fn alertmanager_groups_by_alertname() {
    let route = shipped("alertmanager.yml");
    let (for_pager, _) = route.split_once("receiver: notice").unwrap();
    let groups: Vec<&str> = for_pager.lines().filter(|line| line.contains("group_by:")).collect();
    assert!(!groups.is_empty() && groups.iter().all(|labels| labels.contains("alertname")), "{groups:?}");
}

/// If an Alertmanager silence has suppressed a resolution, the next crash only pages after `repeat_interval`.
/// The manual must state that delay correctly.
#[test]
fn alertmanager_repeat_interval_matches_manual() {
    let route = shipped("alertmanager.yml");
    let setting = Regex::new(r"repeat_interval: (\w+)").unwrap().captures(&route).unwrap();
    let minutes = crate::support::parse_duration(&setting[1]).unwrap().as_secs() / 60;
    assert!(
        shipped("../../docs/planned-stops.md").contains(&format!("until {minutes} minutes")),
        "{minutes}"
    );
}

#[test]
fn prometheus_drops_only_alerts_that_forwarder_sends() {
    let prometheus = shipped("compose/prometheus.yml");
    let line = prometheus.lines().find(|line| line.contains("action: drop")).unwrap();
    let manual = shipped("../../docs/metrics.md");
    let printed: Vec<&str> = manual.lines().filter(|line| line.contains("action: drop")).collect();
    assert!(!printed.is_empty() && printed.iter().all(|printed| *printed == line), "{printed:?}");
    let dropped = Regex::new(&format!("^(?:{})$", line.split('\'').nth(1).unwrap())).unwrap();
    let rules = shipped("metawatch.rules.yml");
    let (of_servers, of_watchers) = rules.split_once("name: metawatch-watchers").unwrap();
    for (group, is_forwarded) in [(of_servers, true), (of_watchers, false)] {
        for rule in group.split("- alert: ").skip(1) {
            let (name, can_page) = (rule.lines().next().unwrap(), !rule.contains("severity: warning"));
            // Prometheus keeps its own lost-quorum alert, so that it pages even if all forwarders are down.
            let is_kept = name == "MetawatchQuorumLost";
            assert_eq!(dropped.is_match(name), is_forwarded && can_page && !is_kept, "{name}");
        }
    }
}

/// If the Kubernetes examples had a valid default system name, all clusters installed from them would share
/// it and resolve each other's alerts.
#[test]
fn kubernetes_files_require_system_name() {
    let variable = Regex::new(r#"METAWATCH_SYSTEM(?:, value)?: "(.*)""#).unwrap();
    let name = |file: &str| variable.captures(&shipped(file)).unwrap()[1].to_owned();
    assert_eq!(name("kubernetes/nats-values.yaml"), "");
    let placeholder = name("kubernetes/deployment.yaml");
    let server = crate::fixtures::http::free_address().to_string();
    super::check(
        &["doctor", "--server", &server, "--system", &placeholder],
        "",
        1,
        &[],
        &["invalid value", "--system"],
    );
}

/// `--listen-host` would serve the status page, which names every account's streams, to all pods.
#[test]
fn kubernetes_files_keep_status_page_private() {
    for file in files(&root().join("examples/deploy/kubernetes")) {
        let text = fs::read_to_string(&file).unwrap();
        assert!(!text.contains("LISTEN_HOST") && !text.contains("listen-host"), "{}", file.display());
    }
}

#[test]
fn example_prints_every_shipped_file() {
    let list = metawatch(&["example"]);
    for dir in ["examples/deploy", "examples/consumers"].map(|dir| root().join(dir)) {
        for file in files(&dir) {
            let name = file.strip_prefix(&dir).unwrap().to_str().unwrap();
            assert!(list.contains(&format!("{name} ")), "add {name} to src/shell/commands/example.rs");
            assert_eq!(metawatch(&["example", name]), fs::read_to_string(&file).unwrap());
        }
    }
    let wrong = super::metawatch(&["example", "alertmanager.yaml"]).output().unwrap();
    assert_eq!((wrong.status.code(), wrong.stdout.len()), (Some(1), 0));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("did you mean alertmanager.yml?"));
}

#[test]
fn output_has_no_repository_paths() {
    let path = Regex::new(r"examples/\w|docs/[\w/-]+\.md|README").unwrap();
    let example = Regex::new(r"metawatch example ([\w/-]+\.[\w.]*\w)").unwrap();
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap_or_default();
    let mut text = metawatch(&["man"]).replace("\\-", "-");
    text.extend(["docs/runbook.md", "docs/procedures.md"].map(|page| read(&root().join(page))));
    text.extend(files(&root().join("examples/deploy")).iter().map(read));
    let sources = files(&root().join("src"));
    let printing = sources.iter().filter(|file| !file.to_string_lossy().contains("test"));
    for source in printing.map(read) {
        let code = source.split("#[cfg(test)]").next().unwrap_or_default();
        let is_comment = |line: &str| line.trim_start().starts_with("//") || line.starts_with("#![doc = ");
        text.extend(code.split_inclusive('\n').filter(|line| !is_comment(line)));
    }
    let found: Vec<&str> = text.lines().filter(|line| path.is_match(line)).collect();
    assert!(found.is_empty(), "{found:#?}");
    for named in example.captures_iter(&text) {
        metawatch(&["example", &named[1]]);
    }
}
