//! Puts an incident's names into the manual's text and commands.
//!
//! A wrong name in a command can destroy data, so a topic gets a name only if it can mean nothing else there.

use crate::base::text::printable;
use crate::decide::advice::shell_quoted;
use crate::publish::history::{Situation, StreamList};

/// The words in commands that the reader has to replace.
pub(super) const PLACEHOLDERS: &str = "ACCOUNT BACKUP_DIR CLAIM CONSUMER CONTAINER CONTEXT COPY COUNT CREDS DIRECTORY FILE \
    GROUP ID ITS_SERVER MOUNT_POINT NAME NAMESPACE NEXT OLD_DIR OTHER_URL PID SERVER_IN_THAT_CLUSTER \
    STORE_DIR STREAM SYSTEM_ACCOUNT URL";
/// The topics in which `s3` is the incident's server. The others, such as `remove`, can be about any server.
const ABOUT_THE_SERVER: [&str; 5] = ["META_001", "lost-store", "standalone", "write-error", "copy-store"];

/// The names that one topic uses.
#[derive(Default)]
pub(super) struct Names<'a> {
    pub(super) server: Option<&'a str>,
    account: Option<&'a str>,
    stream: Option<&'a str>,
    /// The streams that the topic is about, with the words that introduce them.
    streams: Option<(&'static str, &'a StreamList)>,
}

impl<'a> Names<'a> {
    pub(super) fn new(topic: &str, situation: &'a Situation) -> Self {
        let own = situation.server.as_ref();
        let server = match (topic, &situation.removed[..]) {
            ("rejoin", [only]) if own.is_none() || situation.is_still_a_peer => Some(only),
            ("rejoin", _) => own.filter(|_| !situation.is_still_a_peer),
            _ => own.filter(|_| ABOUT_THE_SERVER.contains(&topic)),
        };
        let streams = match topic {
            "interest" => situation.interest_streams.as_ref().map(|list| ("The interest streams are", list)),
            "META_109" | "late-restore" => Some(("metawatch has seen a loss in", &situation.lost_streams)),
            _ => None,
        };
        let streams = streams.filter(|(_, list)| !list.named.is_empty());
        // A copy can hold streams whose loss metawatch has missed.
        let only = streams.filter(|(_, list)| list.count == 1 && topic != "late-restore");
        let usable = |name: Option<&'a String>| name.map(String::as_str).filter(|name| is_usable(name));
        Self {
            server: usable(server),
            account: usable(situation.account.as_ref()),
            stream: usable(only.map(|(_, list)| &list.named[0].1)),
            streams,
        }
    }

    /// Returns the sentence that lists the topic's streams.
    pub(super) fn stream_list(&self) -> Option<String> {
        let (introduction, StreamList { count, named }) = self.streams?;
        let names = named.iter().map(|(account, stream)| escaped(&format!("{account}/{stream}")));
        let more = count.saturating_sub(named.len());
        let names: Vec<_> = names.chain((more > 0).then(|| format!("and {more} more"))).collect();
        Some(format!("{introduction} {}.", names.join(", ")))
    }

    /// Fills in a line of Markdown text.
    pub(super) fn in_text(&self, line: &str) -> String {
        let piece = |(place, piece): (usize, &str)| match place % 2 {
            0 => replace_words(piece, |word, _| match (word, self.server) {
                ("s3", Some(server)) => Some(escaped(server)),
                _ => server_placeholder(word).map(escaped),
            }),
            // A single word in backticks is a term, such as a label that a script prints.
            _ if piece.chars().all(is_in_word) => piece.to_owned(),
            _ => self.in_command(piece),
        };
        line.split('`').enumerate().map(piece).collect::<Vec<_>>().join("`")
    }

    /// Fills in a line of a command. The remaining placeholders get angle brackets, because real names can be in
    /// capitals too, and because a shell then rejects an unquoted one.
    pub(super) fn in_command(&self, line: &str) -> String {
        replace_words(line, |word, before| {
            let is_within = |quote| before.matches(quote).count() % 2 == 1;
            let name = match word {
                "s3" => self.server,
                "ACCOUNT" => self.account,
                "NAME" => self.stream,
                _ => None,
            };
            match name.filter(|_| !is_within('"')) {
                Some(name) if is_within('\'') => Some(name.replace('\'', r"'\''")),
                Some(name) => Some(shell_quoted(name)),
                None if PLACEHOLDERS.split(' ').any(|known| known == word) => Some(format!("<{word}>")),
                None => server_placeholder(word).map(str::to_owned),
            }
        })
    }
}

/// Whether a name can stand in a command as it is. A command would take `-x` for a flag, the `nats` CLI reads
/// arguments from `@x`, and a backtick would end the command's markup.
fn is_usable(name: &str) -> bool {
    printable(name) == name && !name.starts_with(['-', '@']) && !name.contains('`')
}

/// Returns the placeholder for one of the manual's example servers, whose names a real server can have too.
fn server_placeholder(word: &str) -> Option<&'static str> {
    match word {
        "s3" => Some("<SERVER>"),
        "s1" => Some("<KEPT_SERVER>"),
        _ => None,
    }
}

/// Returns Markdown that shows `text` literally.
pub(super) fn escaped(text: &str) -> String {
    let escape = |it: char| it.is_ascii_punctuation().then_some('\\').into_iter().chain([it]);
    printable(text).chars().flat_map(escape).collect()
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Replaces words, each given with the text before it. File and pod names such as `s3.tgz` and `s3-restore` stay.
fn replace_words(text: &str, replacement: impl Fn(&str, &str) -> Option<String>) -> String {
    let (mut filled, mut at) = (String::new(), 0);
    for piece in text.split_inclusive(|it| !is_in_word(it)) {
        let word = piece.trim_end_matches(|it| !is_in_word(it));
        let suffix = text[at + word.len()..].strip_prefix(['.', '-']);
        let is_file = word == "s3" && suffix.is_some_and(|rest| rest.starts_with(is_in_word));
        filled += replacement(word, &text[..at]).filter(|_| !is_file).as_deref().unwrap_or(word);
        filled += &piece[word.len()..];
        at += piece.len();
    }
    filled
}
