//! `metawatch listen`.

use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use tokio::sync::Notify;

use super::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::Failure;
use crate::message::State;
use crate::present::report::{json, lines};
use crate::shell::cli::{LineFormat, values};
use crate::shell::nats::listen::{self, ListenEnd, ListenEvent, ListenOptions};
use crate::shell::terminal::report::{self, Out};

/// The flags of `metawatch listen`.
#[derive(Debug, Args)]
pub(crate) struct ListenArgs {
    /// How to print events
    #[arg(long, env = "METAWATCH_LISTEN_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = LineFormat::Text)]
    format: LineFormat,
    /// Print heartbeats as well
    #[arg(long, env = "METAWATCH_HEARTBEATS")]
    heartbeats: bool,
    /// Stop after this many alerts
    #[arg(long, env = "METAWATCH_COUNT", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..), hide_short_help = true)]
    count: Option<u64>,
    /// Stop after one alert: the same as --count 1
    #[arg(long, env = "METAWATCH_ONCE", conflicts_with = "count")]
    once: bool,
    /// Print and count only alerts with this state
    #[arg(long, env = "METAWATCH_LISTEN_STATE", value_name = "STATE", value_enum)]
    state: Option<State>,
    /// Stop after this time; the exit code is 1 if no alert arrived, or fewer than --count
    #[arg(long = "for", env = "METAWATCH_LISTEN_FOR", value_name = "DURATION")]
    #[arg(value_parser = values::positive)]
    within: Option<Duration>,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX")]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    #[arg(hide_short_help = true)]
    prefix: String,
}

impl ValueEnum for State {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Suspected, Self::Firing, Self::Resolved]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::Suspected => PossibleValue::new("suspected")
                .help("There is evidence of a fault, but it is not confirmed yet"),
            Self::Firing => PossibleValue::new("firing").help("The fault is confirmed"),
            Self::Resolved => PossibleValue::new("resolved").help("The fault is over"),
        })
    }
}

/// Prints the events that watchers publish, and returns the exit code. Stops on SIGINT or SIGTERM, at the
/// `--count` or `--for` limit, or when stdout is closed.
pub(super) fn run(args: &ListenArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let config = invocation.config()?;
    let over = Notify::new();
    let shutdown = async {
        tokio::select! {
            () = stop_signal() => {}
            () = over.notified() => {}
        }
    };
    let mut write_error = None;
    let mut on_event = |reported: ListenEvent<'_>| {
        let is_informational = matches!(reported, ListenEvent::Begun { .. } | ListenEvent::First(_));
        if is_informational && invocation.quiet {
            return;
        }
        if let Err(failure) = print(reported, args, out) {
            write_error = Some(failure);
        }
        if write_error.is_some() || out.is_closed() {
            over.notify_one();
        }
    };
    let count = if args.once { Some(1) } else { args.count };
    let options = ListenOptions { count, state: args.state, within: args.within };
    let end = block_on(listen::listen(&config, &args.prefix, options, shutdown, &mut on_event))?;
    if let Some(failure) = write_error {
        return Err(failure);
    }
    let too_few_alerts = match end {
        ListenEnd::Counted => false,
        ListenEnd::TimedOut => true,
        // Exit with 1 on a signal, so that a script that waits for an alert doesn't assume that one arrived.
        ListenEnd::Stopped => count.is_some(),
    };
    Ok(too_few_alerts.into())
}

fn print(reported: ListenEvent<'_>, args: &ListenArgs, out: &mut Out) -> Result<(), Failure> {
    match (reported, args.format) {
        (ListenEvent::Alert { subject, raw, event }, LineFormat::Json) => {
            out.write(&lines::heard_as_json(subject, raw, &event)?)?
        }
        (ListenEvent::Alert { event, .. }, LineFormat::Text) => {
            out.write(&lines::as_text(&event, out.style))?
        }
        (ListenEvent::Missed { at, subject, incident }, LineFormat::Json) => {
            out.write(&lines::missed_as_json(at, subject, incident)?)?
        }
        (ListenEvent::Missed { at, incident, .. }, LineFormat::Text) => {
            out.write(&lines::missed_as_text(at, incident, out.style))?
        }
        (ListenEvent::Begun { subject, server }, _) => {
            report::note(&format!("listening on {subject} at {server}"))
        }
        (ListenEvent::First(_), _) if args.heartbeats => {}
        (ListenEvent::First(heartbeat), _) => report::note(&lines::watched_by(heartbeat)),
        (ListenEvent::Heartbeat(_), _) if !args.heartbeats => {}
        (ListenEvent::Heartbeat(heartbeat), LineFormat::Json) => {
            out.write(&json::document(&heartbeat, false)?)?
        }
        (ListenEvent::Heartbeat(heartbeat), LineFormat::Text) => {
            out.write(&lines::heartbeat_as_text(&heartbeat, out.style))?
        }
        (ListenEvent::Unreadable { subject, detail }, _) => {
            report::warn(&format!("cannot read a message on {subject}: {detail}"))
        }
        (ListenEvent::Quiet { system, since, duration }, _) => {
            report::warn(&lines::quiet(system.as_deref(), since, duration))
        }
        (ListenEvent::BackAgain { system, formerly }, _) => {
            report::note(&lines::back_again(system, formerly))
        }
        (ListenEvent::TooManySystems, _) => report::warn(
            "more than 64 systems are publishing on these subjects. All alerts are shown, but missing \
             heartbeats are reported for only 64 systems. Use --prefix to listen to fewer",
        ),
        (ListenEvent::OtherSender(other_sender), _) => report::warn(&lines::other_sender(other_sender)),
    }
    out.flush()
}
