//! Helpers for all kinds of tests: golden files, a seeded random source, and constructors for the `Pipeline`
//! that turns polls into alerts.

pub(crate) mod process;
#[cfg(all(test, feature = "cli"))]
pub(crate) mod raw_http;
#[cfg(test)]
pub(crate) mod schema;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use metawatch::alert::AlertRules;
use metawatch::event::{Monitor, PREFIX};
use metawatch::pipeline::{Pipeline, Settings};
use metawatch::rules::Rules;
use metawatch::subscriber::Event;
use serde_json::Value;

/// The commits of all releases, oldest first. Each has a directory in `tests/data/releases`.
pub(crate) const RELEASES: [&str; 21] = [
    "ae79cf5", "56180db", "7cbc2ad", "ceade69", "4849147", "61dccd4", "fa4bd9a", "294a590", "1b37eb2",
    "be830ff", "0ae168f", "7b54c78", "6403f32", "3256010", "f1c0e48", "118b6a5", "6d2288f", "cf42833",
    "4902ce3", "cfbede3", "9f12e36",
];

/// The release whose interfaces must keep working.
pub(crate) const LAST_RELEASE: &str = RELEASES[RELEASES.len() - 1];

/// Durations that reach exactly 2^64 seconds, on which humantime 2.4 panics.
pub(crate) const OVERFLOWING_DURATIONS: [&str; 6] = [
    "18446744073709551615s 1000000000ns",
    "307445734561825860m 15s 1000ms",
    "18446744073709551615.5s 0.5s",
    "18446744 073709 551615s 500ms 500ms",
    "18446744073709551615s1000ms and more",
    "18446744073709551615s 1000000000.5ns",
];

/// Parses a duration that a test or its data has written.
#[expect(clippy::disallowed_methods, reason = "the library's wrapper is private, and this input is ours")]
pub(crate) fn parse_duration(text: &str) -> Result<Duration, humantime::DurationError> {
    humantime::parse_duration(text)
}

/// Returns the path of a file below `tests/data/`.
pub(crate) fn path(below: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(below)
}

/// Returns the sorted paths of all files with this suffix under a directory of `tests/data/`. Panics if there
/// are none.
#[track_caller]
pub(crate) fn files(below: &str, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![path(below)];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).expect("a directory of tests") {
            let entry = entry.expect("an entry").path();
            if entry.is_dir() {
                directories.push(entry);
            } else if entry.to_string_lossy().ends_with(ending) {
                found.push(entry);
            }
        }
    }
    found.sort();
    assert!(!found.is_empty(), "no *{ending} below tests/data/{below}");
    found
}

/// Returns the text in a gzipped file.
pub(crate) fn gunzipped(file: &Path) -> String {
    let mut text = String::new();
    let packed = std::fs::File::open(file).expect("a recording");
    flate2::read::GzDecoder::new(packed).read_to_string(&mut text).expect("a whole recording");
    text
}

/// Whether golden files are to be rewritten.
pub(crate) fn updating() -> bool {
    std::env::var_os("UPDATE").is_some()
}

/// Returns how many random inputs to try: `all` if `ALL_SEEDS` is set, and `few` otherwise.
/// `ALL_SEEDS=integration` doesn't apply to the library's tests, which `tests/run` runs separately in an
/// optimized build.
pub(crate) fn tries(few: u64, all: u64) -> u64 {
    let is_integration_test = option_env!("CARGO_TARGET_TMPDIR").is_some();
    if std::env::var_os("ALL_SEEDS").is_some_and(|scope| scope != "integration" || is_integration_test) {
        all
    } else {
        few
    }
}

/// Returns the first input and every `step`th after it, or all of them if `ALL_SEEDS` is set.
pub(crate) fn one_in<T>(step: u64, inputs: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    inputs.into_iter().step_by(tries(step, 1) as usize)
}

