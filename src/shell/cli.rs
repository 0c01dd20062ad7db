//! The flags that several commands share, the help texts and command line parsing. The commands and their own
//! flags are in [`super::commands`].

pub(crate) mod help;
mod limits;
pub(super) mod values;
pub(super) mod variables;

pub(crate) use limits::LimitFlags;

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Args, FromArgMatches, ValueEnum};

use crate::base::duration::parse_duration;
use crate::base::rules::Basis;

/// The version of this program, with the commit that it was built from, if that is known:
/// `0.1.0 (0123456789)`.
pub(crate) const VERSION: &str = env!("METAWATCH_VERSION");

/// How much is logged, and in which colours.
#[derive(Clone, Debug, Args)]
pub(crate) struct OutputFlags {
    /// Log more detail to stderr
    #[arg(
        global = true,
        long,
        short,
        env = "METAWATCH_VERBOSE",
        help_heading = "Output",
        conflicts_with = "quiet"
    )]
    pub(crate) verbose: bool,
    /// Log only warnings and errors to stderr
    #[arg(global = true, long, short, env = "METAWATCH_QUIET", help_heading = "Output")]
    pub(crate) quiet: bool,
    /// When to use colors; auto means on a terminal, unless NO_COLOR is set
    #[arg(global = true, long, env = "METAWATCH_COLOR", help_heading = "Output", value_name = "WHEN")]
    #[arg(value_enum, default_value_t = ColorWhen::Auto)]
    pub(crate) color: ColorWhen,
    /// Format of the log on stderr
    #[arg(global = true, long, env = "METAWATCH_LOG_FORMAT", help_heading = "Output", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = LineFormat::Text)]
    pub(crate) log_format: LineFormat,
}

/// The formats of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LineFormat {
    /// One human-readable line each.
    Text,
    /// One JSON object per line.
    Json,
}

/// When to use colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorWhen {
    /// On a terminal, unless NO_COLOR is set.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

impl ValueEnum for Basis {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Observed, Self::Reported]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::Observed => PossibleValue::new("observed").help(
                "The meta leader marks the peer offline, two independent signals agree, or the peer is stuck",
            ),
            Self::Reported => PossibleValue::new("reported")
                .help("The meta leader marks the peer offline. Any other evidence is only a warning"),
        })
    }
}

/// What counts as offline.
#[derive(Clone, Debug, Args)]
pub(crate) struct RuleFlags {
    /// Suspect a peer when the leader has not heard from it for this long, even if it still responds to metawatch
    #[arg(long, env = "METAWATCH_LOST_CONTACT", help_heading = "Verdict")]
    #[arg(value_name = "DURATION", default_value = "10s", value_parser = values::lost_contact)]
    pub(crate) lost_contact: Duration,
    /// Report a peer as offline when the leader has not heard from it for this long, and it is not responding
    /// to metawatch either. The default is shorter, because two signals agree.
    /// If you set only --lost-contact, this takes the same value
    #[arg(long, env = "METAWATCH_LOST_CONTACT_SILENT", help_heading = "Verdict")]
    #[arg(value_name = "DURATION", default_value = "4s", value_parser = values::lost_contact)]
    pub(crate) lost_contact_silent: Duration,
    /// Which evidence is enough to report a peer as offline
    #[arg(long, env = "METAWATCH_BASIS", help_heading = "Verdict")]
    #[arg(value_name = "BASIS", value_enum, default_value_t = Basis::Observed)]
    pub(crate) basis: Basis,
    /// Suggest removing a peer that has been offline for this long. metawatch never removes it
    #[arg(long, env = "METAWATCH_GHOST_AFTER", help_heading = "Verdict")]
    #[arg(value_name = "DURATION", default_value = "24h", value_parser = values::positive)]
    pub(crate) ghost_after: Duration,
    /// Which checks, and how much is too much.
    #[command(flatten)]
    pub(crate) limits: LimitFlags,
}

