//! Checks that the version numbers which a release sets by hand agree.

use std::collections::BTreeSet;
use std::path::Path;

use regex::Regex;

use crate::support::files;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the first group of every match in the files of these directories.
fn matches(directories: &[&str], pattern: &str) -> BTreeSet<String> {
    let (pattern, mut found) = (Regex::new(pattern).unwrap(), BTreeSet::new());
    for file in directories.iter().flat_map(|directory| files(&format!("../../{directory}"), "")) {
        let content = std::fs::read(file).unwrap();
        found.extend(pattern.captures_iter(&String::from_utf8_lossy(&content)).map(|it| it[1].to_owned()));
    }
    found
}

#[test]
fn image_tags_match_version() {
    assert_eq!(matches(&["docs", "examples"], r"metawatch:(\d+\.\d+\.\d+)"), [VERSION.to_owned()].into());
}

/// Between releases, a section such as "2.0.0 (unreleased)" may come first.
#[test]
fn changelog_begins_with_version() {
    let changelog =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("CHANGELOG.md")).unwrap();
    let mut headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    assert_eq!(headings.find(|heading| !heading.ends_with(" (unreleased)")), Some(VERSION));
}

/// Nothing else checks that the oldest supported version can build the crate.
#[test]
fn workflows_pin_the_required_rust_version() {
    let versions = matches(&[".github/workflows"], r"image: rust:([^-\s]+)");
    let minors: Vec<_> = versions.iter().map(|it| it.rsplit_once('.').map(|(minor, _)| minor)).collect();
    assert_eq!(minors, [Some(env!("CARGO_PKG_RUST_VERSION"))], "{versions:?}");
}
