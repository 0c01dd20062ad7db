//! Child processes that never outlive this process, and free ports for them.
//!
//! The test harness compiles this file too, so it must import nothing from this crate.

use std::fs::File;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// A helper shell that kills the child process groups when this process exits for any reason, which it
/// detects by EOF on its stdin. It ignores terminal signals, which could otherwise kill it together with this
/// process.
#[derive(Debug)]
pub(crate) struct Reaper {
    shell: Child,
}

const REAP: &str = r#"trap '' INT TERM HUP
pids=
while read -r order pid; do
    case $order in
    +) pids="$pids $pid" ;;
    -) kept=; for known in $pids; do [ "$known" = "$pid" ] || kept="$kept $known"; done; pids=$kept ;;
    esac
done
for pid in $pids; do kill -KILL "$pid" "-$pid" 2>/dev/null; done
rm -rf -- "$1"
"#;

impl Reaper {
    /// Starts the helper shell, which also removes `dir` when it exits.
    pub(crate) fn start(dir: &Path) -> io::Result<Self> {
        let shell = Command::new("sh")
            .args(["-c", REAP, "reaper"])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(Self { shell })
    }

    fn send(&mut self, order: char, pid: u32) -> io::Result<()> {
        match &mut self.shell.stdin {
            Some(orders) => writeln!(orders, "{order} {pid}"),
            None => Ok(()),
        }
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // Waiting first closes the shell's stdin.
        self.shell.wait().ok();
    }
}

/// A running child process.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Starts `server -c config` in a process group of its own, so that Ctrl-C reaches only this process.
    pub(crate) fn start(server: &Path, config: &Path, log: &Path, reaper: &mut Reaper) -> io::Result<Self> {
        let mut command = Command::new(server);
        command.arg("-c").arg(config);
        Self::spawn(command, log, reaper)
    }

    /// Starts `command` in its own process group, and appends its output to `log`.
    pub(crate) fn spawn(mut command: Command, log: &Path, reaper: &mut Reaper) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn()?;
        reaper.send('+', child.id())?;
        Ok(Self { child })
    }

    /// Returns the process id.
    #[allow(dead_code, reason = "the tests that include this file use it")]
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether the process has exited.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().is_ok_and(|status| status.is_some())
    }

    /// Sends a signal, given by its name without `SIG`.
    pub(crate) fn signal(&self, name: &str) -> io::Result<()> {
        let status =
            Command::new("kill").arg(format!("-{name}")).arg(self.child.id().to_string()).status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("kill -{name} failed"))) }
    }

    /// Kills the process, and waits for it to exit.
    pub(crate) fn kill(mut self, reaper: &mut Reaper) -> io::Result<()> {
        self.child.kill()?;
        self.reap(reaper)
    }

    /// Waits for the process to exit, and removes its PID from those that `reaper` kills on cleanup.
    pub(crate) fn reap(&mut self, reaper: &mut Reaper) -> io::Result<()> {
        self.child.wait()?;
        reaper.send('-', self.child.id())
    }
}

/// The ports to try. They are below the ephemeral range, in which the OS could assign a port to a client at
/// any time.
const PORTS: std::ops::Range<u16> = 10_240..32_000;

/// Returns a port of 127.0.0.1 that is free now. Within this process, each call returns another port.
pub(crate) fn free_port() -> io::Result<u16> {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let count = u32::from(PORTS.end - PORTS.start);
    // Derive the starting point from the PID, so that concurrent processes try different ports.
    let start = std::process::id().wrapping_mul(1_009);
    for _ in 0..count {
        let offset = start.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % count;
        let port = PORTS.start + u16::try_from(offset).unwrap_or_default();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    Err(io::Error::other("no free port on 127.0.0.1"))
}
