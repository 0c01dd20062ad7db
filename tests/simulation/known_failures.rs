//! Seeds that meet a stated exception. With them listed, a wide range of seeds can pass, and so can show a regression.

/// The pages that state the exceptions.
const DOCUMENTS: [&str; 2] = ["docs/internals/forward.md", "docs/limits.md"];

/// Seeds that fail for the same reason.
pub(super) struct KnownFailure {
    pub(super) seeds: &'static [u64],
    /// A part of the first line of their reports.
    pub(super) report: &'static str,
    /// The words with which one of [`DOCUMENTS`] states the exception.
    pub(super) exception: &'static str,
}

/// Returns all listed seeds, after it has checked that their exceptions are still stated.
pub(super) fn listed_seeds(known: &[KnownFailure]) -> impl Iterator<Item = u64> {
    let read =
        |document| std::fs::read_to_string(format!("{}/{document}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let stated = DOCUMENTS.map(read).concat();
    known.iter().for_each(|it| assert!(stated.contains(it.exception), "no page says: {}", it.exception));
    known.iter().flat_map(|it| it.seeds).copied()
}

/// Returns a report if a seed fails that is not listed, or if a listed seed passes or fails in another way.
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
