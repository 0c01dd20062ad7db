//! Help texts, usage errors, and the commands that only print something.

use super::{check, metawatch};

const COMMANDS: [&str; 11] = [
    "run",
    "doctor",
    "check",
    "view",
    "replay",
    "listen",
    "forward",
    "schema",
    "completions",
    "man",
    "install-docs",
];

#[test]
fn every_command_help_has_example() {
    let help = super::run(&["-h"], "").out;
    let commands = listed_commands(&help);
    assert!(commands.len() >= COMMANDS.len(), "{help}");
    for command in commands {
        for help in ["-h", "--help"] {
            let example = format!("metawatch {command}");
            check(&[command, help], "", 0, &["Usage: metawatch", "Example", &example], &[]);
        }
    }
    check(&["check", "--help"], "", 0, &["Exit codes:", "3  UNKNOWN", "--creds", "NATS_CREDS"], &[]);
    let flags = ["--publish-mode", "METAWATCH_ALERT_CREDS", "--alert-inbox-prefix", "nats stream add"];
    check(&["run", "--help"], "", 0, &flags, &[]);
    let short = check(&["check", "-h"], "", 0, &["Exit codes:"], &[]);
    assert!(!short.out.contains("--creds"), "the short help leaves authentication out");
    let offline = check(&["schema", "--help"], "", 0, &[], &[]);
    assert!(!offline.out.contains("--creds"), "a command without a connection does not explain one");
    check(&["replay", "--help"], "", 0, &["--connection-name"], &[]);
}

/// Returns the commands in the order in which this help lists them.
fn listed_commands(help: &str) -> Vec<&str> {
    let list = help.split_once("Commands:\n").unwrap().1.split_once("\n\n").unwrap().0;
    list.lines()
        .filter(|line| !line.starts_with("   "))
        .filter_map(|line| line.split_whitespace().next())
        .collect()
}

/// The output of `-h` must stay short, fit 80 columns, and list only flags that `--help` lists too.
#[test]
fn short_help_lists_only_common_flags() {
    let help = |words: &[&str]| {
        let output =
            super::CommandOutput::from(metawatch(words).env("COLUMNS", "80").output().expect("it runs"));
        assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{words:?}");
        output.out
    };
    let fits = |text: &str| text.lines().count() < 60 && text.lines().all(|line| line.chars().count() <= 80);
    let (short, long) = (help(&["-h"]), help(&["--help"]));
    assert!(fits(&short) && help(&[]) == short, "{short}");
    let commands = listed_commands(&long);
    assert_eq!(listed_commands(&short), commands);
    assert_eq!(commands[..6], ["run", "check", "view", "explain", "impact", "ok-to-stop"]);
    for command in commands {
        let (short, long) = (help(&[command, "-h"]), help(&[command, "--help"]));
        assert!(fits(&short) && short.contains(&format!("Usage: metawatch {command}")), "{short}");
        assert!(long.contains("--verbose") && !short.contains("--verbose"), "{command}");
        for line in short.lines().map(str::trim).filter(|line| line.starts_with('-')) {
            let flag = line.split("  ").next().unwrap();
            assert!(long.lines().any(|line| line.trim() == flag), "{command} has no {flag}");
        }
    }
    for (command, daily) in [
        ("run", ["--context", "--listen", "--planned-grace"]),
        ("check", ["--context", "--format", "--deadline"]),
        ("ok-to-stop", ["--wait", "--keep-messages", "--ignore"]),
        ("forward", ["--alertmanager", "--slack", "--only-critical"]),
    ] {
        check(&["--context", "system", command, "-h"], "", 0, &daily, &[]);
    }
}

#[test]
fn deadline_flag_is_documented() {
    check(
        &["check", "--help"],
        "",
        0,
        &["Check once", "--deadline <DURATION>", "Use ok-to-stop before a restart"],
        &[],
    );
    check(&["man"], "", 0, &["result so far"], &[]);
    assert!(super::run(&["completions", "bash"], "").out.contains("--deadline"));
    check(&["check", "--deadline", "soon"], "", 3, &[], &["expected a duration"]);
    check(&["view", "--deadline", "9s"], "", 1, &[], &["unexpected argument"]);
}

