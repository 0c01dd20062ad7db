//! Renders the small subset of Markdown that the runbook uses as text for a terminal.

use crate::present::text::style::{Style, Tone, wrapped};

/// A non-breaking space. It keeps an inline command on one line during wrapping, so that the command can be
/// copied.
const UNBROKEN: &str = "\u{a0}";
/// Stands for `**` during wrapping, because it has no width.
const BOLD: &str = "\u{2060}";
const MARGIN: usize = 2;

/// Wraps paragraphs and list items, each of which is one line of Markdown. Code blocks are never wrapped, so
/// that they can be copied. `link` turns the text and target of a link into plain text.
pub(super) fn render(
    markdown: &str,
    style: Style,
    columns: usize,
    link: impl Fn(&str, &str) -> String,
) -> String {
    let mut text = String::new();
    let mut is_code = false;
    for line in markdown.trim().lines() {
        let content = line.trim_start();
        if content.starts_with("```") {
            is_code = !is_code;
        } else if content.is_empty() {
            text.push('\n');
        } else if is_code {
            text += &format!("{:MARGIN$}  {line}\n", "");
        } else {
            let (marker, words) = content.split_at(list_marker_len(content));
            let indent = MARGIN + line.len() - content.len() + marker.len();
            let words = with_unbroken_commands(&replace_links(words, &link).replace("**", BOLD));
            let mut is_bold = false;
            for (at, row) in wrapped(&words, columns.saturating_sub(indent)).iter().enumerate() {
                let marker = if at == 0 { marker } else { "" };
                text += &format!(
                    "{marker:>indent$}{}\n",
                    painted(&row.replace(UNBROKEN, " "), style, &mut is_bold)
                );
            }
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

/// Returns the length of a leading `- ` or `12. `, or 0 if the line is not a list item.
fn list_marker_len(line: &str) -> usize {
    let Some((first, _)) = line.split_once(' ') else { return 0 };
    let is_number = first.strip_suffix('.').is_some_and(|digits| digits.parse::<u8>().is_ok());
    if first == "-" || is_number { first.len() + 1 } else { 0 }
}

fn replace_links(mut rest: &str, link: impl Fn(&str, &str) -> String) -> String {
    let mut text = String::new();
    while let Some((head, tail)) = rest.split_once("](")
        && let Some((before, words)) = head.rsplit_once('[')
        && let Some((target, after)) = tail.split_once(')')
    {
        text += before;
        text += &link(words, target);
        rest = after;
    }
    text + rest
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
