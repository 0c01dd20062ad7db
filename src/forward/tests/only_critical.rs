//! What receivers get with `--only-critical`.

use super::*;

const WEBHOOK: usize = 0;
const CHAT: usize = 1;

impl Harness {
    /// Starts a forwarder for a plain webhook, a chat and an Alertmanager, with the state of the previous
    /// forwarder.
    fn start(&mut self, only_critical: bool) {
        let saved = serde_json::to_string(&self.forward.save()).unwrap();
        let kinds = [ReceiverKind::Webhook, ReceiverKind::Webhook, ReceiverKind::Alertmanager];
        self.forward = Self::new(&kinds).forward;
        self.forward.router.receivers[CHAT].audience = ReceiverAudience::Chat;
        if only_critical {
            self.forward.router.receivers.iter_mut().for_each(|it| it.only_critical = true);
        }
        self.forward.restore(serde_json::from_str(&saved).unwrap(), at(self.now));
    }

    /// Runs steps such as `warning critical restart end`. `end` resolves a critical alert, `calm_end`
    /// resolves a warning, `missed` is a resolution that never arrives, and `plain` restarts without
    /// `--only-critical`.
    fn play(steps: &str) -> Self {
        let (mut harness, mut seq) = (Self::new(&[]), 0);
        harness.start(true);
        for step in steps.split(' ') {
            let (state, severity) = match step {
                "restart" | "plain" => {
                    harness.start(step == "restart");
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
                "folded" => harness.folded("a", seq, state),
                _ => harness.raw(&json!(Event { severity, ..event("a", seq, state) })),
            }
            harness.post(|_| OK);
        }
        harness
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
fn posts_only_critical_alerts_and_resolutions() {
    for (steps, posted) in [
        ("suspected calm_end", ""),
        ("warning warning calm_end", ""),
        ("warning restart calm_end", ""),
        // The second critical event has the same summary, so it is omitted.
        ("suspected critical critical end", "2 4"),
        // A planned stop starts as a warning, and becomes critical if it takes too long.
        ("warning critical end", "2 3"),
        ("warning critical restart end", "2 3"),
        ("critical end warning calm_end critical end", "1 2 5 6"),
        // The page's resolution is lost, and the alert returns as a warning.
        ("critical missed warning calm_end", "1 4"),
        ("critical missed restart suspected restart calm_end warning calm_end", "1 4"),
        ("folded restart end", ""),
        ("folded critical end", "2 3"),
        // `--only-critical` is added or removed while an alert is open.
        ("plain warning restart warning restart calm_end warning calm_end", "1 3"),
        ("critical plain end", "1 2"),
    ] {
        let harness = Harness::play(steps);
        assert_eq!([harness.seqs_at(WEBHOOK), harness.seqs_at(CHAT)], [posted; 2], "{steps}");
    }
}

#[test]
fn alertmanager_still_gets_warnings() {
    assert_eq!(Harness::play("warning").alerts()[0].1, "META_001/warning");
}

/// `--only-critical` lets through a resolution that is inferred from heartbeats, and the alert about missing
/// heartbeats.
#[test]
fn missed_resolution_and_watcher_outage_are_posted() {
    let mut harness = Harness::play("critical restart");
    harness.run(20, &[], |_| OK);
    for second in 21..60 {
        harness.now = second;
        harness.post(|_| OK);
    }
    harness.run(70, &[], |_| OK);
    for receiver in [WEBHOOK, CHAT] {
        let posts = harness.posts.iter().filter(|(_, post)| post.receiver == receiver);
        let bodies = posts.map(|(_, post)| serde_json::from_str::<Value>(&post.body).unwrap());
        let states: Vec<Value> = bodies.map(|body| body["state"].clone()).collect();
        assert_eq!(states, ["firing", "resolved", "firing", "resolved"], "{:?}", harness.keys_at(receiver));
    }
}
