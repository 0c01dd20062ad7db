//! How the status page follows a watcher, and what its updates must not disturb.

use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;
use crate::base::rejection::Rejection;
use crate::core::status::{crash, healthy};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::status::{RecentEvents, StatusContext, SystemStatus};
use crate::support::pipeline;

fn start_server() -> HttpServer {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    HttpServer::start(HttpOptions { listen, hosts: vec!["status.test".to_owned()] }).unwrap()
}

async fn tell(browser: &mut Browser, expression: &str) -> Value {
    browser.helper.send(json!(["tell", expression])).await
}

/// Serves the next poll, and waits until the status page shows it.
async fn update(browser: &mut Browser, server: &HttpServer, watcher: &mut TestWatcher, world: &World) {
    watcher.watch(world, 1);
    server.serve(document_of(watcher));
    let timestamp = watcher.status().timestamp;
    browser.wait(&format!("document.querySelector('header time')?.dateTime === '{timestamp}'")).await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn selection_focus_and_click_survive_updates_and_copy_works_over_http() {
    let Some(mut browser) = Browser::start() else { return };
    let (server, mut world, mut watcher) = (start_server(), healthy(), TestWatcher::new(Limits::PAGE));
    watcher.watch(&world, 3);
    crash(&mut world, "s3");
    watcher.watch(&world, 12);
    browser.helper.send(json!(["size", 390, 844])).await;
    browser.helper.send(json!(["open", format!("http://status.test:{}/", server.address.port())])).await;
    update(&mut browser, &server, &mut watcher, &world).await;
    assert_eq!(tell(&mut browser, "isSecureContext").await, false);

    let select = "window.link = document.querySelector('.incident a'); link.focus(); \
                  window.evidence = document.querySelector('.incident details'); evidence.open = true; \
                  getSelection().selectAllChildren(document.querySelector('h1')); String(getSelection())";
    let selected = tell(&mut browser, select).await;
    update(&mut browser, &server, &mut watcher, &world).await;
    let kept =
        "[String(getSelection()), document.activeElement === link, evidence.isConnected && evidence.open]";
    assert_eq!(tell(&mut browser, kept).await, json!([selected, true, true]));

    let find = "const button = document.querySelector('.command button'); button.scrollIntoView(); \
                const { x, y } = button.getBoundingClientRect(); [x + 9, y + 9, button.previousSibling.textContent]";
    let found = tell(&mut browser, find).await;
    for kind in ["mousePressed", "mouseReleased"] {
        let mouse = json!({"type": kind, "x": found[0], "y": found[1], "button": "left", "clickCount": 1});
        browser.helper.send(json!(["call", "Input.dispatchMouseEvent", mouse])).await;
        update(&mut browser, &server, &mut watcher, &world).await;
    }
    tell(&mut browser, "document.body.appendChild(document.createElement('textarea')).focus()").await;
    let paste = json!({"type": "keyDown", "commands": ["paste"]});
    browser.helper.send(json!(["call", "Input.dispatchKeyEvent", paste])).await;
    assert_eq!(tell(&mut browser, "document.querySelector('textarea').value").await, found[2]);
    // Chromium logs that it ignores this header over plain HTTP.
    let errors = browser.helper.send(json!(["violations"])).await;
    let is_expected = |error: &Value| error.to_string().contains("Cross-Origin-Opener-Policy");
    assert!(errors.as_array().unwrap().iter().all(is_expected), "{errors}");
    browser.helper.end().await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn seventh_tab_loads_and_follows_the_watcher() {
    let Some(mut browser) = Browser::start() else { return };
    let (server, world, mut watcher) = (start_server(), healthy(), TestWatcher::new(Limits::PAGE));
    watcher.watch(&world, 3);
    server.serve(document_of(&watcher));
    let url = format!("http://{}/", server.address);
    for _ in 0..6 {
        browser.helper.send(json!(["call", "Target.createTarget", {"url": url, "background": true}])).await;
    }
    let loading = async {
        let list = json!(["call", "Target.getTargets", {}]);
        while browser.helper.send(list.clone()).await.to_string().matches(" · metawatch").count() < 6 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), loading).await.expect("six tabs");
    browser.helper.send(json!(["open", url])).await;
    update(&mut browser, &server, &mut watcher, &world).await;
    // A watcher without a status must still be able to say that its credentials are rejected.
    let rejection = Rejection::ALL[0];
    server.serve(StatusDocument { rejection: Some(rejection), ..StatusDocument::default() });
    let headline = json!(rejection.headline("metawatch"));
    browser.wait(&format!("document.querySelector('h1').textContent === {headline}")).await;
    assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
    browser.helper.end().await;
}

/// Forwards connections to `target`. A message on the returned channel silences the open ones without closing them.
async fn start_proxy(target: SocketAddr) -> (SocketAddr, watch::Sender<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, silence) = (listener.local_addr().unwrap(), watch::Sender::new(()));
    let sender = silence.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut silenced = sender.subscribe();
            tokio::spawn(async move {
                let Ok(mut server) = TcpStream::connect(target).await else { return };
                tokio::select! {
                    biased;
                    _ = silenced.changed() => std::future::pending().await,
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                }
            });
        }
    });
    (address, silence)
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn recovers_from_a_silent_connection() {
    let Some(mut browser) = Browser::start() else { return };
    let (server, world, mut watcher) = (start_server(), healthy(), TestWatcher::new(Limits::PAGE));
    let (proxy, silence) = start_proxy(server.address).await;
    browser.helper.send(json!(["open", format!("http://{proxy}/")])).await;
    for _ in 0..2 {
        update(&mut browser, &server, &mut watcher, &world).await;
    }
    silence.send_replace(());
    update(&mut browser, &server, &mut watcher, &world).await;
    browser.wait("!document.title.startsWith('STALE')").await;
    browser.helper.end().await;
}

