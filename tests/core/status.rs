//! The status page and the terminal screen.

mod test_watcher;

use std::sync::Arc;

use crate::present::assessment::Status;
use crate::present::report::selection::ChosenGroups;
use crate::present::screen::{Key, Size, Sort, Viewer, plain_line};
use crate::present::status::{Limits, SystemStatus};
use crate::present::status_document::StatusDocument;
use crate::present::text::line::Line;
use crate::simulation::model::{Group, ReplyMode, World};
use crate::support::{Random, golden, path};
pub(crate) use test_watcher::{TestWatcher, group};

fn served(status: &SystemStatus) -> StatusDocument {
    StatusDocument { status: Some(status.clone()), ..StatusDocument::default() }
}

/// Returns two healthy meta groups, one of them in a leaf node domain.
pub(crate) fn healthy() -> World {
    World {
        groups: vec![
            group(&["s1", "s2", "s3"], "c1", ""),
            group(&["leaf-1", "leaf-2", "leaf-3"], "l1", "edge"),
        ],
        ..World::default()
    }
}

/// Crashes a server in the first group, which loses all its routes at once.
pub(crate) fn crash(world: &mut World, name: &str) {
    crash_in(&mut world.groups[0], name);
}

pub(crate) fn crash_in(group: &mut Group, name: &str) {
    let lost = group.server(name).expect("a server");
    (lost.reply_mode, lost.isolated) = (ReplyMode::Silent, true);
    let leader = group.leader.clone().expect("a leader");
    group.edit_row(&leader, name, |listing| (listing.current, listing.active_ms) = (false, 12_400));
}

fn outage() -> TestWatcher {
    let mut test_watcher = TestWatcher::new(Limits::SCREEN);
    let mut world = healthy();
    test_watcher.watch(&world, 3);
    crash(&mut world, "s3");
    test_watcher.watch(&world, 12);
    test_watcher
}

/// Renders the screen as plain text, followed by a list of its coloured spans.
fn drawn(lines: &[Line]) -> String {
    let mut text: String = lines.iter().map(|line| format!("{}\n", line.text().trim_end())).collect();
    text.push_str("-- tones\n");
    for (number, line) in lines.iter().enumerate() {
        let toned = line.spans.iter().filter_map(|span| Some((span.tone?, span.text.trim())));
        let toned: Vec<String> = toned.map(|(tone, text)| format!("{tone:?} {text:?}")).collect();
        if !toned.is_empty() {
            text.push_str(&format!("{}: {}\n", number + 1, toned.join(", ")));
        }
    }
    text
}

const SIZES: [Size; 3] =
    [Size { columns: 80, rows: 24 }, Size { columns: 40, rows: 10 }, Size { columns: 200, rows: 60 }];

#[track_caller]
fn assert_screens(name: &str, viewer: &Viewer, now_ns: i64) {
    for size in SIZES {
        let lines = viewer.draw(size, now_ns);
        assert!(lines.len() <= size.rows, "{name}: {} lines", lines.len());
        assert!(lines.iter().all(|line| line.width() <= size.columns), "{name} at {}", size.columns);
        let file = path(&format!("screen/{name}-{}x{}.txt", size.columns, size.rows));
        golden(&file, &drawn(&lines));
    }
}

/// Presses a key that must not quit, and returns whether it changed the display settings.
fn changes(viewer: &mut Viewer, key: Key, size: Size) -> bool {
    let before = viewer.controls;
    assert!(viewer.press(key, size).is_continue());
    viewer.controls != before
}

#[test]
fn healthy_and_outage_screens_match_golden() {
    let mut test_watcher = TestWatcher::new(Limits::SCREEN);
    test_watcher.watch(&healthy(), 3);
    assert_screens("healthy", &test_watcher.viewer(), test_watcher.wall_ns());
    let test_watcher = outage();
    let mut viewer = test_watcher.viewer();
    assert_screens("outage", &viewer, test_watcher.wall_ns());
    assert!(changes(&mut viewer, Key::Char('o'), SIZES[0]));
    assert_screens("problems", &viewer, test_watcher.wall_ns());
    changes(&mut viewer, Key::Char('?'), SIZES[0]);
    assert_screens("help", &viewer, test_watcher.wall_ns());
}

