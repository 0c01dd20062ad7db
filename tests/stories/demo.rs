//! `metawatch demo`: the first thing that a new user sees.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

use unicode_width::UnicodeWidthStr;

use crate::cluster::binary::{DEFAULT_VERSION, nats_server};
use crate::cluster::tested_version;

fn demo(arguments: &[&str]) -> Child {
    let server = nats_server(tested_version().as_deref()).expect("a nats-server");
    let mut command = Command::new(env!("CARGO_BIN_EXE_metawatch"));
    command.arg("demo").args(arguments).env("NATS_SERVER", server);
    // The demo must ignore any server and credentials in the user's environment.
    command.env("NATS_URL", "nats://127.0.0.1:1").env("METAWATCH_USER", "nobody");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a process")
}

#[test]
fn demo_shows_stop_crash_and_next_steps() {
    let output = demo(&[]).wait_with_output().expect("an end");
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    for part in ["is offline (stopped)", " crashed. ", "META_001", "is back after", "demo --keep"] {
        assert!(text.contains(part), "{part} in\n{text}");
    }
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in ["says: OK to stop", "NOT OK to stop", "Down: ", "stream APP/ORDERS"] {
        assert!(words.contains(part), "{part} in\n{text}");
    }
    assert_eq!(text.matches(" again …\n").count(), 2, "{text}");
    for after_a_start in text.split(" again …\n").skip(1) {
        assert!(after_a_start.lines().next().is_some_and(|line| line.contains("is back after")), "{text}");
    }
    assert!(!text.contains('\u{1b}'), "no colour where there is no terminal");
    // Lines with a server URL may exceed 80 columns.
    let wide: Vec<&str> =
        text.lines().filter(|line| line.width() > 80 && !line.contains("nats://")).collect();
    assert!(wide.is_empty(), "{wide:?}");
}

/// Any other user can put a program into the temporary directory.
#[test]
fn demo_without_home_runs_nothing_from_the_temporary_directory() {
    let shared = tempfile::tempdir().expect("a directory");
    let plant = r#"cp "$0" metawatch && mkdir -p "nats-server/$1" && cd "nats-server/$1" &&
        printf '#!/bin/sh\n: >"$TMPDIR/ran"\n' >nats-server && chmod +x nats-server"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", plant, env!("CARGO_BIN_EXE_metawatch"), DEFAULT_VERSION]).current_dir(&shared);
    assert!(shell.status().expect("a shell").success());
    let mut demo = Command::new(shared.path().join("metawatch"));
    let output = demo.arg("demo").env_clear().env("TMPDIR", shared.path()).output().expect("a process");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!shared.path().join("ran").exists(), "{error}");
    assert!(!output.status.success() && error.contains("HOME") && error.contains("NATS_SERVER"), "{error}");
}

#[test]
fn demo_keep_leaves_servers_running_until_interrupted() {
    let mut demo = demo(&["--keep"]);
    let mut lines = BufReader::new(demo.stdout.take().expect("stdout")).lines();
    let mut next = |wanted: &str| {
        lines
            .by_ref()
            .map(|line| line.expect("a line"))
            .find(|line| line.contains(wanted))
            .unwrap_or_else(|| panic!("{wanted}"))
    };
    let environment = next("/env");
    let dir = environment.trim().trim_start_matches(". ").trim_end_matches("/env").to_owned();
    next("Press Enter");
    let broken = Command::new("sh")
        .arg("-c")
        .arg(format!(". {dir}/env; kill -9 $(cat $DEMO/s3.pid); sleep 1; metawatch check --format text"))
        .output()
        .expect("a shell");
    let printed = String::from_utf8_lossy(&broken.stdout);
    assert!(printed.contains("s3 is offline"), "{printed}{}", String::from_utf8_lossy(&broken.stderr));
    writeln!(demo.stdin.as_ref().expect("stdin")).expect("Enter");
    next("started s3");
    let servers =
        ["s1", "s2", "s3"].map(|name| std::fs::read_to_string(format!("{dir}/{name}.pid")).expect("a pid"));
    Command::new("kill").args(["-INT", &demo.id().to_string()]).status().expect("kill");
    let mut rest = String::new();
    demo.stderr.take().expect("stderr").read_to_string(&mut rest).expect("text");
    assert!(demo.wait().expect("an end").success(), "{rest}");
    assert!(rest.contains("processes have exited and its files were removed"), "{rest}");
    assert!(!std::path::Path::new(&dir).exists(), "{dir}");
    for pid in servers {
        let lives =
            Command::new("kill").args(["-0", pid.trim()]).stderr(Stdio::null()).status().expect("kill");
        assert!(!lives.success(), "{pid}");
    }
}

#[test]
fn missing_nats_server_prints_install_hints() {
    let output = Command::new(env!("CARGO_BIN_EXE_metawatch"))
        .arg("demo")
        .env("NATS_SERVER", "/nowhere/nats-server")
        .output()
        .expect("an end");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("/nowhere/nats-server"), "{printed}");
    for way in ["NATS_SERVER", "PATH", "pip"] {
        assert!(printed.contains(way), "{way} in {printed}");
    }
}

/// Cargo can change the layout of its directory, which the program recognizes by one of its files.
#[test]
fn downloads_go_to_the_target_directory() {
    let target = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    assert_eq!(crate::cluster::binary::cache_dir().as_deref(), target);
}
