//! Simulation seeds that fail because of a documented limitation. Listing them lets a wide range of seeds
//! pass, so that any new failure stands out as a regression.

/// The documentation pages that must describe the limitation behind each known failure.
const DOCUMENTS: [&str; 2] = ["docs/internals/forward.md", "docs/limits.md"];

/// Seeds that fail for the same reason.
pub(super) struct KnownFailure {
    pub(super) seeds: &'static [u64],
    /// Text that the first line of each seed's failure report must contain.
    pub(super) report: &'static str,
    /// A quotation from one of the [`DOCUMENTS`] that describes the limitation.
    pub(super) exception: &'static str,
}

/// Returns all listed seeds, after checking that their limitations are still documented.
pub(super) fn listed_seeds(known: &[KnownFailure]) -> impl Iterator<Item = u64> {
    let read =
        |document| std::fs::read_to_string(format!("{}/{document}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let stated = DOCUMENTS.map(read).concat();
    known.iter().for_each(|it| assert!(stated.contains(it.exception), "no page says: {}", it.exception));
    known.iter().flat_map(|it| it.seeds).copied()
}

/// Compares a seed's result with the known failures. Returns an error message if an unlisted seed fails, a
/// listed seed passes, or a listed seed fails differently than expected.
pub(super) fn unexpected_result(known: &[KnownFailure], seed: u64, report: Option<String>) -> Option<String> {
    match (known.iter().find(|it| it.seeds.contains(&seed)), report) {
        (None, report) => report,
        (Some(_), None) => Some(format!("seed {seed} has healed: remove it from the known failures")),
        (Some(known), report) => report.filter(|it| !it.lines().next().unwrap().contains(known.report)),
    }
}

#[test]
fn unlisted_or_changed_failures_are_reported() {
    let known = [KnownFailure { seeds: &[1], report: "promise 2", exception: "" }];
    let outcomes =
        [(1, Some("promise 2")), (2, None), (1, None), (1, Some("promise 1")), (2, Some("promise 2"))];
    let surprises =
        outcomes.map(|(seed, report)| unexpected_result(&known, seed, report.map(str::to_owned)).is_some());
    assert_eq!(surprises, [false, false, true, true, true]);
}
