//! End-to-end tests of how `metawatch forward` delivers to its receivers.

use serde_json::{Value, json};

use crate::cluster::Layout;
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::commands::eventually;
use crate::fixtures::forward::{ACCEPTED, Forwarder, Mock, SECRET, event, publish};
use crate::fixtures::{BINARY, alone, three};

/// Follows a real crash through a watcher and a forwarder to a receiver.
#[tokio::test]
async fn server_crash_and_recovery_reach_webhook() {
    let (mut cluster, receiver) = (three().await, Mock::default());
    let (url, hook) = (cluster.url("s1"), format!("http://{}/", receiver.listen().await));
    let watcher = Sidecar::start(&cluster, BINARY.as_ref(), "watcher", &url, &[]).unwrap();
    eventually(async || (watcher.log().contains("3 of 3 peers online"), json!(watcher.log()))).await;
    let flags = ["--server", &url, "--webhook", &hook, "--only-critical", "--state", "none"];
    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("forwarding to webhook").await;

    let follower = cluster.follower("s1").await.unwrap();
    cluster.kill(&follower).unwrap();
    let (_, firing) = receiver.sent(1).await.remove(0);
    assert_eq!(firing["check"], "META_001", "{firing:#}");
    assert_eq!(firing["state"], "firing", "{firing:#}");
    assert_eq!(firing["severity"], "critical", "{firing:#}");
    assert_eq!(firing["peer"]["name"], follower, "{firing:#}");
    assert_eq!(firing["cause"]["kind"], "crashed", "{firing:#}");

    cluster.boot(&follower).unwrap();
    let resolved = eventually(async || {
        let (_, latest) = receiver.sent(1).await.pop().unwrap();
        (latest["state"] == "resolved", latest)
    })
    .await;
    assert_eq!(resolved["reason"], "recovered", "{resolved:#}");
    for (_, notification) in receiver.sent(2).await {
        assert_eq!(notification["incident"], firing["incident"], "{notification:#}");
    }
}

#[tokio::test]
async fn webhook_retries_keep_order_and_headers() {
    let cluster = alone(Layout::cluster(1)).await;
    let failing = Mock::responding(&["500 Oops", "503 Later", ACCEPTED]);
    let elsewhere = Mock::default();
    let redirect = format!("307 Temporary Redirect\r\nLocation: http://{}/", elsewhere.listen().await);
    let redirecting = Mock::responding(&[redirect.leak()]);
    let rejecting = Mock::responding(&["422 No", ACCEPTED]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{SECRET}-of-a-file\n")).unwrap();
    let addresses = [failing.listen().await, redirecting.listen().await, rejecting.listen().await];
    let hooks = addresses.map(|address| format!("http://{address}/hook?key={SECRET}"));
    let from_file = format!("X-File: file://{}", file.path().display());
    let forwarder = Forwarder::start(
        &cluster,
        &[
            "--webhook",
            &hooks[0],
            "--webhook",
            &hooks[1],
            "--webhook",
            &hooks[2],
            "--webhook-header",
            "Authorization: Bearer env://TOKEN",
            "--webhook-header",
            &from_file,
        ],
    );
    forwarder.wait_for_log("forwarding to webhook http").await;
    let events = [event(1, "firing"), event(2, "firing"), event(2, "firing"), event(3, "resolved")];
    for event in &events {
        publish(&cluster, &[&forwarder], event).await;
    }
    // If a receiver accepts a firing event after the resolution has reached the forwarder, the forwarder
    // repeats the resolution under a new ID. That depends on timing, so ignore the repeat.
    let without_repeated_resolution = |mut sent: Vec<(String, Value)>| {
        sent.pop_if(|(_, last)| last["state"] == "resolved" && last["id"] != events[3]["id"]);
        sent
    };
    let sent = without_repeated_resolution(failing.sent(5).await);
    let keys: Vec<u64> = sent.iter().map(|(_, body)| body["seq"].as_u64().unwrap()).collect();
    assert_eq!(keys, [1, 1, 1, 2, 3], "tried until it is taken, and a repetition is not news");
    for (head, body) in &sent {
        assert!(head.starts_with(&format!("post /hook?key={SECRET} http/1.1")), "{head}");
        assert!(head.contains(&format!("authorization: bearer {SECRET}\r\n")), "{head}");
        assert!(head.contains(&format!("x-file: {SECRET}-of-a-file")), "{head}");
        let key = body["id"].as_str().unwrap().to_lowercase();
        assert!(head.contains(&format!("idempotency-key: {key}")), "{head}");
        assert!(events.contains(body), "the event as it is: {body:#}");
    }
    forwarder.wait_for_log("redirects are not followed").await;
    forwarder.wait_for_log("HTTP 422").await;
    forwarder.wait_for_log("is accepting alerts again").await;
    redirecting.sent(1).await;
    assert_eq!(elsewhere.sent(0).await.len(), 0);
    let refused = without_repeated_resolution(rejecting.sent(4).await);
    let seqs: Vec<u64> = refused.iter().map(|(_, body)| body["seq"].as_u64().unwrap()).collect();
    assert_eq!(seqs, [1, 1, 2, 3], "what is refused is tried once more, and then what follows it");
    assert!(!forwarder.log().contains(SECRET), "{}", forwarder.log());
}

/// Runs `forward` with `METAWATCH_PING_URL` set to `url`. Returns the exit code and the output.
async fn with_ping_url(url: &str, flags: &[&str]) -> (i32, String) {
    let mut command = tokio::process::Command::new(BINARY);
    command.arg("forward").args(flags).env_clear().env("METAWATCH_PING_URL", url);
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!text.contains(SECRET), "{text}");
    (output.status.code().unwrap(), text)
}

