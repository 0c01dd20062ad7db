//! Applies each configuration edit in docs/permissions.md, and compares who can connect before the edit,
//! after a reload and after a restart. `--nocapture` prints the results.

#![expect(clippy::disallowed_macros, reason = "seen with --nocapture")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use async_nats::ConnectOptions;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{blocks, extra_server, manual, password, request_until_ok, watcher};
use crate::cluster::LONG;
use crate::cluster::binary::nats_server;
use crate::cluster::process::{Process, Reaper, free_port};
use crate::forward_restart::wait_until;

const VERSIONS: [&str; 2] = ["2.10.25", "2.15.1"];
/// The line that the manual adds to a server without authentication.
const FIRST_USER: &str = r#"accounts { $SYS { users: [ { user: metawatch, password: "change-me" } ] } }"#;
/// The public key of an account, for the auth callout.
const ISSUER: &str = "ABJHLOVMPA4CI6R5KLNGOB4GSLNIY7IOUPAJC4YFNDLQVIOBYQGUWVLA";
/// Authentication settings that nats-server cannot combine with a list of users.
const WITHOUT_USERS: [&str; 6] = [
    "authorization { token: secret }",
    "# flags: --auth secret",
    r#"websocket { listen: "127.0.0.1:-1", no_tls: true, authorization { username: a, password: b } }"#,
    r#"websocket { listen: "127.0.0.1:-1", no_tls: true, authorization { token: b } }"#,
    r#"mqtt { listen: "127.0.0.1:-1", authorization { username: a, password: b } }"#,
    r#"mqtt { listen: "127.0.0.1:-1", authorization { token: b } }"#,
];

/// Which clients a server accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Admitted {
    anybody: bool,
    application: bool,
    /// Whether the user `admin` can connect, or `None` if the original configuration has no such user.
    administrator: Option<bool>,
}

struct Server {
    binary: PathBuf,
    url: String,
    /// The configuration before the `metawatch` user is added. A `# flags:` comment in it gives the server's
    /// initial command-line flags.
    before: String,
    flags: String,
    process: Option<Process>,
    reaper: Reaper,
    dir: TempDir,
}

impl Server {
    async fn start(version: &str, before: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Self {
            binary: nats_server(Some(version)).unwrap(),
            url: format!("127.0.0.1:{}", free_port().unwrap()),
            before: before.to_owned(),
            flags: before
                .lines()
                .find_map(|line| line.strip_prefix("# flags:"))
                .unwrap_or_default()
                .to_owned(),
            process: None,
            reaper: Reaper::start(dir.path()).unwrap(),
            dir,
        };
        assert!(server.configure(before) && server.restart().await, "{before}\n{}", server.log());
        server
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.current_dir(self.dir.path()).args(["-c", "nats.conf"]).args(self.flags.split_whitespace());
        command
    }