/// Compares the text with a golden file, or rewrites the file if `UPDATE` is set.
#[track_caller]
pub(crate) fn golden(file: &Path, actual: &str) {
    if updating() {
        std::fs::write(file, actual).expect("write the golden file");
        return;
    }
    let expected = std::fs::read_to_string(file).unwrap_or_default();
    if expected != actual {
        let differs = expected.lines().zip(actual.lines()).position(|(old, new)| old != new);
        let line = differs.unwrap_or_else(|| expected.lines().count().min(actual.lines().count()));
        let at = |text: &str| text.lines().nth(line).unwrap_or("(the end)").to_owned();
        panic!(
            "{} differs from line {}:\n  was: {}\n  is:  {}\n(UPDATE=1 rewrites it)",
            file.display(),
            line + 1,
            at(&expected),
            at(actual)
        );
    }
}

/// Whether `new` has every value of `old`. It may have more fields.
pub(crate) fn is_json_superset(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => {
            old.iter().all(|(name, old)| is_json_superset(&new[name], old))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| is_json_superset(new, old))
        }
        _ => new == old,
    }
}

/// Returns a pipeline with the default rules and this interval.
pub(crate) fn pipeline(interval: Duration) -> Pipeline {
    pipeline_with(Rules { interval, ..Rules::default() }, AlertRules::default())
}

/// Returns a pipeline with these rules.
pub(crate) fn pipeline_with(rules: Rules, life: AlertRules) -> Pipeline {
    let monitor = Monitor { name: "test".into(), version: "0".into(), instance: "t".into() };
    Pipeline::new(Settings { rules, life, monitor, prefix: PREFIX.into() })
}

/// Returns a label for what an event is about: a peer's name or "the group", prefixed with the group's name
/// unless that is `default`.
pub(crate) fn about(event: &Event) -> String {
    let peer = event.peer.as_ref().map_or("the group".to_owned(), |peer| {
        peer.name.clone().unwrap_or_else(|| format!("peer {}", peer.id))
    });
    if event.group.name == "default" { peer } else { format!("{}/{peer}", event.group.name) }
}

/// A random source that always returns the same numbers for the same seed (splitmix64).
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `limit`.
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit.max(1) as u64) as usize
    }

    /// Returns true once in `n` times on average.
    pub(crate) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in (1..items.len()).rev() {
            items.swap(index, self.below(index + 1));
        }
    }
}

/// Parses an alert event's JSON, and replaces its summary with the longer `description`.
pub(crate) fn with_full_summary(document: impl serde::Serialize) -> Event {
    let mut document = serde_json::to_value(document).expect("JSON");
    if let Some(description) = document.get("description").cloned() {
        document["summary"] = description;
    }
    serde_json::from_value(document).expect("an event")
}

/// Returns all texts of an event: the summary, the evidence for its cause, the advice with its commands, and
/// the diagnosis.
pub(crate) fn texts(event: &Event) -> Vec<String> {
    let mut texts = vec![event.summary.clone()];
    texts.extend(event.cause.iter().flat_map(|cause| cause.because.clone()));
    for advice in &event.advice {
        let command = advice.command.iter().map(|command| format!(": {command}"));
        texts.push(command.fold(advice.action.clone(), |text, command| text + &command));
    }
    texts.extend(
        event
            .diagnosis
            .iter()
            .map(|diagnosis| format!("{} ({}): {}", diagnosis.server, diagnosis.asked, diagnosis.says)),
    );
    texts
}

/// Returns the current Unix time in seconds, for values that real servers check, such as a JWT's expiry.
#[expect(clippy::disallowed_methods, reason = "servers go by the time of the machine")]
pub(crate) fn unix_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs()
}

/// Writes a line to stderr, bypassing the test harness's output capture.
pub(crate) fn print_line(what: &str) {
    use std::io::Write;
    std::io::stderr().write_all(format!("{what}\n").as_bytes()).expect("stderr");
}

/// Reports that a test is skipped, and why.
pub(crate) fn skipped(why: &str) {
    print_line(&format!("skipped: {why}"));
}
