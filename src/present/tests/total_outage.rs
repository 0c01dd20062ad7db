//! META_108 claims no more than the watcher has seen.

use super::watcher_explanations::System;

const BACK: &str = "all well; s1 restarted; s2 restarted; s3 restarted; nobody leads";

fn summary(system: &System) -> &str {
    let events = &system.watcher.events;
    &events.iter().find(|event| event.check == "META_108").unwrap_or_else(|| panic!("{events:#?}")).summary
}

#[test]
fn servers_were_down_only_after_long_silence() {
    for (seconds, words) in
        [(25, "all servers were down, with no response for 26 s"), (1, "all servers restarted within 2.0 s")]
    {
        let system = System::on(
            "2.15",
            &[(seconds, "s1 crashed; s2 crashed; s3 crashed"), (1, BACK), (3, "nobody leads")],
        );
        assert!(summary(&system).contains(words), "{}", summary(&system));
    }
}
