//! A line of the screen, made of coloured spans of text.

use super::style::{Style, Tone, width, wrapped};
use crate::base::text::printable;

/// A part of a line that has a single colour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// The text. It contains only visible characters.
    pub(crate) text: String,
    /// The colour of the text; `None` for the default colour.
    pub(crate) tone: Option<Tone>,
}

/// A line of styled text, without a trailing newline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    /// The spans, from left to right.
    pub(crate) spans: Vec<Span>,
}

impl Line {
    pub(crate) fn plain(text: &str) -> Self {
        let mut line = Self::default();
        line.push(None, text);
        line
    }

    pub(crate) fn toned(tone: impl Into<Tone>, text: &str) -> Self {
        let mut line = Self::default();
        line.push(Some(tone.into()), text);
        line
    }

    /// Appends a span. Characters that could affect a terminal are escaped.
    pub(crate) fn push(&mut self, tone: Option<Tone>, text: &str) {
        if !text.is_empty() {
            self.spans.push(Span { text: printable(text).into_owned(), tone });
        }
    }

    /// Returns how many columns the line takes.
    pub(crate) fn width(&self) -> usize {
        self.spans.iter().map(|span| width(&span.text)).sum()
    }

    /// Returns the text without colours.
    pub(crate) fn text(&self) -> String {
        self.spans.iter().map(|span| span.text.as_str()).collect()
    }

    /// Returns the text with its colours.
    pub(crate) fn painted(&self, style: Style) -> String {
        let paint =
            |span: &Span| span.tone.map_or_else(|| span.text.clone(), |tone| style.paint(tone, &span.text));
        self.spans.iter().map(paint).collect()
    }

    /// Cuts the line to at most this many columns. If something is cut, the line ends with `…`.
    #[must_use]
    pub(crate) fn cut(mut self, columns: usize) -> Self {
        if self.width() <= columns {
            return self;
        }
        let mut room = columns;
        let mut kept = Vec::new();
        for span in self.spans.drain(..) {
            let takes = width(&span.text);
            if takes < room {
                room -= takes;
                kept.push(span);
                continue;
            }
            kept.push(Span { text: cut(&span.text, room), tone: span.tone });
            break;
        }
        Self { spans: kept }
    }
}

/// Returns as much of `text` as fits into this many columns together with a `…` at the end.
fn cut(text: &str, columns: usize) -> String {
    if columns == 0 {
        return String::new();
    }
    let mut kept = String::new();
    for character in text.chars() {
        kept.push(character);
        // A combining mark may change the width of the characters before it.
        if width(&kept) + 1 > columns {
            kept.pop();
            break;
        }
    }
    kept.push('…');
    kept
}

/// Wraps `text` into lines of at most this many columns, between words if possible. Nothing is left out, so
/// that commands can be copied.
pub(crate) fn hard_wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for line in wrapped(text, columns) {
        let mut piece = String::new();
        for character in line.chars() {
            piece.push(character);
            while width(&piece) > columns && piece.len() > character.len_utf8() {
                piece.pop();
                // A list of addresses breaks after a comma, not inside a port number.
                let rest = piece.split_off(piece.rfind(',').map_or(piece.len(), |comma| comma + 1));
                lines.push(std::mem::replace(&mut piece, rest));
                piece.push(character);
            }
        }
        lines.push(piece);
    }
    lines
}

/// Formats a table as indented, aligned lines. No row may end with an empty cell.
pub(crate) fn aligned<const N: usize>(rows: &[[Line; N]], style: Style) -> String {
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].width()).max().unwrap_or(0));
    let mut text = String::new();
    for row in rows {
        let mut padding = 0;
        for (cell, wide) in row.iter().zip(widths) {
            text += &format!("{:padding$}  {}", "", cell.painted(style));
            padding = wide - cell.width();
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_word_breaks_after_comma() {
        assert_eq!(hard_wrapped("s1:4222,s2:4222,s3:4222", 20), ["s1:4222,s2:4222,", "s3:4222"]);
        assert_eq!(hard_wrapped("a,bcdefgh", 3), ["a,", "bcd", "efg", "h"]);
        assert_eq!(hard_wrapped(",ab日", 3), [",", "ab", "日"]);
    }

    #[test]
    fn columns_align_with_wide_characters() {
        let rows = [["s1", "x"], ["größe", "x"], ["服务器", "x"], ["e\u{301}", "x"]];
        let rows = rows.map(|row| row.map(Line::plain));
        let text = aligned(&rows, Style::new(false));
        let starts: Vec<usize> =
            text.lines().map(|line| width(line.strip_suffix('x').unwrap_or_default())).collect();
        assert_eq!(starts, [10, 10, 10, 10], "{text}");
    }
}
