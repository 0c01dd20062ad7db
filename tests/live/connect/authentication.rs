//! Runs metawatch and the nats CLI with the same authentication settings, and compares which of them
//! connects.

use std::process::Output;

use serde_json::json;
use tokio::process::Command;

use super::free_port;
use crate::fixtures::operator::Operator;
use crate::fixtures::server::{Certificates, Server};
use crate::support::skipped;

const USER: &str = "authorization { user: u, password: 'pa$WORD' }";
const TLS: &str = "cert_file: DIR/self.pem, key_file: DIR/self.key";

/// The expected result of a connection attempt.
#[derive(Clone, Copy)]
enum Outcome {
    Connects,
    /// Only metawatch connects, and its output contains this text.
    OnlyMetawatch(&'static str),
    /// Neither program connects, and metawatch's output contains this text.
    Fails(&'static str),
}
use Outcome::{Connects, Fails, OnlyMetawatch};

/// Returns server configurations, each with the client settings to try. In the settings, `NAME=value` is an
/// environment variable, `.field=value` is a context field, and everything else is a command-line argument.
fn table(operator: &Operator) -> Vec<(String, Vec<(&'static str, Outcome)>)> {
    let passwords = vec![
        ("--user u --password pa$WORD", Connects),
        ("NATS_USER=u NATS_PASSWORD=pa$WORD NATS_SEED=<seed>", Connects),
        ("-s nats://u:pa%24WORD@127.0.0.1:PORT", Connects),
        (".user=u .password=pa$WORD WORD=other", Connects),
        (".user=u .password=env://KEPT KEPT=pa$WORD", Connects),
        (".user=u .password=$KEPT KEPT=pa$WORD", OnlyMetawatch("use env://VAR")),
        (".user=u .password=data:;base64,cGEkV09SRAo=", Connects),
        (".user=u .password=file://DIR/crlf", Connects),
        (".user=u .password=file://DIR/empty", Fails("empty is empty")),
        (".user=u .password=file://DIR/spaces", Fails("spaces has trailing whitespace")),
        ("--user u --password pa$WORD --token t", Connects),
        (".user=u .password=pa$WORD NATS_TOKEN=t", Connects),
        ("-s nats://u:pa%24WORD@127.0.0.1:PORT --token t", Connects),
        (".user=u .password=pa$WORD NATS_TOKEN=t -s nats://127.0.0.1:PORT", Connects),
        ("-s ws://127.0.0.1:WEB --user u --password pa$WORD --tlsca DIR/self.pem", Fails("TLS")),
        (".user=u .password=pa$WORD NATS_JWT=<jwt>", Connects),
        ("-s ws://127.0.0.1:WEB --user u --password pa$WORD", Connects),
        ("-s ws://127.0.0.1:WEB/nats --user u --password wrong", Fails("rejected the user")),
    ];
    let tokens = vec![
        ("--token t", Connects),
        ("--user t", Connects),
        ("--user u --password p --token t", Connects),
        ("--user u --password p NATS_TOKEN=t", Connects),
        (".user=u .password=p .token=t", Connects),
        (".token=t --user u --password p -s nats://127.0.0.1:PORT", Connects),
    ];
    let jwts = vec![
        ("--creds DIR/creds", Connects),
        (".creds=file://DIR/creds --token t", Connects),
        ("NATS_JWT=<jwt> NATS_SEED=<seed>", Connects),
        ("NATS_JWT=other NATS_CREDS=DIR/creds", Connects),
        ("NATS_JWT=<jwt>", Fails("--seed")),
    ];
    let certificates = vec![
        ("--tlsca DIR/self.pem --tlscert DIR/v1.pem --tlskey DIR/v1.key", Connects),
        (".ca=file://DIR/self.pem .cert=file://DIR/v1.pem .key=file://DIR/v1.key", Connects),
        (".ca=DIR/self.pem .cert=DIR/v1.pem .key=DIR/self.key", Fails("does not match")),
        ("-s wss://127.0.0.1:WEB --tlsca DIR/self.pem", Connects),
        ("-s ws://127.0.0.1:WEB --tlsca DIR/self.pem", Connects),
        ("-s wss://127.0.0.1:WEB SSL_CERT_FILE=DIR/self.pem", Connects),
        ("-s wss://127.0.0.1:WEB", Fails("--tlsca")),
    ];
    let web = "websocket { listen: '127.0.0.1:WEB'";
    vec![
        (format!("{USER}\n{web}, no_tls: true }}"), passwords),
        ("authorization { token: t }".to_owned(), tokens),
        (operator.config.clone(), jwts),
        (
            format!("tls {{ {TLS}, ca_file: DIR/self.pem, verify: true }}\n{web}, tls {{ {TLS} }} }}"),
            certificates,
        ),
        (
            "tls { cert_file: DIR/server.pem, key_file: DIR/server.key, handshake_first: true }".to_owned(),
            vec![("--tlsfirst --tlsca DIR/ca.pem SSL_CERT_FILE=DIR/missing", Connects)],
        ),
    ]
}

/// Creates certificates as tutorials do: a self-signed server certificate, and a client certificate without
/// extensions.
async fn openssl(server: &Server) {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for line in [
        format!(
            "req -x509 {key} -keyout self.key -out self.pem -subj /CN=s -addext subjectAltName=IP:127.0.0.1"
        ),
        format!("req {key} -keyout v1.key -out v1.csr -subj /CN=client"),
        "x509 -req -in v1.csr -CA self.pem -CAkey self.key -set_serial 2 -out v1.pem".to_owned(),
    ] {
        let made = Command::new("openssl").args(line.split(' ')).current_dir(&server.home).output().await;
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "openssl {line}: {made:?}");
    }
}

async fn run(server: &Server, program: &[&str], credentials: &str) -> std::io::Result<Output> {
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).env_clear().env("XDG_CONFIG_HOME", server.home.path());
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    let mut context = json!({ "url": server.url() });
    for word in credentials.split(' ') {
        match word.split_once('=') {
            Some((field, value)) if field.starts_with('.') => context[&field[1..]] = json!(value),
            Some((name, value)) => _ = command.env(name, value),
            None => _ = command.arg(word),
        }
    }
    let context = server.write("login.json", &context.to_string());
    command.args(["--timeout", "30s", "--context", &context]).output().await
}

#[tokio::test]
async fn accepts_same_credentials_as_nats_cli() {
    let (mut server, operator, web) = (Server::new(), Operator::new(), free_port());
    let has_cli = Command::new("nats").arg("--version").output().await.is_ok();
    if !has_cli {
        skipped("there is no nats CLI to compare the logins with");
    }
    openssl(&server).await;
    Certificates::new(&server);
    let creds = operator.creds(&operator.user_jwt(0));
    for (name, text) in [("crlf", "pa$WORD\r\n"), ("empty", ""), ("spaces", "pa$WORD \n"), ("creds", &creds)]
    {
        server.write(name, text);
    }
    let places = [
        (":PORT", format!(":{}", server.port)),
        (":WEB", format!(":{web}")),
        ("DIR/", format!("{}/", server.home.path().display())),
        ("<jwt>", operator.user_jwt(0)),
        ("<seed>", operator.seed()),
    ];
    let filled = |text: &str| places.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
    let mut wrong = Vec::new();
    for (config, cases) in table(&operator) {
        server.start(&filled(&config)).await;
        for (credentials, outcome) in cases {
            let listen = [env!("CARGO_BIN_EXE_metawatch"), "listen", "--for", "100ms"];
            let ours = run(&server, &listen, &filled(credentials)).await.unwrap();
            let printed = String::from_utf8([ours.stdout, ours.stderr].concat()).unwrap();
            let (connects, words) = match outcome {
                Connects => (true, ""),
                OnlyMetawatch(words) => (true, words),
                Fails(words) => (false, words),
            };
            if printed.contains("metawatch.alert.>") != connects
                || !printed.contains(words)
                || printed.contains("pa$")
            {
                wrong.push(format!("metawatch {credentials}: {printed}"));
            }
            if has_cli {
                let theirs = run(&server, &["nats", "pub", "a", "b"], &filled(credentials)).await.unwrap();
                if theirs.status.success() != matches!(outcome, Connects) {
                    wrong.push(format!("nats {credentials}: {theirs:?}"));
                }
            }
        }
        server.stop();
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
