//! Tests rotating credentials and certificates while a watcher is running. It rereads the files on every
//! connection attempt, so it needs no restart.

#![allow(clippy::disallowed_methods, reason = "a login expires in real time")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nkeys::KeyPair;
use tokio::time::{sleep, timeout};

use crate::cluster::LONG;
use crate::cluster::process::Process;
use crate::fixtures::operator::Operator;
use crate::fixtures::server::{Certificates, Server};

/// A running watcher of one server.
struct Watcher {
    log: PathBuf,
    process: Process,
    /// The number of reconnects so far.
    returns: usize,
}

impl Watcher {
    /// Starts a watcher and waits until it is connected.
    async fn start(server: &mut Server, flags: &[&str], environment: &[(&str, &str)]) -> Self {
        let log = server.home.path().join("watcher.log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_metawatch"));
        command
            .args(["run", "--no-context", "--state", "none", "--interval", "1s", "--server", &server.url()])
            .args(flags)
            .env_clear()
            .envs(environment.iter().copied());
        let process = Process::spawn(command, &log, &mut server.reaper).unwrap();
        let watcher = Self { log, process, returns: 0 };
        watcher.wait_for("watching", 1).await;
        watcher
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    async fn wait_for(&self, words: &str, count: usize) {
        let reported = async {
            while self.text().matches(words).count() < count {
                sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(timeout(LONG, reported).await.is_ok(), "no {count} × {words}: {}", self.text());
    }

    /// Waits for the next reconnect, and checks that no attempt was rejected since the previous one.
    async fn is_back(&mut self, what: &str) {
        const BACK: &str = "reconnected";
        self.returns += 1;
        self.wait_for(BACK, self.returns).await;
        let text = self.text();
        let since = text.split(BACK).nth(self.returns - 1);
        assert!(
            since.is_some_and(|since| !since.contains("rejected") && !since.contains("refused")),
            "{what}: {text}"
        );
    }
}

/// Restarts the server with this configuration.
async fn renew(server: &mut Server, config: &str) {
    server.stop();
    server.start(config).await;
}

#[tokio::test]
async fn reconnects_with_rotated_token_password_or_nkey() {
    let seeds = [(); 2].map(|()| KeyPair::new_user());
    let token = |secret: &str| format!("authorization {{ token: \"{secret}\" }}");
    let user = |secret: &str| format!("authorization {{ user: u, password: \"{secret}\" }}");
    let nkey = |pair: &KeyPair| format!("authorization {{ users: [{{ nkey: {} }}] }}", pair.public_key());
    let seed = |pair: &KeyPair| pair.seed().unwrap();
    for (flags, secrets, configs) in [
        (
            ["--token", "file://SECRET"].as_slice(),
            ["one", "two"].map(str::to_owned),
            [token("one"), token("two")],
        ),
        (
            &["--user", "u", "--password", "file://SECRET"],
            ["one", "two"].map(str::to_owned),
            [user("one"), user("two")],
        ),
        (&["--nkey", "SECRET"], [seed(&seeds[0]), seed(&seeds[1])], [nkey(&seeds[0]), nkey(&seeds[1])]),
    ] {
        let mut server = Server::with(&configs[0]).await;
        let file = server.write("secret", &format!("{}\n", secrets[0]));
        let flags: Vec<String> = flags.iter().map(|flag| flag.replace("SECRET", &file)).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut watcher = Watcher::start(&mut server, &flags, &[]).await;
        server.write("secret", &format!("{}\n", secrets[1]));
        renew(&mut server, &configs[1]).await;
        watcher.is_back(&format!("{flags:?}")).await;
        watcher.process.kill(&mut server.reaper).unwrap();
    }
}

#[tokio::test]
async fn expired_jwt_replaced_without_restart() {
    let operator = Operator::new();
    let seed = operator.seed();
    for apart in [false, true] {
        let mut server = Server::with(&operator.config).await;
        // Let the JWT expire in 10 s, which is long enough for the watcher to connect first on a busy
        // machine.
        let expires = crate::support::unix_seconds() + 10;
        let text = |expires: u64| {
            let jwt = operator.user_jwt(expires);
            if apart { jwt } else { operator.creds(&jwt) }
        };
        let file = server.write("renewed", &text(expires));
        let pointer = format!("file://{file}");
        let flags = if apart { ["--jwt", &pointer] } else { ["--creds", &file] };
        let environment = [("METAWATCH_SEED", seed.as_str())];
        let environment = if apart { environment.as_slice() } else { &[] };
        let mut watcher = Watcher::start(&mut server, &flags, environment).await;
        server.write("renewed", &text(0));
        watcher.returns += 1;
        watcher.wait_for("reconnected", 1).await;
        let reported = watcher.text();
        assert!(
            reported.contains("the credentials have expired") && !reported.contains("ERROR"),
            "{reported}"
        );
        // Force another reconnect, to check that the expired JWT isn't used again.
        renew(&mut server, &operator.config).await;
        watcher.is_back("a renewed JWT").await;
        let lists = fs::read_to_string(format!("/proc/{}/cmdline", watcher.process.id())).unwrap();
        assert!(lists.contains("run") && !lists.contains(&seed), "{lists}");
        watcher.process.kill(&mut server.reaper).unwrap();
    }
}

#[tokio::test]
async fn reconnects_with_rotated_ca_and_client_certificate() {
    let mut server = Server::new();
    let tls = |certificates: &Certificates| {
        format!("tls {{ {}, ca_file: {:?}, verify: true }}", certificates.server, certificates.ca)
    };
    let certificates = Certificates::new(&server);
    server.start(&tls(&certificates)).await;
    let (cert, key) = certificates.client.clone();
    let flags = ["--tlsca", &certificates.ca, "--tlscert", &cert, "--tlskey", &key];
    let mut watcher = Watcher::start(&mut server, &flags, &[]).await;
    // Overwrite the files with a new CA and new certificates, which a client that cached the old CA would
    // reject.
    let certificates = Certificates::new(&server);
    renew(&mut server, &tls(&certificates)).await;
    watcher.is_back("other certificates").await;
    watcher.process.kill(&mut server.reaper).unwrap();
}
