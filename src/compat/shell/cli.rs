//! The public command-line types, kept for backward compatibility. They don't include newer commands and
//! flags.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};

use crate::shell::cli::{
    self, CheckFlags, DoctorFlags, ForwardFlags, ListenFlags, OutputFlags, Refused, ReplayFlags, RuleFlags,
    RunFlags, VERSION, ViewFlags, help,
};
use crate::shell::commands::run::RunArgs;
use crate::shell::commands::{self, Action, CommandLine, check, doctor, forward, replay, view};
use crate::shell::nats::config::{ConnectFlags, Env};

/// Monitors NATS JetStream clusters, and alerts you within seconds when a server goes offline.
#[derive(Debug, Parser)]
#[command(name = "metawatch", version = VERSION, about, after_help = help::TOP, after_long_help = help::TOP_LONG)]
#[command(disable_help_subcommand = true, max_term_width = 110)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// How to reach the servers.
    #[command(flatten)]
    pub connect: ConnectFlags,
    /// How much to log.
    #[command(flatten)]
    pub output: OutputFlags,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster on this machine, break it, and show what metawatch reports
    #[cfg(unix)]
    #[command(after_help = help::DEMO)]
    Demo {
        /// Keep the cluster running until Ctrl-C, so that you can experiment with it
        #[arg(long)]
        keep: bool,
    },
    /// Watch until stopped, and publish alerts on NATS
    #[command(after_help = help::RUN)]
    Run(Box<RunFlags>),
    /// Check the connection, permissions, servers and subscribers that `run` needs, and show how to fix problems
    #[command(after_help = help::DOCTOR)]
    Doctor(Box<DoctorFlags>),
    /// Check once, and report the result in the exit code: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN
    #[command(after_help = help::CHECK)]
    Check(CheckFlags),
    /// Show all meta groups: leaders, peers, and what the servers report about them
    #[command(after_help = help::VIEW)]
    View(ViewFlags),
    /// Replay a recording, and print the alerts that `run` would have published
    #[command(after_help = help::REPLAY)]
    Replay(ReplayFlags),
    /// Print the alert events that a running metawatch publishes, one line each
    #[command(after_help = help::LISTEN)]
    Listen(ListenFlags),
    /// Send alerts to Alertmanager or webhooks
    #[command(after_help = help::FORWARD)]
    Forward(Box<ForwardFlags>),
    /// Print the JSON Schema of the alert event
    #[command(after_help = help::SCHEMA)]
    Schema,
    /// Print the completion script for a shell
    #[command(after_help = help::COMPLETIONS)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the man page
    #[command(after_help = help::MAN)]
    Man,
    /// Install the man page and the shell completions
    #[command(after_help = help::INSTALL_DOCS)]
    InstallDocs {
        /// Install into DIR/share [default: /usr/local for root, else ~/.local]
        #[arg(long, value_name = "DIR")]
        prefix: Option<PathBuf>,
    },
}

impl Command {
    fn rules(&mut self) -> Option<&mut RuleFlags> {
        match self {
            Self::Run(flags) => Some(&mut flags.rules),
            Self::Check(flags) => Some(&mut flags.rules),
            Self::View(flags) => Some(&mut flags.rules),
            Self::Replay(flags) => Some(&mut flags.rules),
            Self::Demo { .. }
            | Self::Doctor(_)
            | Self::Listen(_)
            | Self::Forward(_)
            | Self::Schema
            | Self::Completions { .. }
            | Self::Man
            | Self::InstallDocs { .. } => None,
        }
    }

    /// Whether a failure of the command means that the verdict is UNKNOWN.
    pub fn is_check(&self) -> bool {
        matches!(self, Self::Check(_))
    }
}

/// Returns the clap definition of [`Cli`]. The binary has additional flags and commands.
pub fn command() -> clap::Command {
    cli::with_connection(Cli::command())
}

/// Parses a command line.
pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Cli, Refused> {
    let words: Vec<OsString> = words.into_iter().collect();
    cli::read(&command(), &words, |cli: &mut Cli| cli.command.as_mut()?.rules())
}

/// Runs the command that was given, and returns the exit code.
pub fn run(cli: Cli, env: &Env) -> u8 {
    commands::execute(command_line(cli), env)
}

