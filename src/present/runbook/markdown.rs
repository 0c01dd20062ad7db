//! Renders the Markdown of the runbook as text for a terminal.

use pulldown_cmark::{Event, Parser, Tag, TagEnd};

use crate::present::text::style::{Style, Tone, wrapped};

/// A non-breaking space. It keeps an inline command on one line during wrapping, so that the command can be
/// copied.
const UNBROKEN: &str = "\u{a0}";
/// Stands for `**` during wrapping, because it has no width.
const BOLD: &str = "\u{2060}";
const MARGIN: usize = 2;

/// Wraps paragraphs and list items. Code blocks are never wrapped, so that they can be copied. `link` turns the text
/// and target of a link into plain text.
#[expect(clippy::wildcard_enum_match_arm, reason = "the runbook uses no other markup")]
pub(super) fn render(
    markdown: &str,
    style: Style,
    columns: usize,
    link: impl Fn(&str, &str) -> String,
) -> String {
    let (mut text, mut words, mut marker) = (String::new(), String::new(), "");
    let (mut indent, mut is_code, mut open_link) = (MARGIN, false, None);
    let markdown = markdown.trim();
    for (event, range) in Parser::new(markdown).into_offset_iter() {
        match event {
            Event::Text(code) if is_code => {
                let indented =
                    |line: &str| format!("{:1$}{line}", "", if line == "\n" { 0 } else { indent + 2 });
                text.extend(code.split_inclusive('\n').map(indented));
            }
            Event::Text(plain) => words += &plain,
            Event::Code(code) => words += &format!("`{code}`"),
            Event::Start(Tag::Strong) | Event::End(TagEnd::Strong) => words += BOLD,
            Event::Start(Tag::Emphasis) | Event::End(TagEnd::Emphasis) => words.push('*'),
            Event::Start(Tag::Link { dest_url, .. }) => open_link = Some((words.len(), dest_url)),
            Event::End(TagEnd::Link) if let Some((start, target)) = open_link.take() => {
                words.replace_range(start.., &link(&words[start..], &target));
            }
            Event::Start(_) | Event::End(_) | Event::SoftBreak => {
                let mut is_bold = false;
                for row in wrapped(
                    &with_unbroken_commands(&std::mem::take(&mut words)),
                    columns.saturating_sub(indent),
                )
                .iter()
                .filter(|row| !row.is_empty())
                {
                    let row = painted(&row.replace(UNBROKEN, " "), style, &mut is_bold);
                    text += &format!("{:>indent$}{row}\n", std::mem::take(&mut marker));
                }
                // A block keeps the indentation, the list marker and the empty line that it has in the source.
                is_code = false;
                let Event::Start(tag @ (Tag::Paragraph | Tag::Item | Tag::CodeBlock(_))) = event else {
                    continue;
                };
                let (before, block) = markdown.split_at(range.end - markdown[range].trim_start().len());
                text.extend(before.trim_end_matches(' ').ends_with("\n\n").then_some('\n'));
                indent = MARGIN + before.rsplit('\n').next().map_or(0, str::len);
                is_code = matches!(tag, Tag::CodeBlock(_));
                if tag == Tag::Item {
                    marker = block.split_inclusive(' ').next().unwrap_or_default();
                    indent += marker.len();
                }
            }
            _ => words += &markdown[range],
        }
    }
    text
}

/// Shows the bold parts of one row. `is_bold` says whether a bold part continues from the previous row.
fn painted(row: &str, style: Style, is_bold: &mut bool) -> String {
    let parts = row.split(BOLD).enumerate().map(|(at, part)| {
        *is_bold ^= at > 0;
        if *is_bold { style.paint(Tone::Strong, part) } else { part.to_owned() }
    });
    parts.collect()
}

/// Returns the anchor that GitHub gives a heading.
pub(super) fn anchor(heading: &str) -> String {
    let kept: String = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect();
    kept.trim().to_lowercase().replace(' ', "-")
}

fn with_unbroken_commands(words: &str) -> String {
    let pieces = words.split('`').enumerate();
    let kept =
        pieces.map(|(at, piece)| if at % 2 == 1 { piece.replace(' ', UNBROKEN) } else { piece.to_owned() });
    kept.collect::<Vec<_>>().join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn narrow(markdown: &str) -> String {
        render(markdown, Style::new(false), 22, |words, target| format!("{words} <{target}>"))
    }

    #[test]
    fn code_blocks_are_not_wrapped() {
        let markdown = "\nIt is down, so start it again.\n\n```sh\n# On its host\nsystemctl start nats-server\n```\n\nWait.\n";
        let expected = "  It is down, so start\n  it again.\n\n    # On its host\n    systemctl start nats-server\n\n  Wait.\n";
        assert_eq!(narrow(markdown), expected);
    }

    #[test]
    fn list_items_have_hanging_indent() {
        let markdown = "1. Stop the **old** server first.\n\n   ```sh\n   a &&\n     b\n   ```\n\n   - Or wait for it to exit.\n10. Run `nats server list` now.";
        let expected = [
            "  1. Stop the old",
            "     server first.",
            "",
            "       a &&",
            "         b",
            "",
            "     - Or wait for it",
            "       to exit.",
            "  10. Run",
            "      `nats server list`",
            "      now.",
        ];
        assert_eq!(narrow(markdown).lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn replaces_links_but_not_other_brackets() {
        assert_eq!(narrow("[0] [a](b) ([c](d))"), "  [0] a <b> (c <d>)\n");
    }
}
