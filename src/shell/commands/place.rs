//! What a command gets from the command line, and how it becomes a part of it.

use clap::{ArgMatches, FromArgMatches};

use crate::event::PREFIX;
use crate::shell::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::report::Out;

/// Adds flags to a command: the `augment_args` of a struct that derives [`clap::Args`].
pub(super) type Flags = fn(clap::Command) -> clap::Command;

/// A command that is no variant of [`crate::shell::cli::Command`].
pub(super) struct Added {
    pub(super) name: &'static str,
    /// Its flags and its help.
    pub(super) flags: Flags,
    /// Whether its help shows the connection flags.
    pub(super) connects: bool,
    /// The exit code of wrong usage, and of a failure.
    pub(super) failure: u8,
    pub(super) run: fn(&Place<'_>, &mut Out) -> Result<u8, Failure>,
}

/// What every command gets: its flags, the connection flags and the environment.
pub(super) struct Place<'a> {
    pub(super) connect: &'a ConnectFlags,
    pub(super) env: &'a Env,
    /// Whether to report only warnings and errors.
    pub(super) quiet: bool,
    /// The flags of the command; `None` if a program has passed a [`crate::shell::cli::Cli`].
    pub(super) matches: Option<&'a ArgMatches>,
}

impl Place<'_> {
    pub(super) fn config(&self) -> Result<ConnectConfig, Failure> {
        ConnectConfig::resolve(self.connect, self.env)
    }

    /// Returns the name of this watcher for commands without a connection.
    pub(super) fn name(&self) -> String {
        let variable = || self.env.variable("METAWATCH_CONNECTION_NAME").map(str::to_owned);
        self.connect.connection_name.clone().or_else(variable).unwrap_or_else(|| PREFIX.to_owned())
    }

    /// Returns flags that were added to this command; their defaults if there is no command line.
    pub(super) fn flags<T: FromArgMatches + Default>(&self) -> Result<T, Failure> {
        let flags = self.matches.map_or_else(|| Ok(T::default()), T::from_arg_matches);
        flags.map_err(|error| Failure::new(FailureKind::Config, error.to_string(), "see --help"))
    }
}
