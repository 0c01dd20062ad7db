//! Advice on what to do next, with the command to run. Commands are for the `nats` CLI and an
//! unrestricted user of the system account. Names that come from outside are quoted for a shell.
//!
//! Removing a peer loses its R1 streams, so it is advised only if the peer cannot come back or was retired on
//! purpose. The advice always states that condition and the cost, and gives the command only while a quorum
//! can commit the removal.

mod caution;
mod condition;
mod group;
mod meta_log;
mod peer;
mod probable_cause;
mod removal;
mod responders;
mod store;
mod supercluster;
mod unsafe_version;

use crate::base::text::printable;
use crate::message::Advice;

pub(crate) use caution::Caution;
pub(crate) use group::{GroupCase, for_disagreement, for_group};
#[cfg(test)]
pub(crate) use meta_log::restart_warning;
pub(crate) use meta_log::{may_all_be_disabled, note_without_a_group};
pub(crate) use peer::{PeerCase, for_peer};
pub(crate) use probable_cause::{AdviceContext, for_finding};
pub(crate) use removal::{for_all_down, keep_away, note_on_unlisted_minority, note_without_a_leader};
pub(crate) use responders::Responders;

impl Advice {
    /// Adds connection and credential flags to the command, if it is a `nats` CLI command.
    #[must_use]
    pub(crate) fn with_login(mut self, flags: &str) -> Self {
        self.kind = self.kind();
        if let Some(rest) = self.command.as_deref().and_then(|command| command.strip_prefix("nats ")) {
            // If the command already has its own `--server`, drop that flag from the connection flags.
            let flags = match flags.split_once("--server ").filter(|_| rest.starts_with("--server ")) {
                Some((before, after)) => {
                    format!("{before}{}", after.split_once(' ').map_or("", |(_, after)| after))
                }
                None => flags.to_owned(),
            };
            let words = ["nats", flags.trim_end(), rest].into_iter().filter(|words| !words.is_empty());
            self.command = Some(words.collect::<Vec<_>>().join(" "));
        }
        self
    }

    /// Adds connection flags to the command, if it is a `metawatch` command that connects to the servers.
    pub(crate) fn add_own_flags(&mut self, flags: &str) {
        let connects = !self.is_runbook() && !flags.is_empty();
        if let Some(command) = self.command.as_mut().filter(|it| it.starts_with("metawatch ") && connects) {
            *command = format!("{command} {flags}");
        }
    }
}

/// Suggests a `metawatch` command, which works with the watcher's own credentials.
fn run_metawatch(action: &str, arguments: &str) -> Advice {
    Advice { action: action.to_owned(), command: Some(format!("metawatch {arguments}")), kind: None }
}

fn instruct(action: impl Into<String>) -> Advice {
    Advice { action: action.into(), command: None, kind: None }
}

/// Suggests a `nats` command. The text calls for a system account admin, because the watcher's user is not
/// permitted to run most of these commands.
fn run(action: impl Into<String>, command: impl Into<String>) -> Advice {
    let action = action.into();
    // If the action has several sentences, add the note as another sentence. In parentheses, it would seem to
    // apply only to the last one.
    let action = if action.contains(". ") {
        format!("{action}. Run this as a system account admin")
    } else {
        format!("{action} (as a system account admin)")
    };
    Advice { action, command: Some(command.into()), kind: None }
}

/// Advises a step-down of the meta leader. The `nats` command refuses to run while two meta groups respond, so
/// the advice also names the runbook entry that has the request.
fn step_down(action: &str, entry: &str) -> Advice {
    run(
        format!("{action}. With a leaf domain, send the request in `metawatch explain {entry}` instead"),
        "nats server cluster step-down",
    )
}

fn list() -> Advice {
    run("list the servers", "nats server list")
}

fn raft() -> Advice {
    run("compare the Raft state of the peers", "nats server request raft --group _meta_")
}

/// Returns `text` as one word of a shell command.
pub(crate) fn shell_quoted(text: &str) -> String {
    let plain = |character: char| character.is_ascii_alphanumeric() || "-_.:@/,".contains(character);
    if !text.is_empty() && !text.starts_with('-') && text.chars().all(plain) {
        return text.to_owned();
    }
    single_quoted(text)
}

pub(crate) fn single_quoted(text: &str) -> String {
    // Unprintable characters are escaped first, so that the operator sees everything that they paste.
    format!("'{}'", printable(text).replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests;
