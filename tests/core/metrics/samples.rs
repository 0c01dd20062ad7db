//! A strict parser for the Prometheus exposition format.

use std::collections::{BTreeMap, BTreeSet};

/// The samples of a scrape, by name and labels.
#[derive(Debug)]
pub(crate) struct Samples(pub(super) BTreeMap<(String, BTreeMap<String, String>), String>);

impl Samples {
    /// Parses a scrape, and fails if it contains anything that Prometheus would reject.
    #[track_caller]
    pub(crate) fn read(page: &str) -> Self {
        let mut samples = BTreeMap::new();
        let mut types = BTreeMap::new();
        assert!(page.ends_with('\n'));
        for line in page.lines().filter(|line| *line != "# EOF") {
            if let Some(reported) = line.strip_prefix("# TYPE ") {
                let (name, kind) = reported.split_once(' ').expect(line);
                assert_eq!(types.insert(name.to_owned(), kind.to_owned()), None, "told once: {line}");
            } else if !line.starts_with("# ") {
                let (name, labels, value) = sample(line);
                assert!(value == "NaN" || value.parse::<f64>().is_ok(), "{line}");
                let family = [&name[..], name.trim_end_matches("_total"), name.trim_end_matches("_info")]
                    .into_iter()
                    .chain(["_count", "_sum"].into_iter().filter_map(|end| name.strip_suffix(end)))
                    .find(|family| types.contains_key(*family));
                assert!(family.is_some(), "a type before {line}");
                assert_eq!(samples.insert((name, labels), value), None, "told once: {line}");
            }
        }
        Self(samples)
    }

    /// Returns the value of the one sample that has at least these labels.
    #[track_caller]
    pub(crate) fn value(&self, name: &str, labels: &[(&str, &str)]) -> &str {
        let found = self.all(name, labels);
        assert_eq!(found.len(), 1, "{name} {labels:?}: {found:?}");
        found[0]
    }

    /// Returns the values of all samples with these labels.
    pub(crate) fn all(&self, name: &str, labels: &[(&str, &str)]) -> Vec<&str> {
        let fits = |(other, known): &(String, BTreeMap<String, String>)| {
            other == name
                && labels.iter().all(|(label, value)| known.get(*label).is_some_and(|known| known == value))
        };
        self.0.iter().filter(|(key, _)| fits(key)).map(|(_, value)| value.as_str()).collect()
    }

    /// Returns the values that a label has.
    pub(crate) fn labels(&self, name: &str, label: &str) -> BTreeSet<&str> {
        let of_name = self.0.keys().filter(|(other, _)| other == name);
        of_name.filter_map(|(_, labels)| labels.get(label)).map(String::as_str).collect()
    }

    /// Returns all series except `metawatch_meta_group_info`, whose `leader` label changes with the leader.
    pub(crate) fn series(&self) -> BTreeSet<&(String, BTreeMap<String, String>)> {
        self.0.keys().filter(|(name, _)| !name.ends_with("_group_info")).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Parses `name{label="value",…} number` as the formats define it.
#[track_caller]
fn sample(line: &str) -> (String, BTreeMap<String, String>, String) {
    let word = |text: &str| !text.is_empty() && text.chars().all(|c| c == '_' || c.is_ascii_alphanumeric());
    let end = line.find(['{', ' ']).expect(line);
    let (name, mut rest) = line.split_at(end);
    assert!(word(name), "{line}");
    let mut labels = BTreeMap::new();
    while let Some(next) = rest.strip_prefix('{').or_else(|| rest.strip_prefix(',')) {
        let (label, next) = next.split_once("=\"").expect(line);
        let mut value = String::new();
        let mut characters = next.char_indices();
        let end = loop {
            match characters.next().expect(line) {
                (at, '"') => break at,
                (_, '\\') => value.push(match characters.next().expect(line).1 {
                    'n' => '\n',
                    same @ ('"' | '\\') => same,
                    other => panic!("\\{other} means nothing: {line}"),
                }),
                (_, other) => value.push(other),
            }
        };
        assert!(word(label) && labels.insert(label.to_owned(), value).is_none(), "{line}");
        rest = &next[end + 1..];
        rest = rest.strip_prefix('}').unwrap_or(rest);
    }
    (name.to_owned(), labels, rest.strip_prefix(' ').expect(line).to_owned())
}
