use std::path::Path;

use super::*;
use crate::base::failure::FailureKind;

/// Returns an environment with its own home directory, so that no test depends on the machine.
fn env(home: &Path, variables: &[(&str, &str)]) -> Env {
    let home = home.to_str().expect("a path in UTF-8");
    Env::new([("HOME", home)].into_iter().chain(variables.iter().copied()))
}

fn resolve(flags: &ConnectFlags, home: &Path, variables: &[(&str, &str)]) -> Result<ConnectConfig, Failure> {
    ConnectConfig::resolve(flags, &env(home, variables))
}

fn home() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Writes a context, and selects it if `select` is set.
fn context(home: &Path, name: &str, json: &str, select: bool) {
    let nats = home.join(".config/nats");
    std::fs::create_dir_all(nats.join("context")).expect("a directory");
    std::fs::write(nats.join(format!("context/{name}.json")), json).expect("a context");
    if select {
        std::fs::write(nats.join("context.txt"), format!("{name}\n")).expect("a selection");
    }
}

fn some(text: &str) -> Option<Secret> {
    Some(Secret::from(text))
}

fn urls(config: &ConnectConfig) -> Vec<&str> {
    config.servers.iter().map(ServerAddr::as_url_str).collect()
}

fn password(user: &str, password: &str) -> Auth {
    Auth::Password { user: user.into(), password: password.into() }
}

#[test]
fn defaults_apply_without_flags_or_context() {
    let home = home();
    let config = resolve(&ConnectFlags::default(), home.path(), &[]).expect("a configuration");
    assert_eq!(urls(&config), ["nats://127.0.0.1:4222"]);
    assert_eq!((config.auth, config.tls, config.context), (Auth::Nothing, Tls::default(), None));
    assert_eq!((config.name.as_str(), config.inbox_prefix.as_str()), ("metawatch", "_INBOX"));
    assert_eq!(config.timeout, Duration::from_secs(5));
}

