//! Renders a topic, or the list of all topics, as a web page for the status page's server.
//!
//! No element has an ID, so the anchor in a link never scrolls past a warning at the top of an entry.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::link::{RunbookUrl, Topic};
use super::{ALERTS, Block, Guide, PROCEDURES, entries, first_sentence, names_in};
use crate::present::page::{STYLE, escape_html, fill_template};

const PAGE: &str = include_str!("runbook.html");
const UNKNOWN: &str = "This version of metawatch has no such topic. These are the topics that it has.";
/// A reader who follows a link doesn't see the introduction of the runbook, which says this at more length.
const PLACEHOLDERS: &str =
    "In the commands, replace server names such as `s3` and the words in capitals, and add your credentials.";

/// Returns the page of the topic that a link's query names, or `None` if there is no such topic.
pub(crate) fn topic_page(name: &str) -> Option<String> {
    let topic @ Topic { entry, cause } = Topic::parse(name, '.')?;
    let mut markdown = String::new();
    for (place, block) in entry.blocks(cause).into_iter().enumerate() {
        markdown += &match block {
            Block::Text { heading, text } if place == 0 => format!("# {heading}\n\n{text}\n\n"),
            Block::Text { heading, text } => format!("## {heading}\n\n{text}\n\n"),
            Block::Causes => {
                format!("## Causes\n\nChoose the cause that the alert names.\n\n{}\n", causes(topic))
            }
        };
    }
    if markdown.contains("```") {
        markdown += &format!("---\n\n{PLACEHOLDERS}\n\n");
    }
    if cause.is_some() {
        markdown += &format!("[Other causes of {}]({})", entry.code, Topic { entry, cause: None }.link());
    }
    Some(page(&format!("{}: {}", topic.name(' '), entry.title), &markdown))
}

/// Returns the list of all topics. `is_fallback` means that the reader asked for a topic that doesn't exist.
pub(crate) fn index_page(is_fallback: bool) -> String {
    let guide = |guide: Guide| {
        let listed = entries().filter(|entry| entry.file == guide.file).map(|entry| {
            format!("- [{}]({}): {}\n", entry.code, Topic { entry, cause: None }.link(), entry.title)
        });
        let introduction = guide.text.split("\n## ").next().unwrap_or_default();
        format!("{introduction}\n\n{}\n", listed.collect::<String>())
    };
    page(
        "Runbook",
        &format!("{}\n\n{}{}", if is_fallback { UNKNOWN } else { "" }, guide(ALERTS), guide(PROCEDURES)),
    )
}

fn causes(Topic { entry, .. }: Topic) -> String {
    let item = |(heading, text): (&'static str, &str)| {
        let link = Topic { entry, cause: names_in(heading).next() }.link();
        format!("- [{heading}]({link}): {}\n", first_sentence(text))
    };
    entry.sections().map(item).collect()
}

fn page(title: &str, markdown: &str) -> String {
    let parts = [
        ("title", escape_html(title)),
        ("style", STYLE.to_owned()),
        ("body", to_html(markdown, RunbookUrl::of_release().as_ref())),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    fill_template(PAGE, &parts)
}

/// Renders Markdown from the manual. A link to a guide that isn't served here leads to the `hosted` manual. If there
/// is none, the link becomes text that names the guide.
fn to_html(markdown: &str, hosted: Option<&RunbookUrl>) -> String {
    let mut unserved = None;
    let events = Parser::new_ext(markdown, Options::ENABLE_TABLES).filter_map(|event| {
        if let Event::Start(Tag::Link { link_type, dest_url, title, id }) = event {
            let Some(target) = destination(&dest_url, hosted) else {
                unserved = dest_url.split('#').next().map(str::to_owned);
                return None;
            };
            return Some(Event::Start(Tag::Link { link_type, dest_url: target.into(), title, id }));
        }
        if event == Event::End(TagEnd::Link)
            && let Some(file) = unserved.take()
        {
            return Some(Event::Text(format!(" ({file} in the manual)").into()));
        }
        Some(event)
    });
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events);
    html
}

