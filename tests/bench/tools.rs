//! The programs that are measured, and how they are started.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::{Child, Command};

/// Returns the first program with this name on `PATH`.
pub(crate) fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Returns `$BENCH_METAWATCH`, or else the metawatch that cargo has built with this benchmark.
pub(crate) fn metawatch() -> io::Result<PathBuf> {
    let named = std::env::var_os("BENCH_METAWATCH");
    std::path::absolute(named.unwrap_or_else(|| env!("CARGO_BIN_EXE_metawatch").into()))
}

/// Returns the flags that make a watcher report each fault as a separate incident. Without them, it would
/// treat the benchmark's repeated faults as a crash loop or flapping, and keep one alert open.
pub(crate) fn flags_for_repeated_faults() -> [String; 2] {
    // `--checks` cannot leave out one check, so list the other default checks from the runbook's first table.
    let rows = include_str!("../../docs/runbook.md").lines().filter_map(|line| line.strip_prefix("| ["));
    let codes = rows.filter_map(|row| row.split(']').next()).filter(|code| *code != "META_103");
    [format!("--checks={}", codes.collect::<Vec<_>>().join(",")), "--flap-window=0s".to_owned()]
}

/// Returns the path of `examples/deploy`, which has the configuration files that are shipped to users.
pub(crate) fn deploy() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy"))
}

/// Returns the arguments of this program, without the `--bench` that `cargo bench` adds.
pub(crate) fn arguments() -> Vec<String> {
    std::env::args().skip(1).filter(|word| word != "--bench").collect()
}

/// A program and its arguments, run in an environment without settings of the user.
#[derive(Clone, Debug)]
pub(crate) struct Tool {
    pub(crate) label: &'static str,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
}

impl Tool {
    pub(crate) fn new(label: &'static str, program: &Path, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Self { label, program: program.to_path_buf(), arguments }
    }

    /// Builds the command, with its output discarded. `home` is an empty directory, so that the program finds
    /// no user configuration.
    pub(crate) fn command(&self, home: &Path) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments);
        prepare(&mut command, home);
        command
    }
}

/// Gives a command no input or output and a minimal environment, and kills its process on drop.
pub(crate) fn prepare(command: &mut Command, home: &Path) {
    command.env_clear().env("HOME", home).env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
}

/// Returns `nats server check meta` with the thresholds that detect a lost peer soonest.
pub(crate) fn check_meta(nats: &Path, url: &str) -> Tool {
    let arguments =
        "--user admin --password admin server check meta --expect 3 --lag-critical 10 --seen-critical 10s";
    let arguments: Vec<&str> = ["--server", url].into_iter().chain(arguments.split(' ')).collect();
    Tool::new("nats server check meta", nats, &arguments)
}

/// Runs `tool` `runs` times under bash's `time`, and returns the mean CPU seconds per run.
pub(crate) async fn cpu_of_runs(tool: &Tool, home: &Path, runs: usize) -> io::Result<f64> {
    let script = format!(
        "TIMEFORMAT='%3U %3S'; time for ((run = 0; run < {runs}; run++)); do \"$@\" >/dev/null 2>&1; done"
    );
    let mut command = Command::new("bash");
    command.args(["-c", &script, "bash"]).arg(&tool.program).args(&tool.arguments);
    prepare(&mut command, home);
    let output = command.stderr(Stdio::piped()).output().await?;
    let printed = String::from_utf8_lossy(&output.stderr);
    let times: Option<Vec<f64>> = printed.split_whitespace().map(|word| word.parse().ok()).collect();
    match times.as_deref() {
        Some([user, system]) => Ok((user + system) / runs as f64),
        _ => Err(io::Error::other(format!("bash does not tell the times, but {printed:?}"))),
    }
}

/// Returns the memory of a process, from this line of `/proc/<pid>/status`.
pub(crate) fn memory_kib(child: &Child, line: &str) -> io::Result<u64> {
    let id = child.id().ok_or_else(|| io::Error::other("a program has ended"))?;
    let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
    let found = status.lines().find_map(|text| text.strip_prefix(line));
    let number = found.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| io::Error::other("the system does not tell the resident memory"))
}

/// Waits for SIGINT or SIGTERM.
pub(crate) async fn stop_signal() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}
