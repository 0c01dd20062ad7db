//! Advice on a peer that is or may be offline.

use std::ops::Deref;

use super::condition::for_condition;
use super::{Advice, list, raft, rejoin, restart, run, say, shell_quoted, single_quoted};
use crate::base::name::printable;
use crate::decide::check::CauseKind;
use crate::decide::diagnosis::{Diagnosis, DiagnosisKind};

/// The peer that needs advice, and the facts that decide which advice is right.
#[derive(Clone, Copy, Debug)]
pub struct PeerCase<'a> {
    /// Its name for people; `None` if it has never been known.
    pub name: Option<&'a str>,
    /// Its id.
    pub id: &'a str,
    /// Whether enough members are online to agree on a removal.
    pub can_agree: bool,
    /// A member of its group. A request sent to this member reaches only that group. `None` if there is no
    /// other group.
    pub through: Option<&'a str>,
    /// Whether it answers metawatch as a member.
    pub answers: bool,
    /// Whether its JetStream has been off since it started.
    pub off_since_start: bool,
    /// Whether it was removed from the group, according to the leader or to the peer itself.
    pub removed: bool,
    /// What servers answered to further questions about it.
    pub diagnosis: &'a [Diagnosis],
}

/// A [`PeerCase`] with what only the inventory knows.
pub(super) struct PeerAdviceInput<'a> {
    pub(super) peer: &'a PeerCase<'a>,
    /// What a removal would cost.
    pub(super) losses: Option<&'a str>,
}

impl<'a> Deref for PeerAdviceInput<'a> {
    type Target = PeerCase<'a>;

    fn deref(&self) -> &PeerCase<'a> {
        self.peer
    }
}

impl PeerAdviceInput<'_> {
    fn shown(&self) -> String {
        self.name.map_or_else(|| format!("peer {}", printable(self.id)), |name| printable(name).into_owned())
    }

    fn ask_health(&self) -> Option<Advice> {
        let name = shell_quoted(self.name?);
        let action = format!("ask {} what is wrong with its JetStream", self.shown());
        // Before 2.11.5 the full check can reset the Raft node of a stream.
        Some(run(action, format!("nats server request jetstream-health --js-enabled --name={name}")))
    }

    fn remove_if_on_purpose(&self) -> Advice {
        self.remove("if JetStream is disabled there on purpose")
    }

    fn start_otherwise(&self) -> Advice {
        match self.name {
            Some(name) => {
                say(format!("if not, start {} again; its log says why it went down", printable(name)))
            }
            None => self.start(),
        }
    }

    fn restart_after_removal(&self) -> Advice {
        let shown = self.shown();
        say(format!("the removal of {shown} has disabled its JetStream; {}", rejoin("it")))
    }

    fn configure(&self) -> Advice {
        say(format!("if not, enable JetStream in the configuration of {} and restart it", self.shown()))
    }

    /// Advises to fix what switched JetStream off.
    fn mend(&self) -> [Advice; 2] {
        let shown = self.shown();
        [
            say(format!(
                "look for the reason in the log of {shown}: a full or failing disk disables JetStream"
            )),
            say(format!(
                "free disk space or fix the configuration, then restart {shown}: JetStream does not come \
                 back by itself"
            )),
        ]
    }

    /// Advises to start the server under its existing name. Under any other name it would be a new member.
    fn start(&self) -> Advice {
        match self.name {
            Some(name) => say(format!(
                "start {} again; if its store directory is gone, first read `metawatch explain lost-store`",
                printable(name)
            )),
            None => say(format!(
                "start the server that is missing, under its old name: the peer id {} is derived from it",
                printable(self.id)
            )),
        }
    }

    /// Advises to remove the peer under a condition.
    fn remove(&self, condition: &str) -> Advice {
        let cost = "its R1 streams lose their messages and come back empty, and a removed server that \
                    is started again cannot rejoin for 5 minutes; first read `metawatch explain remove`";
        if !self.can_agree {
            return say(format!(
                "{condition}, its peer can be removed later: a removal needs a majority of the peers, so \
                 bring the others back first; {cost}"
            ));
        }
        let id = shell_quoted(self.id);
        let mut advice = match self.through {
            None => run(
                format!("{condition}, remove its peer (one at a time); {cost}"),
                format!("nats server cluster peer-remove {id}"),
            ),
            // The CLI refuses to remove a peer while the leaders of two groups answer.
            Some(member) => {
                let body = serde_json::json!({"peer": "", "peer_id": self.id}).to_string();
                run(
                    format!(
                        "{condition}, remove its peer (one at a time); give the address of a server in the \
                         same meta group, such as {}: any other server could remove a healthy peer of \
                         another group; {cost}",
                        printable(member)
                    ),
                    format!(
                        "nats --server {} request '$JS.API.SERVER.REMOVE' {}",
                        shell_quoted(&format!("ADDRESS-OF-{}", printable(member))),
                        single_quoted(&body)
                    ),
                )
            }
        };
        advice.action.extend(self.losses.map(|losses| format!("; {losses}")));
        advice
    }
}

/// Returns the advice for a peer that is or may be offline. If a server said why, only that reason counts.
pub fn for_peer(cause: CauseKind, case: &PeerCase<'_>) -> Vec<Advice> {
    advise(cause, &PeerAdviceInput { peer: case, losses: None })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "with any other cause, its server may run")]
