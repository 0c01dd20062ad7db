//! The dead man's switch: decides when to call `--ping-url`.
//!
//! An outside service pages when the pings stop, so a ping means "this forwarder can page". Pings stop if a
//! critical notification has been undelivered for a minute. They also stop if the heartbeat subscription is
//! denied, because the forwarder then can't detect that all servers are down. A forwarder that has no NATS
//! connection keeps pinging as long as its receivers accept the notification about the lost connection.

use std::time::Duration;

use super::Forward;
use super::receiver::alertmanagers;
use super::router::NotificationRouter;
use super::systems::Systems;
use crate::base::log::Line;
use crate::base::stamp::Stamp;

const INTERVAL: Duration = Duration::from_mins(1);
/// How long a critical notification may stay undelivered before the pings to the dead man's switch stop.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// The delay of the first ping. A new forwarder needs about 15 s to report an open incident or missing
/// heartbeats. A forwarder in a faster crash loop can't page anyone, so it must never ping.
const FIRST_AFTER: Duration = Duration::from_secs(30);

/// Why the pings have stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Withheld {
    HeartbeatsDenied,
    NotificationWaiting,
}

/// The schedule of the pings, and what has been logged about them.
#[derive(Clone, Debug)]
pub(crate) struct PingSchedule {
    /// The name of the ping service in log lines.
    service: String,
    due_at: Stamp,
    has_pinged: bool,
    withheld: Option<Withheld>,
    is_failing: bool,
}

impl PingSchedule {
    pub(crate) fn new(service: String, now: Stamp) -> Self {
        let due_at = now.plus(FIRST_AFTER);
        Self { service, due_at, has_pinged: false, withheld: None, is_failing: false }
    }

    /// Returns whether to ping now, and a line to log if the pings stop or resume. Call this after every
    /// change to `forward`, following `poll_post`, so that the pings resume as soon as a failed receiver
    /// recovers.
    pub(crate) fn poll(&mut self, forward: &Forward, now: Stamp) -> (bool, Option<Line>) {
        if !now.has_reached(self.due_at) {
            return (false, None);
        }
        if forward.are_heartbeats_denied {
            let text = "pausing pings: this user has no permission to subscribe to heartbeats, so \
             nobody would be paged if all servers or watchers failed";
            let line = Line::error(text.to_owned()).hint("allow the subscription, and restart the forwarder");
            return self.withhold(Withheld::HeartbeatsDenied, line);
        }
        match longest_wait(&forward.router, &forward.systems, now) {
            Some((since, receiver)) if now.since(since) >= WAIT_MAX => {
                let text =
                    format!("pausing pings: {receiver} has not accepted a critical alert for 1 minute");
                let line =
                    Line::error(text).hint("fix the receiver, and the pings will resume automatically");
                return self.withhold(Withheld::NotificationWaiting, line);
            }
            // Don't send the first ping while a critical notification is undelivered. Waiting times aren't
            // saved, so the notification may have been stuck since long before the restart.
            Some(_) if !self.has_pinged => return (false, None),
            Some(_) | None => {}
        }
        (self.due_at, self.has_pinged) = (now.plus(INTERVAL), true);
        (true, self.withheld.take().map(|_| Line::warn("resuming pings")))
    }

    /// Skips the ping, and returns the line to log only if the reason is new.
    fn withhold(&mut self, reason: Withheld, line: Line) -> (bool, Option<Line>) {
        (false, (self.withheld.replace(reason) != Some(reason)).then_some(line))
    }

    /// Handles the outcome of a ping. A failed one is not retried, because the next is only a minute away.
    pub(crate) fn handle_outcome(&mut self, outcome: &Result<(), String>) -> Option<Line> {
        let service = &self.service;
        match (std::mem::replace(&mut self.is_failing, outcome.is_err()), outcome) {
            (false, Err(why)) => Some(
                Line::error(format!("{service} is not accepting pings: {why}"))
                    .hint("check --ping-url and the service. Notifications are not affected"),
            ),
            (true, Ok(())) => Some(Line::warn(format!("{service} is accepting pings again"))),
            (false, Ok(())) | (true, Err(_)) => None,
        }
    }

    /// Returns the time of the next ping. Returns `None` if that time has passed because the pings are
    /// paused, so that the caller doesn't busy-loop.
    pub(crate) fn next_wake(&self, now: Stamp) -> Option<Stamp> {
        Some(self.due_at).filter(|at| !now.has_reached(*at))
    }
}

/// Checks the response to a ping. The error quotes nothing from the body, which may contain the secret URL.
pub(crate) fn outcome(status: u16, body: &[u8]) -> Result<(), String> {
    match status {
        // healthchecks.io responds with status 200 and this body if it doesn't know the UUID in the URL.
        200 if body.trim_ascii() == b"OK (not found)" => Err("no check exists for this URL".to_owned()),
        200..=299 => Ok(()),
        300..=399 => Err(format!("HTTP {status} (redirects are not followed)")),
        _ => Err(format!("HTTP {status}")),
    }
}

/// Finds the oldest undelivered critical notification. Returns the time at which it started waiting, and
/// the name of its receiver.
fn longest_wait<'a>(
    router: &'a NotificationRouter,
    systems: &Systems,
    now: Stamp,
) -> Option<(Stamp, &'a str)> {
    let NotificationRouter { receivers, alerts, .. } = router;
    let mut waits = Vec::new();
    for receiver in receivers {
        let since = receiver.backlog.queue().and_then(|queue| queue.critical_waiting_since(systems, now));
        waits.extend(since.map(|since| (since, receiver.name.as_str())));
    }
    // Any member of an Alertmanager cluster can notify, so an alert counts as delivered once one member
    // has accepted it.
    for alert in alerts.by_identity().values() {
        let at_each: Option<Vec<Stamp>> =
            alertmanagers(receivers).map(|it| it.critical_waiting_since(alert, systems, now)).collect();
        let since = at_each.into_iter().flatten().max_by_key(|at| at.steady_ns());
        waits.extend(since.map(|since| (since, "Alertmanager")));
    }
    waits.into_iter().min_by_key(|(since, _)| since.steady_ns())
}