#[test]
fn deadline_stops_check_of_silent_server() {
    let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = mute.local_addr().expect("an address").to_string();
    check(
        &["check", "-s", &server, "--timeout", "1h", "--deadline", "500ms"],
        "",
        3,
        &["UNKNOWN"],
        &["hint: "],
    );
}

#[test]
fn no_arguments_lists_commands() {
    let output = check(&[], "", 0, &["Usage: metawatch", "Examples:"], &[]);
    for command in COMMANDS {
        assert!(output.out.contains(&format!("\n  {command}")), "{command}");
    }
    check(&["--version"], "", 0, &[concat!("metawatch ", env!("CARGO_PKG_VERSION"))], &[]);
}

#[test]
fn usage_errors_exit_with_expected_code() {
    let cases: [(i32, &[&str], &str); 19] = [
        (1, &["frobnicate"], "unrecognized subcommand"),
        (1, &["view", "--frob"], "unexpected argument '--frob'"),
        (1, &["run", "--interval", "10ms"], "it must be at least 100ms"),
        (1, &["run", "--interval", "2h"], "it must be at most 1h"),
        (1, &["run", "--interval", "soon"], "expected a duration like 500ms"),
        (1, &["run", "--resolve-after", "0"], "0 is not in 1..=1000"),
        (1, &["run", "--prefix", "a.*"], "without wildcards or spaces"),
        (1, &["run", "--prefix", "a b"], "without wildcards or spaces"),
        (1, &["run", "--prefix", "$SYS.x"], "are reserved for NATS"),
        (1, &["run", "--publish-mode", "quic"], "possible values: core, jetstream"),
        (1, &["run", "--alert-password", "p"], "--alert-password is set without a user"),
        (1, &["run", "--alert-context", "absent"], "the context \"absent\" (--alert-context)"),
        (1, &["listen", "--prefix", "$JS"], "are reserved for NATS"),
        (1, &["run", "--system", "a b"], "letters, digits, dots, hyphens and underscores"),
        (1, &["view", "--server", ""], "the list of servers is empty"),
        (3, &["check", "--server", ""], "the list of servers is empty"),
        (1, &["listen", "--server", " , "], "--server contains no server"),
        (1, &["run", "--alert-server", ""], "the list of servers is empty"),
        (3, &["check", "--format", "xml"], "possible values: nagios, json, prometheus, text"),
    ];
    for (code, arguments, words) in cases {
        let output = check(arguments, "", code, &[], &[words, "error: ", "hint: "]);
        assert_eq!(output.out, "", "{arguments:?}");
    }
    check(&["-v", "check", "--frob"], "", 3, &[], &["unexpected argument"]);
}

#[test]
fn connection_flags_work_before_or_after_command() {
    let refused = "cannot";
    for arguments in [
        ["--server", "nats://127.0.0.1:1", "--timeout", "1s", "view"],
        ["view", "--server", "nats://127.0.0.1:1", "--timeout", "1s"],
    ] {
        let output = check(&arguments, "", 1, &[], &["error: ", "hint: "]);
        assert!(!output.err.contains("unexpected argument"), "{refused}: {output:?}");
    }
}

#[test]
fn schema_lists_event_fields() {
    let output = check(&["schema"], "", 0, &[], &[]);
    let schema: serde_json::Value = serde_json::from_str(&output.out).expect("JSON");
    for field in ["type", "id", "timestamp", "check", "state", "incident", "seq", "summary", "group", "epoch"]
    {
        assert!(schema["properties"][field].is_object(), "{field}");
    }
}