/// Converts the public [`Cli`] to the private command line. Newer flags, which it lacks, get their defaults.
fn command_line(Cli { command, connect, output }: Cli) -> CommandLine {
    let action = command.map(|command| match command {
        #[cfg(unix)]
        Command::Demo { keep } => Action::Demo { keep },
        Command::Run(flags) => Action::Run(Box::new(RunArgs { flags: *flags, watcher: <_>::default() })),
        Command::Doctor(flags) => Action::Doctor(Box::new(doctor::DoctorArgs {
            flags: *flags,
            watcher: <_>::default(),
            test_alert: false,
        })),
        Command::Check(flags) => {
            Action::Check(check::CheckArgs { flags, deadline: None, assets: <_>::default() })
        }
        Command::View(flags) => Action::View(view::ViewArgs { flags, assets: <_>::default() }),
        Command::Replay(flags) => Action::Replay(replay::ReplayArgs { flags, planned: <_>::default() }),
        Command::Listen(flags) => Action::Listen(flags),
        Command::Forward(flags) => {
            Action::Forward(Box::new(forward::ForwardArgs { flags: *flags, receivers: <_>::default() }))
        }
        Command::Schema => Action::Schema,
        Command::Completions { shell } => Action::Completions { shell },
        Command::Man => Action::Man,
        Command::InstallDocs { prefix } => Action::InstallDocs { prefix },
    });
    CommandLine { action, connect, output }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::collect::fake::{FakeReply, jsz};

    fn words(line: &str) -> Vec<OsString> {
        std::iter::once("metawatch").chain(line.split_whitespace()).map(Into::into).collect()
    }

    #[test]
    fn legacy_cli_api_parses_flags_like_the_binary() {
        for line in [
            "",
            "run -s nats://a:1 --interval 1s --lost-contact 7s --record x --listen 7778 --alert-user u",
            "doctor --format json --lost-contact 7s",
            "check --from x --lost-contact 7s --lost-contact-silent 5s --group a -q",
            "view --watch --problems --lost-contact 7s",
            "replay x --format text --lost-contact 7s --remind 1h",
            "listen --once --state firing",
            "forward --webhook http://a --only-firing",
            "schema",
            "completions zsh",
            "man",
            "install-docs --prefix x",
        ] {
            let adapted = command_line(parse(words(line)).expect(line));
            let own = CommandLine::read(&words(line)).expect(line);
            assert_eq!(format!("{adapted:?}"), format!("{own:?}"), "{line}");
        }
    }

    /// A flag or command that the public types cannot represent must fail instead of being silently dropped.
    #[test]
    fn legacy_cli_api_rejects_newer_flags() {
        for (line, code) in [
            ("run --planned-grace 1m", 1),
            ("check --deadline 9s", 3),
            ("view --no-impact", 1),
            ("forward --slack http://a", 1),
            ("ok-to-stop s1", 1),
            ("history", 1),
        ] {
            assert_eq!(parse(words(line)).expect_err(line).code, code, "{line}");
            assert!(CommandLine::read(&words(line)).is_ok(), "{line}");
        }
    }

    #[test]
    fn legacy_cli_api_gives_same_check_output() {
        let dir = tempfile::tempdir().expect("a directory");
        let (from, out) = (dir.path().join("replies"), dir.path().join("verdict"));
        let FakeReply::Payload(reply) = jsz("s1", Some("s1"), &["s3"]) else { panic!("no reply") };
        std::fs::write(&from, reply).expect("a file");
        let mut line = words("check --format json --from");
        line.extend([from.into(), "--outfile".into(), out.clone().into()]);
        let verdict = |code: u8| {
            let text = std::fs::read_to_string(&out).expect("a verdict");
            std::fs::remove_file(&out).expect("a verdict");
            (code, text)
        };
        let adapted = verdict(run(parse(line.clone()).expect("a line"), &Env::default()));
        let own = verdict(commands::execute(CommandLine::read(&line).expect("a line"), &Env::default()));
        assert_eq!(adapted, own);
        assert_eq!(adapted.0, 2, "{}", adapted.1);
    }
}
