//! Checks that `rolling-restart.sh` restarts a server only immediately after `ok-to-stop` has allowed it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use crate::support::skipped;

/// A fake `metawatch`, whose `ok-to-stop` exits with each of `$CODES` in turn and then keeps repeating the
/// last.
const METAWATCH: &str = r#"#!/bin/sh
echo "$1" >>calls
case $1 in
  view) echo "{\"servers\": [{\"name\": \"s1\", \"id\": \"$(grep -c restart calls)\"}]}" ;;
  ok-to-stop) exit "$(printf '%s\n' $CODES | head -n "$(grep -c ok-to-stop calls)" | tail -n 1)" ;;
esac
"#;

/// Like [`METAWATCH`], but it prints each answer, and like the real command, only progress while it waits.
const TALKING_METAWATCH: &str = r#"#!/bin/sh
echo "$1" >>calls
case $1 in
  view) echo "{\"servers\": [{\"name\": \"s1\", \"id\": \"$(grep -c restart calls)\"}]}" ;;
  ok-to-stop)
    case $* in *--wait*) echo 'waiting: progress' >&2 ;; esac
    code=$(printf '%s\n' $CODES | head -n "$(grep -c ok-to-stop calls)" | tail -n 1)
    echo "full answer $code"
    exit "$code" ;;
esac
"#;

/// Runs `rolling-restart.sh` with a fake `ok-to-stop` that exits with `codes`. Returns whether the script
/// succeeded, and the commands that it ran.
fn roll(codes: &str, wait: &str) -> (bool, String) {
    let (output, calls) = roll_with(METAWATCH, codes, wait);
    (output.status.success(), calls)
}

fn roll_with(metawatch: &str, codes: &str, wait: &str) -> (Output, String) {
    let dir = tempfile::tempdir().unwrap();
    // Write the script from a child process, because it cannot be executed while this process has it open for
    // writing (ETXTBSY).
    let mut write = Command::new("sh");
    write.args(["-c", r#"printf %s "$0" >metawatch"#, metawatch]).current_dir(&dir).status().unwrap();
    fs::set_permissions(dir.path().join("metawatch"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/rolling-restart.sh"));
    script.args(["echo restart >>calls", "s1"]).current_dir(&dir).env_clear();
    let output = script.envs([("PATH", &*path), ("CODES", codes), ("WAIT", wait)]).output().unwrap();
    (output, fs::read_to_string(dir.path().join("calls")).unwrap_or_default())
}

#[test]
fn shows_refusal_before_waiting() {
    if Command::new("jq").arg("--version").output().is_err() {
        return skipped("the script for rolling restarts, because there is no jq");
    }
    // The answer is "cannot tell" (3) while the previous server starts, which hides the refusal (2) behind it.
    // The last case is refused only after the last restart.
    for (codes, shown, exit_code) in
        [("2", 2, 2), ("3 3 2", 2, 2), ("3", 3, 3), ("2 0", 2, 0), ("0 0 2", 2, 3)]
    {
        let (output, _) = roll_with(TALKING_METAWATCH, codes, "60");
        let printed = String::from_utf8_lossy(&output.stderr);
        let (before_waiting, _) = printed.split_once("waiting: progress").expect(codes);
        assert_eq!(before_waiting.matches(&format!("full answer {shown}")).count(), 1, "{codes}: {output:?}");
        assert_eq!(output.status.code(), Some(exit_code), "{codes}: {output:?}");
    }
}

#[test]
fn restarts_only_right_after_ok_to_stop() {
    if Command::new("jq").arg("--version").output().is_err() {
        return skipped("the script for rolling restarts, because there is no jq");
    }
    for codes in ["0", "0 2 0", "0 3 0"] {
        let (succeeded, calls) = roll(codes, "60");
        assert!(succeeded && calls.contains("ok-to-stop\nrestart\n"), "{codes}: {calls}");
    }
    // Exit code 127 means that metawatch is missing, and 137 that it was killed.
    for (codes, wait) in
        [("2", "60"), ("3", "60"), ("0 2", "60"), ("0", "10m"), ("127", "60"), ("0 137", "60")]
    {
        let (succeeded, calls) = roll(codes, wait);
        assert!(!succeeded && !calls.contains("restart"), "{codes}: {calls}");
    }
}
