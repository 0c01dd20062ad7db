//! Renders a topic, a plan, a list of topics or another guide as a web page for the status page's server.
//!
//! No element of a topic has an ID, so the anchor in a link never scrolls past a warning at the top of an entry.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::link::{RunbookUrl, Topic};
use super::markdown::anchor;
use super::{ALERTS, Block, OTHER_GUIDES, PROCEDURES, Plan, Platform, entries, first_sentence, names_in};
use crate::present::page::{STYLE, escape_html, fill_template};
use crate::publish::history::Situation;

/// The exact script of these pages, so that a content security policy can name its hash.
pub(crate) const SCRIPT: &str = include_str!("runbook.js");
const PAGE: &str = include_str!("runbook.html");
const UNKNOWN: &str = "This version of metawatch has no such topic. These are the topics that it has.";
/// A reader who follows a link doesn't see the introduction of the runbook, which says this at more length.
const PLACEHOLDERS: &str =
    "In the commands, replace server names such as `s3` and the words in capitals, and add your credentials.";

/// Whether this file of the manual is served.
pub(crate) fn is_served(file: &str) -> bool {
    [ALERTS, PROCEDURES].iter().chain(OTHER_GUIDES).any(|guide| guide.file == file)
}

/// Returns the page for a file of the manual and the parameters of its query, or the list of topics as an error if
/// the topic doesn't exist. `situations` are the incidents that this reader may see.
pub(crate) fn page_at(
    file: &str,
    parameter: impl Fn(&str) -> Option<String>,
    situations: &[Situation],
) -> Result<String, String> {
    if let Some(guide) = OTHER_GUIDES.iter().find(|guide| guide.file == file) {
        return Ok(page(
            guide.text.lines().next().unwrap_or(file).trim_start_matches("# "),
            &with_ids(guide.text),
            None,
        ));
    }
    let Some(words) = parameter("topic") else { return Ok(index_page(file, false)) };
    // A notification's link leaves the choice of the topic to the watcher, which knows what has happened since.
    let (topic, incident, is_chosen) = match words.match_indices('.').nth(1) {
        Some((at, _)) => (&words[..at], Some(words[at + 1..].to_owned()), false),
        None => (&*words, parameter("incident"), true),
    };
    let situation = incident.and_then(|id| situations.iter().find(|it| it.ids.contains(&id)));
    let platform = parameter("on").and_then(|text| Platform::parse(&text));
    let plan = situation.and_then(|it| Plan::new(it, is_chosen.then_some(topic), platform));
    plan.map(plan_page).or_else(|| topic_page(topic)).ok_or_else(|| index_page(file, true))
}

fn topic_page(name: &str) -> Option<String> {
    let topic @ Topic { entry, cause } = Topic::parse(name, '.')?;
    let mut markdown = joined(topic, entry.blocks(cause));
    if markdown.contains("```") {
        markdown += &format!("---\n\n{PLACEHOLDERS}\n\n");
    }
    if cause.is_some() {
        markdown += &format!("[Other causes of {}]({})", entry.code, Topic { entry, cause: None }.link());
    }
    Some(page(&format!("{}: {}", topic.name(' '), entry.title), &markdown, None))
}

