//! Runs the commands in the README and the manual exactly as written.

mod nats_cli;
mod quick_start;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::fixtures::three;

/// Prefixes of the documented commands that this test skips, each with the reason.
const ELSEWHERE: &[(&str, &str)] = &[
    ("cargo ", "builds or runs this very test"),
    ("for version in", "runs the tests on every version"),
    ("nats stream add --config", "the same files are created in streams by the tests of the recipes"),
    (
        "metawatch run --context system --alert-",
        "the tests of the recipes run it with the users of user.conf",
    ),
    (
        "metawatch forward --context system --pagerduty ",
        "would contact PagerDuty; the tests of the forwarder use a local receiver",
    ),
    ("./alerts.sh", "the tests of the consumers run it"),
    ("nats --context system sub ", "`nats_cli` runs it during a crash"),
    ("nats --context system server request ", "needs the nats CLI; the tests of files read what it prints"),
    ("metawatch check --from replies.json", "reads what the command before it saves"),
    ("metawatch history ", "needs a watcher; the tests of the history run it beside one"),
    ("nats service ls", "needs the nats CLI; the tests of the service speak its protocol"),
    ("nats req metawatch.", "needs the nats CLI; the tests of the service ask the same"),
    ("for _ in 1 2 3", "the tests of the service run this script"),
    ("[ \"$code\" = 0 ]", "ends that script"),
    ("nats context add", "needs the nats CLI; the context that it writes is written here"),
    ("nats-server -t", "the tests of the recipes follow these steps on servers of their own"),
    ("nats-server --signal", "belongs to the same steps"),
    ("ps -ww ", "belongs to the same steps"),
    ("metawatch doctor --no-context --server HOST", "tests/recipes/logins.py runs it on a host of its own"),
    ("metawatch check --no-context --server HOST", "belongs to the same steps"),
    ("amtool silence ", "needs an Alertmanager"),
    ("curl ", "the tests of the page ask for the same"),
    ("ssh ", "needs another host"),
    ("sudo ", "changes the host; the tests of what is deployed look at the same files"),
    ("sudoedit ", "needs a person"),
    ("rustup ", "changes the toolchain"),
    ("nsc ", "the test of the recipe runs it where there is an nsc"),
    ("--allow-", "belongs to the command before it"),
    ("export CC_", "builds for another processor"),
    ("sha256sum ", "needs a release; the test of the image does the same"),
    ("tar ", "needs a release; the test of the image does the same"),
    ("docker ", "needs a daemon; the test of the image runs the same program"),
    ("METAWATCH_PASSWORD=secret docker ", "needs images of others"),
    ("kubectl ", "needs a cluster"),
    ("password=", "belongs to the `kubectl` command after it"),
    (
        "echo METAWATCH_ALERTMANAGER=",
        "changes the host; the tests of what is deployed look at the same files",
    ),
    ("systemctl ", "needs the service"),
    ("helm ", "needs a cluster; the tests of what is deployed render the same chart where they can"),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

/// Returns the commands in the code blocks: all lines of `sh` blocks, and the lines after `$ ` in `console`
/// blocks.
pub(super) fn commands(file: &str) -> Vec<String> {
    commands_in(&fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}")))
}

fn commands_in(text: &str) -> Vec<String> {
    let (mut block, mut indent) = ("", "");
    let mut found = Vec::new();
    for line in text.lines() {
        // A block inside a list item is indented as far as its opening fence.
        if block.is_empty() {
            indent = &line[..line.len() - line.trim_start().len()];
        }
        let line = line.strip_prefix(indent).unwrap_or(line);
        match (line.strip_prefix("```"), block) {
            (Some(kind), "") => block = if kind.is_empty() { "text" } else { kind },
            (Some(_), _) => block = "",
            // Represent a shell `for` loop by its first line, and skip its body.
            (None, "sh") if line.starts_with("for ") && line.ends_with("; do") => {
                found.push(line);
                block = "loop";
            }
            (None, "loop") if line == "done" => block = "sh",
            (None, "sh") => found.push(line),
            (None, "console") => found.extend(line.strip_prefix("$ ")),
            (None, _) => {}
        }
    }
    let code = |line: &str| line.split("  #").next().unwrap_or_default().trim().to_owned();
    found.into_iter().map(code).filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// Returns a shell command that runs with these NATS contexts and the metawatch under test.
pub(super) fn shell(dir: &Path, contexts: &[(&str, Value)], command: &str) -> Command {
    let home = dir.join("nats/context");
    fs::create_dir_all(&home).unwrap();
    for (name, context) in contexts {
        fs::write(home.join(format!("{name}.json")), context.to_string()).unwrap();
    }
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    // Use `exec` for a simple command, so that signals reach the program rather than the shell.
    let command =
        if command.contains(['|', ';', '&']) { command.to_owned() } else { format!("exec {command}") };
    shell.args(["-c", &command]).current_dir(dir).env("PATH", path).env("HOME", dir);
    shell.env("XDG_CONFIG_HOME", dir).env("XDG_STATE_HOME", dir);
    // Ignore any NATS settings and credentials in the developer's environment.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("NATS_") || text.starts_with("METAWATCH_") {
            shell.env_remove(&name);
        }
    }
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    shell
}

