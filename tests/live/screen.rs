//! `metawatch view --watch` on a real terminal with a real cluster and simulated keys.

#![allow(clippy::disallowed_methods, reason = "a test waits in real time")]

use std::time::{Duration, Instant};

use base64::Engine as _;
use serde_json::{Value, json};

use super::helper::Helper;
use crate::cluster::{Cluster, LONG};
use crate::fixtures::{in_time, three};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

fn emulator(columns: u16, rows: u16) -> vt100::Parser {
    vt100::Parser::new(rows.try_into().unwrap(), columns.try_into().unwrap(), 0)
}

/// A terminal in which `view --watch` runs, and its content.
struct Terminal {
    helper: Helper,
    screen: vt100::Parser,
    /// All bytes that the program has written to the terminal.
    written: Vec<u8>,
}

impl Terminal {
    fn start(cluster: &Cluster, columns: u16, rows: u16) -> Self {
        Self::start_with(&[BINARY], cluster, columns, rows)
    }

    fn start_with(program: &[&str], cluster: &Cluster, columns: u16, rows: u16) -> Self {
        let (columns_text, rows_text, servers) = (columns.to_string(), rows.to_string(), cluster.urls());
        let arguments =
            [&[&*columns_text, &rows_text], program, &["view", "--watch", "--interval", "500ms"]].concat();
        let variables = [
            ("NATS_URL", &*servers),
            ("NATS_USER", "admin"),
            ("NATS_PASSWORD", "admin"),
            ("TERM", "xterm-256color"),
        ];
        let helper = Helper::start("../live/terminal.py", &arguments, &variables);
        Self { helper, screen: emulator(columns, rows), written: Vec::new() }
    }

    /// Returns the text that is currently on the screen.
    async fn text(&mut self) -> String {
        let written = self.helper.send(json!(["screen"])).await;
        let written = base64::engine::general_purpose::STANDARD.decode(written.as_str().unwrap()).unwrap();
        self.screen.process(&written);
        self.written.extend(written);
        self.screen.screen().contents()
    }

