//! Version numbers of servers.

/// Major, minor and patch number, and whether it is a release, not a pre-release.
pub type Version = (u32, u32, u32, bool);

/// Parses a version; `None` if the text is not a version.
pub fn version(text: &str) -> Option<Version> {
    let (numbers, rest) = match text.split_once(['-', '+']) {
        Some((numbers, rest)) => (numbers, Some(rest)),
        None => (text, None),
    };
    let mut parts = numbers.split('.').map(|part| part.parse::<u32>().ok());
    let version = (parts.next()??, parts.next()??, parts.next()??, rest.is_none());
    parts.next().is_none().then_some(version)
}

/// Whether a leader of this version can still make decisions when it is alone in its group; `None` if the
/// text is not a version.
///
/// If it cannot, it stays leader while every request to the JetStream API waits forever (measured on 2.10.25
/// and 2.11.11; nats-server `server/raft.go`, `sendAppendEntryLocked`: entries were committed only after an
/// answer of another member, and 2.12.3 makes an exception for removals only). Such a leader also removes
/// peers from its own list without a majority. Later versions step down when they lose the majority (measured
/// on 2.12.8).
pub fn decides_alone(text: &str) -> Option<bool> {
    let (major, minor, patch, _) = version(text)?;
    Some(match (major, minor) {
        (2, 11) => patch >= 12,
        (2, 12) => patch >= 4,
        release => release > (2, 12),
    })
}

/// Whether a server of this version may go on answering and voting in lame duck mode, while its leader flags it
/// as offline. Measured: 2.14.10 and 2.15.3 do; 2.10.25 to 2.14.6 and 2.15.1 fall silent at once.
pub(crate) fn answers_in_lame_duck_mode(text: &str) -> bool {
    version(text).is_some_and(|(major, minor, patch, _)| match (major, minor) {
        (2, 14) => patch > 6,
        (2, 15) => patch > 1,
        release => release > (2, 15),
    })
}

/// Whether an operator can lower the quorum on a server of this version.
pub(crate) fn has_rescue(text: &str) -> bool {
    version(text).is_none_or(|(major, minor, ..)| (major, minor) >= (2, 15))
}

/// Whether a server of this version answers `RAFTZ`.
pub(crate) fn has_raftz(text: &str) -> bool {
    version(text).is_none_or(|(major, minor, patch, _)| (major, minor, patch) >= (2, 10, 26))
}

/// Whether a `HEALTHZ` about a stream that is being deleted can leave JetStream locked for good on a server of this
/// version (nats-server `server/jetstream_cluster.go`, `isConsumerHealthy` returns without its unlock).
pub(crate) fn healthz_can_deadlock(version: (u32, u32, u32)) -> bool {
    matches!(version, (2, 11, 9..=17) | (2, 12, 0..=11) | (2, 14, 0..=2))
}

/// Whether only `RAFTZ` shows that a server of this version cannot write its meta log. From 2.14 on, `HEALTHZ`
/// names the error and the Raft node stops (nats-server `server/raft.go`, `setWriteErrLocked`).
pub(crate) fn hides_write_error_from_healthz(text: &str) -> bool {
    has_raftz(text) && version(text).is_some_and(|(major, minor, ..)| (major, minor) < (2, 14))
}
