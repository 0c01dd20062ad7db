//! `metawatch example`: prints the example files, for users who have only the binary.

use clap::Args;

use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::shell::terminal::report::Out;

pub(super) const HELP: &str = "\
Examples:
  metawatch example
  metawatch example metawatch.service > metawatch.service";

#[derive(Debug, Args)]
pub(crate) struct ExampleArgs {
    /// The file to print, with or without its directory
    name: Option<String>,
}

struct Example {
    name: &'static str,
    about: &'static str,
    text: fn() -> String,
}

macro_rules! file_text {
    ($dir:literal, $($name:literal),*) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/", $dir, "/", $($name),*))
    };
}

/// An example is the file of its name, unless a function builds it.
macro_rules! examples {
    ($($dir:literal { $($name:literal: $about:literal $(=> $build:ident)?,)* })*) => {
        &[$($(Example { name: $name, about: $about, text: examples!(@text $dir, $name $(, $build)?) },)*)*]
    };
    (@text $dir:literal, $name:literal) => { || file_text!($dir, $name).to_owned() };
    (@text $dir:literal, $name:literal, $build:ident) => { $build };
}

const EXAMPLES: &[Example] = examples! {
    "deploy" {
        "user.conf": "a watcher's user and permissions, for nats-server",
        "service-export.conf": "exports for a watcher outside the system account",
        "metawatch.service": "the systemd unit of a watcher",
        "metawatch-forward.service": "the systemd unit of metawatch forward",
        "environment": "environment variables for both units",
        "alertmanager.yml": "an Alertmanager route that pages in seconds",
        "teams.json.j2": "a webhook template for Microsoft Teams",
        "discord.json.j2": "a webhook template for Discord",
        "metawatch.rules.yml": "alert rules for Prometheus",
        "metawatch.rules.test.yml": "promtool tests for the alert rules",
        "grafana-dashboard.json": "a dashboard for Grafana",
        "stream-history.json": "a stream that keeps every alert event",
        "stream-last.json": "a stream with the last state of each alert",
        "rolling-restart.sh": "a rolling restart that waits for ok-to-stop",
        "restore-streams.sh": "restores streams after the meta log was deleted",
        "republish.py": "publishes messages again from a saved store or a backup" => republish_script,
        "Containerfile": "a container image for metawatch",
        "kubernetes/nats-values.yaml": "sidecars for the NATS Helm chart",
        "kubernetes/deployment.yaml": "a StatefulSet of two watchers",
        "kubernetes/service-monitor.yaml": "a ServiceMonitor for the Prometheus operator",
        "kubernetes/forward.yaml": "a Deployment of two forwarders",
        "kubernetes/guard-policy.yaml": "pauses a rollout while a server is not ready",
        "kubernetes/guard-gate.yaml": "the gate pod, which is ready while ok-to-stop passes",
        "kubernetes/guard-values.yaml": "adds the gate pod to the PodDisruptionBudget",
        "compose/compose.yaml": "servers, metawatch and Prometheus, to try out",
        "compose/nats.conf": "the server configuration for compose.yaml",
        "compose/prometheus.yml": "the Prometheus settings for compose.yaml",
    }
    "consumers" {
        "alerts.go": "a subscriber in Go",
        "alerts.py": "a subscriber in Python",
        "alerts.mjs": "a subscriber in JavaScript",
        "alerts.sh": "a subscriber for the shell",
    }
};

macro_rules! republish_modules {
    ($($name:literal)*) => { &[$(($name, file_text!("republish", $name, ".py"))),*] };
}

/// The name and source of each module of `republish.py`. A module only imports from those before it.
const REPUBLISH_MODULES: &[(&str, &str)] = republish_modules! {
    "basics" "messages" "streams" "store_files" "loading" "journal" "comparing" "judging" "obstacles"
    "publishing" "reporting"
};

/// Joins the modules of `republish.py` into one file, without their imports from each other.
fn republish_script() -> String {
    const DOCSTRING_END: &str = "\n\"\"\"\n";
    let main = file_text!("republish", "__main__.py");
    // The main module's docstring is the script's help, so it must stay at the top.
    let (help, code) = main.split_at(main.find(DOCSTRING_END).map_or(0, |at| at + DOCSTRING_END.len()));
    let mut script = help.to_owned();
    for (name, source) in REPUBLISH_MODULES.iter().chain(&[("main", code)]) {
        script.extend(["\n\n# ---- ", name, " ----\n"]);
        let mut lines = source.split_inclusive('\n');
        while let Some(line) = lines.next() {
            let imported = line.strip_prefix("from ").and_then(|rest| rest.split(' ').next());
            if !REPUBLISH_MODULES.iter().any(|(module, _)| imported == Some(module)) {
                script.push_str(line);
            } else if line.ends_with("(\n") {
                lines.find(|line| line.starts_with(')'));
            }
        }
    }
    script
}

pub(super) fn run(args: ExampleArgs, out: &mut Out) -> Result<u8, Failure> {
    match args.name {
        Some(name) => out.write(&(find(&name)?.text)())?,
        None => out.write(&list())?,
    }
    Ok(0)
}

fn list() -> String {
    let width = EXAMPLES.iter().map(|example| example.name.len()).max().unwrap_or(0);
    EXAMPLES.iter().map(|Example { name, about, .. }| format!("{name:width$}  {about}\n")).collect()
}

fn find(name: &str) -> Result<&'static Example, Failure> {
    let wanted = file_name(name);
    EXAMPLES.iter().find(|example| file_name(example.name) == wanted).ok_or_else(|| {
        let is_similar =
            |known: &&str| known.contains(wanted) || strsim::levenshtein(file_name(known), wanted) <= 2;
        let hint = match EXAMPLES.iter().map(|example| example.name).find(is_similar) {
            Some(similar) => format!("did you mean {similar}? Run `metawatch example` to list them all"),
            None => "run `metawatch example` to list them all".to_owned(),
        };
        Failure::new(FailureKind::Config, format!("there is no example {}", printable(name)), hint)
    })
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
