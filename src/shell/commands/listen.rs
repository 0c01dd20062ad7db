//! `metawatch listen`.

use std::pin::pin;
use std::time::Duration;

use async_nats::Message;
use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use futures_util::StreamExt;

use super::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::message::incidents::{Incidents, Missed, Novelty, Quiet};
use crate::message::{ActiveAlert, Event, Heartbeat, State};
use crate::present::report::{json, lines};
use crate::publish::history::IncidentRecord;
use crate::shell::cli::{LineFormat, values};
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Link, Retry, connect_subscriber};
use crate::shell::nats::listen::{fetch, handle_denied_subscription, read, subscribe, wait_until};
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
    let listener = Listener::new(args, invocation.quiet, out);
    let has_enough_alerts = block_on(listener.listen(&invocation.config()?))?;
    Ok(if has_enough_alerts { 0 } else { 1 })
}

struct Listener<'a> {
    args: &'a ListenArgs,
    /// Whether to report only alerts, changes and warnings.
    is_quiet: bool,
    out: &'a mut Out,
    /// Whether the reader had closed stdout when something was last reported.
    is_closed: bool,
    started: Stamp,
    incidents: Incidents,
    /// Whether the subscription to heartbeats was denied. Missing heartbeats are then not reported, until one
    /// arrives after all.
    heartbeats_denied: bool,
    /// Each event counts, and so does each incident learned only from a heartbeat.
    alerts_reported: u64,
    reported_first: bool,
}

impl<'a> Listener<'a> {
    fn new(args: &'a ListenArgs, is_quiet: bool, out: &'a mut Out) -> Self {
        Self {
            args,
            is_quiet,
            out,
            is_closed: false,
            started: Stamp::default(),
            incidents: Incidents::default(),
            heartbeats_denied: false,
            alerts_reported: 0,
            reported_first: false,
        }
    }

    /// Receives what watchers publish, and returns whether enough alerts arrived.
    ///
    /// Every event is reported once, even if it is delivered several times. Incidents that are open at the start,
    /// or were missed while the connection was lost, are learned from heartbeats, and their events are fetched from
    /// a watcher.
    ///
    /// Fails if no first connection can be made, or if the user may not subscribe to alerts. A connection that is
    /// lost later is made again.
    async fn listen(mut self, config: &ConnectConfig) -> Result<bool, Failure> {
        let (clock, prefix, mut shutdown) = (Clock::new(), &self.args.prefix, pin!(stop_signal()));
        let link = connect_subscriber(config, Retry::Once, prefix, |_| {}).await?;
        let mut history = Some(link.failover_handle());
        let Link { client, mut events, .. } = link;
        let (alerts_on, heartbeats_on) = (format!("{prefix}.alert.>"), format!("{prefix}.heartbeat"));
        let mut alerts = subscribe(&client, &alerts_on).await?;
        let mut heartbeats = subscribe(&client, &heartbeats_on).await?;
        self.started = clock.now();
        if !self.is_quiet {
            report::note(&format!("listening on {alerts_on} at {}", client.server_info().server_name));
            self.is_closed = self.out.is_closed();
        }
        let over = self.args.within.map(|within| clock.instant(clock.now().plus(within)));
        while !self.is_enough() && !self.is_closed {
            let quiet_at = self.quiet_at().map(|at| clock.instant(at));
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(event) = events.recv() => {
                    handle_denied_subscription(&event, &alerts_on, &heartbeats_on, &mut self.heartbeats_denied)?;
                }
                Some(message) = alerts.next() => self.alert(&message, clock.now())?,
                Some(message) = heartbeats.next() => match read::<Heartbeat>(&message.payload) {
                    Ok(heartbeat) => self.heartbeat(&message.subject, &heartbeat, &mut history, clock.now()).await?,
                    Err(detail) => self.unreadable(&message.subject, &detail),
                },
                () = wait_until(over) => return Ok(self.count().is_none() && self.alerts_reported > 0),
                () = wait_until(quiet_at) => self.quiet(clock.now()),
            }
        }
        // Exit with 1 on a signal, so that a script that waits for an alert doesn't assume that one arrived.
        Ok(self.count().is_none() || self.is_enough())
    }

    fn count(&self) -> Option<u64> {
        if self.args.once { Some(1) } else { self.args.count }
    }

    fn is_enough(&self) -> bool {
        self.count().is_some_and(|count| self.alerts_reported >= count)
    }

    fn is_wanted(&self, state: State) -> bool {
        self.args.state.is_none_or(|wanted| wanted == state)
    }

    fn alert(&mut self, message: &Message, now: Stamp) -> Result<(), Failure> {
        let (subject, raw) = (message.subject.as_str(), &message.payload[..]);
        match read::<Event>(raw) {
            Ok(event) => match self.incidents.event(&event, now.since(self.started)) {
                Novelty::News { .. } if self.is_wanted(event.state) => {
                    self.alerts_reported += 1;
                    self.print_event(subject, &event, raw)?;
                }
                Novelty::News { .. } | Novelty::Duplicate => {}
                Novelty::Invalid => self.unreadable(subject, &format!("{} is not a valid seq", event.seq)),
            },
            Err(detail) => self.unreadable(subject, &detail),
        }
        Ok(())
    }

    /// Returns the deadline for the next heartbeat, after which heartbeats are reported as missing.
    fn quiet_at(&self) -> Option<Stamp> {
        let at = self.incidents.quiet_at().filter(|_| !self.heartbeats_denied)?;
        Some(self.started.plus(at))
    }

    fn quiet(&mut self, now: Stamp) {
        for Quiet { system, since, duration } in self.incidents.quiet(now.since(self.started)) {
            self.warn(&lines::quiet(
                system.as_deref(),
                since.map(|since| self.started.plus(since)),
                duration,
            ));
        }
    }

    /// Reports a heartbeat, after the incidents in it whose events we missed. `history` is the connection for
    /// fetching those events.
    async fn heartbeat(
        &mut self,
        subject: &str,
        heartbeat: &Heartbeat,
        history: &mut Option<FailoverHandle>,
        now: Stamp,
    ) -> Result<(), Failure> {
        let missed = self.learn(heartbeat, now);
        let records = if missed.is_empty() { Vec::new() } else { fetch(history, &self.args.prefix).await };
        for incident in &missed {
            if let Some((event, raw)) = latest_event(incident, &records) {
                // Record the event, so that it is recognized as a duplicate if it is published again.
                self.incidents.event(&event, now.since(self.started));
                self.print_event(&event.subject(&self.args.prefix, &incident.name), &event, raw)?;
                continue;
            }
            self.print(&match self.args.format {
                LineFormat::Json => lines::missed_as_json(&heartbeat.timestamp, subject, incident)?,
                LineFormat::Text => lines::missed_as_text(&heartbeat.timestamp, incident, self.out.style),
            })?;
        }
        self.print(&match self.args.format {
            // Printing nothing still detects a closed stdout.
            _ if !self.args.heartbeats => String::new(),
            LineFormat::Json => json::document(heartbeat, false)?,
            LineFormat::Text => lines::heartbeat_as_text(heartbeat, self.out.style),
        })
    }

    /// Reports any change in who is publishing. Returns the incidents whose events we missed, for the caller
    /// to report.
    fn learn(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<ActiveAlert> {
        self.heartbeats_denied = false;
        if !std::mem::replace(&mut self.reported_first, true) && !self.is_quiet && !self.args.heartbeats {
            report::note(&lines::watched_by(heartbeat));
        }
        let learned = self.incidents.heartbeat(heartbeat, now.since(self.started));
        if learned.back {
            report::note(&lines::back_again(heartbeat.system.as_deref(), learned.formerly.as_deref()));
        }
        if learned.too_many {
            self.warn(
                "more than 64 systems are publishing on these subjects. All alerts are shown, but missing \
                 heartbeats are reported for only 64 systems. Use --prefix to listen to fewer",
            );
        }
        if let Some(other_sender) = &learned.other_sender {
            self.warn(&lines::other_sender(other_sender));
        }
        let mut wanted = Vec::new();
        for Missed { incident, .. } in learned.missed {
            if self.is_wanted(incident.state) && !self.is_enough() {
                self.alerts_reported += 1;
                wanted.push(incident);
            }
        }
        wanted
    }

    /// Prints an event. `raw` is its unchanged payload.
    fn print_event(&mut self, subject: &str, event: &Event, raw: &[u8]) -> Result<(), Failure> {
        self.print(&match self.args.format {
            LineFormat::Json => lines::heard_as_json(subject, raw, event)?,
            LineFormat::Text => lines::as_text(event, self.out.style),
        })
    }

    fn print(&mut self, text: &str) -> Result<(), Failure> {
        self.out.write(text)?;
        self.out.flush()?;
        self.is_closed |= self.out.is_closed();
        Ok(())
    }

    fn unreadable(&mut self, subject: &str, detail: &str) {
        self.warn(&format!("cannot read a message on {subject}: {detail}"));
    }

    fn warn(&mut self, message: &str) {
        report::warn(message);
        self.is_closed |= self.out.is_closed();
    }
}

