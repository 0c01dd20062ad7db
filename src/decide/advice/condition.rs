//! Advice for a peer or group that works but needs attention, for example because its storage is filling up.

use super::{instruct, raft, run, step_down};
use crate::base::text::printable;
use crate::message::{Advice, CauseKind};

/// Returns the advice for a problem that leaves the peer or group working; `None` for any other cause. `name`
/// is the name of the affected server, if there is one and its name is known.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other causes are no such conditions")]
pub(super) fn for_condition(cause: CauseKind, name: Option<&str>) -> Option<Vec<Advice>> {
    let shown = name.map_or_else(|| "the server".to_owned(), |name| printable(name).into_owned());
    Some(match cause {
        CauseKind::LeaderFlapping => vec![
            instruct(
                "check the load and the disks of the servers that were leader, and the network between them",
            ),
            instruct("read their logs to see why each election started"),
            raft(),
        ],
        CauseKind::SnapshotSlow => vec![
            instruct(format!(
                "check the CPU and the memory of {shown}, and their limits, because the time was spent \
                 encoding the snapshot"
            )),
            instruct(
                "delete streams and consumers that you do not need, because a snapshot contains all of them",
            ),
        ],
        CauseKind::StateGrowth => vec![
            run("see how many streams and consumers each server has", "nats server report jetstream"),
            instruct(
                "look for clients that create a consumer each time they connect, and let unused consumers \
                 expire (--inactive-threshold)",
            ),
            instruct("if you really need that many, raise --max-assets"),
        ],
        CauseKind::SizeDecreased => vec![instruct(
            "if the removal was planned, nothing else is needed. This alert resolves by itself",
        )],
        CauseKind::PendingHigh => vec![
            instruct(
                "look for clients that request stream or consumer info constantly, or create and delete \
                 many of them",
            ),
            instruct("check the leader's load and disk"),
            step_down("if another peer may be faster, make the leader step down", "META_008"),
        ],
        CauseKind::Behind => vec![
            instruct(format!("do not stop another server until {shown} has caught up")),
            instruct(format!("check the disk, the load and the network of {shown}")),
            instruct(
                "if it falls further behind, restart it at a quiet time, once all other servers have caught up. \
                 That empties its R1 memory streams, so first read `metawatch explain restart`",
            ),
        ],
        CauseKind::VersionMismatch => vec![
            instruct(format!(
                "if an upgrade is in progress, finish it. Otherwise, put {shown} on the same version as the \
                 other servers"
            )),
            run("list the servers and their versions", "nats server list"),
        ],
        CauseKind::Restarted => vec![
            instruct("if the restart was planned, no action is needed. This alert resolves by itself"),
            instruct(format!(
                "if not, check the server and system logs on {shown} for a panic, an out-of-memory kill or \
                 a failed liveness probe"
            )),
        ],
        CauseKind::ReservationFilling => vec![
            storage_report(),
            instruct(
                "raise the limits of the streams that are nearly full, or reduce their retention. See \
                 `metawatch explain edit`",
            ),
        ],
        CauseKind::StorageFilling => for_full_storage(&shown),
        _ => return None,
    })
}

fn for_full_storage(shown: &str) -> Vec<Advice> {
    vec![
        storage_report(),
        instruct(
            "lower max_bytes of the streams whose oldest messages are not needed. At the limit, that takes effect \
             even if it times out, while a purge can fail. See `metawatch explain SERVER_019`",
        ),
        instruct(format!(
            "or give {shown} a higher max_file_store, and if needed a larger disk that keeps its store. From \
             nats-server 2.12.7, a reload raises an explicit limit. A restart empties its R1 memory streams, \
             so first read `metawatch explain restart`"
        )),
        instruct(
            "restart each full server only when `metawatch ok-to-stop SERVER` allows it, or messages can be lost",
        ),
    ]
}

fn storage_report() -> Advice {
    run("see how much each server and each account stores", "nats server report jetstream --sort file")
}
