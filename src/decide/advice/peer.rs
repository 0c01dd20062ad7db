//! Advice on a peer that is or may be offline.

use super::condition::for_condition;
use super::meta_log::warn_first;
use super::{instruct, list, raft, run, shell_quoted, single_quoted, step_down};
use crate::base::text::printable;
use crate::message::{Advice, CauseKind, Diagnosis, DiagnosisKind};

/// The condition for starting a peer. A server that was renamed leaves its other name behind as an offline peer, and
/// would delete its replicas if it started under that name.
const UNLESS_RENAMED: &str = "unless it now runs under another name";

/// The facts about a peer that determine the advice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerCase<'a> {
    /// The server name; `None` if it has never been known.
    pub(crate) name: Option<&'a str>,
    pub(crate) id: &'a str,
    /// Whether enough peers are online to commit a removal.
    pub(crate) can_agree: bool,
    /// A responding peer of the same group, through which to send a removal so that it reaches only that
    /// group. `None` if there is no other group.
    pub(crate) through: Option<&'a str>,
    /// Whether the server responds to metawatch as a peer of the group.
    pub(crate) answers: bool,
    /// Whether JetStream has been disabled since the server started.
    pub(crate) off_since_start: bool,
    /// Whether the peer was removed from the group, according to the leader or to the peer itself.
    pub(crate) removed: bool,
    /// The responses to the follow-up `HEALTHZ` and `RAFTZ` requests about the peer.
    pub(crate) diagnosis: &'a [Diagnosis],
    /// Describes the streams and consumers that removing the peer would lose.
    pub(crate) losses: Option<&'a str>,
    /// Whether a remaining server may run a version on which a removal resets R1 consumers.
    pub(crate) may_reset_consumers: bool,
}

impl PeerCase<'_> {
    fn shown(&self) -> String {
        self.name.map_or_else(|| format!("peer {}", printable(self.id)), |name| printable(name).into_owned())
    }

    fn check_health(&self) -> Option<Advice> {
        let name = shell_quoted(self.name?);
        let action = format!("check the JetStream health of {}", self.shown());
        // `--js-enabled` avoids the full health check, which can reset a stream's Raft node before 2.11.5.
        Some(run(action, format!("nats server request jetstream-health --js-enabled --name={name}")))
    }

    fn start_otherwise(&self) -> Advice {
        match self.name {
            Some(name) => instruct(format!(
                "if not, start {} again, {UNLESS_RENAMED}, and check its log to see why it went down",
                printable(name)
            )),
            None => self.start(),
        }
    }

    fn restart_after_removal(&self) -> Advice {
        let shown = self.shown();
        instruct(format!(
            "the removal has disabled JetStream on {shown}, but do not restart or reload it, because a removed \
             server must not reach the others with its old store. Follow `metawatch explain rejoin`"
        ))
    }

    fn remove_or_configure(&self) -> [Advice; 2] {
        let configure = instruct(format!(
            "if not, and most servers still run JetStream, enable it in the configuration of {} and restart it",
            self.shown()
        ));
        [self.remove("if JetStream was disabled on purpose"), configure]
    }

    /// Advises fixing the problem that disabled JetStream.
    fn repair_jetstream(&self) -> [Advice; 2] {
        let shown = self.shown();
        [
            instruct(format!("check the log of {shown} for the reason, such as a full or failing disk")),
            instruct(format!(
                "if most servers still run JetStream, free disk space or fix the configuration, then restart \
                 {shown}. JetStream does not come back by itself"
            )),
        ]
    }

    /// Advises starting the server under its existing name. Under any other name it would be a new peer.
    fn start(&self) -> Advice {
        match self.name {
            Some(name) => instruct(format!(
                "start {} again, {UNLESS_RENAMED}. If its store directory is gone, first read `metawatch explain \
                 lost-store`",
                printable(name)
            )),
            None => instruct(format!(
                "start the missing server under its old name, from which the peer ID {} is derived, \
                 {UNLESS_RENAMED}",
                printable(self.id)
            )),
        }
    }

    /// A dead host closes no connections, so it looks like a frozen or unreachable server.
    fn start_host(&self) -> Advice {
        instruct(format!(
            "if the host of {} is down, start it. If it is gone for good, see `metawatch explain lost-store` to \
             replace the server, or `metawatch explain remove` to carry on without it",
            self.shown()
        ))
    }

    /// Advises removing the peer if `condition` applies, and states what the removal costs.
    fn remove(&self, condition: &str) -> Advice {
        let cost = "Its R1 streams lose their messages permanently, and it cannot rejoin for 5 minutes";
        let resets = if self.may_reset_consumers {
            "Before nats-server 2.15, the removal can also reset R1 consumers on the other servers. "
        } else {
            ""
        };
        let care = format!("{resets}Read `metawatch explain remove` first, and remove one peer at a time");
        if !self.can_agree {
            return instruct(format!(
                "{condition}, this peer can be removed later. That needs a quorum, so bring the others back \
                 first. {cost}. {care}"
            ));
        }
        let losses = self.losses.map(|losses| format!(" {losses}.")).unwrap_or_default();
        let action = format!("{condition}, remove this peer. {cost}.{losses} {care}");
        let Some(member) = self.through.map(printable) else {
            return run(action, format!("nats server cluster peer-remove {}", shell_quoted(self.id)));
        };
        // Suggest the raw API request, because `nats server cluster peer-remove` refuses to run while the
        // leaders of two meta groups respond.
        let body = serde_json::json!({"peer": "", "peer_id": self.id}).to_string();
        run(
            format!(
                "{action}. Connect to a server in the same meta group, such as {member}, because any other \
                 server could remove a healthy peer from another group"
            ),
            format!(
                "nats --server {} request '$JS.API.SERVER.REMOVE' {}",
                shell_quoted(&format!("ADDRESS-OF-{member}")),
                single_quoted(&body)
            ),
        )
    }
}