#[test]
fn stale_and_waiting_screens_match_golden() {
    let test_watcher = outage();
    let mut viewer = test_watcher.viewer();
    viewer.trouble = Some("no connection to a server".to_owned());
    assert_screens("stale", &viewer, test_watcher.wall_ns() + 95_000_000_000);
    let mut nothing = Viewer::default();
    assert_screens("waiting", &nothing, 0);
    nothing.trouble = Some("connecting to nats://127.0.0.1:4222".to_owned());
    assert_eq!(nothing.draw(SIZES[0], 0)[0].text(), "connecting to nats://127.0.0.1:4222");
}

#[test]
fn leaderless_group_never_shown_ok() {
    let mut test_watcher = TestWatcher::new(Limits::SCREEN);
    let mut world = healthy();
    test_watcher.watch(&world, 3);
    for name in ["s1", "s2"] {
        world.groups[0].server(name).expect("a server").reply_mode = ReplyMode::Silent;
    }
    world.groups[0].leader = None;
    test_watcher.watch(&world, 15);
    assert_screens("leaderless", &test_watcher.viewer(), test_watcher.wall_ns());
    assert_eq!(test_watcher.status().status, Status::Critical);
    test_watcher.epoch(&[], &[]);
    let blind = test_watcher.status();
    assert_eq!(blind.status, Status::Unknown, "an epoch that saw nothing shows nobody well");
    assert!(blind.groups.iter().all(|group| group.status != Status::Ok));
}

#[test]
fn quorum_loss_and_advice_fit_80x24_terminal() {
    let mut test_watcher = outage();
    let mut world = healthy();
    crash(&mut world, "s3");
    crash(&mut world, "s2");
    world.groups[0].leader = None;
    test_watcher.watch(&world, 15);
    let status = test_watcher.status();
    let page = status.recent.iter().find(|event| event.check == "META_006").expect("a page");
    assert_eq!(status.summary, page.summary);
    let mut viewer = test_watcher.viewer();
    let screen = |viewer: &Viewer, size| {
        viewer.draw(size, test_watcher.wall_ns()).iter().map(Line::text).collect::<Vec<_>>().join("\n")
    };
    let first = screen(&viewer, SIZES[0]);
    for once in ["quorum lost", "bring back s2, s3", "\n  s2 ", "\n  s3 ", "\n  s1 ", "1 of 3", "press d"] {
        assert_eq!(first.matches(once).count(), 1, "{once:?} in\n{first}");
    }
    changes(&mut viewer, Key::Char('d'), SIZES[0]);
    let whole = screen(&viewer, Size { columns: 200, rows: 200 });
    for folded in ["the quorum is 2", "s3 is offline (crashed)", "RECENT EVENTS"] {
        assert!(whole.contains(folded) && !first.contains(folded), "{folded:?} in\n{whole}");
    }
}

