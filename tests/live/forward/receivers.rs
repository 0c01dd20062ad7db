//! Tests notification payloads and HTTP requests, using mock receivers that enforce the vendors' documented
//! limits.

use serde_json::json;

use super::*;
use crate::fixtures::forward::is_complete;

const KEY: &str = "0123456789abcdef0123456789abcdef";
const NAME: &str = "<!channel> @everyone [x](http://x.invalid) ``` \"}\\ \n&";

fn is_text(value: &Value, most: usize) -> bool {
    value.as_str().is_some_and(|text| (1..=most).contains(&text.chars().count()))
}

fn all(list: &Value, most: usize, is_valid: impl Fn(&Value) -> bool) -> bool {
    list.as_array().is_some_and(|list| (1..=most).contains(&list.len()) && list.iter().all(is_valid))
}

fn slack(body: &Value) -> bool {
    let is_plain = |text: &Value| text["type"] == "plain_text" && is_text(&text["text"], 3_000);
    // Our own link is the only markup.
    let link = regex::Regex::new(r"^<https://[\w./?=#-]+\|[\w ]+>$").unwrap();
    let is_link = |text: &Value| {
        text["type"] == "mrkdwn"
            && is_text(&text["text"], 3_000)
            && link.is_match(text["text"].as_str().unwrap())
    };
    let is_section =
        |block: &Value| block["type"] == "section" && (is_plain(&block["text"]) || is_link(&block["text"]));
    is_text(&body["text"], 4_000) && all(&body["blocks"], 50, is_section)
}

fn pagerduty(body: &Value) -> bool {
    let payload = &body["payload"];
    let triggers = body["event_action"] == "trigger"
        && is_text(&payload["summary"], 1_024)
        && is_text(&payload["source"], 255)
        && ["critical", "error", "warning", "info"].iter().any(|known| payload["severity"] == *known);
    body["routing_key"] == KEY
        && is_text(&body["dedup_key"], 255)
        && body.to_string().len() <= 512_000
        && (triggers || body["event_action"] == "resolve")
}

fn discord(body: &Value) -> bool {
    is_text(&body["content"], 2_000) && is_text(&body["username"], 80)
}

fn teams(body: &Value) -> bool {
    let is_run = |run: &Value| run["type"] == "TextRun" && run["text"].is_string();
    let is_card = |card: &Value| {
        card["contentType"] == "application/vnd.microsoft.card.adaptive"
            && card["content"]["type"] == "AdaptiveCard"
            && all(&card["content"]["body"], usize::MAX, |block| all(&block["inlines"], usize::MAX, is_run))
    };
    body["type"] == "message" && body.to_string().len() <= 28_000 && all(&body["attachments"], 1, is_card)
}

async fn vendor(accepts: fn(&Value) -> bool) -> (Mock, String) {
    let mock = Mock { accepts: Some(accepts), ..Mock::default() };
    let url = format!("http://{}", mock.listen().await);
    (mock, url)
}

/// Runs `metawatch forward --test`, and returns its stderr as the error if it fails.
async fn run_forward_test(flags: &[&str], variables: &[(&str, &str)]) -> Result<(), String> {
    let mut command = Command::new(BINARY);
    command.args(["forward", "--test"]).args(flags).env_clear().envs(variables.iter().copied());
    let output = command.output().await.unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(!printed.contains("s3cr3t") && !printed.contains(KEY), "{printed}");
    if output.status.success() { Ok(()) } else { Err(printed) }
}

