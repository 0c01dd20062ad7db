//! Chooses the `HEALTHZ` and `RAFTZ` requests that are sent between polls.

use std::collections::BTreeSet;
use std::time::Duration;

use super::step::Step;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::alert::{AlertTable, Identity};
use crate::decide::check::{Finding, Verdict};
use crate::decide::diagnosis::{self, QUESTIONS_MAX, Question};
use crate::decide::health_requests::HealthRequests;
use crate::message::{CauseKind, State};
use crate::observe::wire::has_raftz;

/// One batch of follow-up `HEALTHZ` and `RAFTZ` requests covers at most this many alerts.
const FOLLOW_UP_ALERTS_MAX: usize = 16;
/// How often `RAFTZ` is requested to check whether the peers still see a leader that we cannot reach. A
/// leader that has lost its majority steps down within 20 s (nats-server, `server/raft.go`).
const HIDDEN_LEADER_REQUEST_INTERVAL: Duration = Duration::from_secs(10);

/// Follow-up `HEALTHZ` and `RAFTZ` requests to send to the servers after the alerts are published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FollowUp {
    /// The alerts that the requests are about, and when each of them began.
    pub(crate) about: Vec<(Identity, Stamp)>,
    /// The meta groups whose `RAFTZ` replies are also used for group-wide facts, such as whether the peers
    /// still see their leader.
    pub(crate) groups: BTreeSet<Name>,
    /// The requests to send.
    pub(crate) questions: BTreeSet<Question>,
    /// How many servers responded in the last epoch, and so how many replies to expect to a broadcast
    /// request.
    pub(crate) answering: usize,
}

/// Remembers what was requested when.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowUps {
    /// When `RAFTZ` was last requested to check whether the peers still see a leader that we cannot reach.
    hidden_leader_requested_at: Option<Stamp>,
    pub(super) health_requests: HealthRequests,
}

impl FollowUps {
    pub(super) fn for_alerts(&mut self, step: &Step, alerts: &mut AlertTable) -> Option<FollowUp> {
        let mut follow_up = FollowUp { answering: step.view.servers.len(), ..FollowUp::default() };
        for finding in &step.findings {
            let Some(alert) = alerts.open_question(finding) else { continue };
            let Some(group) = step.view.group(&finding.group) else {
                continue;
            };
            let questions = diagnosis::questions(finding, group, alert.state == State::Firing);
            let all: BTreeSet<_> =
                follow_up.questions.iter().cloned().chain(questions.iter().cloned()).collect();
            if questions.is_empty()
                || all.len() > QUESTIONS_MAX
                || follow_up.about.len() >= FOLLOW_UP_ALERTS_MAX
            {
                continue;
            }
            follow_up.questions = all;
            follow_up.groups.extend(alert.identity.peer.is_none().then(|| finding.group.clone()));
            follow_up.about.push((alert.identity.clone(), alert.since));
            alerts.followed_up(finding);
        }
        self.ask_about_hidden_leaders(step, &mut follow_up);
        (!follow_up.questions.is_empty()).then_some(follow_up)
    }

    pub(super) fn for_health(&mut self, step: &Step) -> Option<FollowUp> {
        let questions = self.health_requests.due(&step.view, &step.findings);
        (!questions.is_empty()).then(|| {
            let answering =
                step.view.servers.iter().filter(|server| has_raftz(server.version.as_str())).count();
            FollowUp { questions, answering, ..FollowUp::default() }
        })
    }

    /// Periodically requests `RAFTZ` while a group's leader is unreachable from metawatch. The followers may
    /// lose that leader too, and no other reply shows it.
    fn ask_about_hidden_leaders(&mut self, step: &Step, follow_up: &mut FollowUp) {
        let is_hidden = |finding: &&Finding| {
            finding.peer.is_none()
                && finding.verdict == Verdict::Suspect
                && finding.cause() == Some(CauseKind::HiddenFromUs)
        };
        let mut hidden =
            step.findings.iter().filter(is_hidden).map(|finding| finding.group.clone()).peekable();
        if hidden.peek().is_none() {
            self.hidden_leader_requested_at = None;
            return;
        }
        let now = step.view.epoch.closed;
        // `RAFTZ` was already requested when the alert opened, so the first call only starts the timer.
        let asked_at = *self.hidden_leader_requested_at.get_or_insert(now);
        if now.since(asked_at) >= HIDDEN_LEADER_REQUEST_INTERVAL {
            self.hidden_leader_requested_at = Some(now);
            follow_up.questions.insert(Question::Raft);
            follow_up.groups.extend(hidden);
        }
    }
}
