//! A cluster in operator mode with the NATS resolver, administered with the real nsc.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use async_nats::{Client, ConnectOptions};
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::binary::nats_server;
use crate::cluster::process::{Process, Reaper, free_port};
use crate::cluster::tested_version;
use crate::fixtures::commands::eventually;
use crate::support::skipped;

const NAMES: [&str; 3] = ["s1", "s2", "s3"];

/// Returns the code blocks of a guide that begin with an nsc command.
pub(crate) fn nsc_steps(guide: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(guide)).unwrap();
    let blocks = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let steps: String = blocks.filter(|block| block.trim_start().starts_with("nsc ")).collect();
    assert!(!steps.is_empty(), "{guide} has no steps for nsc");
    steps
}

/// Three servers with the accounts `SYS` and `APP`, whose unrestricted users are in `sys.creds` and
/// `app.creds`.
pub(crate) struct OperatorCluster {
    urls: Vec<String>,
    processes: BTreeMap<String, Process>,
    reaper: Reaper,
    home: TempDir,
}

impl OperatorCluster {
    /// Starts the servers and waits until the meta group is healthy. Skips the test if there is no nsc.
    pub(crate) async fn start() -> Option<Self> {
        if Command::new("nsc").arg("--version").output().is_err() {
            skipped("operator mode, because there is no nsc");
            return None;
        }
        let home = tempfile::tempdir().unwrap();
        let ports = NAMES.map(|_| (free_port().unwrap(), free_port().unwrap()));
        let routes = ports.map(|(_, route)| format!("nats://127.0.0.1:{route}"));
        let urls = ports.iter().map(|(port, _)| format!("nats://127.0.0.1:{port}")).collect();
        let reaper = Reaper::start(home.path()).unwrap();
        let mut cluster = Self { urls, processes: BTreeMap::new(), reaper, home };
        cluster.run(&format!(
            "nsc add operator --alg ed25519 --sys --name O
            nsc edit operator --account-jwt-server-url {}
            nsc generate creds --account SYS --name sys --output-file sys.creds
            nsc add account --name APP
            nsc edit account --name APP --js-disk-storage -1 --js-mem-storage -1
            nsc add user --account APP --name app
            nsc generate creds --account APP --name app --output-file app.creds",
            cluster.urls[0]
        ));
        let operator = cluster.run("nsc generate config --nats-resolver --sys-account SYS");
        let binary = nats_server(tested_version().as_deref()).unwrap();
        for (name, (port, route)) in NAMES.into_iter().zip(ports) {
            let (config, store) = (cluster.file(&format!("{name}.conf")), cluster.file(name));
            let resolver = operator.replace("./jwt", store.join("jwt").to_str().unwrap());
            let text = format!(
                "server_name: {name}\nlisten: \"127.0.0.1:{port}\"\njetstream {{ store_dir: {store:?} }}\n\
                 cluster {{ name: c, listen: \"127.0.0.1:{route}\", routes: {routes:?} }}\n{resolver}"
            );
            fs::write(&config, text).unwrap();
            let log = cluster.file(&format!("{name}.log"));
            let server = Process::start(&binary, &config, &log, &mut cluster.reaper).unwrap();
            cluster.processes.insert(name.to_owned(), server);
        }
        let check = format!("metawatch check --no-context --server {} --creds sys.creds", cluster.urls());
        eventually(async || {
            let output = cluster.output(&check);
            (output.status.success(), Value::from(format!("{output:?}")))
        })
        .await;
        cluster.run("nsc push --account APP");
        Some(cluster)
    }

    pub(crate) fn url(&self, name: &str) -> &str {
        &self.urls[NAMES.iter().position(|it| *it == name).unwrap()]
    }

    pub(crate) fn urls(&self) -> String {
        self.urls.join(",")
    }

    /// Returns the path of a file in the directory where the scripts run.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns a shell command that has a temporary home directory and runs the metawatch under test.
    fn shell(&self, script: &str) -> Command {
        let (mut command, home) = (Command::new("sh"), self.home.path());
        let programs = Path::new(env!("CARGO_BIN_EXE_metawatch")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        command.args(["-ec", script]).current_dir(home).env_clear().env("PATH", path).env("HOME", home);
        // The nats CLI ignores HOME, and would overwrite the contexts of whoever runs the tests.
        command.env("XDG_CONFIG_HOME", home.join("config")).env("XDG_DATA_HOME", home.join("data"));
        command
    }

    pub(crate) fn output(&self, script: &str) -> Output {
        self.shell(script).output().unwrap()
    }

    /// Runs a script that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a command in the background. It is killed when the cluster is dropped.
    pub(crate) fn spawn(&mut self, name: &str, command: &str) {
        let (command, log) = (self.shell(&format!("exec {command}")), self.file(&format!("{name}.log")));
        self.processes.insert(name.to_owned(), Process::spawn(command, &log, &mut self.reaper).unwrap());
    }

    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.file(&format!("{name}.log"))).unwrap()
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.processes.remove(name).unwrap().kill(&mut self.reaper).unwrap();
    }

    /// Connects to s1 with this credentials file.
    pub(crate) async fn client(&self, credentials: &str) -> Client {
        let options = ConnectOptions::with_credentials_file(self.file(credentials)).await.unwrap();
        options.connect(self.url("s1")).await.unwrap()
    }
}

impl Drop for OperatorCluster {
    fn drop(&mut self) {
        while let Some((_, process)) = self.processes.pop_first() {
            process.kill(&mut self.reaper).ok();
        }
    }
}