#[tokio::test]
async fn test_flag_requests_ping_url_without_printing_it() {
    let (receiver, elsewhere) = (Mock::default(), Mock::default());
    let hook = format!("http://{}", receiver.listen().await);
    let flags = ["-v", "--test", "--webhook", &hook];
    for (url, words) in [
        (format!("127.0.0.1/{SECRET}"), "--ping-url is not a valid URL"),
        (format!("http://user:{SECRET}@127.0.0.1:1/"), "--ping-url has credentials in its URL"),
        ("env://MISSING".to_owned(), "MISSING"),
    ] {
        let (code, text) = with_ping_url(&url, &flags).await;
        assert!(code != 0 && text.contains(words), "{text}");
    }
    assert!(receiver.sent(0).await.is_empty(), "an invalid URL must fail before anyone is paged");
    let redirect = format!("302 Found\r\nLocation: http://{}/", elsewhere.listen().await);
    for (response, expected, words) in [
        ("202 Accepted", 0, "accepted the ping"),
        ("404 Not Found", 1, "did not accept the ping: HTTP 404"),
        (redirect.leak(), 1, "redirects are not followed"),
    ] {
        let (service, file) = (Mock::responding(&[response]), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, format!("http://{}/{SECRET}?apiKey={SECRET}\n", service.listen().await))
            .unwrap();
        let (code, text) = with_ping_url(&format!("file://{}", file.path().display()), &flags).await;
        assert!(code == expected && text.contains(words), "{text}");
        let requests = service.requests.lock().unwrap();
        assert!(requests.len() == 1 && requests[0].starts_with(&format!("GET /{SECRET}?apiKey={SECRET} ")));
    }
    assert!(elsewhere.requests.lock().unwrap().is_empty());
    assert_eq!(with_ping_url("", &flags).await.0, 0, "an empty variable turns the pings off");
    let (_, help) = with_ping_url(&format!("http://127.0.0.1:1/{SECRET}"), &["--help"]).await;
    assert!(help.contains("METAWATCH_PING_URL"), "{help}");
}
