//! The HTTP server, with both normal and misbehaving clients.

#![allow(clippy::disallowed_methods, reason = "how long a client is borne is real time")]

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::failure::FailureKind;
use crate::core::metrics::Samples;
use crate::core::status::{TestWatcher, group, healthy};
use crate::present::status::Limits;
use crate::present::status::vitals::Vitals;
use crate::present::status_document::StatusDocument;
use crate::shell::http::{HttpOptions, HttpServer};
use crate::simulation::model::World;
use crate::support::raw_http::{read_to_end, send_raw};

const LONG: Duration = Duration::from_secs(60);

fn serve(hosts: &[&str]) -> HttpServer {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
    HttpServer::start(HttpOptions { listen, hosts }).unwrap()
}

fn test_watcher(epochs: usize) -> TestWatcher {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&healthy(), epochs);
    test_watcher
}

async fn get(address: SocketAddr, line: &str, more: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{more}\r\n");
    send_raw(address, request.as_bytes()).await
}

#[track_caller]
fn assert_response(response: &str, status: u16, parts: &[&str]) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
    for part in parts {
        assert!(response.contains(part), "no {part:?} in {response}");
    }
}

#[tokio::test]
async fn status_page_is_served_with_security_headers() {
    let server = serve(&["page.example.org"]);
    let address = server.address;
    let before = get(address, "GET /status.json", "").await;
    assert_response(&before, 200, &["content-type: application/json\r\n", "\r\n\r\nnull"]);
    assert_response(&get(address, "GET /", "").await, 200, &["waiting for the first poll"]);
    server.serve(StatusDocument { status: Some(test_watcher(3).status()), ..StatusDocument::default() });
    let document = get(address, "GET /status.json", "").await;
    assert_response(&document, 200, &[r#""status":"OK""#, r#""role":"active""#]);
    let page = get(address, "GET /", "").await;
    let policy = "content-security-policy: default-src 'none'; script-src 'sha256-";
    let safe =
        [policy, "x-content-type-options: nosniff", "cache-control: no-store", "frame-ancestors 'none'"];
    assert_response(&page, 200, &safe);
    assert_response(&page, 200, &["<!doctype html>", "all 2 meta groups are healthy"]);
    assert!(!page.contains("unsafe-inline") && !page.to_lowercase().contains("access-control-allow"));
    assert_response(&get(address, "GET /?reload=1", "").await, 200, &["<!doctype html>"]);
    let head = get(address, "HEAD /", "").await;
    assert_response(&head, 200, &["content-length: "]);
    assert!(head.ends_with("\r\n\r\n"), "no body: {head}");
    assert_response(&get(address, "HEAD /events", "").await, 200, &["text/event-stream"]);
    assert_response(&get(address, "GET /nothing", "").await, 404, &["/status.json", "nosniff"]);
    assert_response(&get(address, "GET /../../etc/passwd", "").await, 404, &[]);
    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "BREW"] {
        let response = get(address, &format!("{method} /"), "Content-Length: 0\r\n").await;
        assert_response(&response, 405, &["allow: GET, HEAD", "nosniff"]);
    }
    assert_eq!(
        get(address, "GET /status.json", "").await.lines().last(),
        document.lines().last(),
        "nothing changed"
    );
}

#[tokio::test]
async fn runbook_is_served_before_the_first_poll() {
    let server = serve(&[]);
    for (path, status, words) in [
        ("/runbook.md?topic=META_001.crashed", 200, "<h2>Cause: crashed, "),
        ("/runbook.md?utm_source=chat&topic=META%5F006", 200, "<h1>META_006: "),
        ("/procedures.md?topic=scale-down", 200, "<h1>scale-down: "),
        // The status page's script doesn't know which file has a topic.
        ("/runbook.md?topic=rejoin", 200, "<h1>rejoin: "),
        ("/runbook.md", 200, "?topic=verify#"),
        ("/runbook.md?topic=%3Cb%3Emarker%ff", 404, "?topic=META_001#"),
    ] {
        let response = get(server.address, &format!("GET {path}"), "").await;
        assert_response(&response, status, &["content-type: text/html", "content-security-policy", words]);
        assert!(!response.contains("marker"), "{response}");
    }
}

#[tokio::test]
async fn metrics_format_follows_request_headers() {
    let server = serve(&[]);
    let address = server.address;
    let before = get(address, "GET /metrics", "").await;
    assert_response(
        &before,
        200,
        &["content-type: text/plain; version=0.0.4; charset=utf-8\r\n", "metawatch_build_info{"],
    );
    assert_response(&before, 200, &["\nmetawatch_ready 0\n", "nosniff"]);
    server.serve(StatusDocument { numbers: Some(test_watcher(3).numbers()), ..StatusDocument::default() });
    let accept =
        "Accept: application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1\r\n";
    let open = get(address, "GET /metrics", accept).await;
    assert_response(
        &open,
        200,
        &["content-type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n"],
    );
    assert!(open.ends_with("\n# EOF\n"), "{open}");
    let plain = get(address, "GET /metrics?name=ignored", "Accept: text/plain\r\n").await;
    assert!(!plain.contains("# EOF"), "{plain}");
    let [open, plain] = [open, plain].map(|response| {
        let (_, page) = response.split_once("\r\n\r\n").unwrap();
        Samples::read(page)
    });
    assert_eq!((open.series(), open.len() > 100), (plain.series(), true));
    let head = get(address, "HEAD /metrics", "").await;
    assert_response(&head, 200, &["content-length: "]);
    assert!(head.ends_with("\r\n\r\n"), "no body: {head}");
    let long = format!("Accept: {}\r\n", "application/openmetrics-text;q=0.1,".repeat(400));
    assert_response(&get(address, "GET /metrics", &long).await, 200, &["# EOF"]);
    assert_response(&get(address, "GET /metrics", "Accept: \u{e9};q=\"\r\n").await, 200, &["text/plain"]);
    assert_response(&get(address, "POST /metrics", "").await, 405, &[]);
}

#[tokio::test]
async fn health_probes_reflect_watcher_state() {
    let server = serve(&[]);
    let address = server.address;
    assert_response(&get(address, "GET /healthz", "").await, 200, &["\r\n\r\nok\n"]);
    assert_response(
        &get(address, "GET /readyz", "").await,
        503,
        &["\r\n\r\nno server has been reached yet\n"],
    );
    let interval = Duration::from_secs(1_000);
    let vitals = |complete| Vitals { interval, complete, follows: false, stuck: false };
    server.beat(vitals(None));
    assert_response(&get(address, "GET /readyz", "").await, 503, &["no poll has completed yet"]);
    server.beat(vitals(Some(interval)));
    assert_response(&get(address, "GET /readyz", "").await, 200, &["ok\n"]);
    assert!(get(address, "HEAD /readyz", "").await.ends_with("\r\n\r\n"));
    server.beat(vitals(Some(interval * 4)));
    assert_response(&get(address, "GET /readyz", "").await, 503, &["longer than 3 intervals"]);
    assert_response(&get(address, "GET /metrics", "").await, 200, &["\nmetawatch_ready 0\n"]);
    server.beat(Vitals { follows: true, ..vitals(None) });
    assert_response(&get(address, "GET /readyz", "").await, 200, &[]);
    assert_response(&get(address, "GET /metrics", "").await, 200, &["\nmetawatch_ready 1\n"]);
    assert_response(&get(address, "GET /healthz", "").await, 200, &[]);
    assert_response(&get(address, "DELETE /healthz", "").await, 405, &[]);
}

#[tokio::test]
async fn concurrent_scrapes_are_complete() {
    let server = serve(&[]);
    let address = server.address;
    let names: Vec<String> = (0..150).map(|number| format!("n{number}\"\\")).collect();
    let of_group = |(number, names): (usize, &[String])| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        group(&names, &format!("c{number}"), &format!("d{number:03}"))
    };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher
        .watch(&World { groups: names.chunks(5).enumerate().map(of_group).collect(), ..World::default() }, 2);
    let numbers = test_watcher.numbers();
    server.serve(StatusDocument { numbers: Some(numbers.clone()), ..StatusDocument::default() });
    let scrapers: Vec<_> = (0..20)
        .map(|number| {
            tokio::spawn(async move {
                let accept = if number % 2 == 0 { "" } else { "Accept: application/openmetrics-text\r\n" };
                let mut responses = Vec::new();
                for _ in 0..4 {
                    responses.push(get(address, "GET /metrics", accept).await);
                }
                responses
            })
        })
        .collect();
    while !scrapers.iter().all(tokio::task::JoinHandle::is_finished) {
        server.serve(StatusDocument { numbers: Some(numbers.clone()), ..StatusDocument::default() });
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Parse the responses only after all scrapes have finished. The scrapers run on this thread, so parsing
    // earlier would stall them until the server timed them out.
    for scraper in scrapers {
        for response in scraper.await.unwrap() {
            let (head, page) = response.split_once("\r\n\r\n").unwrap();
            assert!(head.contains(&format!("content-length: {}", page.len())), "{head}");
            assert_eq!(Samples::read(page).all("metawatch_meta_peer_offline", &[]).len(), 150);
        }
    }
}

#[tokio::test]
async fn rejects_unknown_host_header() {
    let server = serve(&["page.example.org"]);
    let of = async |host: &str| {
        send_raw(server.address, format!("GET / HTTP/1.1\r\n{host}Connection: close\r\n\r\n").as_bytes())
            .await
    };
    for host in ["localhost", "127.0.0.1:8222", "[::1]:8222", "page.example.org", "PAGE.example.org:80"] {
        assert_response(&of(&format!("Host: {host}\r\n")).await, 200, &[]);
    }
    for host in ["evil.example", "127.0.0.1.evil.example", "", "localhost@evil.example", "\u{e9}vil"] {
        let response = of(&format!("Host: {host}\r\n")).await;
        assert!(
            response.starts_with("HTTP/1.1 421 ") || response.starts_with("HTTP/1.1 400 "),
            "{host}: {response}"
        );
        assert!(!response.contains("<!doctype"), "{host}: {response}");
    }
    assert_response(&of("").await, 421, &["--listen-host"]);
    let absolute = send_raw(
        server.address,
        b"GET http://evil.example/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    )
    .await;
    assert_response(&absolute, 421, &[]);
    let old = send_raw(server.address, b"GET /status.json HTTP/1.0\r\n\r\n").await;
    assert!(old.contains(" 200 ") && old.ends_with("null"), "a probe of the old kind names no host: {old}");
}

#[tokio::test]
async fn scrapers_and_probes_skip_host_check() {
    let server = serve(&[]);
    for host in
        ["metawatch:7778", "metawatch.monitoring.svc.cluster.local:7778", "10.42.0.7:7778", "[fd00::7]:7778"]
    {
        let of = async |path: &str, more: &str| {
            let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{more}Connection: close\r\n\r\n");
            send_raw(server.address, request.as_bytes()).await
        };
        for agent in ["Prometheus/3.5.0", "kube-probe/1.34"] {
            let agent = format!("User-Agent: {agent}\r\n");
            assert_response(&of("/metrics", &agent).await, 200, &["\nmetawatch_ready "]);
            assert!(!of("/healthz", &agent).await.starts_with("HTTP/1.1 421 "), "{host}");
            assert_response(&of("/readyz", &agent).await, 503, &[]);
        }
        if host.starts_with("metawatch") {
            for browser in
                ["User-Agent: Mozilla/5.0 (X11)\r\n", "Accept-Language: en\r\n", "Accept-Language: \r\n"]
            {
                for path in ["/metrics", "/readyz"] {
                    assert_response(&of(path, browser).await, 421, &[]);
                }
            }
            assert_response(&of("/status.json", "").await, 421, &[]);
            assert_response(&of("/nowhere", "").await, 421, &[]);
        }
    }
}

#[tokio::test]
async fn rejects_oversized_or_malformed_requests() {
    let server = serve(&[]);
    let address = server.address;
    let path = format!("GET /{}", "a".repeat(2_000));
    assert_response(&get(address, &path, "").await, 414, &[]);
    let header = format!("X: {}\r\n", "a".repeat(40_000));
    assert_response(&get(address, "GET /", &header).await, 431, &[]);
    let headers: String = (0..200).map(|number| format!("X-{number}: 1\r\n")).collect();
    assert_response(&get(address, "GET /", &headers).await, 431, &[]);
    let long = send_raw(address, &[b'G'; 200_000]).await;
    assert!(long.is_empty() || long.starts_with("HTTP/1.1 4"), "{long}");
    for bytes in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        b"\0\0\0\0\r\n\r\n",
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
    ] {
        let response = send_raw(address, bytes).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 400"), "{response}");
    }
    // The server does not wait for a request body: it responds and closes the connection.
    let body = get(address, "GET /status.json", "Content-Length: 10000000000\r\n").await;
    assert_response(&body, 200, &["null"]);
    let chunked = get(address, "GET /status.json", "Transfer-Encoding: chunked\r\n").await;
    assert_response(&chunked, 200, &["null"]);
}

#[tokio::test]
async fn unfinished_request_times_out() {
    let server = serve(&[]);
    let began = Instant::now();
    let mut silent = TcpStream::connect(server.address).await.unwrap();
    let mut slow = TcpStream::connect(server.address).await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n").await.unwrap();
    let mut idle = TcpStream::connect(server.address).await.unwrap();
    idle.write_all(b"GET /status.json HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let trickle = async {
        // Sending a byte a second does not keep the connection open.
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if slow.write_all(b"X").await.is_err() {
                break;
            }
        }
        read_to_end(&mut slow).await
    };
    let (_, _, kept) = tokio::join!(read_to_end(&mut silent), trickle, read_to_end(&mut idle));
    assert!(kept.ends_with("null"), "{kept}");
    assert!(began.elapsed() < Duration::from_secs(45), "{:?}", began.elapsed());
}

