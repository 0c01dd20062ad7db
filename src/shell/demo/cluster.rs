//! Three nats-servers with JetStream on loopback, and a metawatch that watches them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::binary::nats_server;
use super::process::{Process, Reaper, free_port};

/// The names of the servers.
pub(super) const NAMES: [&str; 3] = ["s1", "s2", "s3"];
/// The name and the password of the user in the system account.
pub(super) const USER: &str = "admin";

/// The demo's servers and watcher. They are killed when this value is dropped, or when this process exits for
/// any reason.
pub(super) struct Cluster {
    binary: PathBuf,
    /// This program. It is looked up once, because that fails after Cargo has built the program again.
    program: PathBuf,
    /// The client port of each server.
    ports: BTreeMap<&'static str, u16>,
    /// The servers that were started, and that the demo hasn't stopped.
    servers: BTreeMap<String, Process>,
    watcher: Option<Process>,
    reaper: Reaper,
    dir: TempDir,
}

impl Cluster {
    /// Finds or downloads a nats-server, and starts three of them.
    pub(super) fn start() -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let binary = nats_server(None)?;
        let dir = tempfile::Builder::new().prefix("metawatch-demo-").tempdir()?;
        let reaper = Reaper::start(dir.path())?;
        let ports = NAMES.map(|_| Ok((free_port()?, free_port()?)));
        let ports = ports.into_iter().collect::<io::Result<Vec<(u16, u16)>>>()?;
        let routes: Vec<u16> = ports.iter().map(|(_, route)| *route).collect();
        let mut cluster = Self {
            binary,
            program,
            ports: BTreeMap::new(),
            servers: BTreeMap::new(),
            watcher: None,
            reaper,
            dir,
        };
        for (name, (port, route)) in NAMES.into_iter().zip(ports) {
            let dir = cluster.dir();
            fs::write(dir.join(format!("{name}.conf")), configuration(dir, name, port, route, &routes))?;
            cluster.ports.insert(name, port);
            cluster.boot(name)?;
        }
        fs::write(cluster.dir().join("env"), cluster.environment())?;
        Ok(cluster)
    }

    /// Returns the directory with the configuration, log and PID files.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the address of a server.
    pub(super) fn url(&self, name: &str) -> Option<String> {
        Some(format!("nats://127.0.0.1:{}", self.ports.get(name)?))
    }

    /// Returns the addresses of all servers, separated by commas.
    pub(super) fn urls(&self) -> String {
        NAMES.iter().filter_map(|name| self.url(name)).collect::<Vec<_>>().join(",")
    }

    /// Starts or restarts the named server.
    pub(super) fn boot(&mut self, name: &str) -> io::Result<()> {
        let config = self.dir.path().join(format!("{name}.conf"));
        let log = self.dir.path().join(format!("{name}.log"));
        let process = Process::start(&self.binary, &config, &log, &mut self.reaper)?;
        self.servers.insert(name.to_owned(), process);
        Ok(())
    }

    /// Restarts the servers that have exited, and returns their names.
    pub(super) fn restart_exited(&mut self) -> io::Result<Vec<&'static str>> {
        let mut ended = NAMES.to_vec();
        ended.retain(|name| self.servers.get_mut(*name).is_none_or(Process::has_ended));
        for name in &ended {
            self.wait_for_exit(name)?;
            self.boot(name)?;
        }
        Ok(ended)
    }

    /// Sends a signal (`TERM`, `KILL`) to a server, and waits for it to exit.
    pub(super) fn signal(&mut self, name: &str, signal: &str) -> io::Result<()> {
        if let Some(process) = self.servers.get(name) {
            process.signal(signal)?;
        }
        self.wait_for_exit(name)
    }

    fn wait_for_exit(&mut self, name: &str) -> io::Result<()> {
        self.servers.remove(name).map_or(Ok(()), |mut process| process.reap(&mut self.reaper))
    }

    /// Starts `metawatch run` as a child process.
    pub(super) fn watch(&mut self) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["run", "--interval", "1s", "--state", "none"]);
        self.add_connection_flags(&mut command, &self.urls());
        let log = self.dir.path().join("metawatch.log");
        self.watcher = Some(Process::spawn(command, &log, &mut self.reaper)?);
        Ok(())
    }

    /// Runs a metawatch command and returns its stdout. `through` names the server to connect to.
    pub(super) fn run_command(&self, words: &[&str], through: &str) -> io::Result<String> {
        let mut command = Command::new(&self.program);
        command.args(words).args(["--format", "text", "--quiet"]);
        self.add_connection_flags(&mut command, &self.url(through).unwrap_or_else(|| self.urls()));
        let output = command.output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn add_connection_flags(&self, command: &mut Command, servers: &str) {
        // Keep the user's environment variables and `nats` contexts from affecting the command.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("NATS_") || text.starts_with("METAWATCH_") {
                command.env_remove(&name);
            }
        }
        command.env("XDG_CONFIG_HOME", self.dir.path());
        command.args(["--server", servers, "--user", USER, "--password", USER]);
    }

    /// Returns the name and the last log line of a process that has exited unexpectedly, if any.
    pub(super) fn exited_process(&mut self) -> Option<(String, String)> {
        let servers = self.servers.iter_mut().map(|(name, process)| (name.as_str(), process));
        let watcher = self.watcher.as_mut().map(|watcher| ("metawatch", watcher));
        let name = servers.chain(watcher).find_map(|(name, process)| process.has_ended().then_some(name))?;
        let log = fs::read_to_string(self.dir.path().join(format!("{name}.log"))).unwrap_or_default();
        let last = log.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("it wrote no log");
        Some((name.to_owned(), last.trim().to_owned()))
    }

    /// Returns a shell script that sets the variables for connecting to the cluster without flags.
    fn environment(&self) -> String {
        let path = self.program.parent().map(|dir| format!("export PATH='{}':\"$PATH\"\n", dir.display()));
        format!(
            "export NATS_URL={} NATS_USER={USER} NATS_PASSWORD={USER}\nexport DEMO='{}'\n{}",
            self.urls(),
            self.dir.path().display(),
            path.unwrap_or_default()
        )
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in std::mem::take(&mut self.servers).into_values().chain(self.watcher.take()) {
            // Ignore errors, because the `Reaper` helper shell kills any remaining child process when it is
            // dropped.
            drop(process.kill(&mut self.reaper));
        }
    }
}

/// Returns the names of all servers except this one.
pub(super) fn others(name: &str) -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().filter(move |other| *other != name)
}

fn configuration(dir: &Path, name: &str, port: u16, route: u16, routes: &[u16]) -> String {
    let dir = dir.display();
    let routes: Vec<String> = routes
        .iter()
        .filter(|other| **other != route)
        .map(|port| format!("nats://127.0.0.1:{port}"))
        .collect();
    format!(
        "server_name: {name}\n\
         server_tags: [{name}]\n\
         listen: 127.0.0.1:{port}\n\
         pid_file: \"{dir}/{name}.pid\"\n\
         jetstream {{ store_dir: \"{dir}/{name}\", max_mem: 64MB, max_file: 256MB }}\n\
         accounts {{\n  \
           SYS {{ users: [{{ user: {USER}, password: {USER} }}] }}\n  \
           APP {{ jetstream: enabled, users: [{{ user: app, password: app }}] }}\n\
         }}\n\
         system_account: SYS\n\
         cluster {{ name: c1, listen: 127.0.0.1:{route}, routes: [{}] }}\n",
        routes.join(", ")
    )
}
