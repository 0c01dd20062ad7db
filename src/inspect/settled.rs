//! Decides when a one-shot command such as `check` can stop polling.
//!
//! A single epoch can't distinguish an election from a lost quorum, or a slow reply from a crash. The command
//! therefore polls until another epoch can't change a verdict, or until a time limit.

use std::time::Duration;

use crate::base::code;
use crate::base::rules::{CLAIM_SETTLES_MAX, HEARD_LATELY, LEADERLESS_MIN, LOST_CONTACT_ALONE_FACTOR};
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Verdict};
use crate::decide::open_alert::{OpenAlert, has_lost_quorum};
use crate::observe::view::{Answer, Contact, Streak};
use crate::pipeline::Step;

/// How long to keep polling while a verdict is undecided. A silent peer is suspected within this time.
pub(crate) const SETTLED: Duration = Duration::from_millis(2_500);
/// The minimum number of polls before the command gives up and reports a verdict as unknown or suspected.
pub(crate) const EPOCHS_MIN: u32 = 3;
/// How long to wait for a leader: slightly longer than an election can take.
pub(crate) const ELECTION: Duration = LEADERLESS_MIN.saturating_add(Duration::from_secs(1));

/// Whether another epoch may change the verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum More {
    /// The verdicts are final, or the time limit has passed.
    No,
    /// A verdict is undecided, and may change within a few epochs.
    Yes,
    /// A group has no leader, so wait for the election to finish.
    ForALeader,
    /// A suspected fault may still be confirmed.
    ForCertainty,
}

/// Tracks a command's epochs, and decides when it can stop polling.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    began: Option<Stamp>,
    /// The time since which every group has had a leader. The wait for verdicts on peers counts from then,
    /// because those verdicts depend on the leader's peer list.
    led_since: Option<Stamp>,
}

impl Settled {
    /// Records the result of an epoch, and returns whether to poll again. `epochs` counts the epochs so far.
    pub(crate) fn wants_more(&mut self, step: &Step, opened: Stamp, closed: Stamp, epochs: u32) -> More {
        let verdicts = || step.findings.iter().map(|finding| finding.verdict);
        let settled = |verdict| matches!(verdict, Verdict::Clear | Verdict::Gone | Verdict::Fault);
        // Without any finding there is no evidence: no server has reported a meta group.
        if verdicts().next().is_some() && verdicts().all(settled) && step.view.warnings().next().is_none() {
            return More::No;
        }
        let elapsed = closed.since(*self.began.get_or_insert(opened));
        let leaderless = step.view.groups.iter().any(|group| group.leaderless.is_some());
        if leaderless {
            self.led_since = None;
            // Give a newly elected leader extra time to report its peer list.
            let settles = |claim: Streak| claim.duration() < CLAIM_SETTLES_MAX;
            let claimed = step.view.groups.iter().any(|group| group.claimed.is_some_and(settles));
            let limit = if claimed { ELECTION + CLAIM_SETTLES_MAX } else { ELECTION };
            return if elapsed < limit { More::ForALeader } else { More::No };
        }
        let led = closed.since(*self.led_since.get_or_insert(opened));
        if led < SETTLED || epochs < EPOCHS_MIN {
            More::Yes
        } else if led < certain_within(step)
            && step.findings.iter().any(|finding| may_be_confirmed(step, finding))
        {
            More::ForCertainty
        } else {
            More::No
        }
    }
}

/// Returns how long to wait for a suspected fault to be confirmed. The wait is doubled if a peer responds to
/// us but has lost contact with its leader, because lost contact alone must last twice as long to count as a
/// fault.
pub(crate) fn certain_within(step: &Step) -> Duration {
    let is_open = |finding: &&Finding| matches!(finding.verdict, Verdict::Unknown | Verdict::Suspect);
    let mut open = check::peers_of(&step.findings).filter(is_open);
    if open.any(|finding| responds_without_leader_contact(step, finding)) {
        ELECTION * LOST_CONTACT_ALONE_FACTOR
    } else {
        ELECTION
    }
}

/// Whether the peer responds to us, but the leader hasn't heard from it recently. A leader without a majority
/// is ignored, because it may be the one that is partitioned.
fn responds_without_leader_contact(step: &Step, finding: &Finding) -> bool {
    let group = step.view.group(&finding.group).filter(|group| group.has_majority());
    finding.peer.and_then(|id| group?.peer(id)).is_some_and(|peer| {
        let responds = peer.answer != Answer::None || peer.symptoms.answers_statsz;
        responds && (matches!(peer.contact, Contact::Away(_)) || peer.leader_heard > Some(HEARD_LATELY))
    })
}