#[tokio::test]
async fn connection_flood_is_limited() {
    if has_passed_in_another_process("shell::tests::http::connection_flood_is_limited") {
        return;
    }
    let server = serve(&[]);
    server.serve(StatusDocument { status: Some(test_watcher(2).status()), ..StatusDocument::default() });
    let before = resident();
    let mut open = VecDeque::<TcpStream>::new();
    for _ in 0..1_000 {
        // Both ends count against the usual limit of 1,024 open files. The server has closed the oldest by now.
        if open.len() == 600 {
            assert_eq!(read_to_end(&mut open.pop_front().unwrap()).await, "");
        }
        // Connect sequentially, because this many connections would overflow the listen backlog.
        if let Ok(Ok(stream)) = timeout(Duration::from_secs(2), TcpStream::connect(server.address)).await {
            open.push_back(stream);
        }
    }
    assert!(open.len() > 400, "{}", open.len());
    let mut accepted = 0;
    let mut rejected = 0;
    for stream in &mut open {
        stream.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.ok();
    }
    for stream in &mut open {
        let mut part = [0; 12];
        match timeout(Duration::from_secs(5), stream.read_exact(&mut part)).await {
            Ok(Ok(_)) if &part == b"HTTP/1.1 200" => accepted += 1,
            Ok(Ok(_)) if &part == b"HTTP/1.1 503" => rejected += 1,
            Ok(Ok(_)) => panic!("{}", String::from_utf8_lossy(&part)),
            // The server closed the connection without a response.
            Ok(Err(_)) => rejected += 1,
            Err(_) => panic!("no answer and no end"),
        }
    }
    let grown = resident().saturating_sub(before);
    assert_eq!(accepted, 128, "so many pages are live at once");
    assert!(rejected > 200, "{rejected}");
    assert!(grown < 32 << 10, "{} connections cost {grown} kB", open.len());
    drop(open);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_response(&get(server.address, "GET /", "").await, 200, &["<!doctype html>"]);
}

