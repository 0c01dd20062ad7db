//! Tests connecting to real servers: authentication methods, reconnects and error messages.

mod failover;
mod tls;

use std::net::TcpListener;
use std::time::Duration;

use nkeys::KeyPair;
use tokio::time::{sleep, timeout};

use super::cluster::process::free_port;
use super::in_time;
use super::operator::Operator;
use super::server::{SOON, Server};
use crate::base::failure::{Failure, FailureKind};
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env, Secret};
use crate::shell::nats::connect::{Link, LinkEvent, Operation, Retry, connect};

/// Returns the connection flags for this server.
fn flags_of(server: &Server) -> ConnectFlags {
    flags_with(server, "nats", "")
}

fn flags_with(server: &Server, scheme: &str, credentials: &str) -> ConnectFlags {
    let url = format!("{scheme}://{credentials}127.0.0.1:{}", server.port);
    ConnectFlags { server: secret(&url), timeout: Some(Duration::from_secs(8)), ..ConnectFlags::default() }
}

fn config(flags: &ConnectFlags) -> ConnectConfig {
    ConnectConfig::resolve(flags, &Env::default()).expect("a configuration")
}

async fn once(flags: &ConnectFlags) -> Result<Link, Failure> {
    timeout(SOON, connect(&config(flags), Retry::Once)).await.expect("an end")
}

/// Checks that connecting with these flags succeeds.
async fn works(what: &str, server: &Server, flags: ConnectFlags) {
    match once(&flags).await {
        Ok(connection) => connection.client.flush().await.expect("an answer"),
        Err(failure) => panic!("{what}: {failure}\n{}", server.log()),
    }
}