#[tokio::test]
async fn vendor_payloads_valid_and_escaped() {
    let cluster = alone(Layout::cluster(1)).await;
    let (slack, pagerduty) = (vendor(slack).await, vendor(pagerduty).await);
    let (discord, teams) = (vendor(discord).await, vendor(teams).await);
    let urgent = vendor(|_| true).await;
    let shipped = |name: &str| format!("{}/examples/deploy/{name}.json.j2", env!("CARGO_MANIFEST_DIR"));
    let (state, templates) = (cluster.dir().join("forward"), ["discord", "teams"].map(shipped));
    let flags = [
        ["--slack", &slack.1, "--state", state.to_str().unwrap()],
        ["--pagerduty", KEY, "--pagerduty-url", &pagerduty.1],
        ["--webhook", &discord.1, "--webhook-template", &templates[0]],
        ["--webhook", &teams.1, "--webhook-template", &templates[1]],
    ]
    .concat();
    // The longest URL that is allowed, which must still fit into Discord's limit.
    let base = format!("{:a<255}", "https://docs.example.org/");
    let flags = [&flags[..], &["--runbook-url", &base]].concat();
    let link = format!("{base}/runbook.md?topic=META_001");
    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("forwarding to pagerduty").await;
    let only_critical =
        Forwarder::start(&cluster, &["--webhook", &urgent.1, "--only-critical", "--state", "none"]);
    only_critical.wait_for_log("forwarding to webhook").await;
    let mut events = [event(1, "firing"), event(2, "firing"), event(3, "firing"), event(4, "resolved")];
    let counts = json!({"unavailable": 5, "no_margin": 936});
    events[0]["severity"] = "warning".into();
    events[1]["impact"] = json!({"streams": counts, "consumers": counts, "complete": true, "age_ms": 1});
    (events[2]["summary"], events[2]["peer"]["name"]) = (NAME.repeat(99).into(), NAME.repeat(99).into());
    events[2]["advice"] = vec![json!({"do": NAME.repeat(99)}); 20].into();
    for (before, event) in events.iter().enumerate() {
        publish(&cluster, &[&forwarder, &only_critical], event).await;
        slack.0.sent(before + 1).await;
        // Wait for each delivery, because PagerDuty gets only the latest of several queued events. It is one
        // request behind Slack, because it doesn't get the initial warning.
        pagerduty.0.sent(before).await;
    }
    for (chat, _) in [&slack, &discord, &teams] {
        let sent: Vec<String> = chat.sent(4).await.iter().map(|(_, body)| body.to_string()).collect();
        assert!(sent.iter().map(|body| body.contains(&link)).eq([true, true, true, false]), "{sent:#?}");
        assert!(sent[0].contains("WARNING: s1") && sent[3].contains("RESOLVED: s1"), "{sent:#?}");
        assert!(
            ["CRITICAL: s1", "936", "start s1 again"].iter().all(|words| sent[1].contains(words)),
            "{}",
            sent[1]
        );
    }
    let mut odd = slack.0.sent(4).await.remove(2).1;
    let own = odd["blocks"].as_array_mut().unwrap().pop().unwrap();
    assert!(own["text"]["text"].as_str().unwrap().starts_with(&format!("<{link}")), "{own}");
    let odd = odd.to_string();
    assert!(odd.contains("&lt;!channel&gt;") && !odd.contains('<'), "{odd}");
    let odd = &discord.0.sent(4).await[2].1;
    assert!(odd["allowed_mentions"] == json!({"parse": []}) && odd.to_string().matches('`').count() == 6);
    let posts = urgent.0.sent(3).await;
    assert!(posts.iter().take(3).map(|(_, post)| &post["seq"]).eq([2, 3, 4]), "{posts:#?}");
    let pages = pagerduty.0.sent(3).await;
    assert!(pages.iter().map(|(_, page)| &page["event_action"]).eq(["trigger", "trigger", "resolve"]));
    assert!(
        pages.iter().all(|(head, page)| head.starts_with("post /v2/enqueue ")
            && page["dedup_key"] == pages[0].1["dedup_key"])
    );
    assert!(pages[0].1["payload"]["custom_details"]["impact"].to_string().contains("936"));
    assert!(pages[0].1["links"][0]["href"].as_str().unwrap().starts_with(&link));
    assert!(!forwarder.stop().await.contains(KEY) && !std::fs::read_to_string(&state).unwrap().contains(KEY));
    assert_eq!(run_forward_test(&flags, &[]).await, Ok(()));
}

