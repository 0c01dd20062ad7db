//! What each version of nats-server can do. No other file compares a version with a number.

use std::ops::RangeInclusive;

/// The nats-server releases that metawatch is tested with.
pub(crate) const TESTED: RangeInclusive<(u32, u32)> = (2, 10)..=(2, 15);

/// The major, minor and patch numbers, and a flag that is false for a pre-release.
pub(crate) type Version = (u32, u32, u32, bool);

/// Parses a version; `None` if the text is not a version.
pub(crate) fn version(text: &str) -> Option<Version> {
    let numbers = text.split(['-', '+']).next()?;
    let mut parts = numbers.split('.').map(|part| part.parse::<u32>().ok());
    let version = (parts.next()??, parts.next()??, parts.next()??, numbers == text);
    parts.next().is_none().then_some(version)
}

/// Returns the release of a version: `2.15.1` belongs to 2.15.
pub(crate) fn release(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.trim_start_matches('v').split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Whether a version is older than `bound`, such as `2.15` or `2.14.6`, or either is unreadable.
pub(crate) fn may_precede(text: &str, bound: &str) -> bool {
    let bound = version(bound).or_else(|| version(&format!("{bound}.0")));
    version(text).zip(bound).is_none_or(|(version, bound)| version < bound)
}

/// Returns the major, minor and patch numbers, ignoring any pre-release suffix.
fn numbers(text: &str) -> Option<(u32, u32, u32)> {
    version(text).map(|(major, minor, patch, _)| (major, minor, patch))
}

/// Whether a leader of this version can still make decisions when it is alone in its group; `None` if the
/// text is not a version.
///
/// If it cannot, it stays leader while every request to the JetStream API waits forever (measured on 2.10.25
/// and 2.11.11; nats-server `server/raft.go`, `sendAppendEntryLocked`: entries were committed only after a
/// response of another peer, and 2.12.3 makes an exception for removals only). Such a leader also removes
/// peers from its own list without a majority. Later versions step down when they lose the majority (measured
/// on 2.12.8).
pub(crate) fn decides_alone(text: &str) -> Option<bool> {
    numbers(text).map(|it| it >= (2, 12, 4) || matches!(it, (2, 11, 12..)))
}

/// Whether a server of this version may go on responding and voting in lame duck mode, while its leader flags
/// it as offline. Measured: 2.14.10 and 2.15.3 do; 2.10.25 to 2.14.6 and 2.15.1 fall silent at once.
pub(crate) fn responds_in_lame_duck_mode(text: &str) -> bool {
    numbers(text).is_some_and(|it| it >= (2, 15, 2) || matches!(it, (2, 14, 7..)))
}

/// Whether an operator can lower the quorum on a server of this version.
pub(crate) fn has_rescue(text: &str) -> bool {
    numbers(text).is_none_or(|it| it >= (2, 15, 0))
}

/// Whether a server of this version responds to `RAFTZ`.
pub(crate) fn has_raftz(text: &str) -> bool {
    numbers(text).is_none_or(|it| it >= (2, 10, 26))
}

/// Whether a `HEALTHZ` about a stream that is being deleted can leave JetStream locked for good on a server
/// of this version (nats-server `server/jetstream_cluster.go`, `isConsumerHealthy` returns without its
/// unlock).
pub(crate) fn healthz_can_deadlock(text: &str) -> bool {
    matches!(numbers(text), Some((2, 11, 9..=17) | (2, 12, 0..=11) | (2, 14, 0..=2)))
}

/// Whether a server of this version deletes its meta log when a full disk or a permission error disables
/// JetStream. We measured that on 2.10.25 and 2.12.8, and nats-server's pull request 8199 fixed it.
pub(crate) fn full_disk_deletes_meta_log(text: &str) -> bool {
    numbers(text).is_some_and(|it| it < (2, 12, 9) || it == (2, 14, 0))
}

/// Whether a server of this version reads its meta snapshot every minute, and deletes it if it cannot open it
/// (nats-server `server/raft.go`, `loadLastSnapshot`; measured on 2.12.8). Older ones delete it too, but have no routine
/// reason to read it while they run, and 2.14 keeps it.
pub(crate) fn loses_meta_snapshot_without_descriptors(text: &str) -> bool {
    matches!(numbers(text), Some((2, 12, 5..)))
}

/// Whether a server of this version can delete its replica of a stream when it starts, if an application has declared
/// that stream again. The declaration changes the creation time, so the stream looks new in a meta snapshot. We
/// measured that on both versions, and nats-server's pull request 8449 fixed it.
pub(crate) fn deletes_redeclared_streams(text: &str) -> bool {
    matches!(numbers(text), Some((2, 12, 14) | (2, 14, 4)))
}

/// The versions to install in place of those that delete redeclared streams.
pub(crate) const REDECLARED_FIX: &str = "2.14.5 or later (on 2.12, 2.12.15)";

/// Whether a stream that sources from an interest stream can miss messages during a rolling restart. We measured that
/// on 2.12.8, but not on 2.14.6 or 2.15.3.
pub(crate) fn sources_miss_interest_messages(text: &str) -> bool {
    numbers(text).is_none_or(|it| it < (2, 14, 6))
}

/// Whether a meta leader of this version scales a stream in steps that older servers don't carry out. Scaling up an R1
/// stream on an older server then never finishes (measured with 2.15.4).
pub(crate) fn scales_in_steps(text: &str) -> bool {
    numbers(text) >= Some((2, 15, 0))
}

/// Whether only `RAFTZ` shows that a server of this version cannot write its meta log.
pub(crate) fn hides_write_error_from_healthz(text: &str) -> bool {
    version(text).is_some() && has_raftz(text) && !healthz_names_write_errors(text)
}

/// Whether this version reports a write error in `HEALTHZ`, and stops the affected Raft node (nats-server
/// `server/raft.go`, `setWriteErrLocked`).
pub(crate) fn healthz_names_write_errors(text: &str) -> bool {
    numbers(text) >= Some((2, 14, 0))
}

/// Whether a `HEALTHZ` request for a stream is free of side effects. Before 2.11.5 the check may reset a Raft
/// node, and before 2.10.25 it also starts streams (nats-server `server/jetstream_cluster.go`,
/// `isStreamHealthy`).
pub(crate) fn healthz_is_read_only(text: &str, is_replicated: bool) -> bool {
    numbers(text) >= Some(if is_replicated { (2, 11, 5) } else { (2, 10, 25) })
}

/// Whether `HEALTHZ` knows the option `js-meta-only`; `None` if the text is not a version.
pub(crate) fn healthz_has_meta_only(text: &str) -> Option<bool> {
    Some(version(text)? >= (2, 11, 0, true))
}

/// Whether a Raft group can keep a voter that `JSZ` does not list.
pub(crate) fn keeps_stale_voters(text: &str) -> bool {
    numbers(text).is_none_or(|it| it < (2, 15, 0))
}

/// Whether removing a peer can reset R1 consumers on the other servers. We measured that on 2.10.25, 2.12.8 and
/// 2.14.6, but not on 2.15.3.
pub(crate) fn removal_resets_consumers(text: &str) -> bool {
    numbers(text).is_none_or(|it| it < (2, 15, 0))
}

/// Whether a server at its storage limit drops messages that are already in its Raft log. Its replica can then win
/// an election although it is behind. We measured that on 2.10.25 and 2.11.11, but not on 2.12.8 or later.
pub(crate) fn drops_logged_messages_when_full(text: &str) -> bool {
    numbers(text).is_none_or(|it| it < (2, 12, 0))
}

/// Whether a crash on this version brings back messages that a rollup removed, even without a per-subject
/// limit. We measured that on 2.10.25, but not on 2.11.11, 2.12.8 or 2.15.3.
pub(crate) fn undoes_rollups(text: &str) -> bool {
    numbers(text).is_some_and(|it| it < (2, 11, 0))
}

/// Whether healthy replicas of this version can differ in `first_ts`, after a purge up to a skipped sequence.
pub(crate) fn dates_first_message_itself(text: &str) -> bool {
    numbers(text).is_some_and(|it| it < (2, 11, 7))
}

/// Whether a server sends its `STATSZ` every 10 s, and not every 30 s.
pub(crate) fn has_frequent_heartbeats(text: &str) -> bool {
    version(text) >= Some((2, 10, 21, true))
}

/// Whether a server can trace a message without delivering it.
pub(crate) fn has_message_tracing(text: &str) -> bool {
    release(text) >= Some((2, 11))
}

/// Whether a server sends another `INFO` after authentication, which also names the client's account
/// (nats-server `server/client.go`, `processPing`).
pub(crate) fn sends_info_after_connect(text: &str) -> bool {
    release(text) >= Some((2, 12))
}