#[test]
fn completions_and_man_cover_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = super::run(&["completions", shell], "");
        assert_eq!(output.code, Some(0), "{shell}");
        assert!(COMMANDS.iter().all(|command| output.out.contains(command)), "{shell}");
    }
    check(&["completions", "tcsh"], "", 1, &[], &["error: "]);
    let words = [".TH metawatch 1", ".SH \"METAWATCH CHECK\"", "lost\\-contact", "METAWATCH_CREDS"];
    check(&["man"], "", 0, &words, &[]);
}

#[test]
fn install_docs_writes_man_and_completions() {
    let home = tempfile::tempdir().expect("a directory");
    let prefix = home.path().join("new");
    let output = super::run(&["install-docs", "--prefix", prefix.to_str().expect("UTF-8")], "");
    assert_eq!(output.code, Some(0), "{output:?}");
    let expected = [
        ("share/man/man1/metawatch.1", ".TH metawatch 1"),
        ("share/bash-completion/completions/metawatch", "complete -F _metawatch"),
        ("share/zsh/site-functions/_metawatch", "#compdef metawatch"),
        ("share/fish/vendor_completions.d/metawatch.fish", "complete -c metawatch"),
    ];
    let reported: Vec<&str> = output.out.lines().collect();
    for ((path, words), reported) in expected.iter().zip(reported) {
        let path = prefix.join(path);
        assert_eq!(reported, path.to_str().expect("UTF-8"));
        assert!(std::fs::read_to_string(&path).expect("a file").contains(words), "{words}");
    }
    let taken = home.path().join("taken");
    std::fs::write(&taken, "").expect("a file");
    let output = super::run(&["install-docs", "--prefix", taken.to_str().expect("UTF-8")], "");
    assert!(
        output.code == Some(1) && output.err.contains("hint: choose another one with --prefix"),
        "{output:?}"
    );
}

#[test]
fn extra_argument_is_redacted() {
    for (line, flag) in [
        ("forward --pagerduty one s3cret", "--pagerduty"),
        ("forward --slack=https://chat.invalid/one https://chat.invalid/s3cret", "--slack"),
        ("--password my s3cret view", "--password"),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let output = check(&words, "", 1, &[], &[&format!("<an extra argument after {flag}>")]);
        assert!(!output.err.contains("s3cret") && !output.err.contains("one"), "{output:?}");
    }
}

#[test]
fn secret_given_as_path_is_redacted() {
    let seed = format!("SUS3CR3T{}\n", "A".repeat(50));
    let pem = "-----BEGIN PRIVATE KEY-----\ns3cr3t\n-----END PRIVATE KEY-----";
    let base64 = "/S0tLS1CRUdJTiBOQVRTIFVTRVIg/s3cr3t+Sl==";
    let values = [&seed, pem, base64, "s3cr3t", "-s3cr3t", "a$s3cr3t", "env://s3cr3t", "file://s3cr3t"];
    for (name, value) in
        ["nkey", "creds", "tlskey", "password"].iter().flat_map(|name| values.map(|it| (name, it)))
    {
        let mut words = vec!["view", "-v", "--server", "127.0.0.1:1", "--user", "u"];
        words.truncate(if *name == "password" { 6 } else { 4 });
        words.extend(if *name == "tlskey" { vec!["--tlscert", value] } else { Vec::new() });
        let (mut by_flag, mut by_variable) = (metawatch(&words), metawatch(&words));
        by_flag.args([&format!("--{name}"), value]);
        by_variable.env(format!("METAWATCH_{}", name.to_uppercase()), value);
        for output in [by_flag, by_variable].map(|mut command| command.output().expect("it runs")) {
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).to_lowercase();
            assert!(printed.contains("error") && !printed.contains("3cr3t"), "{name} {value}: {printed}");
        }
    }
    for path in ["/run/secrets/nats", "gone.creds"] {
        check(&["view", "--creds", path], "", 1, &[], &[&format!("{path} cannot be read: no such file")]);
    }
}