/// Flags override `METAWATCH_…` variables, which override `NATS_…` variables, which override the context.
#[test]
fn flags_override_env_vars_which_override_context() {
    let home = home();
    context(home.path(), "c", r#"{"url": "context", "ca": "/context", "inbox_prefix": "context"}"#, true);
    let all = [
        ("METAWATCH_SERVER", "own"),
        ("NATS_URL", "nats"),
        ("METAWATCH_TLSCA", "/own"),
        ("NATS_CA", "/nats"),
        ("METAWATCH_TIMEOUT", "2s"),
        ("NATS_TIMEOUT", "3s"),
        ("METAWATCH_INBOX_PREFIX", "own"),
    ];
    let flags = ConnectFlags {
        server: some("flag"),
        tlsca: Some("/flag".into()),
        timeout: Some(Duration::from_secs(1)),
        inbox_prefix: Some("flag".into()),
        ..ConnectFlags::default()
    };
    let no_own: Vec<_> = all.into_iter().filter(|(name, _)| !name.starts_with("METAWATCH_")).collect();
    let none = ConnectFlags::default();
    for (flags, variables, who, inbox, seconds) in [
        (&flags, &all[..], "flag", "flag", 1),
        (&none, &all[..], "own", "own", 2),
        (&none, &no_own[..], "nats", "context", 3),
        (&none, &[], "context", "context", 5),
    ] {
        let config = resolve(flags, home.path(), variables).expect(who);
        assert_eq!(urls(&config), [format!("nats://{who}:4222")]);
        assert_eq!(config.tls.ca, Some(PathBuf::from(format!("/{who}"))));
        assert_eq!((config.inbox_prefix.as_str(), config.timeout.as_secs()), (inbox, seconds), "{who}");
    }
}

/// Also checks that an empty environment variable counts as unset.
#[test]
fn settings_are_read_from_metawatch_env_vars() {
    let home = home();
    context(home.path(), "named", "{}", false);
    context(home.path(), "selected", r#"{"url": "wrong"}"#, true);
    let config = |variables: &[(&str, &str)]| resolve(&ConnectFlags::default(), home.path(), variables);
    let set = config(&[
        ("METAWATCH_CONTEXT", "named"),
        ("METAWATCH_USER", "u"),
        ("METAWATCH_PASSWORD", "p"),
        ("METAWATCH_TLSCERT", "/c"),
        ("METAWATCH_TLSKEY", "/k"),
        ("METAWATCH_TLSFIRST", "yes"),
        ("METAWATCH_CONNECTION_NAME", "me"),
        ("NATS_CREDS", ""),
    ])
    .expect("a configuration");
    assert_eq!(
        (set.auth, set.name.as_str(), set.context.as_deref()),
        (password("u", "p"), "me", Some("named"))
    );
    assert_eq!(set.tls, Tls { ca: None, client: Some(("/c".into(), "/k".into())), first: true });
    for (variable, auth) in [
        ("METAWATCH_TOKEN", Auth::Token("x".into())),
        ("METAWATCH_JWT", Auth::Jwt { jwt: "x".into(), seed: None }),
        ("METAWATCH_CREDS", Auth::Creds(SecretSource::File("x".into()))),
        ("METAWATCH_NKEY", Auth::Nkey(SecretSource::File("x".into()))),
    ] {
        let config = config(&[("METAWATCH_NO_CONTEXT", "true"), (variable, "x")]).expect(variable);
        assert_eq!((config.auth, config.context), (auth, None));
    }
}

/// Credentials from a higher-priority source, such as a flag, replace all credentials from lower ones, such
/// as a context.
#[test]
fn credentials_come_from_highest_priority_source() {
    let home = home();
    let everything =
        r#"{"url": "nats://eve:evil@c", "user": "cu", "password": "cp", "creds": "/cc", "token": "ct"}"#;
    context(home.path(), "all", everything, false);
    context(home.path(), "user", r#"{"user": "cu", "password": "cp"}"#, false);
    context(home.path(), "creds", r#"{"creds": "/cc"}"#, false);
    context(home.path(), "url", r#"{"url": "nats://cu:cp@c"}"#, false);
    let on = |context: &str| ConnectFlags { context: Some(context.into()), ..ConnectFlags::default() };
    let file = |path: &str| Auth::Creds(SecretSource::File(path.into()));
    for (flags, variables, auth) in [
        (on("all"), &[][..], password("cu", "cp")),
        (on("url"), &[], password("cu", "cp")),
        (on("creds"), &[], file("/cc")),
        (ConnectFlags { creds: some("/fc"), ..on("all") }, &[], file("/fc")),
        (ConnectFlags { token: some("ft"), ..on("url") }, &[("NATS_CREDS", "/nc")], Auth::Token("ft".into())),
        (on("all"), &[("NATS_CREDS", "/nc")], file("/nc")),
        // `--user` gets its password from the environment, never from the context.
        (ConnectFlags { user: some("fu"), ..on("user") }, &[("NATS_PASSWORD", "np")], password("fu", "np")),
        (ConnectFlags { user: some("fu"), ..on("user") }, &[], Auth::Token("fu".into())),
        // A password without a user belongs to the user of the context.
        (ConnectFlags { password: some("fp"), ..on("user") }, &[], password("cu", "fp")),
        // Credentials in a URL have the priority of the flag or context that gave the URL. Explicit
        // credentials from the same source win over them.
        (ConnectFlags { server: some("u:p@h"), ..on("creds") }, &[("NATS_USER", "nu")], password("u", "p")),
        (ConnectFlags { server: some("nats://t%40k@h"), ..on("user") }, &[], Auth::Token("t@k".into())),
        (ConnectFlags { server: some("u:p@h"), creds: some("/fc"), ..on("user") }, &[], file("/fc")),
        (ConnectFlags { token: some("ft"), ..on("url") }, &[], Auth::Token("ft".into())),
    ] {
        let config = resolve(&flags, home.path(), variables).expect("a configuration");
        assert_eq!(config.auth, auth, "{:?} {variables:?}", flags.context);
        assert!(urls(&config).iter().all(|url| !url.contains('@')));
    }
}

#[test]
fn loads_selected_context_or_one_given_by_name_or_path() {
    let home = home();
    context(home.path(), "one", r#"{"url": "one"}"#, true);
    context(
        home.path(),
        "two",
        r#"{"url": "two", "description": "x", "color_scheme": 7, "other": []}"#,
        false,
    );
    let path = home.path().join("mine.json");
    std::fs::write(&path, r#"{"url": "three"}"#).expect("a context");
    let xdg = self::home();
    context(xdg.path(), "one", r#"{"url": "four"}"#, true);
    let xdg = xdg.path().join(".config");
    let xdg = xdg.to_str().expect("UTF-8");
    let named = |name: &str| ConnectFlags { context: Some(name.into()), ..ConnectFlags::default() };
    let none = ConnectFlags { no_context: true, ..ConnectFlags::default() };
    for (flags, variables, host, context) in [
        (ConnectFlags::default(), &[][..], "one", Some("one")),
        (ConnectFlags::default(), &[("NATS_CONTEXT", "two")], "two", Some("two")),
        (named("two"), &[("NATS_CONTEXT", "absent")], "two", Some("two")),
        (named(path.to_str().expect("UTF-8")), &[], "three", Some("mine")),
        (named("~/mine.json"), &[], "three", Some("mine")),
        (none.clone(), &[("NATS_CONTEXT", "two")], "127.0.0.1", None),
        (
            ConnectFlags::default(),
            &[("METAWATCH_NO_CONTEXT", "1"), ("NATS_CONTEXT", "two")],
            "127.0.0.1",
            None,
        ),
        (ConnectFlags::default(), &[("XDG_CONFIG_HOME", xdg)], "four", Some("one")),
        (ConnectFlags::default(), &[("XDG_CONFIG_HOME", "relative")], "one", Some("one")),
    ] {
        let config = resolve(&flags, home.path(), variables).expect("a configuration");
        assert_eq!((urls(&config)[0], config.context.as_deref()), (&*format!("nats://{host}:4222"), context));
    }
    // Without a home directory no context is selected, and that is fine.
    let nowhere = Env::default();
    assert_eq!(
        ConnectConfig::resolve(&ConnectFlags::default(), &nowhere).map(|config| config.context),
        Ok(None)
    );
}

#[test]
fn context_lookup_falls_back_to_passwd_home() {
    let (elsewhere, account) = (home(), home());
    context(account.path(), "one", r#"{"url": "nats://one:4222"}"#, true);
    let mut env = env(elsewhere.path(), &[]);
    env.account_home = Some(account.path().to_owned());
    let config = ConnectConfig::resolve(&ConnectFlags::default(), &env).expect("a configuration");
    assert_eq!(urls(&config), ["nats://one:4222"]);
    // The contexts under HOME come first.
    context(elsewhere.path(), "two", r#"{"url": "nats://two:4222"}"#, true);
    let config = ConnectConfig::resolve(&ConnectFlags::default(), &env).expect("a configuration");
    assert_eq!(urls(&config), ["nats://two:4222"]);
}

#[test]
fn all_context_fields_are_applied() {
    let home = home();
    let tls = r#"{"url": "a,tls://b:1", "cert": "~/c", "key": "$D/k", "ca": "${D}/ca", "tls_first": true,
        "inbox_prefix": "_I.x"}"#;
    context(home.path(), "tls", tls, true);
    let config = resolve(&ConnectFlags::default(), home.path(), &[("D", "/d")]).expect("a configuration");
    assert_eq!(urls(&config), ["nats://a:4222", "tls://b:1"]);
    let client = Some((home.path().join("c"), "/d/k".into()));
    assert_eq!(config.tls, Tls { ca: Some("/d/ca".into()), client, first: true });
    assert_eq!(config.inbox_prefix, "_I.x");
    let seed = format!("SU{}", "A".repeat(56));
    let own = resolve(&ConnectFlags::default(), home.path(), &[("D", "/d"), ("METAWATCH_TLSFIRST", "false")]);
    assert!(!own.expect("a configuration").tls.first);
    for (fields, auth) in [
        (r#""user": "u", "password": "p""#.to_owned(), password("u", "p")),
        (r#""user": "u""#.to_owned(), Auth::Token("u".into())),
        (r#""token": "t", "password": null"#.to_owned(), Auth::Token("t".into())),
        (r#""creds": "~/x.creds""#.to_owned(), Auth::Creds(SecretSource::File(home.path().join("x.creds")))),
        (r#""creds": "", "nkey": "/x.nk""#.to_owned(), Auth::Nkey(SecretSource::File("/x.nk".into()))),
        (format!(r#""nkey": "{seed}""#), Auth::Nkey(SecretSource::Text(seed.as_str().into()))),
        (
            r#""user_jwt": "j", "user_seed": "s""#.to_owned(),
            Auth::Jwt { jwt: "j".into(), seed: Some("s".into()) },
        ),
        (r#""creds": "/c", "nsc": "nsc://o/a/u""#.to_owned(), Auth::Creds(SecretSource::File("/c".into()))),
    ] {
        context(home.path(), "auth", &format!("{{{fields}}}"), true);
        let config = resolve(&ConnectFlags::default(), home.path(), &[]).expect("a configuration");
        assert_eq!(config.auth, auth, "{fields}");
    }
}

#[test]
fn suggested_nats_command_uses_our_server_and_user() {
    let home = home();
    let none = ConnectFlags::default;
    let login = |flags: &ConnectFlags| resolve(flags, home.path(), &[]).expect("a configuration").login();
    assert_eq!(login(&none()), "");
    assert_eq!(login(&ConnectFlags { no_context: true, ..none() }), "");
    context(home.path(), "dev", r#"{"url": "dev", "user": "du", "password": "dp"}"#, true);
    let path = home.path().join("prod.json").to_str().expect("UTF-8").to_owned();
    std::fs::write(&path, r#"{"url": "prod"}"#).expect("a context");
    for (flags, wanted) in [
        (none(), "--context dev".to_owned()),
        (ConnectFlags { context: Some(path.clone()), ..none() }, format!("--context {path}")),
        (ConnectFlags { server: some("b"), ..none() }, "--context dev --server nats://b:4222".to_owned()),
        (
            ConnectFlags { server: some("b"), creds: some("/b"), ..none() },
            "--no-context --server nats://b:4222 --creds /b".to_owned(),
        ),
        (
            ConnectFlags { server: some("u:p@b"), ..none() },
            "--no-context --server nats://b:4222 --user u".to_owned(),
        ),
        (ConnectFlags { no_context: true, ..none() }, "--no-context".to_owned()),
    ] {
        assert_eq!(login(&flags), wanted);
    }
}

#[test]
fn suggested_commands_omit_non_admin_credentials() {
    let home = home();
    let none = ConnectFlags::default;
    let user = || ConnectFlags { server: some("u:p@a,b"), ..none() };
    let path = home.path().join("prod.json").to_str().expect("UTF-8").to_owned();
    std::fs::write(&path, r#"{"url": "a", "creds": "/w"}"#).expect("a context");
    let context = || ConnectFlags { context: Some(path.clone()), ..none() };
    let tls =
        ConnectFlags { server: some("a"), tlscert: Some("/c".into()), tlskey: Some("/k".into()), ..none() };
    for (flags, server, is_admin, wanted) in [
        (
            user(),
            "nats://b:4222",
            true,
            r#"--server nats://b:4222 --user u --password "${NATS_PASSWORD:?set it first}""#,
        ),
        (user(), "nats://192.0.2.1:4222", false, "--server nats://192.0.2.1:4222"),
        (context(), "nats://a:4222", true, "--context CONTEXT"),
        (context(), "nats://b:4222", true, "--context CONTEXT --server nats://b:4222"),
        (context(), "nats://a:4222", false, "--server nats://a:4222"),
        (context(), "nats://127.0.0.1:4222", false, "--server nats://127.0.0.1:4222"),
        (tls, "nats://a:4222", false, "--server nats://a:4222"),
    ] {
        let config = resolve(&flags, home.path(), &[]).expect("a configuration");
        let flags = config.advice_flags(Some(&server.parse().expect("an address")), is_admin);
        assert_eq!(flags.replace(&path, "CONTEXT"), wanted);
    }
}

#[test]
fn suggested_commands_never_show_password() {
    let home = home();
    let file = home.path().join("password").to_str().expect("UTF-8").to_owned();
    std::fs::write(&file, "hunter2").expect("a file");
    let flags = |password: Option<&str>| ConnectFlags {
        user: some("u"),
        password: password.map(Secret::from),
        ..ConnectFlags::default()
    };
    for (flags, variable, wanted) in [
        (flags(None), "NATS_PASSWORD", "--user u"),
        (flags(None), "METAWATCH_PASSWORD", r#"--user u --password "$METAWATCH_PASSWORD""#),
        (flags(Some("env://SYS_PASS")), "SYS_PASS", r#"--user u --password "$SYS_PASS""#),
        (flags(Some(&format!("file://{file}"))), "USER", r#"--user u --password "$(cat FILE)""#),
        (flags(Some("hunter2")), "USER", r#"--user u --password "${NATS_PASSWORD:?set it first}""#),
        (ConnectFlags::default(), "METAWATCH_TOKEN", r#"--token "$METAWATCH_TOKEN""#),
    ] {
        let config = resolve(&flags, home.path(), &[(variable, "hunter2")]).expect("a configuration");
        assert_eq!(config.advice_flags(None, true).replace(&file, "FILE"), wanted);
        assert_eq!(config.own_flags("other").replace(&file, "FILE"), format!("{wanted} --prefix other"));
        assert_eq!(config.for_public_display().own_flags("metawatch"), "", "the status page has no login");
    }
}

#[test]
fn alert_connection_inherits_servers_not_credentials() {
    let home = home();
    context(home.path(), "selected", r#"{"url": "selected", "user": "su", "password": "sp"}"#, true);
    context(home.path(), "apps", r#"{"url": "apps", "creds": "/apps"}"#, false);
    let variables = [("NATS_USER", "nu"), ("METAWATCH_TLSCA", "/own"), ("METAWATCH_KEPT", "kept")];
    let env = env(home.path(), &variables);
    let flags = ConnectFlags {
        server: some("u:p@a,b"),
        timeout: Some(Duration::from_secs(9)),
        ..ConnectFlags::default()
    };
    let first = ConnectConfig::resolve(&flags, &env).expect("a configuration");
    let for_alerts = |flags: &ConnectFlags| first.for_alerts(flags, &env);

    let user =
        ConnectFlags { user: some("app"), password: some("env://METAWATCH_KEPT"), ..ConnectFlags::default() };
    let config = for_alerts(&user).expect("a configuration");
    assert_eq!((urls(&config), &config.auth), (urls(&first), &password("app", "kept")));
    assert_eq!((&config.tls, config.timeout), (&first.tls, Duration::from_secs(9)));
    assert_eq!((config.name.as_str(), config.role), ("metawatch-alerts", Connection::Alerts));

    let elsewhere = ConnectFlags { server: some("c"), ..ConnectFlags::default() };
    let config = for_alerts(&elsewhere).expect("a configuration");
    assert_eq!(
        (urls(&config), &config.auth, &config.tls),
        (vec!["nats://c:4222"], &Auth::Nothing, &Tls::default())
    );

    let named = ConnectFlags { context: Some("apps".into()), ..ConnectFlags::default() };
    let config = for_alerts(&named).expect("a configuration");
    assert_eq!(
        (urls(&config), &config.auth),
        (vec!["nats://apps:4222"], &Auth::Creds(SecretSource::File("/apps".into())))
    );

    let alone = ConnectFlags { password: some("p"), ..ConnectFlags::default() };
    let failure = for_alerts(&alone).expect_err("a password without a user");
    assert!(failure.to_string().contains("--alert-password is set without a user"), "{failure}");
    assert!(failure.hint().contains("--alert-user NAME"), "{}", failure.hint());
    let absent = ConnectFlags { context: Some("absent".into()), ..ConnectFlags::default() };
    let failure = for_alerts(&absent).expect_err("no context");
    assert!(failure.to_string().contains("(--alert-context)"), "{failure}");
    assert!(failure.hint().contains("omit --alert-context"), "{}", failure.hint());
    assert!(!ConnectFlags { server: some(""), ..ConnectFlags::default() }.is_any() && alone.is_any());
}

#[test]
fn secrets_are_read_from_env_file_and_data_uris() {
    let home = home();
    std::fs::write(home.path().join("secret"), "from file\n").expect("a file");
    let variables = [("KEPT", "from variable"), ("DIR", home.path().to_str().expect("UTF-8"))];
    let env = env(home.path(), &variables);
    for (expand_variables, value, wanted) in [
        (false, "env://KEPT", "from variable"),
        (false, "data:;base64,czNjcmV0IQ==", "s3cret!"),
        (false, "data:text/plain;base64,czNjcmV0IQ", "s3cret!"),
        (false, "data:,a%2Fb", "a/b"),
        (false, "pa$$KEPT", "pa$$KEPT"),
        (true, "$KEPT-${KEPT}", "from variable-from variable"),
        (true, "pa$unset$ ${}$1", "pa$unset$ ${}$1"),
    ] {
        let written = ConfigValue { name: "it", value, expand_variables };
        assert_eq!(secret::secret(written, &env), Ok(wanted.into()), "{value}");
    }
    for value in ["file://~/secret", "file://$DIR/secret"] {
        let written = ConfigValue { name: "it", value, expand_variables: false };
        let file = SecretSource::File(home.path().join("secret"));
        assert_eq!(secret::secret(written, &env), Ok(file), "{value}");
    }
    let material = |value| secret::material(ConfigValue { name: "it", value, expand_variables: false }, &env);
    assert_eq!(material("file://~/x"), Ok(SecretSource::File(home.path().join("x"))));
    assert_eq!(material("env://KEPT"), Ok(SecretSource::Text("from variable".into())));
    let inline = "-----BEGIN NATS USER JWT-----\nx";
    assert_eq!(material(inline), Ok(SecretSource::Text(inline.into())));
}

#[test]
fn stray_percent_sign_is_rejected() {
    assert_eq!(secret::percent_decode("%25%2f+é"), Some("%/+é".into()));
    for text in ["%", "a%2", "%2g", "%%41", "%41%é", "%+1"] {
        assert_eq!(secret::percent_decode(text), None, "{text}");
    }
}

#[test]
fn config_errors_have_hints_and_hide_secrets() {
    let home = home();
    context(home.path(), "prod", "{}", false);
    context(home.path(), "dev", "{}", false);
    context(home.path(), "broken", "{\"password\": \"hunter2\",\n oops", false);
    context(home.path(), "list", "[\"hunter2\"]", false);
    context(home.path(), "number", r#"{"password": 1337}"#, false);
    context(home.path(), "word", r#"{"tls_first": "hunter2"}"#, false);
    context(home.path(), "nsc", r#"{"nsc": "nsc://o/a/u"}"#, false);
    context(home.path(), "socks", r#"{"socks_proxy": "hunter2"}"#, false);
    context(home.path(), "hole", r#"{"creds": "$NOPE/x"}"#, false);
    let on = |context: &str| ConnectFlags { context: Some(context.into()), ..ConnectFlags::default() };
    let flags = ConnectFlags::default;
    let token = |token: &str| ConnectFlags { token: some(token), ..flags() };
    let server = |server: &str| ConnectFlags { server: some(server), ..flags() };
    for (flags, what, hint) in [
        (on("absent"), "\"absent\" (--context) does not exist", "dev, hole, list"),
        (on("/no/such.json"), "--context: /no/such.json cannot be read", "path"),
        (on(".."), "--context names the context \"..\", which is not a valid name", "--context NAME"),
        (on("broken"), "broken.json is not valid JSON at line 2", "nats context edit"),
        (on("list"), "list.json is not a JSON object", "nats context edit"),
        (on("number"), "a field \"password\" that is not a string", "nats context edit"),
        (on("word"), "a field \"tls_first\" that is not true or false", "nats context edit"),
        (on("nsc"), "\"nsc\" of the context \"nsc\" is deprecated", "--creds FILE"),
        (on("socks"), "uses a SOCKS proxy", "--no-context"),
        (on("hole"), "the variable NOPE, which is not set", "export NOPE"),
        (token("env://NOPE"), "--token points to the variable NOPE", "export NOPE"),
        (token("file:///no/hunter"), "--token: /no/hunter cannot be read", "path"),
        (token("data:;base64,hunter2!"), "--token is not a valid data: URI", "base64"),
        (token("data:hunter2"), "--token is not a valid data: URI", "base64"),
        (token("op://vault/hunter2/x"), "--token points to 1Password", "op run"),
        (token("nsc://o/a/hunter2"), "--token points to nsc", "--creds FILE"),
        (server("nats://u:hunter2@h:99999"), "--server names the server \"h:99999\"", "nats://HOST:4222"),
        (server("ws://hunter2@h,nats://i"), "--server mixes WebSocket", "for all"),
        (server("http://h"), "--server names the server \"http://h\"", "nats://HOST:4222"),
        (server(" , "), "--server contains no server", "nats://HOST:4222"),
        (server("u:hunter2@a,v:hunter2@b"), "--server has different credentials", "--user"),
        (
            ConnectFlags { creds: some("/x"), nkey: some("hunter2"), ..flags() },
            "both --creds and --nkey",
            "one authentication method",
        ),
        (
            ConnectFlags { password: some("hunter2"), ..flags() },
            "--password is set without a user",
            "--user NAME",
        ),
        (ConnectFlags { seed: some("hunter2"), ..flags() }, "--seed is set without a JWT", "--nkey"),
        (ConnectFlags { tlscert: Some("/c".into()), ..flags() }, "--tlscert is set without", "--tlskey"),
        (ConnectFlags { tlskey: Some("/k".into()), ..flags() }, "--tlskey is set without", "--tlscert"),
        (
            ConnectFlags { inbox_prefix: Some("a.*".into()), ..flags() },
            "--inbox-prefix is not a valid",
            "wildcards",
        ),
        (ConnectFlags { timeout: Some(Duration::ZERO), ..flags() }, "--timeout is not a duration", "5s"),
    ] {
        let failure = resolve(&flags, home.path(), &[]).expect_err(what);
        assert_eq!(failure.kind(), FailureKind::Config, "{failure}");
        assert!(failure.to_string().contains(what), "{what}: {failure}");
        assert!(failure.hint().contains(hint), "{hint}: {}", failure.hint());
        let shown = format!("{failure:?} {flags:?}");
        assert!(!shown.contains("hunter2") && !shown.contains("1337"), "{shown}");
    }
    for (name, value) in
        [("METAWATCH_TIMEOUT", "soon"), ("METAWATCH_TLSFIRST", "maybe"), ("NATS_TIMEOUT", "x")]
    {
        let failure = resolve(&flags(), home.path(), &[(name, value)]).expect_err(name);
        assert!(failure.to_string().starts_with(name), "{failure}");
    }
}

#[test]
fn debug_output_hides_secrets() {
    let home = home();
    let seed = format!("SU{}", "HUNTER".repeat(9) + "22");
    let flags = |login: fn(&mut ConnectFlags, &str), value: &str| {
        let mut flags = ConnectFlags::default();
        login(&mut flags, value);
        flags
    };
    for (flags, count) in [
        (flags(|flags, text| flags.token = some(text), "HUNTER"), 1),
        (flags(|flags, text| flags.user = some(text), "HUNTER"), 1),
        (flags(|flags, text| flags.server = some(text), "nats://u:HUNTER@a,b"), 2),
        (flags(|flags, text| flags.server = some(text), "HUNTER@a"), 1),
        (flags(|flags, text| flags.nkey = some(text), &seed), 1),
        (flags(|flags, text| (flags.jwt, flags.seed) = (some(text), some(text)), "HUNTER"), 1),
        (flags(|flags, text| flags.creds = some(text), "data:,HUNTER"), 1),
    ] {
        let config = resolve(&flags, home.path(), &[]).expect("a configuration");
        assert_eq!(config.servers.len(), count);
        assert_ne!(config.auth, Auth::Nothing);
        let shown = format!("{flags:?} {config:?} {config:#?}");
        assert!(!shown.contains("HUNTER"), "{shown}");
    }
}

#[test]
fn flags_parse_and_document_their_env_vars() {
    use clap::{Args, Command, FromArgMatches};

    let command = ConnectFlags::augment_args(Command::new("x"));
    let parse = |line: &[&str]| {
        let matches = command.clone().try_get_matches_from([&["x"], line].concat())?;
        ConnectFlags::from_arg_matches(&matches)
    };
    let flags = parse(&["--server", "a", "--tlsca", "/ca", "--timeout", "1m", "--tlsfirst"]).expect("flags");
    assert_eq!((flags.server, flags.tlsca.as_deref()), (some("a"), Some("/ca")));
    assert_eq!((flags.timeout, flags.tlsfirst), (Some(Duration::from_mins(1)), true));
    assert_eq!(parse(&["-s", "b"]).expect("flags").server, some("b"));
    assert!(parse(&["--context", "a", "--no-context"]).is_err());
    // The help is wrapped to the width of the terminal, so compare its words without line breaks.
    let help = command.clone().render_long_help().to_string();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for name in
        ["METAWATCH_SERVER, NATS_URL", "METAWATCH_TLSCERT, NATS_CERT", "METAWATCH_NO_CONTEXT", "Connection:"]
    {
        assert!(help.contains(name), "{help}");
    }
    // The help must name the variables that are looked up.
    for argument in command.get_arguments() {
        let name = format!("METAWATCH_{}", argument.get_id().as_str().to_uppercase());
        assert!(argument.get_help().is_some_and(|help| help.to_string().contains(&name)), "{name}");
    }
}

#[test]
fn ping_interval_follows_poll_interval() {
    let config = ConnectConfig::resolve(&ConnectFlags::default(), &Env::default()).unwrap();
    for (interval, given_up_after) in
        [(100, 2_500), (1_000, 2_500), (1_600, 4_000), (2_000, 5_000), (60_000, 5_000)]
    {
        let ping_interval = config.watching_every(Duration::from_millis(interval)).ping_interval;
        let after = (ping_interval * 3).as_millis();
        assert!(after.abs_diff(given_up_after) <= 1, "{interval} ms: {after} ms");
    }
}

#[test]
fn context_secrets_are_not_sent_to_other_servers() {
    let home = home();
    context(home.path(), "c", r#"{"url": "own", "user": "cu", "password": "cp"}"#, true);
    let others = |flags: &ConnectFlags| -> Vec<Auth> {
        let config = resolve(flags, home.path(), &[]).expect("a configuration");
        config.alternative_auth.into_iter().map(|other| other.auth).collect()
    };
    let token = ConnectFlags { token: some("t"), ..ConnectFlags::default() };
    assert_eq!(others(&token), [password("cu", "cp")]);
    assert_eq!(others(&ConnectFlags { server: some("other"), ..token }), []);
    assert_eq!(others(&ConnectFlags { creds: some("/c"), ..ConnectFlags::default() }), []);
}

#[test]
fn unescaped_url_credentials_are_rejected() {
    for login in [
        "nats://u:1337,x",
        "nats://u:1337,a,b:c",
        "u:x1337,y:z",
        "1337,x",
        "u:x@1337:y,z",
        "nats://u:1337/x",
        "u:1337#",
    ] {
        let flags = ConnectFlags { server: some(&format!("{login}@h,i")), ..ConnectFlags::default() };
        let failure = ConnectConfig::resolve(&flags, &Env::default()).expect_err(login);
        assert!(failure.hint().contains("%2C") && !format!("{failure:?}").contains("1337"), "{failure:?}");
    }
}

#[test]
fn alert_tls_flag_encrypts_inherited_websocket_address() {
    let flags = ConnectFlags { server: Some("ws://a:8080".into()), ..ConnectFlags::default() };
    let watching = ConnectConfig::resolve(&flags, &Env::default()).unwrap();
    let flags = ConnectFlags { tlsfirst: true, ..ConnectFlags::default() };
    assert_eq!(watching.for_alerts(&flags, &Env::default()).unwrap().servers[0].scheme(), "wss");
}

#[test]
fn one_tls_address_requires_tls_for_all() {
    for (list, second, requires_tls) in [
        ("tls://a,b", "nats://b:4222", true),
        ("a, b, TLS://c", "nats://b:4222", true),
        ("tls://a,nats://b", "nats://b:4222", true),
        ("NATS://a,b,tls://c", "nats://b:4222", true),
        ("nats://a,nats://b", "nats://b:4222", false),
        ("a,b", "nats://b:4222", false),
        ("ws://a,wss://b", "wss://b/", true),
        ("wss://a,ws://b:8080", "wss://b:8080/", true),
        ("ws://a,ws://b", "ws://b/", false),
    ] {
        let flags = ConnectFlags { server: some(list), ..ConnectFlags::default() };
        let config = ConnectConfig::resolve(&flags, &Env::default()).unwrap();
        let alerts = config.for_alerts(&ConnectFlags::default(), &Env::default()).unwrap();
        let server = &config.servers[1];
        assert_eq!(server.as_url_str(), second, "{list}");
        assert_eq!([&config, &alerts].map(|it| it.requires_tls(server)), [requires_tls; 2], "{list}");
        for advice in [config.login(), config.advice_flags(Some(server), true)] {
            assert!(!(requires_tls && advice.contains("nats://")), "{advice}");
        }
    }
}

#[test]
fn suggested_commands_keep_tls_flags_beside_context() {
    let home = home();
    context(home.path(), "c", r#"{"url": "a", "user": "u", "password": "p", "ca": "/context"}"#, true);
    for (variables, wanted) in [
        (&[][..], ""),
        (&[("METAWATCH_TLSCA", "/ca")], " --tlsca /ca"),
        (&[("METAWATCH_TLSCERT", "/cert"), ("METAWATCH_TLSKEY", "/key")], " --tlscert /cert --tlskey /key"),
        (&[("METAWATCH_TLSFIRST", "true"), ("METAWATCH_SERVER", "b")], " --server nats://b:4222 --tlsfirst"),
    ] {
        let config = resolve(&ConnectFlags::default(), home.path(), variables).unwrap();
        for flags in [config.login(), config.advice_flags(None, true), config.own_flags("metawatch")] {
            assert_eq!(flags, format!("--context c{wanted}"));
        }
    }
}
