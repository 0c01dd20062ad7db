//! The headline about an offline peer.

use super::Finding;
use crate::message::CauseKind;

/// Returns a headline such as `s3 is offline (stopped)`.
pub(crate) fn offline(name: &str, result: Option<&Finding>) -> String {
    if let Some(words) = result.and_then(|result| result.problem.words.clone()) {
        return words;
    }
    let cause = result.and_then(|result| result.problem.cause.as_ref());
    let what = match cause.map(|cause| cause.kind) {
        Some(CauseKind::FlagContradicted) => {
            return format!("{name} is marked offline, but is responding and in contact with the leader");
        }
        Some(CauseKind::PartlyCutOff) => {
            return format!("{name} has a stalled disk or is partitioned from the leader");
        }
        Some(CauseKind::Stopping) => "stopped",
        Some(CauseKind::Crashed) => "crashed",
        Some(CauseKind::CrashedOrUnreachable) => "crashed or unreachable",
        Some(CauseKind::JetstreamDisabled) => "JetStream disabled",
        Some(CauseKind::FrozenOrPartitioned) => "frozen or partitioned",
        Some(CauseKind::MonitoringStuck) => "running, but stuck",
        Some(CauseKind::DownBeforeTerm) => "stopped or down since before the last election",
        Some(CauseKind::DamagedId) => "invalid peer ID",
        Some(CauseKind::Replaced) => "possibly replaced",
        // For a dead peer, the most useful detail is how long it has been offline.
        Some(CauseKind::Ghost) => {
            cause.and_then(|cause| cause.because.first()).map_or("offline for a long time", String::as_str)
        }
        _ => return format!("{name} is offline"),
    };
    format!("{name} is offline ({what})")
}
