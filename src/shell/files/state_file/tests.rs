use super::*;

fn location(dir: &tempfile::TempDir) -> StateLocation {
    StateLocation::In(dir.path().join("deep/er/metawatch.state"))
}

fn saved_state() -> ReplicatedState {
    serde_json::from_value(serde_json::json!({ "alerts": [{
        "check": "META_001", "group": "default", "peer": "3ahZoO2Q", "name": "s3", "incident": "Ab3",
        "seq": 2, "state": "firing", "since_ns": 1, "told_ns": 2, "fired": true,
    }] }))
    .unwrap()
}

fn open(location: &StateLocation) -> (StateFile, Option<ReplicatedState>) {
    StateFile::open(location).unwrap().expect("a state file")
}

/// Writes a state as the watcher does, and waits until the file is closed.
fn save(state: StateFile) -> Result<(), String> {
    let (saved, results) = sync_channel(1);
    let (gone, end) = sync_channel::<()>(0);
    let writer = state.into_writer(move |result| {
        let _held = &gone;
        saved.send(result).unwrap();
    });
    let writer = writer.unwrap();
    assert!(writer.save(saved_state()));
    let result = results.recv().unwrap();
    drop(writer);
    // Wait for the writer thread to exit, which releases the lock.
    assert!(end.recv().is_err());
    result
}

#[test]
fn state_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (state, held) = open(&location(&dir));
    assert_eq!(held, None);
    assert_eq!(save(state), Ok(()));
    assert_eq!(open(&location(&dir)).1, Some(saved_state()));
}

#[test]
fn state_that_the_disk_could_not_read_is_kept_when_it_recovers() {
    for is_unread in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (state, _) = open(&location(&dir));
        let path = state.path.clone();
        assert_eq!(save(state), Ok(()));
        assert_eq!(save(StateFile { path: path.clone(), lock: None, is_unread }), Ok(()));
        let kept = read::<ReplicatedState>(&path.with_added_extension("set-aside-1")).unwrap();
        assert_eq!(kept, is_unread.then(saved_state));
        assert_eq!(open(&location(&dir)).1, Some(saved_state()));
    }
}

#[test]
fn second_watcher_cannot_lock_file() {
    let dir = tempfile::tempdir().unwrap();
    let (_state, _) = open(&location(&dir));
    let failure = StateFile::open::<ReplicatedState>(&location(&dir)).unwrap_err();
    assert!(failure.to_string().contains("another metawatch process is using"), "{failure}");
    // If the locked file is only the default location, the second watcher runs without a state file.
    let StateLocation::In(path) = location(&dir) else { unreachable!() };
    assert!(StateFile::open::<ReplicatedState>(&StateLocation::IfPossible(path)).unwrap().is_none());
}

#[test]
fn open_retries_while_briefly_locked() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(&location(&dir)));
    let StateLocation::In(path) = location(&dir) else { unreachable!() };
    let look = File::open(path.with_added_extension("lock")).unwrap();
    look.try_lock_shared().unwrap();
    let looking = thread::spawn(move || {
        thread::sleep(Duration::from_millis(10));
        drop(look);
    });
    open(&location(&dir));
    looking.join().unwrap();
}

#[test]
fn invalid_file_is_moved_aside() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let valid = encode(&saved_state()).unwrap();
    let mut flipped = valid.clone();
    *flipped.iter_mut().rev().nth(5).unwrap() ^= 1;
    let newer =
        String::from_utf8(valid.clone()).unwrap().replace("\"metawatch_state\":1", "\"metawatch_state\":2");
    let bad: [(&[u8], &str); 7] = [
        (b"", "was not written by metawatch"),
        (b"my shopping list\n", "was not written by metawatch"),
        (&[0xff; 4096], "was not written by metawatch"),
        (&valid[..valid.len() / 2], "is damaged"),
        (&flipped, "is damaged"),
        (newer.as_bytes(), "has version 2"),
        (b"{}\n{}\n", "was not written by metawatch"),
    ];
    for (number, (bytes, why)) in (1..).zip(bad) {
        assert!(decode::<ReplicatedState>(bytes).unwrap_err().to_string().contains(why), "{why}");
        fs::write(&path, bytes).unwrap();
        let (state, held) = open(&StateLocation::In(path.clone()));
        assert_eq!(held, None, "{why}");
        let aside = dir.path().join(format!("state.set-aside-{number}"));
        assert_eq!(fs::read(&aside).unwrap(), bytes, "nothing is lost");
        assert_eq!(save(state), Ok(()));
        assert_eq!(open(&StateLocation::In(path.clone())).1, Some(saved_state()));
    }
}

