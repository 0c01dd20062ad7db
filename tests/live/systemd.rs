//! Tests the `sd_notify` messages and journal output of the real binary, over real sockets.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, LONG, Layout, tested_version};

const METAWATCH: &str = env!("CARGO_BIN_EXE_metawatch");

/// A stand-in for systemd that receives `sd_notify` messages.
struct Manager {
    socket: UnixDatagram,
    received: Vec<String>,
    /// How many of the received lines have been checked.
    passed: usize,
}

impl Manager {
    fn new(address: &SocketAddr) -> Self {
        let socket = UnixDatagram::bind_addr(address).unwrap();
        socket.set_read_timeout(Some(LONG)).unwrap();
        Self { socket, received: Vec::new(), passed: 0 }
    }

    /// Receives lines until one starts with `wanted`.
    fn receive(&mut self, wanted: &str) {
        for _ in 0..1_000 {
            let is_expected = |line: &String| line.starts_with(wanted);
            if let Some(place) = self.received[self.passed..].iter().position(is_expected) {
                self.passed += place + 1;
                return;
            }
            self.passed = self.received.len();
            let mut buffer = [0; 4_096];
            let length = match self.socket.recv(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => panic!("no {wanted} was told ({error}) after {:?}", self.received),
            };
            let message = String::from_utf8(buffer[..length].to_vec()).unwrap();
            self.received.extend(message.lines().map(str::to_owned));
        }
        panic!("no {wanted} was told in {:?}", self.received);
    }

    fn has_received(&self, line: &str) -> bool {
        self.received.iter().any(|received| received == line)
    }
}

/// Starts a watcher that cannot reach any server, and sends its `sd_notify` messages to `socket`.
fn alone(socket: &str) -> Child {
    Command::new(METAWATCH)
        .args(["run", "--no-context", "--server", "127.0.0.1:9", "--state", "none"])
        .env_clear()
        .envs([("NOTIFY_SOCKET", socket), ("WATCHDOG_USEC", "3000000")])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[test]
fn extends_start_timeout_while_connecting() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let name = format!("metawatch-test-{}", std::process::id());
    for (address, socket) in [
        (SocketAddr::from_pathname(&path).unwrap(), path.to_str().unwrap().to_owned()),
        (SocketAddr::from_abstract_name(&name).unwrap(), format!("@{name}")),
    ] {
        let mut manager = Manager::new(&address);
        let mut watcher = alone(&socket);
        manager.receive("STATUS=connecting to NATS");
        assert!(manager.has_received("EXTEND_TIMEOUT_USEC=30000000"), "{:?}", manager.received);
        // The watcher must keep extending the start timeout without reporting ready. It must also feed the
        // watchdog, which is already running in the shipped unit.
        manager.receive("EXTEND_TIMEOUT_USEC=");
        watcher.kill().unwrap();
        watcher.wait().unwrap();
        assert!(
            !manager.has_received("READY=1") && manager.has_received("WATCHDOG=1"),
            "{:?}",
            manager.received
        );
    }
}

#[tokio::test]
async fn status_reports_rejected_credentials() {
    let cluster = crate::fixtures::alone(Layout::cluster(1)).await;
    let empty = cluster.dir().join("nats.creds");
    std::fs::write(&empty, "\n").unwrap();
    let wrong = [("METAWATCH_USER", "admin"), ("METAWATCH_PASSWORD", "wrong")];
    for (number, (credentials, words)) in
        [(&wrong[..], "rejected the user"), (&[], "no credentials are set")].iter().enumerate()
    {
        for command in ["run", "forward"] {
            let path = cluster.dir().join(format!("{command}-{number}"));
            let mut manager = Manager::new(&SocketAddr::from_pathname(&path).unwrap());
            let _service = tokio::process::Command::new(METAWATCH)
                .args([command, "--no-context", "--server", &cluster.urls(), "--state", "none"])
                .env_clear()
                .envs([("NOTIFY_SOCKET", &path), ("NATS_CREDS", &empty)])
                .env("METAWATCH_WEBHOOK", "http://127.0.0.1:9/")
                .envs(credentials.iter().copied())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .spawn()
                .unwrap();
            manager.receive("STATUS=error: ");
            let status = &manager.received[manager.passed - 1];
            assert!(status.contains(words) && status.contains("METAWATCH_PASSWORD"), "{command}: {status}");
        }
    }
}