/// How alerts live, and under which subjects they are published.
#[derive(Clone, Debug, Args)]
pub(crate) struct LifeFlags {
    /// Number of consecutive healthy polls that resolve an alert
    #[arg(long, env = "METAWATCH_RESOLVE_AFTER", help_heading = "Alerts")]
    #[arg(value_name = "POLLS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) resolve_after: u32,
    /// Reopen the same incident if an alert fires again within this time
    #[arg(long, env = "METAWATCH_FLAP_WINDOW", help_heading = "Alerts")]
    #[arg(value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    pub(crate) flap_window: Duration,
    /// How often a firing alert is repeated
    #[arg(long, env = "METAWATCH_REMIND", help_heading = "Alerts")]
    #[arg(value_name = "DURATION", default_value = "15m", value_parser = values::remind)]
    pub(crate) remind: Duration,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX", help_heading = "Alerts")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    pub(crate) prefix: String,
}

#[derive(Debug, Default, Args)]
pub(crate) struct PlannedFlags {
    /// Wait this long before a clean shutdown becomes critical, unless a second peer fails or the quorum is
    /// lost; at most 1d [default: 0s]
    #[arg(long, env = "METAWATCH_PLANNED_GRACE", value_name = "DURATION", help_heading = "Alerts")]
    #[arg(value_parser = |text: &str| values::between(text, Duration::ZERO, Duration::from_hours(24)))]
    planned_grace: Option<Duration>,
}

impl PlannedFlags {
    pub(crate) fn grace(&self) -> Option<Duration> {
        self.planned_grace.filter(|grace| !grace.is_zero())
    }
}

/// Which part of a large system is shown.
#[derive(Clone, Debug, Args)]
pub(crate) struct SelectionFlags {
    /// Limit the output and the status to the meta group of this domain (`default` if it has none); may be repeated
    #[arg(long = "group", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) groups: Vec<String>,
    /// Show only problems and unknown results
    #[arg(long)]
    pub(crate) problems: bool,
}

/// The commands that connect to no server. Their help does not show the connection flags.
const OFFLINE: [&str; 7] = ["demo", "replay", "schema", "completions", "man", "install-docs", "example"];

/// The commands that report their result in the exit code. On an error they exit with [`UNKNOWN`], because
/// Nagios reads 1 as WARNING.
const VERDICT_COMMANDS: [&str; 2] = ["check", "ok-to-stop"];

/// The exit code of `check` and `ok-to-stop` when they can't determine a result.
pub(super) const UNKNOWN: u8 = 3;

/// Makes the connection flags global, and hides them in the help of commands that don't connect to NATS.
pub(crate) fn with_connection(mut command: clap::Command) -> clap::Command {
    let is_connection = |arg: &clap::Arg| arg.get_help_heading() == Some("Connection");
    let connection: Vec<clap::Arg> =
        command.get_arguments().filter(|arg| is_connection(arg)).cloned().collect();
    command = command.mut_args(|arg| if is_connection(&arg) { arg.global(true) } else { arg });
    for name in OFFLINE {
        if command.find_subcommand(name).is_none() {
            continue;
        }
        let hidden: Vec<clap::Arg> = connection
            .iter()
            .filter(|arg| name != "replay" || arg.get_id() != "connection_name")
            .map(|arg| arg.clone().hide(true))
            .collect();
        command = command.mut_subcommand(name, |sub| sub.args(hidden));
    }
    command
}

/// The flags under a heading, such as `Connection`, that `-h` lists.
const COMMON: [&str; 5] = ["context", "server", "listen", "planned_grace", "alert_context"];

/// Keeps `-h` short by leaving out the flags under a heading, except the [`COMMON`] ones. Any other flag is left
/// out if it sets `hide_short_help` itself.
pub(crate) fn with_short_help(command: clap::Command) -> clap::Command {
    let is_rare =
        |arg: &clap::Arg| arg.get_help_heading().is_some() && !COMMON.contains(&arg.get_id().as_str());
    command
        .mut_args(|arg| if is_rare(&arg) { arg.hide_short_help(true) } else { arg })
        .mut_subcommands(with_short_help)
}

/// A command line that won't be run, because it is invalid or requests help.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The help text or the usage error.
    pub(crate) error: Box<clap::Error>,
    /// The exit code.
    pub(crate) code: u8,
}

