//! Tests connecting to real servers: authentication methods, reconnects and error messages.

mod authentication;
mod dns;
mod failover;
mod load;
mod trust;

use std::net::TcpListener;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use metawatch::shell::config::{ConnectFlags, Secret};
use metawatch::shell::connect::{Link, LinkEvent, Operation, Retry, connect};
use metawatch::shell::failure::FailureKind;
use nkeys::KeyPair;
use tokio::time::{sleep, timeout};

use crate::cluster::tested_version;
use crate::fixtures::in_time;
use crate::fixtures::server::{Certificates, SOON, Server, config, fails, once, works};
use crate::helper::Helper;
use metawatch::shell::demo::process::Process;

fn free_port() -> u16 {
    crate::cluster::config::Ports::free().expect("a port").client
}

fn secret(text: &str) -> Option<Secret> {
    Some(Secret::from(text))
}

async fn next(connection: &mut Link) -> LinkEvent {
    timeout(SOON, connection.events.recv()).await.expect("an event in time").expect("an event")
}

/// Waits for the event `wanted`, and discards any others.
async fn receive(connection: &mut Link, wanted: LinkEvent) {
    in_time(&format!("{wanted:?}"), async { while next(connection).await != wanted {} }).await;
}

#[tokio::test]
async fn authenticates_with_password_or_token() {
    let server = Server::with("authorization { user: u, password: \"p@ss\" }").await;
    let user = |name: &str, password: &str| ConnectFlags {
        user: secret(name),
        password: secret(password),
        ..server.flags()
    };
    works("a user", &server, user("u", "p@ss")).await;
    works("a user in the address", &server, server.flags_with("nats", "u:p%40ss@")).await;
    let refused = FailureKind::Credentials;
    fails(
        "a wrong password",
        user("u", "hunter2"),
        refused,
        "rejected the user name or password (Authorization Violation)",
        "--password",
    )
    .await;
    fails("no login", server.flags(), refused, "a connection without credentials", "--creds").await;
    let token = ConnectFlags { token: secret("hunter2"), ..server.flags() };
    fails("a token", token, refused, "rejected the token", "--password").await;

    let server = Server::with("authorization { token: \"t0ken\" }").await;
    works("a token", &server, ConnectFlags { token: secret("t0ken"), ..server.flags() }).await;
    works("a user alone", &server, ConnectFlags { user: secret("t0ken"), ..server.flags() }).await;
    works("a token in the address", &server, server.flags_with("nats", "t0ken@")).await;
}

#[tokio::test]
async fn nkey_file_reread_on_reconnect() {
    let (mine, other) = (KeyPair::new_user(), KeyPair::new_user());
    let server =
        Server::with(&format!("authorization {{ users: [{{ nkey: {} }}] }}", mine.public_key())).await;
    let (seed, wrong) = (mine.seed().expect("a seed"), other.seed().expect("a seed"));
    let file = server.write("seed.nk", &format!("{seed}\n"));
    let nkey = |nkey: &str| ConnectFlags { nkey: secret(nkey), ..server.flags() };
    works("a file", &server, nkey(&file)).await;
    works("a seed", &server, nkey(&seed)).await;
    fails("a wrong seed", nkey(&wrong), FailureKind::Credentials, "rejected the NKey", "public key").await;
    fails("no file", nkey("/no/such.nk"), FailureKind::Config, "/no/such.nk cannot be read", "path").await;

    let mut connection = once(&nkey(&file)).await.expect("a link");
    server.write("seed.nk", &wrong);
    connection.client.force_reconnect().await.expect("a reconnect");
    receive(&mut connection, LinkEvent::AuthorizationViolation).await;
    server.write("seed.nk", &seed);
    receive(&mut connection, LinkEvent::Connected).await;
}