fn plan_page(plan: Plan<'_>) -> String {
    let mut blocks = plan.blocks(|note, folded| {
        format!("<details><summary>{}</summary>\n\n{folded}\n\n</details>", escape_html(note))
    });
    let choices = Platform::ALL.map(|platform| {
        let link = escape_html(&plan_link(Plan { platform: Some(platform), ..plan }));
        let label = if platform == Platform::Hosts { "Hosts" } else { "Kubernetes" };
        format!(r#"<a href="{link}" aria-current="{}">{label}</a>"#, plan.platform == Some(platform))
    });
    if let Some(Block::Text { text, .. }) = blocks.first_mut() {
        *text += &format!("\n\n<p class=\"choice\">Your servers run on {}</p>", choices.join(" "));
    }
    let general = format!(r#"<p><a href="{}">The general entry</a></p>"#, plan.topic.link());
    let markdown = format!("{}---\n\n{general}\n", joined(plan.topic, blocks));
    page(&format!("{}: {}", plan.topic.name(' '), plan.topic.entry.title), &markdown, Some(plan))
}

fn plan_link(plan: Plan<'_>) -> String {
    let incident: String = plan.incident().chars().filter(char::is_ascii_alphanumeric).collect();
    let platform = plan.platform.map(|platform| format!("&on={}", platform.as_str())).unwrap_or_default();
    format!("{}?topic={}&incident={incident}{platform}", plan.topic.entry.file, plan.topic.name('.'))
}

fn joined(topic: Topic, blocks: Vec<Block>) -> String {
    let markdown = |(place, block)| match block {
        Block::Text { heading, text } if place == 0 => format!("# {heading}\n\n{text}\n\n"),
        Block::Text { heading, text } => format!("## {heading}\n\n{text}\n\n"),
        Block::Causes => {
            format!("## Causes\n\nChoose the cause that the alert names.\n\n{}\n", causes(topic))
        }
    };
    blocks.into_iter().enumerate().map(markdown).collect()
}

/// Returns the list of the alerts and procedures, or of the procedures alone. `is_fallback` means that the reader
/// asked for a topic that doesn't exist.
fn index_page(file: &str, is_fallback: bool) -> String {
    let mut markdown = if is_fallback { format!("{UNKNOWN}\n\n") } else { String::new() };
    let has_alerts = is_fallback || file != PROCEDURES.file;
    for guide in has_alerts.then_some(ALERTS).into_iter().chain([PROCEDURES]) {
        markdown += &format!("{}\n\n", guide.text.split("\n## ").next().unwrap_or_default());
        for entry in entries().filter(|entry| entry.file == guide.file) {
            markdown +=
                &format!("- [{}]({}): {}\n", entry.code, Topic { entry, cause: None }.link(), entry.title);
        }
        markdown.push('\n');
    }
    page(if has_alerts { "Runbook" } else { "Procedures" }, &markdown, None)
}

/// Gives each heading the ID that links to it expect.
fn with_ids(markdown: &str) -> String {
    let mut is_code = false;
    let line = |line: &str| {
        is_code ^= line.trim_start().starts_with("```");
        let is_heading = line.starts_with('#') && !is_code;
        if is_heading { format!("{line} {{#{}}}\n", anchor(line)) } else { format!("{line}\n") }
    };
    markdown.lines().map(line).collect()
}

fn causes(Topic { entry, .. }: Topic) -> String {
    let item = |(heading, text): (&'static str, &str)| {
        let link = Topic { entry, cause: names_in(heading).next() }.link();
        format!("- [{heading}]({link}): {}\n", first_sentence(text))
    };
    entry.sections().map(item).collect()
}

fn page(title: &str, markdown: &str, plan: Option<Plan<'_>>) -> String {
    let parts = [
        ("title", escape_html(title)),
        ("style", STYLE.to_owned()),
        ("body", to_html(markdown, RunbookUrl::of_release().as_ref(), plan)),
        ("script", SCRIPT.to_owned()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    fill_template(PAGE, &parts)
}

/// Renders Markdown from the manual, without its pictures. A link to a file that isn't served here leads to the
/// `hosted` repository. If there is none, only the link's text remains.
fn to_html(markdown: &str, hosted: Option<&RunbookUrl>, plan: Option<Plan<'_>>) -> String {
    let (mut is_unserved, options) = (false, Options::ENABLE_TABLES | Options::ENABLE_HEADING_ATTRIBUTES);
    let events = Parser::new_ext(markdown, options).filter_map(|event| {
        if let Event::Start(Tag::Link { link_type, dest_url, title, id }) = event {
            let target = destination(&dest_url, hosted, plan);
            is_unserved = target.is_none();
            return Some(Event::Start(Tag::Link { link_type, dest_url: target?.into(), title, id }));
        }
        let is_picture = matches!(event, Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image));
        (!is_picture && !(is_unserved && event == Event::End(TagEnd::Link))).then_some(event)
    });
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events);
    html
}

fn destination(target: &str, hosted: Option<&RunbookUrl>, plan: Option<Plan<'_>>) -> Option<String> {
    if let Some(topic) = Topic::at(target) {
        return Some(plan.map_or_else(|| topic.link(), |plan| plan_link(Plan { topic, ..plan })));
    }
    let file = target.split(['?', '#']).next().unwrap_or_default();
    if file.is_empty() || is_served(file) || file.contains("://") {
        return Some(target.to_owned());
    }
    hosted.map(|hosted| hosted.join(target))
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
        let served = Regex::new(r"^([\w-]+\.md)(?:\?topic=([\w.-]+))?(?:#([\w-]+))?$").unwrap();
        let pages = topics().map(|topic| topic_page(&topic.name('.')).unwrap());
        for page in pages.chain([index_page(ALERTS.file, false)]) {
            for found in link.captures_iter(body(&page)) {
                let parts = served.captures(&found[1]).expect(&found[1]);
                assert!(is_served(&parts[1]), "{}", &found[1]);
                if let Some(name) = parts.get(2) {
                    assert_eq!(Topic::parse(name.as_str(), '.').unwrap().link(), found[1]);
                } else if let Some(id) = parts.get(3) {
                    let guide = page_at(&parts[1], |_| None, &[]).unwrap();
                    assert!(guide.contains(&format!(r#" id="{}""#, id.as_str())), "{}", &found[1]);
                }
            }
        }
    }

    #[test]
    fn no_reference_in_a_topic_is_dead_text() {
        let link = Regex::new(r"\]\(([^)]+)\)").unwrap();
        for found in [ALERTS.text, PROCEDURES.text].iter().flat_map(|text| link.captures_iter(text)) {
            assert!(destination(&found[1], None, None).is_some(), "{}", &found[1]);
        }
    }

    #[test]
    fn list_of_procedures_is_a_page_of_its_own() {
        let page = page_at(PROCEDURES.file, |_| None, &[]).unwrap();
        assert!(body(&page).starts_with("<h1>Procedures</h1>") && !page.contains("META_001"), "{page}");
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
    fn unserved_files_are_linked_only_if_hosted() {
        let markdown = "See [the `a` list](internals/gate.md#a) and [this](#restarted).";
        let this = r#"and <a href="runbook.md?topic=META_001.restarted#restarted">this</a>.</p>"#;
        assert_eq!(
            to_html(markdown, None, None).trim_end(),
            format!("<p>See the <code>a</code> list {this}")
        );
        assert_eq!(
            to_html(markdown, Some(&RunbookUrl::new("https://example.org")), None).trim_end(),
            format!(
                r#"<p>See <a href="https://example.org/internals/gate.md#a">the <code>a</code> list</a> {this}"#
            )
        );
    }
}