#[tokio::test]
async fn errors_do_not_leak_secrets() {
    let (_, url) = vendor(|_| false).await;
    let (hook, header) = (format!("{url}/{SECRET}"), format!("X-Key: {KEY}"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("\n\"{SECRET}{{{{ summary | }}}}\"")).unwrap();
    for (flags, words) in [
        (["--webhook", &hook, "--webhook-header", &header], "HTTP 400. Response: invalid_payload"),
        (["--pagerduty-url", &url, "--pagerduty", KEY], "invalid_payload"),
        (["--pagerduty-url", &url, "--pagerduty", SECRET], "12 characters instead of 32"),
        (["--slack", &url, "--slack", &format!("{url}99/{SECRET}")], "invalid port number (URL 2)"),
        (["--slack", &url, "--slack", &format!("{hook} x")], "is whitespace"),
        (["--webhook", &url, "--webhook-template", file.path().to_str().unwrap()], "line 2: syntax error"),
        (["--slack", &url, "--runbook-url", &format!("https://me:{SECRET}@example.org")], "has credentials"),
        (["--slack", &url, "--webhook-template", "none"], "1 --webhook-template for 0 --webhook"),
    ] {
        let printed = run_forward_test(&flags, &[]).await.unwrap_err();
        assert!(printed.contains(words), "{words}: {printed}");
    }
}

#[tokio::test]
async fn template_is_decoded_like_other_files() {
    let (mock, url) = vendor(|body| body[0] == "é critical").await;
    let (text, file) = ("\u{feff}[\"é {{ status }}\"]", tempfile::NamedTempFile::new().unwrap());
    let flags = ["--webhook", &url, "--webhook-template", file.path().to_str().unwrap()];
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [text.as_bytes(), &utf16] {
        std::fs::write(&file, content).unwrap();
        assert_eq!(run_forward_test(&flags, &[]).await, Ok(()));
    }
    mock.sent(2).await;
    for content in [&b"[\"\xe9\"]"[..], b"[\0]\0"] {
        std::fs::write(&file, content).unwrap();
        let printed = run_forward_test(&flags, &[]).await.unwrap_err();
        assert!(printed.contains("save the file as UTF-8"), "{printed}");
    }
}

#[tokio::test]
async fn custom_header_overrides_default() {
    let (mock, url) = vendor(|_| true).await;
    let names = ["host", "content-type", "user-agent", "idempotency-key"];
    let headers = names.map(|name| format!("--webhook-header={name}: given"));
    let flags: Vec<&str> = headers.iter().map(String::as_str).chain(["--webhook", &url]).collect();
    run_forward_test(&flags, &[]).await.unwrap();
    let (head, _) = mock.sent(1).await.remove(0);
    assert!(
        names.iter().all(|name| head.matches(name).count() == 1) && head.matches(": given").count() == 4,
        "{head}"
    );
}

/// Checks that `--receiver-tlsca` is trusted in addition to the system's CA certificates, and also works if
/// the system has none.
pub(super) async fn check_authorities(hook: &str, ca: &Path) {
    let (ca, other) = (ca.to_str().unwrap(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&other, rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap().cert.pem())
        .unwrap();
    for (system, given) in [(ca, other.path().to_str().unwrap()), ("/dev/null", ca)] {
        let flags = ["--pagerduty", KEY, "--pagerduty-url", hook, "--receiver-tlsca", given];
        assert_eq!(run_forward_test(&flags, &[("SSL_CERT_FILE", system)]).await, Ok(()));
    }
}

/// Checks that the forwarder reaches the receiver at `address` through `HTTPS_PROXY`, unless `NO_PROXY` lists
/// the receiver.
pub(super) async fn check_proxy(address: &str, ca: &Path) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, hook) =
        (format!("http://u:{SECRET}@{}", listener.local_addr().unwrap()), format!("https://{address}/"));
    let flags = ["--webhook", &hook, "--receiver-tlsca", ca.to_str().unwrap()];
    let variables = [("HTTPS_PROXY", proxy.as_str()), ("NO_PROXY", "127.0.0.1")];
    let tunnel = async move {
        let ((mut client, _), mut head) = (listener.accept().await.unwrap(), String::new());
        while !is_complete(&head) {
            head.push(client.read_u8().await.unwrap().into());
        }
        assert!(head.starts_with(&format!("CONNECT {address} ")), "{head}");
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(address).await.unwrap())
            .await
            .ok();
    };
    let both = tokio::join!(run_forward_test(&flags, &variables[..1]), tokio::time::timeout(LONG, tunnel));
    assert_eq!(both, (Ok(()), Ok(())));
    // The proxy has stopped, so delivery now fails unless `NO_PROXY` lists the receiver.
    let printed = run_forward_test(&flags, &variables[..1]).await.unwrap_err();
    assert!(printed.contains("through the proxy"), "{printed}");
    assert_eq!(run_forward_test(&flags, &variables).await, Ok(()));
}

#[tokio::test]
async fn delivery_is_logged_unless_template_renders_nothing() {
    let cluster = alone(Layout::cluster(1)).await;
    let (_receiver, url) = vendor(|_| true).await;
    let template = cluster.dir().join("firing.j2");
    std::fs::write(&template, "{% if state == 'firing' %}[\"{{ summary }}\"]{% endif %}").unwrap();
    let flags = [
        "--webhook",
        &url,
        "--webhook-template",
        template.to_str().unwrap(),
        "--slack",
        &url,
        "--state",
        "none",
    ];
    let forwarder = Forwarder::start(&cluster, &flags);
    forwarder.wait_for_log("forwarding to slack").await;
    publish(&cluster, &[&forwarder], &event(1, "firing")).await;
    forwarder.wait_for_log("delivered a critical alert to webhook").await;
    forwarder.wait_for_log("delivered a critical alert to slack").await;
    publish(&cluster, &[&forwarder], &event(2, "resolved")).await;
    forwarder.wait_for_log("delivered a resolution to slack").await;
    let log = forwarder.stop().await;
    assert!(!log.contains("delivered a resolution to webhook"), "{log}");
}