/// Whether a command runs until it is stopped.
pub(super) fn is_long_running(command: &str) -> bool {
    let long = ["metawatch run", "metawatch listen", "metawatch forward"]
        .iter()
        .any(|long| command.starts_with(long));
    (long || command.contains("--watch")) && !command.contains("--once")
}

async fn check(cluster: &Cluster, dir: &Path, command: &str) {
    let system = json!({ "url": cluster.urls(), "user": "admin", "password": "admin" });
    let child = shell(dir, &[("system", system)], command).spawn().unwrap();
    if is_long_running(command) {
        // Wait 3 s before interrupting the command, which is long enough for it to fail on invalid arguments
        // or an unreachable server.
        tokio::time::sleep(Duration::from_secs(3)).await;
        Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    }
    let output = tokio::task::spawn_blocking(move || child.wait_with_output()).await.unwrap().unwrap();
    let printed =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "$ {command}\n{printed}");
    assert!(!printed.contains("error:"), "$ {command}\n{printed}");
}

#[test]
fn finds_commands_in_indented_blocks() {
    let text = "1. First:\n\n   ```sh\n   one\n   for a in b; do\n     two\n   done\n   three\n   ```\n\n   \
                Prose.\n\n   ```console\n   $ four\n   output\n   ```\n\n```sh\nfive\n```\n";
    assert_eq!(commands_in(text), ["one", "for a in b; do", "three", "four", "five"]);
}

#[tokio::test]
async fn documented_commands_succeed() {
    let cluster = three().await;
    let dir = tempfile::tempdir().unwrap();
    fs::copy(root().join("tests/data/files/pasted/healthy.txt"), dir.path().join("ticket.txt")).unwrap();
    let pages = ["docs", "docs/internals"].into_iter().flat_map(|dir| {
        let pages = fs::read_dir(root().join(dir)).unwrap();
        pages.map(move |page| format!("{dir}/{}", page.unwrap().file_name().display()))
    });
    // Skip the benchmarks, which take hours, and the quick start, which has its own test. The runbook and the
    // procedures need a broken cluster, so `tests/recipes` runs their commands.
    let apart = ["docs/internals/figures.md", quick_start::GUIDE, "docs/runbook.md", "docs/procedures.md"];
    let mut files: Vec<String> =
        pages.filter(|page| page.ends_with(".md") && !apart.contains(&page.as_str())).collect();
    files.sort();
    files.insert(0, "README.md".to_owned());
    let mut ran = 0;
    for file in files {
        for command in commands(&file) {
            // Drop the rest of the pipeline if it would modify the host or a Kubernetes cluster.
            let pipe = [" | sudo ", " | kubectl ", " | helm "].iter().find_map(|pipe| command.find(pipe));
            // Each command of a chain runs on its own here.
            let command = command[..pipe.unwrap_or(command.len())].trim_end_matches(" &&");
            if command == "echo $?" || ELSEWHERE.iter().any(|(start, _)| command.starts_with(start)) {
                continue;
            }
            let needs_nats = command.starts_with("nats --context system server report ");
            if needs_nats && Command::new("nats").arg("--version").output().is_err() {
                crate::support::skipped("the manual's command for a piped report, which needs nats");
                continue;
            }
            assert!(
                needs_nats || command.starts_with("metawatch "),
                "{file}: run `{command}`, or say why not"
            );
            // Shorten the five-minute wait for an alert. The `listen` tests cover waiting.
            let command = command.replace("--for 5m", "--for 1s --state resolved || test $? = 1");
            check(&cluster, dir.path(), &command).await;
            ran += 1;
        }
    }
    assert!(ran >= 4, "{ran} commands were run");
}
