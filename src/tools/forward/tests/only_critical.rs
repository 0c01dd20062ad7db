//! What receivers get with `--only-critical`.

use super::*;

const WEBHOOK: usize = 0;
const CHAT: usize = 1;

impl Stage {
    /// Starts a forwarder for a plain webhook, a chat and an Alertmanager, with the state of the last one.
    fn start(&mut self, only_critical: bool) {
        let saved = serde_json::to_string(&self.forward.save()).unwrap();
        let kinds = [ReceiverKind::Webhook, ReceiverKind::Webhook, ReceiverKind::Alertmanager];
        self.forward = Self::new(&kinds).forward;
        self.forward.set_audience(CHAT, ReceiverAudience::Chat);
        if only_critical {
            self.forward.set_only_critical();
        }
        self.forward.restore(serde_json::from_str(&saved).unwrap(), at(self.now));
    }

    /// Plays steps such as `warning critical restart end`. `missed` is an event that never arrives, `calm_end` the
    /// end of a warning, `plain` a start without `--only-critical`.
    fn play(steps: &str) -> Self {
        let (mut stage, mut seq) = (Self::new(&[]), 0);
        stage.start(true);
        for step in steps.split(' ') {
            let (state, severity) = match step {
                "restart" | "plain" => {
                    stage.start(step == "restart");
                    continue;
                }
                "suspected" => (State::Suspected, Severity::Warning),
                "warning" => (State::Firing, Severity::Warning),
                "calm_end" => (State::Resolved, Severity::Warning),
                "end" | "missed" => (State::Resolved, Severity::Critical),
                _ => (State::Firing, Severity::Critical),
            };
            seq += 1;
            match step {
                "missed" => {}
                "folded" => stage.folded("a", seq, state),
                _ => stage.raw(&json!(AlertEvent { severity, ..event("a", seq, state) })),
            }
            stage.post(|_| OK);
        }
        stage
    }

    /// Returns the seq of each event that a receiver got, without repetitions.
    fn seqs_at(&self, receiver: usize) -> String {
        let mut seqs: Vec<&str> =
            self.keys_at(receiver).iter().filter_map(|key| key.split('.').nth(1)).collect();
        seqs.dedup();
        seqs.join(" ")
    }
}

#[test]
fn only_pages_are_posted_and_each_one_ends() {
    for (steps, posted) in [
        ("suspected calm_end", ""),
        ("warning warning calm_end", ""),
        ("warning restart calm_end", ""),
        // The second one says the same again.
        ("suspected critical critical end", "2 4"),
        // A planned stop that takes too long.
        ("warning critical end", "2 3"),
        ("warning critical restart end", "2 3"),
        ("critical end warning calm_end critical end", "1 2 5 6"),
        // It returns as a warning, and the end of its page was missed.
        ("critical missed warning calm_end", "1 4"),
        ("critical missed restart suspected restart calm_end warning calm_end", "1 4"),
        ("folded restart end", ""),
        ("folded critical end", "2 3"),
        // The flag is added or removed while an alert is open.
        ("plain warning restart warning restart calm_end warning calm_end", "1 3"),
        ("critical plain end", "1 2"),
    ] {
        let stage = Stage::play(steps);
        assert_eq!([stage.seqs_at(WEBHOOK), stage.seqs_at(CHAT)], [posted; 2], "{steps}");
    }
}

#[test]
fn an_alertmanager_still_gets_warnings() {
    assert_eq!(Stage::play("warning").alerts()[0].1, "META_001/warning");
}

#[test]
fn a_page_ends_by_heartbeats_alone_and_their_silence_pages() {
    let mut stage = Stage::play("critical restart");
    stage.run(20, &[], |_| OK);
    for second in 21..60 {
        stage.now = second;
        stage.post(|_| OK);
    }
    stage.run(70, &[], |_| OK);
    for receiver in [WEBHOOK, CHAT] {
        let posts = stage.posts.iter().filter(|(_, post)| post.receiver == receiver);
        let bodies = posts.map(|(_, post)| serde_json::from_str::<Value>(&post.body).unwrap());
        let states: Vec<Value> = bodies.map(|body| body["state"].clone()).collect();
        assert_eq!(states, ["firing", "resolved", "firing", "resolved"], "{:?}", stage.keys_at(receiver));
    }
}
