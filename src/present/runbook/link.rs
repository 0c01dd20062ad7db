//! Links to the runbook, which work both on a status page and on a hosted copy of the manual.
//!
//! A link is `BASE/runbook.md?topic=META_001.crashed#ANCHOR`. A host of Markdown files ignores the query and
//! scrolls to the anchor. The status page never sees the anchor, and shows only the topic in the query. There is a
//! single parameter so that a link has no `&`, which chats and templates would have to escape. In a notification, it
//! continues with a dot and the incident's ID, even if the cause is empty, and the status page then shows the plan.

use std::sync::Arc;

use super::{ALERTS, RunbookEntry, entries, find, markdown};

/// The longest incident ID in a link. Watchers generate 22 characters.
const ID_MAX: usize = 64;

/// An entry, and the cause to show if the entry has a section for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) entry: RunbookEntry,
    pub(super) cause: Option<&'static str>,
}

impl Topic {
    /// Looks up `CODE` or `CODE`, `separator`, `CAUSE`. A cause without a section is dropped, because a newer release
    /// may know more causes, and the entry still helps.
    pub(super) fn parse(text: &str, separator: char) -> Option<Self> {
        let (code, cause) = text.split_once(separator).unwrap_or((text, ""));
        let entry = find(code)?;
        Some(Self { entry, cause: entry.causes().find(|own| own.eq_ignore_ascii_case(cause)) })
    }

    /// Returns the topic that a link in the manual leads to; `None` if it leads to no heading of an entry.
    pub(super) fn at(target: &str) -> Option<Self> {
        let (file, anchor) = target.split_once('#')?;
        if let Some((_, name)) = file.split_once("?topic=") {
            return Self::parse(name, '.');
        }
        let with_heading = entries().filter(|entry| entry.row_action.is_none());
        with_heading.filter(|entry| file.is_empty() || file == entry.file).find_map(|entry| {
            if markdown::anchor(entry.heading) == anchor {
                return Some(Self { entry, cause: None });
            }
            let (heading, _) = entry.sections().find(|(heading, _)| markdown::anchor(heading) == anchor)?;
            Some(Self { entry, cause: super::names_in(heading).next() })
        })
    }

    /// Returns the code and the cause, joined by `separator`.
    pub(super) fn name(&self, separator: char) -> String {
        let code = self.entry.code;
        self.cause.map_or_else(|| code.to_owned(), |cause| format!("{code}{separator}{cause}"))
    }

    /// Returns the link to this topic, relative to the manual's directory or to the status page.
    pub(super) fn link(&self) -> String {
        self.link_to(&self.name('.'))
    }

    fn link_to(&self, query: &str) -> String {
        let heading = self.entry.section(self.cause).map_or(self.entry.heading, |(heading, _)| heading);
        format!("{}?topic={query}#{}", self.entry.file, markdown::anchor(heading))
    }
}

/// The URL of a status page, or of the directory that holds a copy of the manual.
#[derive(Clone, Debug)]
pub(crate) struct RunbookUrl(Arc<str>);

impl RunbookUrl {
    /// `base` must be an HTTP URL without a query or a fragment.
    pub(crate) fn new(base: &str) -> Self {
        Self(base.trim_end_matches(ALERTS.file).trim_end_matches('/').into())
    }

    /// Returns the manual of this release in its repository; `None` if `Cargo.toml` names no repository.
    pub(crate) fn of_release() -> Option<Self> {
        Self::in_repository(env!("CARGO_PKG_REPOSITORY"), env!("CARGO_PKG_VERSION"))
    }

    fn in_repository(repository: &str, version: &str) -> Option<Self> {
        let repository = repository.trim_end_matches('/').trim_end_matches(".git");
        (!repository.is_empty()).then(|| Self::new(&format!("{repository}/blob/v{version}/docs")))
    }