#[tokio::test]
async fn slow_clients_do_not_block_probes() {
    if has_passed_in_another_process("shell::tests::http::slow_clients_do_not_block_probes") {
        return;
    }
    let server = serve(&[]);
    server.serve(StatusDocument { status: Some(test_watcher(2).status()), ..StatusDocument::default() });
    let mut slow = Vec::new();
    for _ in 0..600 {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: ").await.unwrap();
        slow.push(stream);
        if slow.len() % 100 == 0 {
            let probe = timeout(Duration::from_secs(3), get(server.address, "GET /healthz", "")).await;
            assert_response(&probe.expect("an answer, as a kubelet waits for it"), 200, &["ok"]);
        }
    }
}

/// Reruns a test in a child process, so that it shares neither its memory nor its limit of open files with other
/// tests. Returns `false` in the child.
fn has_passed_in_another_process(test: &str) -> bool {
    const IS_ALONE: &str = "METAWATCH_TEST_IS_ALONE";
    if std::env::var_os(IS_ALONE).is_some() {
        return false;
    }
    let mut alone = Command::new(std::env::current_exe().unwrap());
    let output = alone.args([test, "--color=never"]).env(IS_ALONE, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
    true
}

/// Returns the resident memory of this process in kB, which covers both the HTTP server and the test's
/// clients.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").trim().parse().ok()).unwrap_or(0)
}

