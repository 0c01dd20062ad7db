//! Removes what terminals and chat programs add to a text, and splits table rows into cells.

/// The column separators of the CLI's table styles. The ASCII `|` is tried last, because it can also be part
/// of a log prefix.
const BARS: [char; 3] = ['│', '║', '|'];
/// Garbled table characters and their originals. Windows PowerShell decodes a program's UTF-8 output with
/// code page 437 or 850 before it saves it.
const MISDECODED: [(&str, &str); 10] = [
    ("Γöé", "│"),
    ("Γö┤", "┴"),
    ("Γò»", "╯"),
    ("ΓöÇ", "─"),
    ("┬╡s", "µs"),
    ("Ôöé", "│"),
    ("Ôö┤", "┴"),
    ("Ôò»", "╯"),
    ("ÔöÇ", "─"),
    ("┬Ás", "µs"),
];

/// Returns the text without color codes, quote markers, indentation and backticks. Line numbers are preserved.
pub(super) fn plain_text(text: &str) -> String {
    let mut text = without_escapes(text).replace('\u{a0}', " ");
    for (wrong, right) in MISDECODED {
        text = text.replace(wrong, right);
    }
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '>' | '`' | '\u{feff}');
    text.lines().flat_map(|line| [line.trim_matches(is_padding), "\n"]).collect()
}

/// Removes ANSI control sequences, which run from `ESC [` to the next letter.
fn without_escapes(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next();
    let after_sequence = parts.map(|part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ';' | ':' | '?'));
        rest.strip_prefix(|c: char| c.is_ascii_alphabetic()).unwrap_or(rest)
    });
    first.into_iter().chain(after_sequence).collect()
}

/// Returns the cells that have a separator on both sides, so that a log prefix, a comment after the row and a
/// truncated cell are all left out.
pub(super) fn cells(line: &str) -> Vec<&str> {
    let Some(bar) = BARS.into_iter().find(|bar| line.contains(*bar)) else { return Vec::new() };
    let mut cells: Vec<&str> = line.split(bar).skip(1).map(str::trim).collect();
    cells.pop();
    cells
}

/// Returns the cell of a row in the column with this header.
pub(super) fn cell<'a>(headers: &[&str], row: &[&'a str], header: &str) -> Option<&'a str> {
    row.get(headers.iter().position(|name| name.eq_ignore_ascii_case(header))?).copied()
}

/// Whether the line is a horizontal border, or a part of one.
pub(super) fn is_border(line: &str) -> bool {
    ["───", "═══", "+---"].iter().any(|part| line.contains(part))
}

/// Whether the line is the complete bottom border of a table with this many columns.
pub(super) fn is_bottom_border(line: &str, columns: usize) -> bool {
    let joints = line.matches(['┴', '╩']).count() + line.matches("-+-").count();
    joints + 1 == columns && ["─╯", "═╝", "─┘", "-+"].iter().any(|corner| line.ends_with(corner))
}