/// Whether more polls could confirm or clear this finding. A peer is confirmed offline after being out of
/// contact with the leader, or missing from the leader's list, for long enough. Waiting also usually clears
/// an `offline` flag that refers to another server with the same name.
fn may_be_confirmed(step: &Step, finding: &Finding) -> bool {
    // Keep polling while the route check (META_104) is undecided, because a missing route becomes a fault
    // only after several seconds.
    if finding.check == code::META_104 {
        return finding.verdict == Verdict::Unknown;
    }
    let group = step.view.group(&finding.group);
    let peer = finding.peer.and_then(|id| group?.peer(id));
    peer.is_some_and(|peer| match finding.verdict {
        Verdict::Unknown | Verdict::Suspect if responds_without_leader_contact(step, finding) => true,
        Verdict::Unknown => peer.symptoms.unlisted.is_some() || peer.contradicts_its_flag(),
        Verdict::Suspect => {
            let takes_no_part = matches!(peer.answer, Answer::None | Answer::Disabled);
            takes_no_part && peer.row.is_some() && !peer.has_other_sign_of_life()
        }
        Verdict::Clear | Verdict::Gone | Verdict::Fault => false,
    })
}

/// Whether every group is either healthy or, according to a watcher, has lost its quorum.
pub(crate) fn is_explained(step: &Step, alerts: &[OpenAlert]) -> bool {
    step.findings
        .iter()
        .all(|finding| finding.verdict.is_well() || has_lost_quorum(alerts, finding.group.as_str()))
}

/// Whether some peer has stopped responding, but too recently to be reported as suspected or offline.
pub(crate) fn has_undecided_peer(Step { view, findings, .. }: &Step) -> bool {
    check::by_group(view, findings).any(|(group, found)| {
        let mut unknown = check::peers_of(found).filter(|finding| finding.verdict == Verdict::Unknown);
        let is_silent = |id| group.peer(id).is_some_and(|peer| peer.answer == Answer::None);
        !group.quorum_gone() && unknown.any(|finding| finding.peer.is_some_and(is_silent))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::name::PeerId;
    use crate::base::rules::Rules;
    use crate::decide::alert::AlertRules;
    use crate::message::Monitor;
    use crate::observe::epoch::{Epoch, EpochInput};
    use crate::pipeline::{Pipeline, Settings};

    fn at(millis: i64) -> Stamp {
        Stamp::new(millis * 1_000_000, millis * 1_000_000)
    }

    /// Polls a single server that reports `leader` until the verdict is final. Returns the elapsed
    /// milliseconds and the number of epochs.
    fn time_to_settle(leader: Option<&str>) -> (i64, u32) {
        let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
        let settings =
            Settings { rules: Rules::default(), life: AlertRules::default(), monitor, prefix: "m".into() };
        let (mut pipeline, mut settled) = (Pipeline::new(settings), Settled::default());
        let id = leader.map_or(PeerId::of_server(""), PeerId::of_server);
        let leader = leader.map_or(String::new(), |leader| format!(r#""leader":"{leader}","#));
        let reply = format!(
            r#"{{"server":{{"name":"s1","id":"N1","cluster":"c","ver":"2.14.6"}},"data":{{"meta_cluster":{{"name":"c",{leader}"peer":"{id}","cluster_size":1}}}}}}"#
        );
        for epoch in 1..100 {
            let (opened, number) = (at(i64::from(epoch) * 250), u64::from(epoch));
            let mut open_epoch = Epoch::open(pipeline.plan(number, opened, Duration::from_secs(5)), opened);
            open_epoch.receive(opened, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
            let ended = open_epoch.ended(opened.plus(Duration::from_mins(1))).unwrap();
            let step = pipeline.step(&open_epoch.close(opened, ended));
            if settled.wants_more(&step, opened, opened, epoch) == More::No {
                return (i64::from(epoch - 1) * 250, epoch);
            }
        }
        panic!("it never ends");
    }

    #[test]
    fn waits_for_election_only_without_leader() {
        assert_eq!(time_to_settle(Some("s1")), (0, 1));
        let (took, epochs) = time_to_settle(None);
        let limit = i64::try_from(ELECTION.as_millis()).unwrap();
        assert!((limit..limit + 250).contains(&took) && epochs > EPOCHS_MIN, "{took} ms, {epochs} epochs");
    }
}