/// Returns the status after s3 has come back without the messages of its streams, and s2 has then stopped
/// with as many others.
fn status_after_loss(streams: &[&str]) -> SystemStatus {
    let assets: Vec<_> = streams.iter().map(|name| (*name, &[3][..])).collect();
    let (mut cluster, mut pipeline) = (FakeCluster::new(3, &assets), pipeline(Duration::from_secs(1)));
    streams.iter().for_each(|name| cluster.change_all(name, "/config/storage", "file"));
    cluster.assets.extend(streams.iter().map(|name| (format!("OTHER_{name}"), vec![2])));
    let mut recent = RecentEvents::default();
    let steps = (0..50).map(|second| {
        cluster.dead =
            [(3, 10..20), (2, 40..50)].iter().filter(|it| it.1.contains(&second)).map(|it| it.0).collect();
        if second == 20 {
            cluster.restarts.push(3);
            streams.iter().for_each(|name| cluster.store(3, name, [0, 0, 0]));
        }
        let gathered = cluster.epoch(|number, now, timeout| pipeline.plan(number, now, timeout));
        let (step, now) = (pipeline.step(&gathered), cluster.now);
        step.events.iter().for_each(|it| recent.take(&it.event));
        if let Some(refresh) = pipeline.keeper().due(&step.view, now) {
            let snapshot = cluster.snapshot(refresh.begin(now), &refresh.targets);
            pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), now);
        }
        step
    });
    let step = steps.reduce(|_, last| last).unwrap();
    let (alerts, assets) = (pipeline.alert_table(), AssetOverview::of(&step));
    let context = StatusContext {
        alerts,
        recent: &recent,
        totals: &Default::default(),
        monitor: &pipeline.settings().monitor,
        since: step.view.epoch.closed,
        system: None,
        login: "",
        limits: Limits::PAGE,
    };
    let status = SystemStatus::of(&Assessment::new(&step, alerts).with_assets(&assets), None, &context);
    SystemStatus { assets: Some(assets), ..status }
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn loss_lists_every_stream_and_stays_readable_when_stale() {
    let Some(mut browser) = Browser::start() else { return };
    let (server, streams) = (start_server(), ["A", "B", "C", "D", "E", "F", "G", "H"]);
    let mut status = status_after_loss(&streams);
    server.serve(StatusDocument { status: Some(status.clone()), ..StatusDocument::default() });
    browser.helper.send(json!(["open", format!("http://{}/", server.address)])).await;
    browser.wait("document.title.startsWith('CRITICAL')").await;
    tell(&mut browser, "document.querySelectorAll('details').forEach(folded => { folded.open = true; })")
        .await;
    let text = browser.text().await;
    for stream in streams {
        assert_eq!(
            text.matches(&format!("APP/{stream}: its last sequence fell")).count(),
            1,
            "{stream}: {text}"
        );
        assert!(text.contains(&format!("APP/OTHER_{stream} is unavailable")), "{stream}: {text}");
    }
    assert!(text.contains("s3 restarted and came back without"), "{text}");
    let header = tell(&mut browser, "document.querySelector('header').innerText").await.to_string();
    assert!(header.contains("s2 is offline") && header.contains("lost messages"), "{header}");
    assert_eq!(tell(&mut browser, "document.querySelectorAll('#recent .ok').length").await, 0);
    browser.picture("loss").await;

    status.incidents[0].incident.check = "META_107".to_owned();
    server.serve(StatusDocument { status: Some(status), ..StatusDocument::default() });
    browser.wait("document.querySelector('.incident').innerText.includes('8 are affected in total')").await;

    drop(server);
    browser.wait("document.title.startsWith('STALE') && document.getAnimations().length === 0").await;
    assert_eq!(tell(&mut browser, "getComputedStyle(document.querySelector('main')).opacity").await, "1");
    browser.picture("loss-stale").await;
    browser.helper.end().await;
}