/// Returns the advice for a peer that is or may be offline. A diagnosis that a server reported takes
/// precedence over `cause`.
#[expect(clippy::wildcard_enum_match_arm, reason = "with any other cause, its server may run")]
pub(crate) fn for_peer(cause: CauseKind, case: &PeerCase<'_>) -> Vec<Advice> {
    let shown = case.shown();
    if let Some(advice) = by_diagnosis(case).or_else(|| for_condition(cause, case.name)) {
        return advice;
    }
    match cause {
        CauseKind::Stopping => vec![
            instruct(format!(
                "if {shown} was stopped on purpose, wait for its restart before you stop another server"
            )),
            instruct(format!(
                "if not, start {shown} again, {UNLESS_RENAMED}, and check the system journal to see who stopped it"
            )),
            list(),
        ],
        CauseKind::Crashed => vec![
            case.start(),
            instruct(format!(
                "check the server and system logs on {shown} for a panic, an out-of-memory kill or a full \
                 disk"
            )),
            list(),
        ],
        CauseKind::CrashedOrUnreachable if case.name.is_none() => vec![list(), case.start()],
        CauseKind::CrashedOrUnreachable => vec![
            list(),
            case.start_host(),
            instruct(format!(
                "if the host is up, check there whether {shown} is running. If not, read its log and start it \
                 again, {UNLESS_RENAMED}"
            )),
            instruct(format!(
                "if it is running, wait while its log shows `Starting restore`. Otherwise, check the \
                 network between {shown} and the other servers"
            )),
        ],
        CauseKind::DownBeforeTerm => {
            vec![case.start(), instruct("read its log to see when and why it went down"), list()]
        }
        CauseKind::Ghost => for_dead_peer(case),
        CauseKind::Replaced => {
            vec![case.remove("if it has been replaced for good"), case.start_otherwise(), list()]
        }
        CauseKind::DamagedId => vec![
            case.remove("if none of your servers is missing (no server can have this peer ID)"),
            instruct("find the server whose disk corrupted its peer list, before it restarts"),
        ],
        _ => while_it_may_run(cause, case),
    }
}

fn for_dead_peer(case: &PeerCase<'_>) -> Vec<Advice> {
    let back = match case.name {
        Some(_) => {
            instruct(format!("if {} should still exist, start its server with that name", case.shown()))
        }
        None => case.start(),
    };
    vec![back, case.remove("if you scaled down, renamed or replaced it and it will never come back")]
}