/// Returns a signed JWT in the format that nsc uses. The server doesn't verify the JWT's ID.
pub(super) fn jwt(
    issuer: &KeyPair,
    subject: &KeyPair,
    name: &str,
    nats: serde_json::Value,
    expires: u64,
) -> String {
    let part = |value: serde_json::Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let claims = serde_json::json!({
        "jti": "x", "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "name": name, "nats": nats,
        "exp": expires,
    });
    let text = format!("{}.{}", part(serde_json::json!({"typ": "JWT", "alg": "ed25519-nkey"})), part(claims));
    let signature = URL_SAFE_NO_PAD.encode(issuer.sign(text.as_bytes()).expect("a signature"));
    format!("{text}.{signature}")
}

/// An operator with a system account and a user in it.
pub(super) struct Operator {
    account: KeyPair,
    user: KeyPair,
    /// The configuration of a server with this operator.
    pub(super) config: String,
}

impl Operator {
    pub(super) fn new() -> Self {
        let (operator, account, user) =
            (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_user());
        let of_operator = serde_json::json!({"type": "operator", "version": 2});
        let operator_jwt = jwt(&operator, &operator, "O", of_operator, 0);
        let free = serde_json::json!({"type": "account", "version": 2, "limits": {"subs": -1, "conn": -1,
            "leaf": -1, "imports": -1, "exports": -1, "data": -1, "payload": -1, "wildcards": true}});
        let (account_jwt, id) = (jwt(&operator, &account, "SYS", free, 0), account.public_key());
        let config = format!(
            "operator: {operator_jwt}\nsystem_account: {id}\nresolver: MEMORY\n\
             resolver_preload: {{ {id}: {account_jwt} }}"
        );
        Self { account, user, config }
    }

    /// Returns the user's JWT. `expires` is a Unix time, or 0 for no expiry.
    pub(super) fn user_jwt(&self, expires: u64) -> String {
        self.jwt_by(&self.account, expires)
    }