    /// Waits until the screen shows all of `words`.
    async fn expect(&mut self, words: &[&str]) -> String {
        let until = Instant::now() + LONG;
        loop {
            let text = self.text().await;
            if words.iter().all(|words| text.contains(words)) {
                return text;
            }
            assert!(Instant::now() < until, "{words:?} do not stand on:\n{text}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn type_in(&mut self, text: &str) {
        self.helper.send(json!(["type", text])).await;
    }

    async fn resize(&mut self, columns: u16, rows: u16) {
        self.text().await;
        self.screen.screen_mut().set_size(rows.try_into().unwrap(), columns.try_into().unwrap());
        self.helper.send(json!(["size", columns, rows])).await;
    }

    /// Checks that the program has ended and restored the terminal.
    async fn expect_restored(&mut self, code: i64) {
        let ended = self.helper.send(json!(["end", 10])).await;
        let until = Instant::now() + LONG;
        // Keep reading until the escape sequence that leaves the alternate screen, because the program's last
        // output may still be buffered.
        while !self.written.ends_with(b"\x1b[?1049l") && Instant::now() < until {
            self.text().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(ended, code, "{}", self.text().await);
        assert_eq!(
            self.helper.send(json!(["modes"])).await,
            json!([true, true]),
            "it echoes and edits lines again"
        );
        let screen = self.screen.screen();
        assert!(
            !screen.alternate_screen() && !screen.hide_cursor(),
            "the old screen and the cursor are back"
        );
        assert!(self.written.ends_with(b"\x1b[?1049l"), "nothing comes after it");
    }
}

/// Counts the erase-to-end-of-line sequences that directly follow a full line. In xterm, they delete the last
/// character, because the cursor stays on the last column. Our emulator moves the cursor on, so its screen
/// wouldn't show that bug.
fn erasures_of_the_last_column(written: &[u8], columns: u16, rows: u16) -> usize {
    let mut screen = emulator(columns, rows);
    let (mut full_lines, mut erased) = (0, 0);
    for (at, byte) in written.iter().enumerate() {
        screen.process(&[*byte]);
        if screen.screen().cursor_position().1 == columns {
            full_lines += 1;
            erased += usize::from(written[at + 1..].starts_with(b"\x1b[K"));
        }
    }
    assert!(full_lines > 0, "no line reached the last column");
    erased
}

#[tokio::test]
async fn shows_outage_and_handles_key_presses() {
    let mut cluster = three().await;
    let mut terminal = Terminal::start(&cluster, 80, 24);
    let text = terminal.expect(&["OK  3 of 3 peers online", "meta group default, leader", "q quit"]).await;
    assert!(terminal.screen.screen().alternate_screen() && terminal.screen.screen().hide_cursor(), "{text}");
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let offline = format!("{follower} crashed.");
    let text = terminal
        .expect(&[
            "META_001 in group default",
            &offline,
            "cannot tolerate a failure",
            "offline (crashed)",
            "it is not responding",
            "start s",
        ])
        .await;
    assert!(text.contains("CRITICAL"), "{text}");
    // Page down, because a long alert text can push the events off the first screen.
    terminal.type_in("d\x1b[6~").await;
    terminal.expect(&["RECENT EVENTS"]).await;
    assert_eq!(erasures_of_the_last_column(&terminal.written, 80, 24), 0, "{text}");
    terminal.type_in("\x1b[5~d").await;
    terminal.expect(&["META_001 in group default"]).await;
    terminal.type_in("o").await;
    terminal.expect(&["o show all", "2 more, not shown"]).await;
    terminal.type_in("?").await;
    terminal.expect(&["KEYS", "scroll by a page"]).await;
    terminal.type_in("?o").await;
    terminal.expect(&["o problems only"]).await;
    terminal.type_in("p").await;
    let paused = terminal.expect(&["PAUSED"]).await;
    cluster.boot(&follower).unwrap();
    cluster.wait_until_healthy().await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let still = terminal.text().await;
    assert!(still.contains(&offline), "{paused}\n{still}");
    terminal.type_in(" ").await;
    terminal.expect(&["OK  3 of 3 peers online", "is back after", "can tolerate 1 failure"]).await;
    terminal.type_in("q").await;
    terminal.expect_restored(0).await;
    terminal.helper.end().await;
}

#[tokio::test]
async fn redraws_on_resize_and_exits_on_hangup() {
    let cluster = three().await;
    let mut terminal = Terminal::start(&cluster, 80, 24);
    terminal.expect(&["meta group default", "q quit"]).await;
    for (columns, rows) in [(40, 10), (200, 60), (3, 2), (1, 1), (80, 24)] {
        terminal.resize(columns, rows).await;
        let words: &[&str] = match columns {
            0..20 => &[],
            20..60 => &["OK  3 of 3", "PEER", "q quit"],
            _ => &["OK  3 of 3 peers online", "CLUSTER", "q quit"],
        };
        terminal.expect(words).await;
        tokio::time::sleep(Duration::from_millis(700)).await;
        let text = terminal.expect(words).await;
        assert!(text.lines().count() <= rows.into(), "{columns}x{rows}: {text}");
    }
    // While the cluster's status is unchanged, `view` must redraw very little, or the screen would flicker.
    terminal.text().await;
    let before = terminal.written.len();
    tokio::time::sleep(Duration::from_secs(3)).await;
    terminal.text().await;
    let drawn = &terminal.written[before..];
    assert!(drawn.len() < 6_000, "{} bytes in 3 s", drawn.len());
    assert!(!drawn.windows(4).any(|bytes| bytes == b"\x1b[2J"), "the screen is never cleared in between");
    terminal.helper.send(json!(["hangup"])).await;
    let ended = terminal.helper.send(json!(["end", 10])).await;
    // After a hangup, the exit code doesn't matter, as long as it isn't from a signal or a panic.
    std::assert_matches!(ended.as_i64(), Some(0 | 1), "without a terminal it ends: {ended}");
    terminal.helper.end().await;
}

/// A process in another session gets no SIGHUP, so it only notices that it cannot write.
#[tokio::test]
async fn exits_cleanly_when_terminal_closes_without_signal() {
    let cluster = three().await;
    let detached = ["sh", "-c", r#"trap '' HUP; exec setsid --wait "$@""#, "sh", BINARY];
    let mut terminal = Terminal::start_with(&detached, &cluster, 80, 24);
    terminal.expect(&["q quit"]).await;
    terminal.helper.send(json!(["hangup"])).await;
    assert_eq!(terminal.helper.send(json!(["end", 20])).await, 0);
    terminal.helper.end().await;
}

#[tokio::test]
async fn terminal_restored_on_exit() {
    let cluster = three().await;
    for (what, with) in [
        ("type", "\u{3}"),
        ("type", "\u{1b}"),
        ("signal", "TERM"),
        ("signal", "INT"),
        ("signal", "HUP"),
        ("signal", "QUIT"),
    ] {
        let mut terminal = Terminal::start(&cluster, 80, 24);
        terminal.expect(&["q quit"]).await;
        terminal.helper.send(json!([what, with])).await;
        terminal.expect_restored(0).await;
        terminal.helper.end().await;
    }
}

#[tokio::test]
async fn exits_while_terminal_is_blocked() {
    let cluster = three().await;
    let mut terminal = Terminal::start(&cluster, 200, 60);
    terminal.expect(&["q quit"]).await;
    terminal.helper.send(json!(["stall"])).await;
    // Each resize causes a redraw, which eventually fills the terminal's output buffer.
    for columns in 0..60 {
        terminal.helper.send(json!(["size", 100 + columns, 60])).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    terminal.helper.send(json!(["signal", "TERM"])).await;
    assert_eq!(terminal.helper.send(json!(["end", 20])).await, 0);
    terminal.helper.end().await;
}

#[tokio::test]
async fn check_format_depends_on_tty() {
    let recording = crate::support::path("recordings/R_crash-2.14.6.ndjson.gz");
    let recording = recording.to_string_lossy();
    let mut helper =
        Helper::start("../live/terminal.py", &["80", "24", BINARY, "check", "--from", &recording], &[]);
    helper.send(json!(["end", 30])).await;
    let written = helper.send(json!(["screen"])).await;
    let written = base64::engine::general_purpose::STANDARD.decode(written.as_str().unwrap()).unwrap();
    let text = String::from_utf8_lossy(&written).into_owned();
    assert!(text.contains("servers responded") && !text.contains("| peers="), "the text form: {text}");
    let piped =
        tokio::process::Command::new(BINARY).args(["check", "--from", &recording]).output().await.unwrap();
    let text = String::from_utf8_lossy(&piped.stdout).into_owned();
    assert!(text.contains("| peers="), "the form of nagios: {text}");
}

#[tokio::test]
async fn plain_output_without_tty() {
    let mut cluster = three().await;
    let mut command = tokio::process::Command::new(BINARY);
    command.args(["view", "--watch", "--interval", "500ms", "--user", "admin", "--password", "admin"]);
    command
        .args(["--server", &cluster.urls()])
        .env_clear()
        .env("XDG_CONFIG_HOME", "/nowhere")
        .kill_on_drop(true);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = {
        use tokio::io::AsyncBufReadExt;
        tokio::io::BufReader::new(child.stdout.take().unwrap()).lines()
    };
    let first = in_time("the first line", lines.next_line()).await.unwrap().unwrap();
    assert!(first.contains("3 of 3 servers responded"), "{first}");
    let document = first_document(&cluster, &["--group", "default"]).await.expect("a document");
    assert_eq!((&document["only"], &document["status"]), (&json!(["default"]), &json!("OK")));
    let document = first_document(&cluster, &["--problems"]).await.expect("a document");
    assert_eq!((&document["groups"], &document["counts"]["groups"]), (&json!([]), &json!(1)));
    let refused = first_document(&cluster, &["--group", "nowhere"]).await.expect_err("no such group");
    assert!(refused.contains("meta group nowhere was not found") && refused.contains("default"), "{refused}");
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let offline = format!(": {follower} is offline (stopped).");
    let helper = async {
        loop {
            let line = lines.next_line().await.unwrap().expect("a line");
            assert!(!line.contains('\u{1b}'), "{line}");
            if line.contains(" CRITICAL ") && line.contains(&offline) {
                return;
            }
        }
    };
    tokio::time::timeout(LONG, helper).await.expect("it is told");
    let id = child.id().unwrap().to_string();
    assert!(tokio::process::Command::new("kill").args(["-TERM", &id]).status().await.unwrap().success());
    assert_eq!(in_time("view to exit", child.wait()).await.unwrap().code(), Some(0));
}

/// Returns the first JSON document that `view --watch` prints, or its error message.
async fn first_document(cluster: &Cluster, more: &[&str]) -> Result<Value, String> {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt};
    let mut command = tokio::process::Command::new(BINARY);
    command.args(["view", "--watch", "--format", "json", "--user", "admin", "--password", "admin"]);
    command.args(["--server", &cluster.urls()]).args(more).env_clear().env("XDG_CONFIG_HOME", "/nowhere");
    command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap();
    let mut lines = tokio::io::BufReader::new(child.stdout.take().unwrap()).lines();
    if let Some(line) = in_time("the first document", lines.next_line()).await.unwrap() {
        return Ok(serde_json::from_str(&line).unwrap());
    }
    let mut printed = String::new();
    child.stderr.take().unwrap().read_to_string(&mut printed).await.unwrap();
    Err(printed)
}
