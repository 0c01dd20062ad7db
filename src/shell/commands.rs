//! The subcommands, one per file. Each converts its flags into settings for the core, and prints the result.
//!
//! A subcommand is a variant of `Action`. Its flags are one `Args` struct in its file, which flattens those
//! that it shares with other commands (see `shell::cli`). `--help`, the man page and the completions are
//! generated from these structs.

mod check;
#[cfg(unix)]
mod demo;
mod docs;
mod doctor;
mod example;
mod explain;
mod forward;
mod history;
mod impact;
mod listen;
mod observe;
mod ok_to_stop;
mod panic;
mod replay;
mod run;
mod runtime;
mod schema;
mod settings;
mod view;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};

use crate::base::failure::Failure;
use crate::message::PREFIX;
use crate::shell::cli::{self, OutputFlags, Refused, RuleFlags, VERSION, help};
use crate::shell::forward::ForwardArgs;
use crate::shell::log_queue;
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::service_manager::StatusLine;
use crate::shell::terminal::report::{self, Out};

#[derive(Debug, Parser)]
#[command(name = "metawatch", version = VERSION, about, after_help = help::TOP, after_long_help = help::TOP_LONG)]
#[command(long_about = None, disable_help_subcommand = true, max_term_width = 110)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
    #[command(flatten)]
    pub(crate) connect: ConnectFlags,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Start a cluster on this machine, break it, and show what metawatch reports
    #[cfg(unix)]
    #[command(display_order = 12, after_help = help::DEMO)]
    Demo {
        /// Keep the cluster running until Ctrl-C, so that you can experiment with it
        #[arg(long)]
        keep: bool,
    },
    /// Watch until stopped, and publish alerts on NATS
    #[command(display_order = 1, after_help = help::RUN, after_long_help = help::RUN_LONG)]
    Run(Box<run::RunArgs>),
    /// Check the connection, permissions, servers and subscribers that `run` needs, and show how to fix problems
    #[command(display_order = 7, after_help = help::DOCTOR, after_long_help = help::DOCTOR_LONG)]
    Doctor(Box<doctor::DoctorArgs>),
    /// Check once, and report the result in the exit code: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN
    #[command(display_order = 2, after_help = help::CHECK, after_long_help = help::CHECK_LONG)]
    Check(check::CheckArgs),
    /// Show all meta groups: leaders, peers, and what the servers report about them
    #[command(display_order = 3, after_help = help::VIEW, after_long_help = help::VIEW_LONG)]
    View(view::ViewArgs),
    /// Replay a recording, and print the alerts that `run` would have published
    #[command(display_order = 11, after_help = help::REPLAY, after_long_help = help::REPLAY_LONG)]
    Replay(replay::ReplayArgs),
    /// Print the alert events that a running metawatch publishes, one line each
    #[command(display_order = 10, after_help = help::LISTEN, after_long_help = help::LISTEN_LONG)]
    Listen(listen::ListenArgs),
    /// Send alerts to Alertmanager, PagerDuty, Slack or webhooks
    #[command(display_order = 8, after_help = help::FORWARD, after_long_help = help::FORWARD_LONG)]
    Forward(Box<ForwardArgs>),
    /// List the streams and consumers that are unavailable or degraded
    #[command(display_order = 5, after_help = impact::HELP)]
    Impact(impact::ImpactArgs),
    /// Check whether servers can be stopped without losing a quorum or messages
    #[command(display_order = 6, after_help = ok_to_stop::HELP, after_long_help = ok_to_stop::HELP_LONG)]
    OkToStop(ok_to_stop::StopArgs),
    /// List open and closed incidents with their time, duration, cause and impact
    #[command(display_order = 9, after_help = history::HELP)]
    History(history::HistoryArgs),
    /// Print the runbook entry for an alert, or the steps of a procedure
    #[command(display_order = 4, after_help = explain::HELP)]
    Explain(explain::ExplainArgs),
    /// List the files for deploying metawatch, or print one
    #[command(display_order = 13, after_help = example::HELP)]
    Example(example::ExampleArgs),
    /// Print the JSON Schema of the alert event, or of another JSON document
    #[command(display_order = 14, after_help = help::SCHEMA)]
    Schema(schema::SchemaArgs),
    /// Print the completion script for a shell
    #[command(display_order = 15, after_help = help::COMPLETIONS)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the man page
    #[command(display_order = 16, after_help = help::MAN)]
    Man,
    /// Install the man page and the shell completions
    #[command(display_order = 17, after_help = help::INSTALL_DOCS)]
    InstallDocs {
        /// Install into DIR/share [default: /usr/local for root, else ~/.local]
        #[arg(long, value_name = "DIR")]
        prefix: Option<PathBuf>,
    },
}