/// Returns the advice for a peer whose server may still be running.
#[expect(clippy::wildcard_enum_match_arm, reason = "any other cause says nothing about what to do")]
fn while_it_may_run(cause: CauseKind, case: &PeerCase<'_>) -> Vec<Advice> {
    let shown = case.shown();
    match cause {
        CauseKind::JetstreamDisabled => for_disabled(case),
        CauseKind::FrozenOrPartitioned if case.answers => vec![
            instruct(format!(
                "{shown} is running and responding to metawatch, so check the network between it and the \
                 leader"
            )),
            raft(),
        ],
        CauseKind::FrozenOrPartitioned => vec![
            case.start_host(),
            instruct(format!(
                "if the host is up, check there whether {shown} is running, suspended, or waiting for its disk"
            )),
            instruct(format!(
                "if it is running normally, check the network between {shown} and the other servers"
            )),
            raft(),
        ],
        CauseKind::PartlyCutOff => vec![
            instruct(format!("check on its host whether {shown} is waiting for its disk")),
            instruct(format!(
                "if not, check the network between {shown} and the leader, because other servers in its \
                 cluster can reach it"
            )),
            raft(),
        ],
        CauseKind::FlagContradicted => vec![
            instruct(format!(
                "{shown} is running, so find out who else is publishing under its name, and who sent its \
                 shutdown event"
            )),
            run("check whether two servers have this name", "nats server list"),
        ],
        CauseKind::HiddenFromUs => vec![
            instruct(format!(
                "check the gateway or leaf node connection between {shown} and the server that metawatch is \
                 connected to"
            )),
            instruct("check that metawatch's account and permissions give it access to that cluster"),
            list(),
        ],
        CauseKind::MonitoringStuck => for_stuck(&shown),
        CauseKind::Unlisted => vec![
            instruct(format!(
                "if {shown} was removed from the group within the last 5 minutes, wait for it to rejoin. \
                 Before nats-server 2.10.28 and 2.11.2, it rejoins only after all other servers have \
                 restarted"
            )),
            step_down(
                "otherwise make the leader step down, because a new leader lists every peer that votes",
                "META_001 unlisted",
            ),
            raft(),
        ],
        _ => [Some(list()), case.check_health(), Some(raft())].into_iter().flatten().collect(),
    }
}

fn for_stuck(shown: &str) -> Vec<Advice> {
    vec![
        instruct(format!(
            "check on its host whether {shown} is waiting for its disk. If so, repair the storage, because \
             a restart will not help"
        )),
        instruct(format!(
            "if the disk works, check the load of {shown}, and look for a flood of monitoring requests"
        )),
        instruct(
            "`ok-to-stop` cannot tell whether a restart is safe, so first read `metawatch explain META_001 \
             monitoring_stuck`",
        ),
    ]
}

/// Returns the advice for a problem that a server reported in `HEALTHZ` or `RAFTZ`, if there is one.
fn by_diagnosis(case: &PeerCase<'_>) -> Option<Vec<Advice>> {
    let shown = case.shown();
    let kind = case.diagnosis.iter().find_map(|diagnosis| diagnosis.kind)?;
    Some(match kind {
        DiagnosisKind::NotConfigured => warn_first(case.remove_or_configure().into()),
        DiagnosisKind::NotEnabled if case.removed => vec![case.restart_after_removal()],
        DiagnosisKind::NotEnabled => warn_first(case.repair_jetstream().into()),
        DiagnosisKind::Recovering => vec![instruct(format!("wait for {shown} to finish loading its data"))],
        DiagnosisKind::NotCurrent => vec![instruct(format!(
            "wait until {shown} has caught up with the leader. If it stays behind, check its disk and its \
             network"
        ))],
        DiagnosisKind::NoContact => {
            vec![instruct(format!(
                "{shown} has no contact with a leader, so check the network between it and the other \
                 servers"
            ))]
        }
        DiagnosisKind::MetaStopped | DiagnosisKind::LogFailed => vec![instruct(format!(
            "the meta layer of {shown} has stopped. Look for a failed write in its log, and read \
             `metawatch explain write-error` before you repair its disk or restart it"
        ))],
        // These diagnoses describe the whole group, so they don't determine the advice for one peer.
        DiagnosisKind::Observer | DiagnosisKind::NeverHadLeader => return None,
    })
}

/// Returns the advice for a server with JetStream disabled that has not reported the reason yet.
fn for_disabled(case: &PeerCase<'_>) -> Vec<Advice> {
    if case.removed {
        return vec![case.restart_after_removal()];
    }
    let repair = if case.off_since_start { case.remove_or_configure() } else { case.repair_jetstream() };
    warn_first(case.check_health().into_iter().chain(repair).collect())
}