#[test]
fn credential_files_must_be_small_utf8_or_utf16() {
    let dir = tempfile::tempdir().expect("a directory");
    let [context, seed] = ["context.json", "seed"].map(|name| dir.path().join(name));
    let text = serde_json::json!({"url": "127.0.0.1:1", "nkey": seed}).to_string();
    let key = nkeys::KeyPair::new_user().seed().expect("a seed") + "\r\n";
    let utf_16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
    };
    let (little, big) = (u16::to_le_bytes, u16::to_be_bytes);
    for (of_context, of_seed, words) in [
        (utf_16(&text, little), utf_16(&key, big), "nats://127.0.0.1:1: connection refused"),
        (utf_16(&text, big), b"\xe9t\xe9".to_vec(), "its encoding is neither UTF-8 nor UTF-16"),
        (utf_16(&text, little)[2..].to_vec(), Vec::new(), "hint: save the file as UTF-8"),
        (b"\xff\xfe\0\0{\0\0\0".to_vec(), Vec::new(), "hint: save the file as UTF-8"),
        (
            text.clone().into(),
            vec![b' '; 5 << 20],
            "seed cannot be read: it is larger than the limit of 4 MiB",
        ),
        (
            vec![b' '; 5 << 20],
            Vec::new(),
            "context.json cannot be read: it is larger than the limit of 4 MiB",
        ),
    ] {
        std::fs::write(&context, of_context).expect("a context");
        std::fs::write(&seed, of_seed).expect("a seed");
        check(&["view", "--context", context.to_str().expect("UTF-8")], "", 1, &[], &[words]);
    }
}

#[test]
fn secrets_are_never_printed() {
    let mut command =
        metawatch(&["view", "-v", "--token", "s3cr3t", "-s", "nats://127.0.0.1:1", "--timeout", "1s"]);
    let output = super::CommandOutput::from(command.output().expect("it runs"));
    assert!(
        output.code == Some(1) && !output.err.contains("s3cr3t") && !output.out.contains("s3cr3t"),
        "{output:?}"
    );
    let mut command = metawatch(&["view", "--help"]);
    command.env("NATS_PASSWORD", "s3cr3t").env("METAWATCH_TOKEN", "s3cr3t").env("METAWATCH_FROM", "s3cr3t");
    let output = super::CommandOutput::from(command.output().expect("it runs"));
    assert!(output.code == Some(0) && !output.out.contains("s3cr3t"), "{output:?}");
}

#[test]
fn json_log_format_prints_one_object_per_line() {
    let unreachable = ["check", "-s", "nats://127.0.0.1:1", "--timeout", "1s"];
    let as_flag = metawatch(&[&unreachable[..], &["--log-format", "json"]].concat());
    let mut as_variable = metawatch(&unreachable);
    as_variable.env("METAWATCH_LOG_FORMAT", "json").env("METAWATCH_LOG", "metawatch=debug");
    for mut command in [as_flag, as_variable] {
        let output = super::CommandOutput::from(command.output().expect("it runs"));
        assert_eq!(output.code, Some(3), "{output:?}");
        let lines: Vec<serde_json::Value> =
            output.err.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
        let failure = lines.iter().find(|line| line["level"] == "ERROR").expect("an error");
        for field in ["timestamp", "message", "hint"] {
            assert!(failure[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {failure}");
        }
    }
    let mut filtered = metawatch(&[&unreachable[..], &["--log-format", "json"]].concat());
    let output = super::CommandOutput::from(filtered.env("METAWATCH_LOG", "off").output().expect("it runs"));
    assert!(output.err.starts_with("error: "), "why it failed is told whatever the log shows: {output:?}");
    check(&["check", "--log-format", "xml"], "", 3, &[], &["possible values: text, json"]);
}

#[test]
fn closed_stderr_is_not_fatal() {
    let mut command = metawatch(&["schema", "--log-format", "json"]);
    // An invalid log filter causes a warning, which makes the command write to stderr.
    command.env("METAWATCH_LOG", "metawatch=loud");
    assert!(!command.output().unwrap().stderr.is_empty());
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(command.stderr(writer).output().unwrap().status.code(), Some(0));
}