#[tokio::test]
async fn event_stream_sends_status_after_every_poll() {
    let server = serve(&[]);
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut received = String::new();
    let mut part = [0; 65_536];
    let mut test_watcher = test_watcher(1);
    for number in 0..5 {
        // Before the first epoch, the server sends `null` as the status.
        let mut words = "event: status\ndata: null".to_owned();
        if number > 0 {
            server.serve(StatusDocument { status: Some(test_watcher.status()), ..StatusDocument::default() });
            test_watcher.watch(&healthy(), 1);
            words = format!(r#""epoch":{{"number":{number},"#);
        }
        let reading = async {
            while !received.contains(&words) {
                let count = stream.read(&mut part).await.unwrap();
                received.push_str(&String::from_utf8_lossy(&part[..count]));
            }
        };
        timeout(LONG, reading).await.expect("the epoch");
    }
    drop(server);
    read_to_end(&mut stream).await;
}

#[tokio::test]
async fn stalled_event_stream_is_dropped() {
    let server = serve(&[]);
    let names: Vec<String> = (0..90).map(|number| format!("{number}-{}", "n".repeat(100))).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&World { groups: vec![group(&names, "c1", "")], ..World::default() }, 2);
    let status = test_watcher.status();
    let mut stuck = TcpStream::connect(server.address).await.unwrap();
    stuck.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let began = Instant::now();
    // The client never reads, so its socket buffers fill up and the server's writes block.
    let mut published = 0;
    while began.elapsed() < Duration::from_secs(18) {
        server.serve(StatusDocument { status: Some(status.clone()), ..StatusDocument::default() });
        published += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(published > 300, "publishing waits for nobody: {published}");
    assert_response(&get(server.address, "GET /status.json", "").await, 200, &[r#""status":"OK""#]);
    // The buffered data arrives, and then the connection must be closed.
    read_to_end(&mut stuck).await;
}

#[tokio::test]
async fn port_in_use_fails_with_hint() {
    let server = serve(&[]);
    let port = server.address.port();
    let failure = HttpServer::start(HttpOptions { listen: server.address, hosts: Vec::new() }).unwrap_err();
    assert_eq!(failure.kind(), FailureKind::Io);
    assert!(failure.to_string().contains(&format!("cannot listen on 127.0.0.1:{port}")), "{failure}");
    assert!(failure.hint().contains("another port"), "{}", failure.hint());
}