#[test]
fn writer_recovers_after_write_error() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = open(&location(&dir));
    let StateLocation::In(path) = location(&dir) else { unreachable!() };
    let (saved, results) = sync_channel(1);
    let writer = state.into_writer(move |result| saved.send(result).unwrap()).unwrap();
    // Removing the directory simulates a failed disk, even when the test runs as root.
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    assert!(writer.save(saved_state()));
    assert!(results.recv().unwrap().is_err());
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    assert!(writer.save(saved_state()));
    assert_eq!(results.recv().unwrap(), Ok(()));
}

#[cfg(unix)]
#[test]
fn rejects_symlinks_and_fifos() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::write(at("victim"), "precious").unwrap();
    let link = |name: &str| std::os::unix::fs::symlink(at("victim"), at(name)).unwrap();
    let pipe = |name: &str| {
        assert!(std::process::Command::new("mkfifo").arg(at(name)).status().unwrap().success());
    };
    let fails = |name: &str, why: &str| {
        let failure =
            StateFile::open::<ReplicatedState>(&StateLocation::In(at(name))).unwrap_err().to_string();
        assert!(failure.contains(why), "{name}: {failure}");
    };
    link("linked.state");
    fails("linked.state", "it is a symbolic link");
    pipe("pipe.state");
    fails("pipe.state", "it is not a regular file");
    link("a.state.lock");
    fails("a.state", "it is a symbolic link");
    pipe("b.state.lock");
    fails("b.state", "cannot use the state file");
    fs::create_dir(at("d.state")).unwrap();
    fails("d.state", "it is a directory");
    // Earlier versions used this path for their temporary file. A symlink there must not be followed.
    link("c.state.new");
    let (state, _) = open(&StateLocation::In(at("c.state")));
    assert_eq!(save(state), Ok(()));
    assert_eq!(fs::read_to_string(at("victim")).unwrap(), "precious");
}

#[test]
fn default_state_dir_comes_from_environment() {
    let config = |server: &str| {
        let flags =
            crate::shell::nats::config::ConnectFlags { server: Some(server.into()), ..Default::default() };
        ConnectConfig::resolve(&flags, &Env::new([("HOME", "/h")])).unwrap()
    };
    let usual = |variables: &[(&'static str, &'static str)], server: &str| {
        StateLocation::usual::<ReplicatedState>(
            &Env::new(variables.iter().copied()),
            &config(server),
            "metawatch",
            &[],
        )
    };
    let dir = |location: &StateLocation| match location {
        StateLocation::IfPossible(path) => path.parent().unwrap().display().to_string(),
        StateLocation::Nowhere | StateLocation::In(_) => panic!("{location:?}"),
    };
    let systemd = [("STATE_DIRECTORY", "/var/lib/metawatch:/other"), ("HOME", "/h")];
    assert_eq!(dir(&usual(&systemd, "a")), "/var/lib/metawatch");
    assert_eq!(dir(&usual(&[("XDG_STATE_HOME", "/x"), ("HOME", "/h")], "a")), "/x/metawatch");
    assert_eq!(dir(&usual(&[("HOME", "/h")], "a")), "/h/.local/state/metawatch");
    assert_eq!(usual(&[], "a"), StateLocation::Nowhere);
    // Different servers get different state files.
    assert_ne!(usual(&[("HOME", "/h")], "a"), usual(&[("HOME", "/h")], "b"));
}