fn destination(target: &str, hosted: Option<&RunbookUrl>) -> Option<String> {
    if let Some(topic) = Topic::at(target) {
        return Some(topic.link());
    }
    match target.split(['?', '#']).next().unwrap_or_default() {
        "" => Some(ALERTS.file.to_owned()),
        file if [ALERTS.file, PROCEDURES.file].contains(&file) || file.contains("://") => {
            Some(target.to_owned())
        }
        _ => hosted.map(|hosted| hosted.join(target)),
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;
    use crate::present::text::style::Style;

    fn topics() -> impl Iterator<Item = Topic> {
        entries().flat_map(|entry| -> Vec<_> {
            entry.causes().map(Some).chain([None]).map(|cause| Topic { entry, cause }).collect()
        })
    }

    fn body(page: &str) -> &str {
        page.split_once("<main>").unwrap().1.split_once("</main>").unwrap().0
    }

    #[test]
    fn every_link_leads_to_a_served_page() {
        let link = Regex::new(r#"href="([^"]*)""#).unwrap();
        let served = Regex::new(r"^(?:runbook|procedures)\.md(?:\?topic=([\w.-]+)#[\w-]+)?$").unwrap();
        let hosted = RunbookUrl::of_release().map(|hosted| hosted.join(""));
        let pages = topics().map(|topic| topic_page(&topic.name('.')).unwrap());
        for page in pages.chain([index_page(false)]) {
            for found in link.captures_iter(body(&page)) {
                if hosted.as_ref().is_some_and(|hosted| found[1].starts_with(hosted)) {
                    continue;
                }
                if let Some(name) = served.captures(&found[1]).expect(&found[1]).get(1) {
                    assert_eq!(Topic::parse(name.as_str(), '.').unwrap().link(), found[1]);
                }
            }
        }
    }

    /// A browser would silently drop text that it takes for a tag, such as `<name>`.
    #[test]
    fn pages_have_every_word_that_explain_prints() {
        let tag = Regex::new(r"</?(a|code|pre|p|[ou]l|li|em|strong|h[12]|hr)\b[^>]*>").unwrap();
        let command =
            Regex::new(r"\(`metawatch\s+explain\s[^)]*\)|in\s+the\s+manual|To see what to do.*").unwrap();
        for topic in topics() {
            let page = topic_page(&topic.name('.')).unwrap();
            let text = tag.replace_all(body(&page), "");
            assert!(!text.contains('<') && !text.contains("**") && !text.contains("]("), "{text}");
            let printed = topic.entry.text(topic.cause, Style::new(false), 10_000);
            let mut rest = &*text;
            let printed = command.replace_all(&printed, "");
            for word in printed.split(|it: char| !it.is_ascii_alphabetic()).filter(|word| !word.is_empty()) {
                rest = rest.split_once(word).unwrap_or_else(|| panic!("no {word} in {text}")).1;
            }
        }
    }

    #[test]
    fn page_of_a_cause_has_the_general_caution_but_no_other_cause() {
        let page = topic_page("meta_001.CRASHED").unwrap();
        assert!(page.contains("systemctl start nats-server") && page.contains("<h2>Caution</h2>"), "{page}");
        assert!(!page.contains("kill -CONT") && !body(&page).contains(" id="), "{page}");
        assert!(topic_page("META_001.new_cause").unwrap().contains("<h2>Causes</h2>"));
    }

    #[test]
    fn other_guides_are_linked_only_if_hosted() {
        let markdown = "See [the `a` list](limits.md#a) and [this](#restarted).";
        let this = r#"and <a href="runbook.md?topic=META_001.restarted#restarted">this</a>.</p>"#;
        assert_eq!(
            to_html(markdown, None).trim_end(),
            format!("<p>See the <code>a</code> list (limits.md in the manual) {this}")
        );
        assert_eq!(
            to_html(markdown, Some(&RunbookUrl::new("https://example.org"))).trim_end(),
            format!(r#"<p>See <a href="https://example.org/limits.md#a">the <code>a</code> list</a> {this}"#)
        );
    }
}
