//! The limits on how soon and how late an alert may fire, read from the tables in `docs/internals/timing.md`.

use std::sync::LazyLock;

use super::system::Ms;

/// The documented time limits. Each field is read from the table row of the same name in
/// `docs/internals/timing.md`.
pub(super) struct Limits {
    pub(super) pause: Ms,
    pub(super) crash: Ms,
    pub(super) pause_without_a_leader: Ms,
    pub(super) crash_after_lost_answers: Ms,
    pub(super) no_quorum: Ms,
    pub(super) different_leaders: Ms,
    pub(super) single_fault: Ms,
    pub(super) overlapping_faults: Ms,
    pub(super) slow_answers: Ms,
    pub(super) disconnected_majority: Ms,
    pub(super) lost_quorum: Ms,
    pub(super) write_error: Ms,
    pub(super) unheard: Ms,
    pub(super) anything_else: Ms,
}

pub(super) static LIMITS: LazyLock<Limits> = LazyLock::new(|| {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/internals/timing.md")).unwrap();
    let row = |name: &str| {
        let (_, rest) = page.split_once(&format!("\n| {name} | ")).expect(name);
        (rest.split_once(" s |").expect(name).0.parse::<f64>().expect(name) * 1_000.0).round() as Ms
    };
    Limits {
        pause: row("pause"),
        crash: row("crash"),
        pause_without_a_leader: row("pause without a leader"),
        crash_after_lost_answers: row("crash after lost answers"),
        no_quorum: row("no quorum"),
        different_leaders: row("different leaders"),
        single_fault: row("single fault"),
        overlapping_faults: row("overlapping faults"),
        slow_answers: row("slow answers"),
        disconnected_majority: row("disconnected majority"),
        lost_quorum: row("lost quorum"),
        write_error: row("write error"),
        unheard: row("unheard"),
        anything_else: row("anything else"),
    }
});
