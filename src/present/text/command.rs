//! Breaks a shell command into lines that still work when they are copied together.

use super::style::width;

/// The shell's line continuation, for a break between two words.
const CONTINUATION: &str = " \\";

/// Wraps a command to `columns`, and indents each line. A word that is too long for one line continues
/// without an indent, because the spaces would split it.
pub(crate) fn command_lines(command: &str, indent: usize, columns: usize) -> Vec<String> {
    let margin = " ".repeat(indent);
    if indent + width(command) <= columns {
        return vec![margin + command];
    }
    let (mut lines, mut line) = (Vec::new(), margin.clone());
    for (index, word) in words(command).into_iter().enumerate() {
        if index > 0 && width(&line) + 1 + width(word) + CONTINUATION.len() > columns {
            lines.push(std::mem::replace(&mut line, margin.clone()) + CONTINUATION);
        } else if index > 0 {
            line.push(' ');
        }
        let mut quoting = Quoting::default();
        for character in word.chars() {
            // Reserve one extra column, because a line can't break between a backslash and the character that
            // it escapes.
            let is_full =
                width(&line) + width(character.encode_utf8(&mut [0; 4])) + 1 + CONTINUATION.len() > columns;
            if is_full && !quoting.escapes && width(word) + indent + CONTINUATION.len() > columns {
                // A backslash doesn't continue a line inside single quotes, so close and reopen them.
                let quote = if quoting.quote == Some('\'') { "'" } else { "" };
                lines.push(std::mem::replace(&mut line, quote.to_owned()) + quote + "\\");
            }
            line.push(character);
            quoting.read(character);
        }
    }
    lines.push(line);
    lines
}

/// Splits a command at unquoted spaces.
fn words(command: &str) -> Vec<&str> {
    let mut quoting = Quoting::default();
    let separates = |character| {
        let is_bare = quoting.quote.is_none() && !quoting.escapes;
        quoting.read(character);
        is_bare && character == ' '
    };
    command.split(separates).collect()
}

/// The shell's quoting state at some position in a command.
#[derive(Default)]
struct Quoting {
    quote: Option<char>,
    escapes: bool,
}

impl Quoting {
    fn read(&mut self, character: char) {
        match (character, self.quote) {
            _ if self.escapes => self.escapes = false,
            ('\\', None | Some('"')) => self.escapes = true,
            ('\'' | '"', None) => self.quote = Some(character),
            (_, Some(quote)) if quote == character => self.quote = None,
            _ => {}
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn wrapped_command_parses_identically() {
        let command = r#"printf '<%s>' --server nats://a.example.org:4222,nats://b.example.org:4222 --name='it'\''s 日本 a'\''b'\''c long name' --password "${UNSET:-set it first, please}" list"#;
        let mut script = format!("{command}; echo\n");
        for columns in 20..90 {
            let lines = command_lines(command, if columns < 60 { 4 } else { 13 }, columns);
            assert!(lines.iter().all(|line| width(line) <= columns), "{columns}: {lines:#?}");
            script += &format!("{}; echo\n", lines.join("\n"));
        }
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        let read = String::from_utf8(output.stdout).unwrap();
        let read: Vec<&str> = read.lines().collect();
        assert!(read[0].ends_with("<set it first, please><list>"), "{}", read[0]);
        assert_eq!(read, [read[0]; 71]);
    }
}