/// Checks that connecting fails with an error of `kind`, whose message contains `words` and whose hint
/// contains `hint`. The error must not reveal `hunter2`, which the tests use as a wrong password or token.
async fn fails(what: &str, flags: ConnectFlags, kind: FailureKind, words: &str, hint: &str) {
    let failure = once(&flags).await.map(drop).expect_err(what);
    assert_eq!(failure.kind(), kind, "{what}: {failure}");
    assert!(failure.to_string().contains(words), "{what}: {failure}");
    assert!(failure.hint().contains(hint), "{what}: {}", failure.hint());
    assert!(!format!("{failure:?}").contains("hunter2"), "{what}: {failure:?}");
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
#[ignore = "slow: tests/run runs it"]
async fn authenticates_with_password_or_token() {
    let server = Server::with("authorization { user: u, password: \"p@ss\" }").await;
    let user = |name: &str, password: &str| ConnectFlags {
        user: secret(name),
        password: secret(password),
        ..flags_of(&server)
    };
    works("a user", &server, user("u", "p@ss")).await;
    works("a user in the address", &server, flags_with(&server, "nats", "u:p%40ss@")).await;
    let refused = FailureKind::Credentials;
    fails(
        "a wrong password",
        user("u", "hunter2"),
        refused,
        "rejected the user name or password (Authorization Violation)",
        "--password",
    )
    .await;
    fails("no login", flags_of(&server), refused, "a connection without credentials", "--creds").await;
    let token = ConnectFlags { token: secret("hunter2"), ..flags_of(&server) };
    fails("a token", token, refused, "rejected the token", "--password").await;

    let server = Server::with("authorization { token: \"t0ken\" }").await;
    works("a token", &server, ConnectFlags { token: secret("t0ken"), ..flags_of(&server) }).await;
    works("a user alone", &server, ConnectFlags { user: secret("t0ken"), ..flags_of(&server) }).await;
    works("a token in the address", &server, flags_with(&server, "nats", "t0ken@")).await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn nkey_file_reread_on_reconnect() {
    let (mine, other) = (KeyPair::new_user(), KeyPair::new_user());
    let server =
        Server::with(&format!("authorization {{ users: [{{ nkey: {} }}] }}", mine.public_key())).await;
    let (seed, wrong) = (mine.seed().expect("a seed"), other.seed().expect("a seed"));
    let file = server.write("seed.nk", &format!("{seed}\n"));
    let nkey = |nkey: &str| ConnectFlags { nkey: secret(nkey), ..flags_of(&server) };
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

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn authenticates_with_creds_file_or_jwt() {
    let operator = Operator::new();
    let (user_jwt, seed) = (operator.user_jwt(0), operator.seed());
    let server = Server::with(&operator.config).await;
    let file = server.write("user.creds", &operator.creds(&user_jwt));
    let foreign = operator.jwt_by(&KeyPair::new_account(), 0);
    let foreign = server.write("foreign.creds", &operator.creds(&foreign));
    let with = |file: &str| ConnectFlags { creds: secret(file), ..flags_of(&server) };
    works("a file", &server, with(&file)).await;
    fails("a foreign file", with(&foreign), FailureKind::Credentials, "rejected the credentials", "expired")
        .await;
    let fields = serde_json::json!({"user_jwt": user_jwt, "user_seed": seed}).to_string();
    let context = Some(server.write("context.json", &fields));
    works("a context", &server, ConnectFlags { context, ..flags_of(&server) }).await;
    let apart = ConnectFlags { jwt: secret(&user_jwt), seed: secret(&seed), ..flags_of(&server) };
    works("flags", &server, apart).await;
    let alone = ConnectFlags { jwt: secret(&user_jwt), ..flags_of(&server) };
    fails("a JWT alone", alone, FailureKind::Credentials, "rejected the credentials", "--seed").await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn connect_error_explains_wrong_kind_of_port() {
    let mut server = Server::new();
    let ports = [(); 5].map(|()| free_port().unwrap());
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
        let mut flags = flags_of(&server);
        flags.server = secret(&format!("nats://u:p@127.0.0.1:{port}"));
        let reported = format!("nats://127.0.0.1:{port} {words}");
        fails(words, flags, FailureKind::Unreachable, &reported, "the client port").await;
    }
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn unreachable_servers_are_skipped_or_explained() {
    let unreachable = FailureKind::Unreachable;
    let nobody = Server::new();
    let refused = format!("nats://127.0.0.1:{}: connection refused", nobody.port);
    fails("nobody", flags_of(&nobody), unreachable, &refused, "start the server").await;
    let mut unknown = flags_of(&nobody);
    unknown.server = secret("nats://no-such-host.invalid");
    fails("an unknown host", unknown, unreachable, "no-such-host.invalid", "DNS").await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("an address").port();
    let mut flags = flags_of(&nobody);
    flags.server = secret(&format!("127.0.0.1:{port}"));
    flags.timeout = Some(Duration::from_millis(300));
    fails("a silent one", flags, unreachable, "no response from nats://127.0.0.1:", "--tlsfirst").await;

    let (strict, open) = (Server::with("authorization { token: t }").await, Server::with("").await);
    let list = |ports: &[u16]| {
        let urls: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        ConnectFlags { server: secret(&urls.join(",")), ..flags_of(&nobody) }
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
#[ignore = "slow: tests/run runs it"]
async fn retries_until_server_starts() {
    let mut server = Server::new();
    let waiting = config(&flags_of(&server));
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
#[ignore = "slow: tests/run runs it"]
async fn retries_after_rejected_credentials() {
    let right = "authorization { user: u, password: right }";
    let wrong = "authorization { user: u, password: other }";
    let server = Server::with(wrong).await;
    let flags = ConnectFlags { user: secret("u"), password: secret("right"), ..flags_of(&server) };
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
#[ignore = "slow: tests/run runs it"]
async fn reports_denied_subjects_and_frozen_server() {
    let permissions = "permissions: { publish: [\"ok\"], subscribe: [\"_INBOX.>\"] }";
    let server =
        Server::with(&format!("authorization {{ users: [{{ user: u, password: p, {permissions} }}] }}"))
            .await;
    let flags = ConnectFlags { user: secret("u"), password: secret("p"), ..flags_of(&server) };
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
#[ignore = "slow: tests/run runs it"]
async fn uses_configured_inbox_prefix_and_connection_name() {
    let server =
        Server::with("accounts { SYS { users: [{ user: s, password: p }] } }\nsystem_account: SYS").await;
    let flags = ConnectFlags {
        inbox_prefix: Some("_MY.inbox".into()),
        connection_name: Some("next door".into()),
        ..flags_with(&server, "nats", "s:p@")
    };
    let connection = once(&flags).await.expect("a link");
    assert!(connection.client.new_inbox().starts_with("_MY.inbox."));
    let reply =
        connection.client.request("$SYS.REQ.SERVER.PING.CONNZ", "{\"subscriptions\": true}".into()).await;
    let text = String::from_utf8(reply.expect("a reply").payload.to_vec()).expect("UTF-8");
    assert!(text.contains("\"name\":\"next door\"") && text.contains("_MY.inbox."), "{text}");
}