#[test]
fn group_filter_shows_only_that_group() {
    let mut test_watcher = outage();
    let choose = |test_watcher: &TestWatcher, name: &str| {
        let mut chosen = ChosenGroups::new(&[name.to_owned()]);
        chosen.learn(test_watcher.last()).map(|()| chosen)
    };
    let mut edge = choose(&test_watcher, "edge").expect("a group");
    let status = test_watcher.status_of(&edge);
    assert_eq!((status.status, status.counts.groups, status.counts.peers), (Status::Ok, 1, 3));
    assert!(status.incidents.is_empty() && status.recent.is_empty(), "{:?}", status.recent);
    assert!(!status.summary.contains("s3"), "{}", status.summary);
    let status = test_watcher.status_of(&choose(&test_watcher, "default").expect("a group"));
    assert_eq!((status.status, status.incidents.len(), status.groups.len()), (Status::Critical, 1, 1));
    let mut viewer = Viewer::default();
    viewer.take(Arc::new(status));
    assert!(viewer.draw(SIZES[0], test_watcher.wall_ns())[1].text().contains("only default"));
    let problems = test_watcher.status().only_problems();
    assert_eq!((problems.groups.len(), problems.counts.groups), (1, 2), "the well one is counted");
    let unknown = choose(&test_watcher, "edgy").expect_err("no such group");
    assert!(unknown.hint().contains("edge"), "{unknown:?}");
    // None of the servers in `edge` responds any more, but the group filter must still select that group.
    test_watcher.watch(&World { groups: vec![group(&["s1", "s2", "s3"], "c1", "")], ..World::default() }, 20);
    edge.learn(test_watcher.last()).ok();
    let status = test_watcher.status_of(&edge);
    std::assert_matches!(status.status, Status::Warning | Status::Unknown, "{:?}", status.summary);
    assert!(status.incidents.iter().all(|open| open.incident.group == "edge"), "{:?}", status.incidents);
}

