//! Reads the flags' environment variables, and gives a flag precedence over a conflicting variable.
//!
//! clap treats a flag and its variable alike, so `--verbose` would otherwise be an error whenever
//! `METAWATCH_QUIET` is set.

use std::ffi::{OsStr, OsString};

use clap::builder::{FalseyValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Id};

/// Applies the rules for all environment variables. The help never shows a value, which may be secret, and a switch
/// accepts any word. A variable is ignored if it is empty, or if it sets a switch to `0` or `false`.
pub(crate) fn configure(command: Command) -> Command {
    let configure_arg = |arg: Arg| match arg.get_env() {
        None => arg,
        Some(_) if counts_as_unset(&arg) => arg.env(None::<&'static str>),
        Some(_) if is_switch(&arg) => arg.hide_env_values(true).value_parser(FalseyValueParser::new()),
        Some(_) => arg.hide_env_values(true),
    };
    command.mut_args(configure_arg).mut_subcommands(configure)
}

fn is_switch(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue)
}

fn counts_as_unset(arg: &Arg) -> bool {
    let Some(value) = arg.get_env().and_then(std::env::var_os) else {
        return false;
    };
    let switch = || FalseyValueParser::new().parse_ref(&Command::default(), Some(arg), &value);
    value.is_empty() || (is_switch(arg) && switch().is_ok_and(|is_on| !is_on))
}

/// Parses a command line. If a flag contradicts a variable, the variable is ignored.
pub(super) fn parse(command: &Command, words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let parsed = command.clone().try_get_matches_from(words);
    if !parsed.as_ref().is_err_and(|error| error.kind() == ErrorKind::ArgumentConflict) {
        return parsed;
    }
    let pairs = contradictions(command);
    // To find out which flags were typed, parse again without the environment variables that can conflict. A
    // conflict between two typed flags is still an error.
    let has_conflict = |arg: &Arg| pairs.iter().any(|pair| pair.contains(arg.get_id()));
    let flags = without(command.clone(), &has_conflict).try_get_matches_from(words)?;
    let given = given(&flags);
    let is_overruled = |arg: &Arg| {
        let is_given = |pair: &[Id; 2]| pair.iter().any(|id| given.contains(id));
        pairs.iter().any(|pair| pair.contains(arg.get_id()) && is_given(pair))
    };
    let mut command = without(command.clone(), &is_overruled);
    if let Some(message) = contradicting_variables(&command, flags.subcommand_name(), &pairs) {
        return Err(command.error(ErrorKind::ArgumentConflict, message));
    }
    command.try_get_matches_from(words)
}

/// Disables the environment variable of every flag that matches `is_ignored`.
fn without(command: Command, is_ignored: &dyn Fn(&Arg) -> bool) -> Command {
    command
        .mut_args(|arg| if is_ignored(&arg) { arg.env(None::<&'static str>) } else { arg })
        .mut_subcommands(|sub| without(sub, is_ignored))
}

/// Returns all pairs of flags that contradict each other.
fn contradictions(command: &Command) -> Vec<[Id; 2]> {
    let mut pairs = Vec::new();
    for arg in command.get_arguments() {
        let others = command.get_arg_conflicts_with(arg);
        pairs.extend(others.into_iter().map(|other| [arg.get_id().clone(), other.get_id().clone()]));
    }
    pairs.extend(command.get_subcommands().flat_map(contradictions));
    pairs
}

/// Returns the flags that are on the command line itself.
fn given(matches: &ArgMatches) -> Vec<Id> {
    let is_given = |id: &&Id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine);
    let mut ids: Vec<Id> = matches.ids().filter(is_given).cloned().collect();
    if let Some((_, below)) = matches.subcommand() {
        ids.extend(given(below));
    }
    ids
}

/// Returns an error message if two conflicting environment variables are both set. Only variables that apply
/// to the subcommand `used` are considered.
fn contradicting_variables(command: &Command, used: Option<&str>, pairs: &[[Id; 2]]) -> Option<String> {
    let mut args: Vec<&Arg> = command.get_arguments().collect();
    if let Some(sub) = used.and_then(|name| command.find_subcommand(name)) {
        args.extend(sub.get_arguments());
    }
    let variable = |id: &Id| -> Option<&OsStr> {
        let name = args.iter().find(|arg| arg.get_id() == id)?.get_env()?;
        std::env::var_os(name).is_some().then_some(name)
    };
    pairs.iter().find_map(|[one, other]| {
        let (one, other) = (variable(one)?, variable(other)?);
        Some(format!("{} and {} contradict each other; unset one of them", one.display(), other.display()))
    })
}
