//! Schedules the next epoch. Polling speeds up while a fault is unconfirmed or recovering, as long as
//! verdicts keep changing.

use std::time::Duration;

use crate::base::code;
use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::decide::alert::{AlertTable, Identity};
use crate::decide::check::{Finding, Verdict};
use crate::message::State;
use crate::observe::view::{ClusterView, Contact, GroupView, PeerView};

/// Fast polling lasts at most this long after the last change of a verdict.
const FAST_FOR: Duration = Duration::from_secs(30);
/// The shortest time between two epochs.
const FAST_MIN: Duration = Duration::from_millis(250);

/// The polling schedule. It remembers when a check's verdict last changed, to limit how long fast polling
/// lasts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cadence {
    verdicts: Vec<Verdict>,
    changed: Option<Stamp>,
}

impl Cadence {
    /// Returns the time from the opening of this epoch, which ended at `now`, to the opening of the next one.
    /// This is `interval`, or a quarter of it (at least 250 ms) while a fault is unconfirmed or recovering,
    /// and a verdict has changed within the last 30 s.
    pub(crate) fn next_in(
        &mut self,
        view: &ClusterView,
        findings: &[Finding],
        table: &AlertTable,
        interval: Duration,
        now: Stamp,
    ) -> Duration {
        let verdicts: Vec<_> = findings.iter().map(|finding| finding.verdict).collect();
        if verdicts != self.verdicts {
            (self.verdicts, self.changed) = (verdicts, Some(now));
        }
        let recently = self.changed.is_some_and(|changed| now.since(changed) <= FAST_FOR);
        if view.epoch.informative && recently && is_unsettled(view, findings, table) {
            (interval / 4).max(FAST_MIN).min(interval)
        } else {
            interval
        }
    }
}

fn is_unsettled(view: &ClusterView, findings: &[Finding], table: &AlertTable) -> bool {
    let away = |peer: &PeerView| matches!(peer.contact, Contact::Away(_));
    table.active().any(|alert| alert.is_unsettled())
        || findings.iter().any(|finding| finding.verdict == Verdict::Unknown)
        || view.groups.iter().any(|group| {
            group.peers.iter().any(|peer| away(peer) && !is_settled_fault(group, peer.id, table))
        })
}

/// Whether the peer's META_001 alert is firing and the last epoch confirmed the fault.
fn is_settled_fault(group: &GroupView, peer: PeerId, table: &AlertTable) -> bool {
    let identity = Identity { check: code::META_001, group: group.key.clone(), peer: Some(peer) };
    table.get(&identity).is_some_and(|alert| alert.state == State::Firing && !alert.is_unsettled())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rules::Rules;
    use crate::observe::epoch::{Epoch, EpochInput, Plan};
    use crate::observe::view::{History, merge};

    const INTERVAL: Duration = Duration::from_secs(4);

    fn at(millis: i64) -> Stamp {
        Stamp::new(millis * 1_000_000, millis * 1_000_000)
    }

    /// Returns the view of a poll in which the leader s1 last heard from s2 `contact` ago. With `None`, no
    /// server replies.
    fn view(contact: Option<Duration>) -> ClusterView {
        let plan = Plan {
            number: 1,
            expected: Vec::new(),
            learning: true,
            ask_statsz: false,
            statsz_domains: Vec::new(),
            patience: Duration::from_secs(5),
            settle: Duration::ZERO,
        };
        let mut epoch = Epoch::open(plan, at(0));
        if let Some(contact) = contact {
            let (leader, peer) = (PeerId::of_server("s1"), PeerId::of_server("s2"));
            let payload = format!(
                r#"{{"server":{{"name":"s1","id":"N1","cluster":"c","ver":"2.14.6"}},"data":{{"meta_cluster":{{"name":"c","leader":"s1","peer":"{leader}","replicas":[{{"name":"s2","current":{},"active":{},"peer":"{peer}"}}],"cluster_size":2}}}}}}"#,
                contact < Duration::from_secs(1),
                contact.as_nanos()
            );
            epoch.receive(at(0), EpochInput::Jsz { epoch: 1, payload: payload.as_bytes() });
        }
        let ended = epoch.ended(at(60_000)).unwrap();
        merge(&epoch.close(at(60_000), ended), &mut History::default(), &Rules::default())
    }

    #[test]
    fn polling_speeds_up_for_30s_after_lost_contact() {
        let table = AlertTable::default();
        let mut cadence = Cadence::default();
        let mut next = |contact, millis| {
            let finding = Finding {
                check: "META_001",
                group: crate::base::name::Name::new("c"),
                peer: None,
                verdict: Verdict::Clear,
                severity: crate::message::Severity::Critical,
                measure: None,
                problem: crate::base::rare::Rare::default(),
            };
            cadence.next_in(&view(contact), &[finding], &table, INTERVAL, at(millis))
        };
        assert_eq!(next(Some(Duration::from_millis(900)), 0), INTERVAL);
        assert_eq!(next(Some(Duration::from_secs(12)), 1_000), INTERVAL / 4);
        assert_eq!(next(Some(Duration::from_secs(12)), 30_000), INTERVAL / 4);
        assert_eq!(next(Some(Duration::from_secs(12)), 31_000), INTERVAL, "nothing has changed for long");
        // An epoch without replies does not speed up polling.
        assert_eq!(next(None, 1_000), INTERVAL);
    }
}