#[test]
fn state_file_of_another_command_is_left_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let place = StateLocation::In(path.clone());
    let theirs = [encode(&saved_state()).unwrap(), encode(&SavedForward::default()).unwrap()];
    for bytes in theirs {
        fs::write(&path, &bytes).unwrap();
        let opened = [
            StateFile::open::<ReplicatedState>(&place).map(drop),
            StateFile::open::<SavedForward>(&place).map(drop),
        ];
        let errors: Vec<String> =
            opened.into_iter().filter_map(Result::err).map(|failure| failure.to_string()).collect();
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("belongs to metawatch "), "{errors:?}");
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
}

fn with_servers(servers: &str) -> ConnectConfig {
    let flags =
        crate::shell::nats::config::ConnectFlags { server: Some(servers.into()), ..Default::default() };
    ConnectConfig::resolve(&flags, &Env::new([("HOME", "/h")])).unwrap()
}

fn path_of(location: &StateLocation) -> &Path {
    let StateLocation::IfPossible(path) = location else { panic!("{location:?}") };
    path
}

/// Writes the files that a process with the servers `a,b` would have left behind.
fn write_previous_run(location: &StateLocation, state: &impl Persistent) {
    let servers = serde_json::json!({"given": urls(&with_servers("a,b").servers), "advertised": []});
    fs::write(path_of(location), encode(state).unwrap()).unwrap();
    fs::write(path_of(location).with_added_extension("servers"), servers.to_string()).unwrap();
}

/// For a watcher to adopt an old state file, the system name, prefix and connection name must match, and the
/// file must not be in use.
#[test]
fn watcher_keeps_state_file_if_server_list_changes() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::new([("STATE_DIRECTORY", dir.path().to_str().unwrap())]);
    let first = StateLocation::usual::<ReplicatedState>(&env, &with_servers("a,b"), "m", &[]);
    write_previous_run(&first, &ReplicatedState { system: Some("prod".to_owned()), ..saved_state() });
    let inherits = |config: ConnectConfig, prefix: &str, system: &str| {
        let location = StateLocation::usual::<ReplicatedState>(&env, &config, prefix, &[]);
        location.inherit(&config, prefix, system);
        path_of(&location).exists()
    };
    assert!(!inherits(with_servers("a"), "m", "test"));
    assert!(!inherits(with_servers("a"), "other", "prod"));
    assert!(!inherits(ConnectConfig { name: "second".to_owned(), ..with_servers("a") }, "m", "prod"));
    let running = open(&first);
    assert!(!inherits(with_servers("a"), "m", "prod"));
    drop(running);
    // The file is inherited repeatedly even though no watcher connects, as with a mistyped server list.
    assert!(["c", "d", "a,b", "c"].into_iter().all(|servers| inherits(with_servers(servers), "m", "prod")));
    assert!(!path_of(&first).exists());
}

/// A forwarder matches an old state file by system name or, if no name is set, by a shared server address.
#[test]
fn forwarder_adopts_old_state_file_of_same_system() {
    let mut saved = serde_json::json!(SavedForward::default());
    (saved["receivers"], saved["quiet"]) = (serde_json::json!(["hook"]), serde_json::json!([["prod", 1]]));
    let saved: SavedForward = serde_json::from_value(saved).unwrap();
    for (servers, system, receiver, inherits) in [
        ("c", Some("prod"), "hook", true),
        ("b,c", None, "hook", true),
        ("b,c", Some("test"), "hook", false),
        ("c", None, "hook", false),
        ("c", Some("prod"), "other", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let env = Env::new([("STATE_DIRECTORY", dir.path().to_str().unwrap())]);
        write_previous_run(
            &StateLocation::usual::<SavedForward>(&env, &with_servers("a,b"), "m", &["hook"]),
            &saved,
        );
        let location = StateLocation::usual::<SavedForward>(&env, &with_servers(servers), "m", &[receiver]);
        location.inherit_for_forwarder(&with_servers(servers), "m", system, &[receiver], 0);
        assert_eq!(path_of(&location).exists(), inherits, "{servers} {system:?} {receiver}");
    }
}