/// Returns the latest event of a missed incident and its payload, if a watcher's history has them.
fn latest_event<'a>(incident: &ActiveAlert, records: &'a [IncidentRecord]) -> Option<(Box<Event>, &'a [u8])> {
    let record = records.iter().find(|record| record.incident == incident.incident)?;
    let raw = record.events.last_key_value()?.1.get().as_bytes();
    let event = read::<Event>(raw).ok()?;
    (event.state == incident.state && event.seq >= incident.seq).then_some((event, raw))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::failure::FailureKind;
    use crate::shell::cli::ColorWhen;
    use crate::shell::nats::config::Env;
    use crate::shell::nats::connect::{LinkEvent, Operation};

    #[test]
    fn heartbeats_are_not_reported_missing_if_subscription_is_denied() {
        let denied = |subject: &str| LinkEvent::PermissionDenied {
            operation: Operation::Subscribe,
            subject: subject.to_owned(),
        };
        let args = ListenArgs {
            format: LineFormat::Text,
            heartbeats: false,
            count: None,
            once: false,
            state: None,
            within: None,
            prefix: "m".to_owned(),
        };
        let mut out = Out::stdout(ColorWhen::Never, &Env::default());
        let mut listener = Listener::new(&args, false, &mut out);
        assert!(listener.quiet_at().is_some());
        let mut deny = |subject| {
            handle_denied_subscription(
                &denied(subject),
                "m.alert.>",
                "m.heartbeat",
                &mut listener.heartbeats_denied,
            )
        };
        assert!(deny("m.heartbeat").is_ok() && deny("another").is_ok());
        let failure = deny("m.alert.>").expect_err("a failure");
        assert_eq!(failure.kind(), FailureKind::Permission);
        assert!(failure.hint().contains("\"m.alert.>\""));
        assert_eq!(listener.quiet_at(), None);
    }
}