    /// Writes the configuration file, and returns whether it passes `nats-server -t` with the server's flags.
    fn configure(&self, text: &str) -> bool {
        let mut text = format!("{}\nlisten: {:?}\n", text.replace("ISSUER", ISSUER), self.url);
        if !self.before.contains("-js") && !self.before.contains("cluster {") {
            text += "jetstream { store_dir: DIR }\n";
        }
        fs::write(self.dir.path().join("nats.conf"), text).unwrap();
        self.command().arg("-t").output().unwrap().status.success()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Restarts the server, and returns whether it became ready.
    async fn restart(&mut self) -> bool {
        if let Some(process) = self.process.take() {
            process.kill(&mut self.reaper).unwrap();
        }
        let log = self.dir.path().join("log");
        fs::write(&log, "").unwrap();
        let mut process = Process::spawn(self.command(), &log, &mut self.reaper).unwrap();
        let settled = async {
            while !process.has_ended() && !self.log().contains("Server is ready") {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(LONG, settled).await.unwrap();
        if process.has_ended() {
            process.reap(&mut self.reaper).unwrap();
        } else {
            self.process = Some(process);
        }
        self.process.is_some()
    }

    /// Reloads the configuration, and returns whether that succeeded. It searches the whole log, so call it
    /// only once per start.
    async fn reload(&self) -> bool {
        self.process.as_ref().unwrap().signal("HUP").unwrap();
        let has_worked = || self.log().contains("Reloaded server configuration");
        wait_until(|| has_worked() || self.log().contains("Failed to reload")).await;
        has_worked()
    }

    fn application(&self) -> ConnectOptions {
        if self.before.contains("secret") { password("app", "secret") } else { ConnectOptions::new() }
    }

    /// Whether the server accepts these credentials. Only a `PONG` proves that, because a server may send its
    /// own `PING` while it still waits for an auth callout.
    async fn admits(&self, credentials: &str) -> bool {
        let mut stream = TcpStream::connect(&self.url).await.unwrap();
        stream.write_all(format!("CONNECT {credentials}\r\nPING\r\n").as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        loop {
            let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
            if line == "PONG" || line.starts_with("-ERR 'Auth") {
                return line == "PONG";
            }
        }
    }

    async fn admitted(&self) -> Admitted {
        let credentials = if self.before.contains("token: secret") || self.before.contains("--auth") {
            r#"{"auth_token":"secret"}"#
        } else if self.before.contains("secret") {
            r#"{"user":"app","pass":"secret"}"#
        } else {
            "{}"
        };
        let administrator = if self.before.contains("user: admin") {
            Some(self.admits(r#"{"user":"admin","pass":"other"}"#).await)
        } else {
            None
        };
        Admitted {
            anybody: self.admits("{}").await,
            application: self.admits(credentials).await,
            administrator,
        }
    }

    /// Checks that the server still accepts exactly the clients in `admitted`, that ORDERS still has its
    /// message, and that the `metawatch` user can query the server.
    async fn expect_watched(&self, admitted: Admitted) {
        let (url, row) = (&self.url, &self.before);
        assert_eq!(self.admitted().await, admitted, "{row}");
        let seen = request_until_ok(url, &watcher, "$SYS.REQ.SERVER.PING.JSZ", "").await.expect(row);
        assert_eq!(seen["data"]["streams"], 1, "{row}");
        if admitted.administrator.is_some() {
            request_until_ok(url, &|| password("admin", "other"), "$SYS.REQ.SERVER.PING.JSZ", "")
                .await
                .expect(row);
        }
        let info =
            request_until_ok(url, &|| self.application(), "$JS.API.STREAM.INFO.ORDERS", "").await.expect(row);
        assert!(info["state"]["messages"].as_u64() >= Some(1), "{row}");
    }

    /// Returns what a command of metawatch prints, on one line.
    async fn output_of(&self, command: &str) -> String {
        let command = format!("metawatch {command} --server {}", self.url);
        let shell = crate::readme::shell(self.dir.path(), &[], &command);
        let output = tokio::process::Command::from(shell).output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// Returns a complete configuration before and after each edit in the manual's tables. Each example begins
/// with the first cell of its row, and must agree with the settings in that row and its need for a restart.
fn edits() -> Vec<(&'static str, &'static str)> {
    let examples = include_str!("../../../data/permission-edits.txt");
    for row in manual().lines().filter(|line| line.contains(" | Reload") || line.contains(" | Restart")) {
        let has_example = examples.lines().any(|line| line.starts_with('|') && row.starts_with(line));
        assert!(has_example, "no example for {row}");
    }
    let mut found = Vec::new();
    for example in examples.split("\n\n") {
        let (first_cell, example) = example.split_once('\n').unwrap();
        let row = manual().lines().find_map(|line| line.strip_prefix(first_cell)).expect(first_cell);
        let (before, after) = example.split_at(example.find("# after").unwrap());
        for setting in row.split('`').skip(1).step_by(2).filter(|code| code.contains([':', '{'])) {
            assert!(after.contains(setting), "{setting} is not in {after}");
        }
        assert!(!row.contains("account line") || after.contains(FIRST_USER), "{row}");
        assert_eq!(row.contains(" | Restart"), after.contains("with a restart"), "{row}");
        found.push((before, after));
    }
    found
}

#[tokio::test]
async fn adding_metawatch_user_keeps_clients_and_streams() {
    let rows = edits();
    assert_eq!(rows.len(), 11);
    for version in VERSIONS {
        for &(before, after) in &rows {
            let mut server = Server::start(version, before).await;
            let admitted = server.admitted().await;
            let administrator = before.contains("user: admin").then_some(true);
            assert_eq!(
                admitted,
                Admitted { anybody: !before.contains("secret"), application: true, administrator }
            );
            for (subject, body) in
                [("$JS.API.STREAM.CREATE.ORDERS", r#"{"name":"ORDERS"}"#), ("ORDERS", "one")]
            {
                request_until_ok(&server.url, &|| server.application(), subject, body).await.expect(before);
            }
            if after.contains("without the flags") {
                server.flags.clear();
            }
            // Validate ten times, because the server processes configuration blocks in random order, and some
            // errors appear in only one order.
            assert!((0..10).all(|_| server.configure(after)), "{version}: {after}");
            let is_reloaded = server.reload().await;
            if is_reloaded {
                server.expect_watched(admitted).await;
            } else {
                assert!(after.contains("with a restart"), "{after}\n{}", server.log());
                assert_eq!(server.admitted().await, admitted, "{version}: {after}");
            }
            assert!(server.restart().await, "{after}\n{}", server.log());
            server.expect_watched(admitted).await;
            println!("{version} {before:?}: always {admitted:?}, reloaded: {is_reloaded}");
        }
    }
}

#[tokio::test]
async fn adding_monitoring_server_keeps_client_access_unchanged() {
    for version in VERSIONS {
        for row in WITHOUT_USERS {
            let route = format!("127.0.0.1:{}", free_port().unwrap());
            let before = format!("{row}\nserver_name: s1\ncluster {{ name: c1, listen: {route:?} }}");
            let mut server = Server::start(version, &before).await;
            let admitted = server.admitted().await;
            // Remove the `listen` line, because `Server` adds its own.
            let recipe = extra_server("", &route).replace(r#"listen: """#, "");
            let mut extra = Server::start(version, &recipe).await;
            assert!(server.reload().await && extra.reload().await, "{}{}", server.log(), extra.log());
            assert_eq!(server.admitted().await, admitted, "{version}: {row}");
            assert!(!extra.admitted().await.anybody, "{version}: {row}");
            assert!(server.restart().await && extra.restart().await, "{version}: {row}");
            assert_eq!(server.admitted().await, admitted, "{version}: {row}");
            assert!(!extra.admitted().await.anybody, "{version}: {row}");
            request_until_ok(&extra.url, &watcher, "$SYS.REQ.SERVER.PING.JSZ", r#"{"server_name":"s1"}"#)
                .await
                .expect(row);
            println!("{version} {row:?}: always {admitted:?}");
        }
    }
}

#[tokio::test]
async fn incompatible_auth_edit_is_detectable_and_reversible() {
    let others = ["# flags: --user app --pass secret", "authorization { timeout: 3 }"];
    for version in VERSIONS {
        for row in WITHOUT_USERS.into_iter().chain(others) {
            let before = format!("{row}\nserver_name: s1\n");
            let mut server = Server::start(version, &before).await;
            let admitted = server.admitted().await;
            let passes = server.configure(&format!("{before}{FIRST_USER}"));
            let (is_reloaded, now) = (server.reload().await, server.admitted().await);
            assert!(!is_reloaded || now != admitted, "{version}: no check fails for {row}");
            let is_opened = now.anybody && !admitted.anybody;
            assert!(!(passes && is_opened), "{version}: -t does not stop {row}");
            let starts = server.restart().await;
            assert!(server.configure(&before) && server.restart().await, "{}", server.log());
            assert_eq!(server.admitted().await, admitted, "{version}: {row}");
            println!(
                "{version} wrong {row:?}: -t: {passes}, reloaded: {is_reloaded}, {now:?}, starts: {starts}"
            );
        }
    }
}

#[tokio::test]
async fn duplicate_system_account_locks_out_admin() {
    let before = "accounts {\n$SYS { users: [ { user: admin, password: other } ] }\n}";
    let after = before.replace("\n}", &FIRST_USER.replace("accounts {", "\n"));
    for version in VERSIONS {
        let server = Server::start(version, before).await;
        let admitted = server.admitted().await;
        assert_eq!(admitted.administrator, Some(true));
        assert!(server.configure(&after) && server.reload().await, "{}", server.log());
        assert_eq!(server.admitted().await, Admitted { administrator: Some(false), ..admitted });
    }
}

#[tokio::test]
async fn system_user_snippet_suggested_only_without_auth() {
    assert!(blocks().any(|block| block.contains(FIRST_USER)));
    for version in VERSIONS {
        for (before, credentials) in [
            ("", ""),
            ("# flags: --auth secret", "--token secret"),
            ("# flags: --user app --pass secret", "--user app --password secret"),
        ] {
            let server = Server::start(version, before).await;
            for command in ["check", "doctor"] {
                let printed = server.output_of(&format!("{command} {credentials}")).await;
                assert!(printed.contains("\"Permissions\""), "{printed}");
                assert_eq!(printed.contains(FIRST_USER), credentials.is_empty(), "{printed}");
                let printed = server.output_of(&format!("{command} --user metawatch --password new")).await;
                assert!(printed.contains("failed reload"), "{printed}");
            }
        }
    }
}