    /// Returns the link to a topic such as `META_001 crashed`, or to the whole runbook if this release lacks it.
    /// Only a watcher's valid incident ID is copied into the link, so an event can't make a receiver reject it.
    pub(crate) fn link(&self, topic: &str, incident: &str) -> Option<String> {
        let is_id =
            (1..=ID_MAX).contains(&incident.len()) && incident.chars().all(|it| it.is_ascii_alphanumeric());
        let link = match Topic::parse(topic, ' ') {
            Some(topic @ Topic { entry, cause }) if is_id => {
                topic.link_to(&format!("{}.{}.{incident}", entry.code, cause.unwrap_or_default()))
            }
            Some(topic) => topic.link(),
            None => ALERTS.file.to_owned(),
        };
        (!topic.is_empty()).then(|| self.join(&link))
    }

    pub(super) fn join(&self, relative: &str) -> String {
        format!("{}/{relative}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_name_the_topic_and_its_heading() {
        let base = RunbookUrl::new("https://example.org/ops/");
        for (words, expected) in [
            ("META_001 replaced", "runbook.md?topic=META_001.replaced#ghost-replaced"),
            ("META_001 'new|cause>'", "runbook.md?topic=META_001#meta_001-a-peer-is-offline"),
            ("META_006 too_few_members", "runbook.md?topic=META_006#meta_006-the-quorum-is-lost"),
            ("MetawatchQuorumLost", "runbook.md?topic=META_006#meta_006-the-quorum-is-lost"),
            ("META_003", "runbook.md?topic=META_003#optional-checks"),
            ("restart", "procedures.md?topic=restart#restart-what-a-restart-can-cost"),
            ("META_999 crashed", "runbook.md"),
        ] {
            let link = base.link(words, "");
            assert_eq!(link, Some(format!("https://example.org/ops/{expected}")));
        }
        assert_eq!(base.link("", ""), None);
        for (words, incident, query) in [
            ("META_001 replaced", "7hQ2", "=META_001.replaced.7hQ2#"),
            ("META_006 too_few_members", "7hQ2", "=META_006..7hQ2#"),
            ("META_001 replaced", "7h&Q2>", "=META_001.replaced#"),
        ] {
            assert!(base.link(words, incident).unwrap().contains(query), "{query}");
        }
    }

    #[test]
    fn each_kind_of_advice_leads_to_a_procedure() {
        let topics = crate::message::AdviceKind::WITH_COMMAND.into_iter().filter_map(|kind| kind.topic());
        assert!(topics.map(find).all(|entry| entry.is_some_and(|entry| entry.file != ALERTS.file)));
    }

    #[test]
    fn default_is_the_manual_at_the_release_tag() {
        assert!(RunbookUrl::in_repository("", "2.0.0").is_none());
        for repository in
            ["https://example.org/a/b", "https://example.org/a/b/", "https://example.org/a/b.git"]
        {
            let base = RunbookUrl::in_repository(repository, "2.0.0").unwrap();
            assert_eq!(base.join("runbook.md"), "https://example.org/a/b/blob/v2.0.0/docs/runbook.md");
        }
    }

    /// The rules spell their links out, so they must follow when a heading, the repository or the version changes.
    #[test]
    fn prometheus_rules_link_to_their_entries() {
        let rules = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/metawatch.rules.yml"));
        let base = RunbookUrl::of_release().unwrap_or_else(|| RunbookUrl::new("http://localhost:7778"));
        for rule in rules.split("- alert: ").skip(1) {
            let link = match rule.lines().next().unwrap() {
                "MetawatchIncident" => base.join("runbook.md?topic={{ $labels.check }}#checks"),
                name => base.join(&Topic::parse(name, ' ').expect(name).link()),
            };
            assert!(rule.contains(&format!("runbook_url: \"{link}\"\n")), "no {link} in {rule}");
        }
        assert!(ALERTS.text.contains("\n## Checks\n"));
    }
}