/// The global flags and the environment, which every command receives.
struct Invocation<'a> {
    connect: &'a ConnectFlags,
    env: &'a Env,
    /// Whether to report only warnings and errors.
    quiet: bool,
}

impl Invocation<'_> {
    fn config(&self) -> Result<ConnectConfig, Failure> {
        ConnectConfig::resolve(self.connect, self.env)
    }

    /// Reports progress on stderr, unless `--quiet` is given.
    fn note(&self, message: &str) {
        if !self.quiet {
            report::note(message);
        }
    }

    /// Returns the watcher name to use in commands that don't connect to NATS.
    fn name(&self) -> String {
        let variable = || self.env.variable("METAWATCH_CONNECTION_NAME").map(str::to_owned);
        self.connect.connection_name.clone().or_else(variable).unwrap_or_else(|| PREFIX.to_owned())
    }
}

impl CommandLine {
    pub(crate) fn read(words: &[OsString]) -> Result<Self, Refused> {
        cli::read(&command_line(), words, |line: &mut Self| line.action.as_mut()?.rules())
    }
}

impl Action {
    #[expect(clippy::wildcard_enum_match_arm, reason = "few commands judge")]
    fn rules(&mut self) -> Option<&mut RuleFlags> {
        match self {
            Self::Run(args) => Some(&mut args.rules),
            Self::Check(args) => Some(&mut args.rules),
            Self::View(args) => Some(&mut args.rules),
            Self::Replay(args) => Some(&mut args.rules),
            _ => None,
        }
    }

    /// Whether the command runs until it is stopped, and pages depend on it.
    fn is_service(&self) -> bool {
        matches!(self, Self::Run(_)) || matches!(self, Self::Forward(args) if !args.test)
    }

    fn failure_code(&self) -> u8 {
        if matches!(self, Self::Check(_) | Self::OkToStop(_)) { cli::UNKNOWN } else { 1 }
    }

    fn run(self, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
        match self {
            #[cfg(unix)]
            Self::Demo { keep } => demo::run(keep, out).map(|()| 0),
            Self::Run(args) => run::run(&args, invocation).map(|()| 0),
            Self::Doctor(args) => doctor::examine(&args, invocation, out),
            Self::Check(args) => check::run(&args, invocation, out),
            Self::View(args) => view::run(&args, invocation, out).map(|()| 0),
            Self::Replay(args) => replay::run(&args, invocation, out).map(|()| 0),
            Self::Listen(args) => listen::run(&args, invocation, out),
            Self::Forward(args) => forward::run(*args, invocation, out),
            Self::Impact(args) => impact::run(&args, invocation, out),
            Self::OkToStop(args) => ok_to_stop::run(args, invocation, out),
            Self::History(args) => history::run(args, invocation, out),
            Self::Example(args) => example::run(args, out),
            Self::Explain(args) => explain::run(args, invocation, out),
            Self::Schema(args) => schema::run(&args, out),
            Self::Completions { shell } => out.write(&docs::completions(shell)).map(|()| 0),
            Self::Man => out.write(&docs::manual()?).map(|()| 0),
            Self::InstallDocs { prefix } => docs::install(prefix, invocation.env, out).map(|()| 0),
        }
    }
}

/// Runs the program: parses its arguments, sets up logging, and returns the exit code of the command. From
/// then on, a panic in any thread ends the process.
#[doc(hidden)]
pub fn main(words: &[OsString], env: &Env) -> u8 {
    let CommandLine { action, connect, output } = match CommandLine::read(words) {
        Ok(line) => line,
        Err(Refused { error, code }) => {
            report::refused(&error, env);
            return code;
        }
    };
    let failure_code = action.as_ref().map_or(1, Action::failure_code);
    let is_service = action.as_ref().is_some_and(Action::is_service);
    if is_service {
        log_queue::start();
    }
    report::trace(&output, env);
    panic::exit_on_panic(failure_code);
    let invocation = Invocation { connect: &connect, env, quiet: output.quiet };
    let mut out = Out::stdout(output.color, env);
    let done = match action {
        Some(action) => action.run(&invocation, &mut out),
        None => out.write(&command_line().render_help().to_string()).map(|()| 0),
    };
    let code = done.and_then(|code| out.flush().map(|()| code)).unwrap_or_else(|failure| {
        report::failed(&failure);
        if is_service {
            StatusLine::of(env).show_failure(&failure);
        }
        failure_code
    });
    log_queue::finish();
    code
}

/// Returns the clap definition of all commands, for parsing, completions and documentation.
fn command_line() -> clap::Command {
    cli::with_short_help(cli::variables::configure(cli::with_connection(CommandLine::command())))
}