pub(super) fn advise(cause: CauseKind, input: &PeerAdviceInput<'_>) -> Vec<Advice> {
    let shown = input.shown();
    if let Some(advice) = by_diagnosis(input) {
        return advice;
    }
    if let Some(advice) = for_condition(cause, input.name) {
        return advice;
    }
    match cause {
        CauseKind::Stopping => vec![
            say(format!(
                "if {shown} was stopped on purpose, wait for its restart before you stop another server"
            )),
            say(format!("if not, start {shown} again; its log says who stopped it")),
            list(),
        ],
        CauseKind::Crashed => vec![
            input.start(),
            say(format!(
                "look for the reason in the log of {shown} and of its host: a panic, out of memory, a full \
                 disk"
            )),
            list(),
        ],
        CauseKind::CrashedOrUnreachable if input.name.is_none() => vec![list(), input.start()],
        CauseKind::CrashedOrUnreachable => vec![
            list(),
            say(format!(
                "check on its host whether {shown} is running; if not, read its log and start it again"
            )),
            say(format!("if it is running, check the network between {shown} and the other servers")),
        ],
        CauseKind::DownBeforeTerm => vec![
            input.start(),
            say("read its log to see when and why it went down, because the other servers no longer know"),
            list(),
        ],
        CauseKind::Ghost => for_ghost(input),
        CauseKind::Replaced => {
            vec![input.remove("if a new server has taken its place"), input.start_otherwise(), list()]
        }
        CauseKind::DamagedId => vec![
            input.remove("if none of your servers is missing (no server can have this id)"),
            say("find the server whose disk corrupted its peer list, before it restarts"),
        ],
        _ => while_it_may_run(cause, input),
    }
}

fn for_ghost(input: &PeerAdviceInput<'_>) -> Vec<Advice> {
    let back = match input.name {
        Some(_) => say(format!("if {} should still exist, start its server with that name", input.shown())),
        None => input.start(),
    };
    vec![back, input.remove("if you scaled down, renamed or replaced it and it will never come back")]
}

/// Returns the advice for a peer whose server may still be running.
#[expect(clippy::wildcard_enum_match_arm, reason = "any other cause says nothing about what to do")]
fn while_it_may_run(cause: CauseKind, input: &PeerAdviceInput<'_>) -> Vec<Advice> {
    let shown = input.shown();
    match cause {
        CauseKind::JetstreamDisabled => for_disabled(input),
        CauseKind::FrozenOrPartitioned if input.answers => vec![
            say(format!(
                "{shown} is running and answers metawatch, so check the network between it and the leader"
            )),
            raft(),
        ],
        CauseKind::FrozenOrPartitioned => vec![
            say(format!("check on its host whether {shown} is running, suspended, or waiting for its disk")),
            say(format!(
                "if it is running normally, check the network between {shown} and the other servers"
            )),
            raft(),
        ],
        CauseKind::PartlyCutOff => vec![
            say(format!(
                "check the network between {shown} and the leader, because other servers in its cluster can \
                 reach it"
            )),
            say(format!("if the network is fine, check on its host whether {shown} is waiting for its disk")),
            raft(),
        ],
        CauseKind::FlagContradicted => vec![
            say(format!(
                "{shown} is running, so find out who else is publishing under its name, and who announced \
                 its shutdown"
            )),
            run("check whether two servers have this name", "nats server list"),
        ],
        CauseKind::HiddenFromUs => vec![
            say(format!(
                "check the gateway or leaf node connection between {shown} and the server that metawatch is \
                 connected to"
            )),
            say("check metawatch's own access: whether its account and its permissions reach that cluster"),
            list(),
        ],
        CauseKind::MonitoringStuck => vec![
            say(format!(
                "{shown} takes part in the group, but does not answer monitoring requests: check its load \
                 and its log"
            )),
            restart("if this does not change"),
        ],
        CauseKind::Unlisted => vec![
            say(format!(
                "if {shown} was removed from the group within the last 5 minutes, wait: it rejoins by itself \
                 after that (before nats-server 2.10.28 and 2.11.2, once all others have been restarted)"
            )),
            run(
                "otherwise make the leader step down, because a new leader lists every peer that votes",
                "nats server cluster step-down",
            ),
            raft(),
        ],
        _ => [Some(list()), input.ask_health(), Some(raft())].into_iter().flatten().collect(),
    }
}

/// Returns the advice that follows from a server's own answer.
fn by_diagnosis(input: &PeerAdviceInput<'_>) -> Option<Vec<Advice>> {
    let shown = input.shown();
    let kind = input.diagnosis.iter().find_map(|diagnosis| diagnosis.kind)?;
    Some(match kind {
        DiagnosisKind::NotConfigured => vec![input.remove_if_on_purpose(), input.configure()],
        DiagnosisKind::NotEnabled if input.removed => vec![input.restart_after_removal()],
        DiagnosisKind::NotEnabled => input.mend().into(),
        DiagnosisKind::Recovering => vec![say(format!("wait: {shown} is still loading its data"))],
        DiagnosisKind::NotCurrent => vec![say(format!(
            "wait until {shown} has caught up with the leader; if it stays behind, check its disk and its \
             network"
        ))],
        DiagnosisKind::NoContact => {
            vec![say(format!(
                "{shown} has no contact with a leader: check the network between it and the other servers"
            ))]
        }
        DiagnosisKind::MetaStopped | DiagnosisKind::LogFailed => vec![say(format!(
            "the meta layer of {shown} has stopped: look for a failed write in its log, repair its disk, and \
             restart it"
        ))],
        // Statements about the group do not decide anything for one peer.
        DiagnosisKind::Observer | DiagnosisKind::NeverHadLeader => return None,
    })
}

/// Returns the advice for a server whose JetStream is off and that has not said why yet.
fn for_disabled(input: &PeerAdviceInput<'_>) -> Vec<Advice> {
    if input.removed {
        return vec![input.restart_after_removal()];
    }
    let health = input.ask_health().into_iter();
    if input.off_since_start {
        return health.chain([input.remove_if_on_purpose(), input.configure()]).collect();
    }
    health.chain(input.mend()).collect()
}
