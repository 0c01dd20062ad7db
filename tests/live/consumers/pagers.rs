//! Runs the five example pagers side by side, and checks their output at each step of a scenario.
//!
//! A pager is an example subscriber. It prints `PAGE`, a key that identifies the alert, and a text when it
//! would page someone, and `all well` with the same key when the alert resolves.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};

use crate::cluster::LONG;

/// The client library versions that the example pagers are tested with.
const PYTHON_CLIENT: &str = "nats-py[nkeys]==2.17.0";
const GO_CLIENT: &str = "github.com/nats-io/nats.go@v1.56.0";
const NODE_CLIENT: &str = "@nats-io/transport-node@3.5.0";
/// The timeout in seconds for installing a client library. If it expires, that pager is skipped.
const INSTALL_MAX: &str = "120";

fn consumer(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/consumers").join(name)
}

/// Returns the directory for installed client libraries, below `target`.
fn libraries(language: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/consumers").join(language);
    std::fs::create_dir_all(&dir).unwrap();
    dir
}

/// Runs a program to completion, and returns whether it succeeded.
fn succeeds(program: &str, arguments: &[&str], dir: &Path) -> bool {
    let mut command = Command::new("timeout");
    command.arg(INSTALL_MAX).arg(program).args(arguments).current_dir(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Returns the command for `alerts.py`, if Python and its client library are available.
fn python() -> Option<Command> {
    python_with_client(&consumer("alerts.py"))
}

/// Returns the command for a test in `tests/recipes`, if Python, its client library and the nats CLI are available.
pub(super) fn recipe(name: &str) -> Option<Command> {
    let _alone = INSTALLING.lock().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recipes").join(name);
    python_with_client(&script).filter(|_| succeeds("nats", &["--version"], Path::new(".")))
}

fn python_with_client(script: &Path) -> Option<Command> {
    let dir = libraries("python");
    let site = dir.display().to_string();
    let installed = ["nats", "nkeys"].iter().all(|package| dir.join(package).is_dir())
        || succeeds("python3", &["-m", "pip", "install", "--quiet", "--target", &site, PYTHON_CLIENT], &dir);
    installed.then(|| {
        let mut command = Command::new("python3");
        command.env("PYTHONPATH", dir).arg(script);
        command
    })
}

/// Returns the command for `alerts.mjs`, if Node.js and its client library are available.
fn node() -> Option<Command> {
    let dir = libraries("node");
    let installed = dir.join("node_modules/@nats-io/transport-node").is_dir()
        || succeeds("npm", &["install", "--silent", "--no-save", "--prefix", ".", NODE_CLIENT], &dir);
    // Run a copy of the script in the library directory, because Node.js searches for a module next to the
    // file that imports it.
    let copy = dir.join("alerts.mjs");
    // Replace the copy atomically, because another test may be reading it.
    std::fs::copy(consumer("alerts.mjs"), dir.join("next")).unwrap();
    std::fs::rename(dir.join("next"), &copy).unwrap();
    installed.then(|| {
        let mut command = Command::new("node");
        command.arg(copy);
        command
    })
}

/// Returns the command for `alerts.go`, if Go and its client library are available.
fn go() -> Option<Command> {
    static IS_BUILT: OnceLock<bool> = OnceLock::new();
    let dir = libraries("go");
    let build = || {
        std::fs::copy(consumer("alerts.go"), dir.join("alerts.go")).unwrap();
        let installed = (dir.join("go.mod").is_file() || succeeds("go", &["mod", "init", "pager"], &dir))
            && succeeds("go", &["get", GO_CLIENT], &dir);
        if installed {
            let built = Command::new("go").args(["build", "alerts.go"]).current_dir(&dir).status();
            assert!(built.unwrap().success(), "alerts.go does not compile");
        }
        installed
    };
    IS_BUILT.get_or_init(build).then(|| Command::new(dir.join("alerts")))
}

/// Returns the command for `alerts.sh`, if bash, jq and the nats CLI are available.
fn shell() -> Option<Command> {
    let there = |program: &str| succeeds(program, &["--version"], Path::new("."));
    ["bash", "jq", "nats"].into_iter().all(there).then(|| {
        let mut command = Command::new("bash");
        command.arg(consumer("alerts.sh"));
        command
    })
}

/// Returns the command for `subscriber.rs`, if it has been built. `cargo test` builds the examples unless it
/// is limited to certain test targets.
fn rust() -> Option<Command> {
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch")).with_file_name("examples/subscriber");
    binary.is_file().then(|| Command::new(binary))
}

/// The password of every pager.
pub(super) const PASSWORD: &str = "a=b+c/d@e%=";
/// [`PASSWORD`] as users write it in a URL, without percent-encoding `=` and `+`.
const PASSWORD_IN_URL: &str = "a=b+c%2Fd%40e%25=";

/// Pagers that are ready to start, with their names.
pub(super) type Commands = Vec<(&'static str, Command)>;

fn with_credentials(mut command: Command, servers: &str, user: &str) -> Command {
    command.envs([("NATS_URL", servers), ("NATS_USER", user), ("NATS_PASSWORD", PASSWORD)]);
    command
}

/// Returns `copies` commands for the Rust example pager, configured by environment variables as its
/// documentation describes.
pub(super) fn rust_copies(copies: usize, servers: &str, user: &str) -> Commands {
    available(
        (0..copies).map(|_| ("subscriber.rs", rust().map(|it| with_credentials(it, servers, user)), &[][..])),
    )
}

/// Keeps two tests from installing the client libraries at the same time.
static INSTALLING: Mutex<()> = Mutex::new(());

/// Returns one pager of each kind, configured only by these environment variables.
pub(super) fn from_environment(variables: &[(&str, &str)]) -> Commands {
    let _alone = INSTALLING.lock().unwrap();
    let all: [(&'static str, Option<Command>, &[&str]); 5] = [
        ("subscriber.rs", rust(), &[]),
        ("alerts.go", go(), &[]),
        ("alerts.py", python(), &[]),
        ("alerts.mjs", node(), &[]),
        ("alerts.sh", shell(), &["--no-context"]),
    ];
    let mut commands = available(all.into_iter());
    for (_, command) in &mut commands {
        command.envs(variables.iter().copied());
    }
    commands
}

/// Returns one pager of each kind, configured by arguments if it takes any.
pub(super) fn one_of_each(servers: &str, user: &str) -> Commands {
    let _alone = INSTALLING.lock().unwrap();
    // Only the first URL contains the credentials.
    let credentials = servers.replacen("://", &format!("://{user}:{PASSWORD_IN_URL}@"), 1);
    let hosts = servers.replace("tls://", "");
    let all: [(&'static str, Option<Command>, &[&str]); 5] = [
        ("subscriber.rs", rust(), &[&credentials]),
        ("alerts.go", go().map(|it| with_credentials(it, servers, user)), &[]),
        ("alerts.py", python(), &[&credentials]),
        ("alerts.mjs", node(), &[&hosts, user, PASSWORD]),
        (
            "alerts.sh",
            shell(),
            &["--no-context", "--server", servers, "--user", user, "--password", PASSWORD],
        ),
    ];
    available(all.into_iter())
}

/// Adds each pager's arguments to its command. A pager without a command is reported as skipped.
fn available<'a>(all: impl Iterator<Item = (&'static str, Option<Command>, &'a [&'a str])>) -> Commands {
    let mut commands = Vec::new();
    for (name, command, arguments) in all {
        let Some(mut command) = command else {
            crate::support::skipped(&format!("the pager of {name}: what it needs cannot be had here"));
            continue;
        };
        command.args(arguments);
        commands.push((name, command));
    }
    commands
}

#[expect(clippy::disallowed_methods, reason = "the pagers go by the time of the machine")]
fn now() -> Instant {
    Instant::now()
}

/// A running pager.
struct Pager {
    name: &'static str,
    child: Child,
    lines: mpsc::Receiver<(Instant, String)>,
    /// The open pages as the pager printed them: an alert identifier followed by a text.
    open: Vec<String>,
}

impl Pager {
    fn start(name: &'static str, command: &mut Command) -> Self {
        // Use a separate process group, so that a signal reaches the shell pager's whole pipeline.
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let (sender, lines) = mpsc::sync_channel(1_000);
        std::thread::spawn(move || {
            out.filter(|it| it != "listening").all(|it| sender.send((now(), it)).is_ok())
        });
        Self { name, child, lines, open: Vec::new() }
    }

    /// Waits for the pager's next line of output. Returns its time and the affected page, prefixed with `+`
    /// if the page is new or `-` if it is resolved.
    async fn next_change(&mut self) -> (Instant, String) {
        loop {
            let Ok((at, line)) = self.lines.try_recv() else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            if let Some(page) = line.strip_prefix("PAGE ").map(str::trim) {
                self.open.push(page.to_owned());
                return (at, format!("+{page}"));
            }
            let key = line.strip_prefix("all well ");
            let index = self.open.iter().position(|page| page.split(' ').next() == key);
            let index =
                index.unwrap_or_else(|| panic!("{}: {line:?} ends none of {:?}", self.name, self.open));
            return (at, format!("-{}", self.open.remove(index)));
        }
    }

    fn signal(&self, signal: &str) -> bool {
        let group = format!("-{}", self.child.id());
        Command::new("kill").args([signal, "--", &group]).status().is_ok_and(|status| status.success())
    }
}

impl Drop for Pager {
    fn drop(&mut self) {
        self.signal("-KILL");
        self.child.wait().ok();
    }
}

/// The running example pagers, without those whose runtime or client library is unavailable.
pub(super) struct Pagers {
    all: Vec<Pager>,
    step: &'static str,
    step_began: Instant,
}

impl Pagers {
    /// Starts the pagers and begins the scenario's first step. Their stderr goes to files in `logs`.
    pub(super) fn start(step: &'static str, commands: Commands, ca: Option<&str>, logs: &Path) -> Self {
        let start = |(name, mut command): (&'static str, Command)| {
            if let Some(ca) = ca {
                command.envs([("SSL_CERT_FILE", ca), ("NODE_EXTRA_CA_CERTS", ca)]);
            }
            // Unset `SSL_CERT_DIR`, or async-nats would load all its certificates on each connection attempt,
            // which is slow in a debug build.
            command.env_remove("SSL_CERT_DIR");
            Pager::start(name, command.stderr(std::fs::File::create(logs.join(name)).unwrap()))
        };
        Self { all: commands.into_iter().map(start).collect(), step, step_began: now() }
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// Begins the scenario's next step. Panics if a pager has printed anything unexpected, such as a
    /// premature resolution.
    #[track_caller]
    pub(super) fn step(&mut self, step: &'static str) {
        for pager in &self.all {
            assert_eq!(
                pager.lines.try_recv(),
                Err(mpsc::TryRecvError::Empty),
                "{} after {}",
                pager.name,
                self.step
            );
        }
        (self.step, self.step_began) = (step, now());
    }

    /// Checks that each pager next prints these changes, in any order. A change is `+` (page) or `-`
    /// (resolution), followed by a substring of the page.
    ///
    /// It also prints how long each pager took since the step began, using the slowest if there are several
    /// copies.
    pub(super) async fn expect(&mut self, changes: &[&str]) {
        let mut slowest = BTreeMap::<&str, Duration>::new();
        for pager in &mut self.all {
            let (mut missing, mut last) = (changes.to_vec(), self.step_began);
            while !missing.is_empty() {
                let context = format!("{}, {}: expected {missing:?}", self.step, pager.name);
                let (at, change) = tokio::time::timeout(LONG, pager.next_change()).await.expect(&context);
                let index = missing.iter().position(|it| change[..1] == it[..1] && change.contains(&it[1..]));
                missing.remove(index.unwrap_or_else(|| panic!("{context}, but got {change}")));
                last = at;
            }
            let time = slowest.entry(pager.name).or_default();
            *time = (last - self.step_began).max(*time);
        }
        let seconds: Vec<_> =
            slowest.iter().map(|(name, time)| format!("{name} {:.1}", time.as_secs_f64())).collect();
        crate::support::print_line(&format!("{} {changes:?}: {}", self.step, seconds.join(", ")));
    }

    /// Freezes all pagers for `time`, as on a suspended host.
    pub(super) async fn pause(&self, time: Duration) {
        assert!(self.all.iter().all(|pager| pager.signal("-STOP")));
        tokio::time::sleep(time).await;
        assert!(self.all.iter().all(|pager| pager.signal("-CONT")));
    }
}