#[test]
fn journal_lines_omit_timestamp() {
    use std::os::linux::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let first_line = |stream: &dyn Fn(u64, u64) -> String, more: &[&str]| {
        let log = std::fs::File::create(&path).unwrap();
        let found = log.metadata().unwrap();
        let mut watcher = Command::new(METAWATCH)
            .args(["run", "--no-context", "--server", "127.0.0.1:9", "--state", "none"])
            .args(more)
            .env_clear()
            .env("JOURNAL_STREAM", stream(found.st_dev(), found.st_ino()))
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let first = (0..3_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(20));
            let text = std::fs::read_to_string(&path).unwrap();
            text.split_once('\n').map(|(line, _)| line.to_owned())
        });
        watcher.kill().unwrap();
        watcher.wait().unwrap();
        first.expect("something is told")
    };
    let ours = |device, inode| format!("{device}:{inode}");
    let journal = first_line(&ours, &[]);
    assert!(journal.trim_start().starts_with("WARN "), "{journal}");
    let timed = regex::Regex::new(r"^\d{4}-\d\d-\d\dT\S+Z +WARN ").unwrap();
    let (other, broken) =
        (|device, inode: u64| format!("{device}:{}", inode + 1), |_, _| "journal".to_owned());
    for stream in [&other as &dyn Fn(u64, u64) -> String, &broken] {
        let line = first_line(stream, &[]);
        assert!(timed.is_match(&line), "{line}");
    }
    let json = first_line(&ours, &["--log-format", "json"]);
    assert!(json.starts_with(r#"{"timestamp":""#), "{json}");
}

#[test]
fn missing_notify_socket_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("nobody");
    let mut watcher = alone(path.to_str().unwrap());
    std::thread::sleep(Duration::from_millis(500));
    assert!(watcher.try_wait().unwrap().is_none(), "it goes on");
    watcher.kill().unwrap();
    watcher.wait().unwrap();
}

#[tokio::test]
async fn reports_ready_then_feeds_watchdog_through_outage() {
    let layout = Layout::cluster(3).version(tested_version().as_deref());
    let mut cluster = Cluster::prepare(layout).await.unwrap();
    let path = cluster.dir().join("notify");
    let mut manager = Manager::new(&SocketAddr::from_pathname(&path).unwrap());
    let environment = [("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "1500000")];
    let urls = cluster.urls();
    let mut sidecar =
        Sidecar::start_in(&cluster, Path::new(METAWATCH), "alone", &urls, &[], &environment).unwrap();
    manager.receive("EXTEND_TIMEOUT_USEC=");
    assert!(!manager.has_received("READY=1"));
    for name in cluster.names() {
        cluster.boot(&name).unwrap();
    }
    manager.receive("READY=1");
    // Once it is ready, the watcher's status must include the result of a poll.
    manager.receive("WATCHDOG=1");
    assert!(manager.received.iter().any(|line| line.contains("servers responded")), "{:?}", manager.received);
    manager.passed = 0;
    manager.receive("STATUS=ok: 3 of 3 servers responded");
    for name in cluster.names() {
        cluster.kill(&name).unwrap();
    }
    // The watcher must keep feeding the watchdog, because restarting it wouldn't help while the servers are
    // down.
    manager.receive("STATUS=unknown: 0 of");
    for _ in 0..4 {
        manager.receive("WATCHDOG=1");
    }
    sidecar.signal("TERM").unwrap();
    manager.receive("STOPPING=1");
    assert_eq!(sidecar.wait().unwrap(), Some(0));
}
