//! The links that `--runbook-url` adds to notifications.

use super::*;
use crate::present::runbook::RunbookUrl;

const BASE: &str = "http://192.0.2.1:7778";
const KINDS: [ReceiverKind; 2] = [ReceiverKind::Alertmanager, ReceiverKind::Webhook];

fn linking(base: &str) -> Harness {
    let mut harness = Harness::new(&KINDS);
    for receiver in &mut harness.forward.router.receivers {
        receiver.runbook_url = Some(RunbookUrl::new(base));
    }
    harness
}

/// Returns the link in the last posts, after checking that all receivers get the same one.
fn link(harness: &Harness) -> String {
    let last = |receiver| &harness.posts.iter().rfind(|(_, post)| post.receiver == receiver).unwrap().1;
    let read = |body: &str| serde_json::from_str::<Value>(body).unwrap();
    let message =
        Message::new(last(1).document.as_ref().unwrap(), false).with_link(last(1).runbook_url.as_ref());
    let link = json!(message)["runbook_url"].as_str().unwrap().to_owned();
    let alert = read(&last(0).body)[0].take();
    assert_eq!([&alert["annotations"]["runbook_url"], &alert["generatorURL"]], [&json!(link); 2]);
    assert_eq!(read(&message.for_pagerduty("key"))["links"][0]["href"], link);
    assert_eq!(
        read(&message.for_slack())["blocks"][2]["text"]["text"],
        format!("<{link}|Open the runbook entry>")
    );
    link
}

#[test]
fn link_follows_the_cause() {
    let mut harness = linking(BASE);
    for (seq, cause, explain, expected) in [
        (1, "replaced", "", "META_001.replaced.a#ghost-replaced"),
        (
            2,
            "jetstream_disabled",
            "metawatch explain META_001 cannot_write",
            "META_001.cannot_write.a#cannot_write",
        ),
        (3, "new|cause>", "", "META_001..a#meta_001-a-peer-is-offline"),
    ] {
        let mut raw = json!(event("a", seq, State::Firing));
        (raw["cause"]["kind"], raw["explain"]) = (cause.into(), explain.into());
        harness.raw(&raw);
        harness.post(|_| OK);
        assert_eq!(link(&harness), format!("{BASE}/runbook.md?topic={expected}"));
    }
}

#[test]
fn link_does_not_depend_on_the_wording_of_the_command() {
    let (mut harness, mut raw) = (linking(BASE), json!(event("a", 1, State::Firing)));
    (raw["topic"], raw["explain"]) = ("cannot_write".into(), "read the runbook".into());
    harness.raw(&raw);
    harness.post(|_| OK);
    assert_eq!(link(&harness), format!("{BASE}/runbook.md?topic=META_001.cannot_write.a#cannot_write"));
}

#[test]
fn alert_that_was_saved_without_a_topic_keeps_its_link() {
    let (mut earlier, mut raw) = (Harness::new(&KINDS), json!(event("a", 1, State::Firing)));
    raw["explain"] = "metawatch explain META_001 cannot_write".into();
    earlier.raw(&raw);
    let saved = json!(earlier.forward.save()).to_string();
    let old = saved.replace(r#","topic":"META_001 cannot_write""#, "");
    assert_ne!(old, saved);
    let mut harness = linking(BASE);
    harness.forward.restore(serde_json::from_str(&old).unwrap(), at(0));
    harness.post(|_| OK);
    assert_eq!(link(&harness), format!("{BASE}/runbook.md?topic=META_001.cannot_write.a#cannot_write"));
    assert!(harness.posts.iter().all(|(_, post)| !post.body.contains(r#""topic""#)));
}

#[test]
fn own_alerts_have_links() {
    let mut harness = linking(BASE);
    harness.forward.test(at(0));
    harness.post(|_| OK);
    assert_eq!(link(&harness), format!("{BASE}/runbook.md?topic=METAWATCH_000#alerts-about-metawatch"));
    let mut harness = linking(BASE);
    harness.run(10, &[], |_| OK);
    while harness.now < 40 {
        harness.now += 1;
        harness.post(|_| OK);
    }
    assert_eq!(
        link(&harness),
        format!("{BASE}/runbook.md?topic=MetawatchQuiet#metawatchquiet-nobody-is-watching")
    );
}

#[test]
fn restored_alerts_get_the_current_url() {
    let mut earlier = Harness::new(&KINDS);
    earlier.event("a", 1, State::Firing);
    let mut harness = linking(BASE);
    harness.forward.restore(earlier.forward.save(), at(0));
    harness.post(|_| OK);
    assert!(link(&harness).starts_with(&format!("{BASE}/runbook.md?topic=META_001.")));
}

#[test]
fn links_change_neither_the_state_nor_the_posts() {
    let [plain, linked] = [Harness::new(&KINDS), linking(BASE)].map(|mut harness| {
        let mut states = Vec::new();
        for (seq, state) in [(1, State::Suspected), (2, State::Firing), (3, State::Resolved)] {
            harness.event("a", seq, state);
            states.push(json!(harness.forward.save()));
            harness.post(|_| OK);
        }
        let link = regex::Regex::new(r#","(runbook_url|generatorURL)":"[^"]*""#).unwrap();
        let posts =
            harness.posts.iter().map(|(at, post)| json!([at, post.key, link.replace_all(&post.body, "")]));
        (states, posts.collect::<Vec<_>>())
    });
    assert!(plain.1.len() >= 6, "{plain:?}");
    assert_eq!(plain, linked);
}

#[test]
fn resolutions_and_past_events_have_no_link() {
    for (state, is_over) in [(State::Resolved, false), (State::Firing, true)] {
        let document = Document::parse(&json!(event("a", 1, state)).to_string());
        let message = Message::new(&document, is_over).with_link(Some(&RunbookUrl::new(BASE)));
        let bodies = [message.for_slack(), message.for_pagerduty("key"), json!(message).to_string()];
        assert!(bodies.iter().all(|body| !body.contains(BASE)), "{bodies:?}");
    }
}