/// Parses the command line `words`. The `rules` callback extracts the threshold flags from the parsed value,
/// so that interdependent thresholds can be given defaults and validated.
pub(crate) fn read<T: FromArgMatches>(
    command: &clap::Command,
    words: &[OsString],
    rules: impl FnOnce(&mut T) -> Option<&mut RuleFlags>,
) -> Result<T, Refused> {
    let with_exit_code = |error| with_exit_code(error, command, words);
    let matches = variables::parse(command, words).map_err(with_exit_code)?;
    let mut line = T::from_arg_matches(&matches).map_err(with_exit_code)?;
    let Some((rules, (_, flags))) = rules(&mut line).zip(matches.subcommand()) else { return Ok(line) };
    let is_given = |id| flags.value_source(id) > Some(clap::parser::ValueSource::DefaultValue);
    if is_given("lost_contact") && !is_given("lost_contact_silent") {
        rules.lost_contact_silent = rules.lost_contact;
    }
    match rules.limits.conflict() {
        Some(conflict) => {
            Err(with_exit_code(command.clone().error(clap::error::ErrorKind::ValueValidation, conflict)))
        }
        None => Ok(line),
    }
}

/// Pairs a clap error with its exit code: 0 for help, 3 (UNKNOWN) for `check` and `ok-to-stop`, and 1
/// otherwise.
fn with_exit_code(mut error: clap::Error, command: &clap::Command, words: &[OsString]) -> Refused {
    hide_stray_value(&mut error, words);
    let wrong = if intended_subcommand(command, words).is_some_and(|name| VERDICT_COMMANDS.contains(&name)) {
        UNKNOWN
    } else {
        1
    };
    Refused { code: if error.use_stderr() { wrong } else { 0 }, error: Box::new(error) }
}

/// Redacts an unexpected argument from a usage error. An argument that follows a flag may be secret, such as
/// a second key or the second word of an unquoted password.
fn hide_stray_value(error: &mut clap::Error, words: &[OsString]) {
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    let is_for_command = error.kind() == ErrorKind::InvalidSubcommand;
    let context = if is_for_command { ContextKind::InvalidSubcommand } else { ContextKind::InvalidArg };
    let Some(ContextValue::String(stray)) = error.get(context) else { return };
    let before = words.iter().take_while(|word| *word != stray.as_str()).filter_map(|word| word.to_str());
    let flag = before.filter(|word| word.starts_with('-')).last().and_then(|flag| flag.split('=').next());
    let hidden = match flag {
        Some(flag) if !stray.starts_with('-') => format!("<an extra argument after {flag}>"),
        _ => match secret_flag_before(stray, words) {
            Some(flag) => {
                format!("<the value of {flag}: write {flag}=VALUE, because it begins with a hyphen>")
            }
            None => return,
        },
    };
    error.remove(ContextKind::Suggested);
    error.insert(context, ContextValue::String(hidden));
}

/// Finds the secret flag, such as `--password`, whose value clap reported as the unknown flag `stray`. That
/// happens when the value starts with a hyphen.
fn secret_flag_before<'a>(stray: &str, words: &'a [OsString]) -> Option<&'a str> {
    const SECRETS: [&str; 12] = [
        "user",
        "password",
        "token",
        "creds",
        "nkey",
        "jwt",
        "seed",
        "tlskey",
        "tlscert",
        "tlsca",
        "pagerduty",
        "header",
    ];
    words.windows(2).find_map(|pair| {
        let (flag, value) = (pair[0].to_str()?, pair[1].to_str()?);
        let is_secret = flag.starts_with("--") && SECRETS.iter().any(|secret| flag.ends_with(secret));
        // For a value like `-vx`, clap reports only the first unknown letter.
        let is_stray = value.starts_with('-') && value.contains(stray.trim_start_matches('-'));
        (is_secret && !flag.contains('=') && is_stray).then_some(flag)
    })
}

/// Finds the subcommand in a command line that failed to parse.
fn intended_subcommand<'a>(command: &clap::Command, words: &'a [OsString]) -> Option<&'a str> {
    words.iter().skip(1).filter_map(|word| word.to_str()).find(|word| command.find_subcommand(word).is_some())
}