#[test]
fn keys_sort_pause_and_scroll() {
    let test_watcher = outage();
    let mut viewer = test_watcher.viewer();
    let size = Size { columns: 80, rows: 10 };
    let first = viewer.draw(size, test_watcher.wall_ns());
    assert!(!changes(&mut viewer, Key::Up, size), "it is at the top");
    assert!(!changes(&mut viewer, Key::Char('x'), size));
    assert!(changes(&mut viewer, Key::PageDown, size));
    assert_eq!(viewer.controls.scroll, 7);
    assert_ne!(viewer.draw(size, test_watcher.wall_ns()), first);
    changes(&mut viewer, Key::End, size);
    let last = viewer.controls.scroll;
    assert!(!changes(&mut viewer, Key::Down, size), "it is at the end");
    assert_eq!(viewer.controls.scroll, last);
    assert!(changes(&mut viewer, Key::Char('s'), size));
    assert_eq!((viewer.controls.sort, viewer.controls.scroll), (Sort::Name, 0));
    assert!(changes(&mut viewer, Key::Char('p'), size));
    let paused = viewer.draw(size, test_watcher.wall_ns());
    let mut intact = TestWatcher::new(Limits::SCREEN);
    intact.watch(&healthy(), 2);
    viewer.take(Arc::new(intact.status()));
    assert_eq!(viewer.draw(size, test_watcher.wall_ns()), paused, "it stays as it is");
    changes(&mut viewer, Key::Char(' '), size);
    assert!(viewer.draw(size, intact.wall_ns())[0].text().starts_with("OK  "));
    assert!(changes(&mut viewer, Key::Char('?'), size));
    assert!(changes(&mut viewer, Key::Escape, size), "out of the help");
    for key in [Key::Escape, Key::Interrupt, Key::Char('q')] {
        assert!(viewer.press(key, size).is_break());
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn screen_fits_any_size_and_escapes_names() {
    let hostile =
        ["\u{1b}[31mred\u{1b}[0m", "n\r\nx", "\u{202e}evil", "服务器服务器", "💥💥💥", "</script><b>", "a b"];
    let mut world =
        World { groups: vec![group(&hostile, "\u{9b}31mc", "d\u{7}\u{1b}]0;x\u{7}")], ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::SCREEN);
    test_watcher.watch(&world, 3);
    crash(&mut world, "\u{202e}evil");
    test_watcher.watch(&world, 12);
    let mut viewer = test_watcher.viewer();
    let mut random = Random::new(7);
    let keys = ['s', 'o', 'p', '?', 'j', 'f', 'G', 'k', 'b', 'g'];
    for columns in (0..130).chain([1_000]) {
        for rows in [0, 1, 2, 3, 4, 5, 9, 24, 60] {
            let size = Size { columns, rows };
            changes(&mut viewer, Key::Char(keys[random.below(keys.len())]), size);
            let lines = viewer.draw(size, test_watcher.wall_ns());
            assert!(lines.len() <= rows, "{columns}x{rows}: {} lines", lines.len());
            for line in &lines {
                assert!(line.width() <= columns, "{columns}x{rows}: {:?}", line.text());
                let hidden = |character: char| character.is_control() || character == '\u{202e}';
                assert!(!line.text().contains(hidden), "{:?}", line.text());
            }
        }
    }
    let line = plain_line(&test_watcher.status()).text();
    assert!(line.contains("CRITICAL") && !line.contains('\u{1b}'), "{line:?}");
}

#[test]
fn status_page_escapes_html() {
    let hostile = [
        "</script><script>alert(1)</script>",
        "<img src=x onerror=alert(1)>",
        "\"'&amp;<!--",
        "\u{2028}\u{1b}[2J",
    ];
    let mut world = World { groups: vec![group(&hostile, "</noscript><b>", "<i>")], ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 3);
    crash(&mut world, hostile[1]);
    test_watcher.watch(&world, 12);
    let status = test_watcher.status();
    let page = served(&status).page(test_watcher.wall_ns());
    let empty = StatusDocument::default().page(0);
    for mark in ["<script", "</script", "<img", "<b>", "<i>", "<!--", "</noscript", "onerror=alert(1)>"] {
        assert_eq!(page.matches(mark).count(), empty.matches(mark).count(), "{mark}");
    }
    assert!(!page.contains(['\u{1b}', '\u{2028}']));
    // The JSON embedded in the HTML must equal `/status.json`.
    let (_, data) = page.split_once(r#"id="status">"#).expect("the data");
    let (data, _) = data.split_once("</script>").expect("its end");
    let read: serde_json::Value = serde_json::from_str(data).expect("JSON");
    let document: serde_json::Value = serde_json::from_str(&served(&status).document()).expect("JSON");
    assert_eq!(read, document);
    assert!(read["incidents"][0]["advice"].to_string().contains("--context system"), "the login of the call");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn status_size_capped_for_10000_servers() {
    let mut groups = Vec::new();
    for number in 0..2_000 {
        let names: Vec<String> =
            (0..5).map(|server| format!("server-{server}.group-{number}.example.org")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        groups.push(group(&names, &format!("cluster-{number}"), &format!("domain-{number:04}")));
    }
    let mut world = World { groups, ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 1);
    for group in world.groups.iter_mut().skip(1_900) {
        let leader = group.leader.clone().expect("a leader");
        for name in group.peers.clone().into_iter().skip(2) {
            group.edit_row(&leader, &name, |listing| {
                (listing.offline, listing.current, listing.active_ms) = (true, false, 90_000)
            });
            group.server(&name).expect("a server").reply_mode = ReplyMode::Silent;
        }
    }
    test_watcher.watch(&world, 2);
    let status = test_watcher.status();
    let document = served(&status).document();
    assert!(document.len() < 256 << 10, "{} bytes", document.len());
    assert_eq!((status.counts.groups, status.counts.peers, status.groups.len()), (2_000, 10_000, 40));
    assert!(status.groups.iter().all(|group| group.status == Status::Critical), "the worst come first");
    assert_eq!(status.left_out["groups"], 1_960);
    assert_eq!(status.incidents.len(), 16);
    assert!(status.left_out["incidents"] > 100, "{:?}", status.left_out);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn recent_events_are_bounded() {
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    let intact = healthy();
    let mut broken = intact.clone();
    crash(&mut broken, "s3");
    let mut sizes = Vec::new();
    for _ in 0..14 {
        test_watcher.watch(&broken, 12);
        sizes.push(served(&test_watcher.status()).document().len());
        test_watcher.watch(&intact, 130);
    }
    let status = test_watcher.status();
    assert_eq!(status.recent.len(), 30);
    assert!(status.recent.windows(2).all(|pair| pair[0].at >= pair[1].at), "the newest first");
    assert_eq!(test_watcher.totals.epochs, 14 * 142);
    let grown = sizes[13].saturating_sub(sizes[11]);
    assert!(grown < 200, "{sizes:?}");
}
