//! The commands, one file each: they turn flags into settings of the core, and write the results.
//!
//! The types in [`cli`] are public, so a new field or variant there would break programs. A new flag is a row
//! of `FLAGS`, and a new command a row of `COMMANDS`. Help, manual page and completions follow from them.

mod check;
#[cfg(unix)]
mod demo;
mod docs;
mod doctor;
mod example;
mod forward;
mod history;
mod impact;
mod listen;
mod look;
mod ok_to_stop;
mod place;
mod planned;
mod record;
mod replay;
mod run;
mod runtime;
mod settings;
mod view;

use std::ffi::OsString;

use clap::{ArgMatches, Args, CommandFactory};

use crate::event::AlertEvent;
use crate::report::json;
use crate::shell::cli::{self, Cli, Command};
use crate::shell::config::Env;
use crate::shell::failure::Failure;
use crate::shell::report::{self, Out};
use place::{Added, Flags, Place};

/// The flags that are no fields of [`Cli`], with the commands that take them.
const FLAGS: &[(&[&str], Flags)] = &[
    (&["run", "doctor"], impact::InventoryFlags::augment_args),
    (&["run", "doctor", "replay"], planned::PlannedFlags::augment_args),
    (&["forward"], forward::ReceiverFlags::augment_args),
    (&["run", "doctor"], record::RecordFlags::augment_args),
    (&["check"], check::DeadlineFlags::augment_args),
    (&["check", "view"], look::AssetFlags::augment_args),
];

/// The commands that are no variants of [`Command`].
const COMMANDS: &[Added] = &[impact::COMMAND, ok_to_stop::COMMAND, history::COMMAND, example::COMMAND];

/// Runs the program: parses its arguments, sets up logging, and returns the exit code of the command.
#[doc(hidden)]
pub fn main(words: &[OsString], env: &Env) -> u8 {
    let command = command_line();
    match cli::parse_with(&command, words) {
        Ok((cli, matches)) => {
            report::trace(&cli.output, env);
            execute(cli, matches.subcommand(), env)
        }
        Err(error) => {
            let is_wrong = error.use_stderr();
            let added = cli::called(&command, words).and_then(added).filter(|_| is_wrong);
            let refused = cli::refuse(error, &command, words);
            report::refused(&refused.error, env);
            added.map_or(refused.code, |added| added.failure)
        }
    }
}

/// Runs the command that was given, and returns the exit code.
pub fn run(cli: Cli, env: &Env) -> u8 {
    execute(cli, None, env)
}

/// Returns the whole command line, for parsing, completions and documentation.
fn command_line() -> clap::Command {
    let mut command = Cli::command().mut_subcommands(|sub| {
        // The comment on a struct of flags would replace the description of the command.
        let (name, about) = (sub.get_name().to_owned(), sub.get_about().cloned().unwrap_or_default());
        let own = FLAGS.iter().filter(|(commands, _)| commands.contains(&name.as_str()));
        own.fold(sub, |sub, (_, flags)| flags(sub)).about(about).long_about(None)
    });
    for added in COMMANDS {
        let neighbour = command.find_subcommand(if added.connects { "replay" } else { "schema" });
        let order = neighbour.map_or(0, clap::Command::get_display_order);
        command = command.subcommand((added.flags)(clap::Command::new(added.name)).display_order(order));
    }
    cli::with_connection(command, COMMANDS.iter().filter(|added| !added.connects).map(|added| added.name))
}

fn added(name: &str) -> Option<&'static Added> {
    COMMANDS.iter().find(|added| added.name == name)
}

fn execute(cli: Cli, called: Option<(&str, &ArgMatches)>, env: &Env) -> u8 {
    let Cli { command, connect, output } = cli;
    let (name, matches) = called.unzip();
    let place = Place { connect: &connect, env, quiet: output.quiet, matches };
    let mut out = Out::stdout(output.color, env);
    let (failure_code, done) = match (command, name.and_then(added)) {
        (Some(command), _) => {
            (if command.is_check() { cli::UNKNOWN } else { 1 }, dispatch(command, &place, &mut out))
        }
        (None, Some(added)) => (added.failure, (added.run)(&place, &mut out)),
        (None, None) => (1, out.write(&command_line().render_help().to_string()).map(|()| 0)),
    };
    done.and_then(|code| out.flush().map(|()| code)).unwrap_or_else(|failure| {
        report::failed(&failure);
        failure_code
    })
}

fn dispatch(command: Command, place: &Place<'_>, out: &mut Out) -> Result<u8, Failure> {
    match command {
        #[cfg(unix)]
        Command::Demo { keep } => demo::run(keep, out).map(|()| 0),
        Command::Run(flags) => run::run(&flags, place).map(|()| 0),
        Command::Doctor(flags) => doctor::examine(&flags, place, out),
        Command::Forward(flags) => forward::run(*flags, place, out),
        Command::Check(flags) => check::run(&flags, place, out),
        Command::View(flags) => view::run(&flags, place, out).map(|()| 0),
        Command::Replay(flags) => replay::run(&flags, place, out).map(|()| 0),
        Command::Listen(flags) => listen::run(&place.config()?, &flags, place.quiet, out),
        Command::Schema => out.write(&json::document(&AlertEvent::schema(), true)?).map(|()| 0),
        Command::Completions { shell } => out.write(&docs::completions(shell)).map(|()| 0),
        Command::Man => out.write(&docs::manual()?).map(|()| 0),
        Command::InstallDocs { prefix } => docs::install(prefix, place.env, out).map(|()| 0),
    }
}