    fn jwt_by(&self, issuer: &KeyPair, expires: u64) -> String {
        let nats = serde_json::json!({"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1});
        jwt(issuer, &self.user, "u", nats, expires)
    }

    pub(super) fn seed(&self) -> String {
        self.user.seed().expect("a seed")
    }

    /// Returns the text of a credentials file.
    pub(super) fn creds(&self, jwt: &str) -> String {
        let seed = self.seed();
        format!(
            "-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n\
             -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
        )
    }
}

#[tokio::test]
async fn authenticates_with_creds_file_or_jwt() {
    let operator = Operator::new();
    let (user_jwt, seed) = (operator.user_jwt(0), operator.seed());
    let server = Server::with(&operator.config).await;
    let file = server.write("user.creds", &operator.creds(&user_jwt));
    let foreign = operator.jwt_by(&KeyPair::new_account(), 0);
    let foreign = server.write("foreign.creds", &operator.creds(&foreign));
    let with = |file: &str| ConnectFlags { creds: secret(file), ..server.flags() };
    works("a file", &server, with(&file)).await;
    fails("a foreign file", with(&foreign), FailureKind::Credentials, "rejected the credentials", "expired")
        .await;
    let fields = serde_json::json!({"user_jwt": user_jwt, "user_seed": seed}).to_string();
    let context = Some(server.write("context.json", &fields));
    works("a context", &server, ConnectFlags { context, ..server.flags() }).await;
    let apart = ConnectFlags { jwt: secret(&user_jwt), seed: secret(&seed), ..server.flags() };
    works("flags", &server, apart).await;
    let alone = ConnectFlags { jwt: secret(&user_jwt), ..server.flags() };
    fails("a JWT alone", alone, FailureKind::Credentials, "rejected the credentials", "--seed").await;
}

#[tokio::test]
async fn connect_error_explains_wrong_kind_of_port() {
    let mut server = Server::new();
    let ports = [(); 5].map(|()| free_port());
    let [cluster, gateway, leaf, monitoring, websocket] = ports;
    let config = format!(
        "cluster {{ name: c, listen: \"127.0.0.1:{cluster}\" }}
gateway {{ name: c, listen: \"127.0.0.1:{gateway}\" }}
leafnodes {{ listen: \"127.0.0.1:{leaf}\" }}
http: \"127.0.0.1:{monitoring}\"
websocket {{ listen: \"127.0.0.1:{websocket}\", no_tls: true }}
accounts {{ SYS: {{ users: [{{ user: u, password: p }}] }} }}
system_account: SYS"
    );
    server.start(&config).await;
    for (port, words) in [
        (cluster, "is the cluster port"),
        (gateway, "is the gateway port"),
        (leaf, "is the port for leaf nodes"),
        (monitoring, "responded with HTTP"),
        (websocket, "responded with HTTP"),
    ] {
        let mut flags = server.flags();
        flags.server = secret(&format!("nats://u:p@127.0.0.1:{port}"));
        let reported = format!("nats://127.0.0.1:{port} {words}");
        fails(words, flags, FailureKind::Unreachable, &reported, "the client port").await;
    }
}

#[tokio::test]
async fn unreachable_servers_are_skipped_or_explained() {
    let unreachable = FailureKind::Unreachable;
    let nobody = Server::new();
    let refused = format!("nats://127.0.0.1:{}: connection refused", nobody.port);
    fails("nobody", nobody.flags(), unreachable, &refused, "start the server").await;
    let mut unknown = nobody.flags();
    unknown.server = secret("nats://no-such-host.invalid");
    fails("an unknown host", unknown, unreachable, "no-such-host.invalid", "DNS").await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("an address").port();
    let mut flags = nobody.flags();
    flags.server = secret(&format!("127.0.0.1:{port}"));
    flags.timeout = Some(Duration::from_millis(300));
    fails("a silent one", flags, unreachable, "no response from nats://127.0.0.1:", "--tlsfirst").await;

    let (strict, open) = (Server::with("authorization { token: t }").await, Server::with("").await);
    let list = |ports: &[u16]| {
        let urls: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        ConnectFlags { server: secret(&urls.join(",")), ..nobody.flags() }
    };
    let three = list(&[nobody.port, port, open.port]);
    works("the third", &open, three).await;
    let reported = [nobody.port, strict.port].map(|port| port.to_string());
    fails(
        "the refusal",
        list(&[nobody.port, strict.port]),
        FailureKind::Credentials,
        &reported[1],
        "--creds",
    )
    .await;
    fails(
        "the other one too",
        list(&[strict.port, nobody.port]),
        FailureKind::Credentials,
        &reported[0],
        "--creds",
    )
    .await;
}

#[tokio::test]
async fn retries_until_server_starts() {
    let mut server = Server::new();
    let waiting = config(&server.flags());
    let waiting = tokio::spawn(async move { connect(&waiting, Retry::Forever).await });
    sleep(Duration::from_millis(700)).await;
    assert!(!waiting.is_finished());
    server.start("").await;
    let mut connection = timeout(SOON, waiting).await.expect("in time").expect("no panic").expect("a link");
    assert_eq!(next(&mut connection).await, LinkEvent::Connected);
    server.stop();
    assert_eq!(next(&mut connection).await, LinkEvent::Disconnected);
    sleep(Duration::from_secs(3)).await;
    server.start("").await;
    timeout(Duration::from_millis(1500), receive(&mut connection, LinkEvent::Connected))
        .await
        .expect("found within a second");
}

#[tokio::test]
async fn retries_after_rejected_credentials() {
    let right = "authorization { user: u, password: right }";
    let wrong = "authorization { user: u, password: other }";
    let server = Server::with(wrong).await;
    let flags = ConnectFlags { user: secret("u"), password: secret("right"), ..server.flags() };
    let waiting = config(&flags);
    let waiting = tokio::spawn(async move { connect(&waiting, Retry::Forever).await });
    sleep(Duration::from_millis(700)).await;
    assert!(!waiting.is_finished());
    server.configure(right);
    server.signal("HUP");
    let mut connection = timeout(SOON, waiting).await.expect("in time").expect("no panic").expect("a link");
    assert_eq!(next(&mut connection).await, LinkEvent::Connected);
    server.configure(wrong);
    server.signal("HUP");
    receive(&mut connection, LinkEvent::AuthorizationViolation).await;
    sleep(Duration::from_secs(1)).await;
    server.configure(right);
    server.signal("HUP");
    receive(&mut connection, LinkEvent::Connected).await;
}

#[tokio::test]
async fn reports_denied_subjects_and_frozen_server() {
    let permissions = "permissions: { publish: [\"ok\"], subscribe: [\"_INBOX.>\"] }";
    let server =
        Server::with(&format!("authorization {{ users: [{{ user: u, password: p, {permissions} }}] }}"))
            .await;
    let flags = ConnectFlags { user: secret("u"), password: secret("p"), ..server.flags() };
    let mut connection = once(&flags).await.expect("a link");
    let denied =
        |operation, subject: &str| LinkEvent::PermissionDenied { operation, subject: subject.to_owned() };
    connection.client.publish("$SYS.REQ.SERVER.PING.JSZ", "".into()).await.expect("a publish");
    receive(&mut connection, denied(Operation::Publish, "$SYS.REQ.SERVER.PING.JSZ")).await;
    let _subscription = connection.client.subscribe("$SYS.SERVER.*.SHUTDOWN").await.expect("a subscription");
    receive(&mut connection, denied(Operation::Subscribe, "$SYS.SERVER.*.SHUTDOWN")).await;
    server.signal("STOP");
    receive(&mut connection, LinkEvent::Disconnected).await;
    server.signal("CONT");
    receive(&mut connection, LinkEvent::Connected).await;
}

#[tokio::test]
async fn uses_configured_inbox_prefix_and_connection_name() {
    let server =
        Server::with("accounts { SYS { users: [{ user: s, password: p }] } }\nsystem_account: SYS").await;
    let flags = ConnectFlags {
        inbox_prefix: Some("_MY.inbox".into()),
        connection_name: Some("next door".into()),
        ..server.flags_with("nats", "s:p@")
    };
    let connection = once(&flags).await.expect("a link");
    assert!(connection.client.new_inbox().starts_with("_MY.inbox."));
    let reply =
        connection.client.request("$SYS.REQ.SERVER.PING.CONNZ", "{\"subscriptions\": true}".into()).await;
    let text = String::from_utf8(reply.expect("a reply").payload.to_vec()).expect("UTF-8");
    assert!(text.contains("\"name\":\"next door\"") && text.contains("_MY.inbox."), "{text}");
}

#[tokio::test]
async fn error_text_is_line_wrapped_only_in_terminal() {
    let (binary, url) = (env!("CARGO_BIN_EXE_metawatch"), format!("nats://127.0.0.1:{}", free_port()));
    let arguments = ["view", "--no-context", "--server", url.as_str()];
    let piped = tokio::process::Command::new(binary).args(arguments).output().await.unwrap();
    let piped = String::from_utf8(piped.stderr).unwrap();
    assert!(piped.lines().count() == 2 && piped.lines().all(|line| line.len() > 40), "{piped}");

    let arguments = [&["40", "24", binary][..], &arguments[..]].concat();
    let mut terminal = Helper::start("../live/terminal.py", &arguments, &[]);
    assert_eq!(terminal.send(serde_json::json!(["end", 30])).await, 1);
    let written = terminal.send(serde_json::json!(["screen"])).await;
    let shown = String::from_utf8(STANDARD.decode(written.as_str().unwrap()).unwrap()).unwrap();
    assert!(shown.lines().all(|line| line.len() <= 40), "{shown}");
    assert!(shown.split_whitespace().eq(piped.split_whitespace()), "{shown}");
    terminal.end().await;
}
