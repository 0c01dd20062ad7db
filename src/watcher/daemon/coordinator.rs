//! The role of this watcher among several: whether it is the active one, and what it replicates.
//!
//! The coordinator drives [`Election`], and passes the *state* (open alerts and undelivered events) from
//! other watchers to the pipeline and the outbox. **Invariant:** an event is replicated before it is
//! published, unless replication times out.

use std::time::Duration;

use super::effect::LinkNews;
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::pipeline::Pipeline;
use crate::publish::outbox::Outbox;
use crate::publish::replicated_state::ReplicatedState;
use crate::watcher::election::{Election, Notice, PeerMessage, Role, StateUpdate};

/// After this many consecutive epochs without any reply, the active watcher lets a standby take over.
const BLIND_EPOCHS: u32 = 2;
/// After this long without a NATS connection for publishing alerts, a watcher lets another one take over.
const ALERTS_DISCONNECTED_MAX: Duration = Duration::from_secs(3);
/// The longest time that a new event is held back while it is being replicated to the standbys.
const SHARED_WITHIN: Duration = Duration::from_secs(1);

/// The role of one watcher among the others, and its messages to them.
#[derive(Clone, Debug, Default)]
pub(super) struct Coordinator {
    pub(super) election: Election,
    /// The common prefix of the subjects for messages between watchers.
    subjects: String,
    heartbeats: String,
    blind_epochs: u32,
    /// Whether the current epoch is still running long after its timeout, so that another watcher should take over.
    pub(super) stuck: bool,
    /// When the alert connection was lost; `None` while it is up.
    alerts_disconnected_since: Option<Stamp>,
    /// The role as of the last [`Self::tick`].
    pub(super) role: Role,
    /// How many message batches are being sent to other watchers.
    batches_in_flight: u32,
    /// The replication in progress covers all events before this outbox position.
    replicating_until: u64,
    /// All events before this outbox position have been sent to the standbys.
    replicated_until: u64,
    /// When the replication in progress was first attempted. Events wait at most `SHARED_WITHIN` from this
    /// time.
    replicating_since: Option<Stamp>,
    /// When to retry sending the replicated state to the other watchers, after a failed send.
    retry_at: Option<Stamp>,
    warned_isolated: bool,
    warned_too_large: bool,
    warned_other_version: bool,
    /// How often the replicated state was too large to be sent to the other watchers.
    pub(super) unreplicated: u64,
    /// How many messages were received from watchers with an incompatible protocol version.
    other_versions: u64,
}

impl Coordinator {
    pub(super) fn new(election: Election, prefix: &str, now: Stamp) -> Self {
        Self {
            election,
            subjects: format!("{prefix}.watcher."),
            heartbeats: format!("{prefix}.heartbeat"),
            alerts_disconnected_since: Some(now),
            ..Self::default()
        }
    }

    /// How many watcher messages were rejected or had an incompatible version.
    pub(super) fn refused(&self) -> u64 {
        self.election.refused + self.other_versions
    }

    /// When to call [`Self::tick`] if no message arrives first: to send a message, or to stop waiting for
    /// replication.
    pub(super) fn next_tick(&self, now: Stamp) -> Stamp {
        let next = self.election.next_tick(now);
        let late = self.replicating_since.map(|since| since.plus(SHARED_WITHIN));
        late.filter(|late| !now.has_reached(*late) && next.has_reached(*late)).unwrap_or(next)
    }

    /// Handles a reconnect or a permissions error on the polling connection.
    pub(super) fn receive_link_news(&mut self, news: &LinkNews, lines: &mut Vec<Line>) {
        match news {
            LinkNews::Connected => self.election.denied = false,
            LinkNews::Refused { subject, publish: false } if *subject == self.heartbeats => {
                self.election.expect_no_heartbeats();
            }
            LinkNews::Refused { subject, publish } if subject.starts_with(&self.subjects) => {
                self.election.denied = true;
                let permission = if *publish { "publish" } else { "subscribe" };
                self.warn_isolated(
                    &format!("add \"{}*\" to the user's {permission} permissions", self.subjects),
                    lines,
                );
            }
            LinkNews::Refused { .. } => {}
        }
    }

    /// Counts a message from a watcher with an incompatible version, and warns the first time.
    pub(super) fn receive_other_version(&mut self, name: &str, lines: &mut Vec<Line>) {
        self.other_versions += 1;
        if !std::mem::replace(&mut self.warned_other_version, true) {
            let text = format!(
                "watcher {name} is running an incompatible version, so alerts may be \
                 duplicated"
            );
            lines.push(Line::warn(text).hint("upgrade all watchers of the system"));
        }
    }

    fn warn_isolated(&mut self, hint: &str, lines: &mut Vec<Line>) {
        if !std::mem::replace(&mut self.warned_isolated, true) {
            let text = "cannot communicate with other watchers, so this one is sending alerts on its \
             own. If others are running, alerts will be duplicated";
            lines.push(Line::warn(text).hint(hint));
        }
    }

    /// Handles a message from another watcher, or the echo of one of our own. Returns true if that changed
    /// the alerts or the outbox.
    pub(super) fn receive(
        &mut self,
        message: PeerMessage,
        pipeline: &mut Pipeline,
        outbox: &mut Outbox,
        now: Stamp,
        lines: &mut Vec<Line>,
    ) -> bool {
        let sender = message.name.clone();
        let refused = match self.election.receive(message, now) {
            StateUpdate::Nothing => return false,
            StateUpdate::Adopt(state) => {
                let (waiting, refused) = pipeline.adopt(state, now);
                outbox.replace(waiting);
                refused
            }
            StateUpdate::Merge(state) => {
                let text = format!(
                    "taking over the incidents of watcher {sender}, which was active at the \
                     same time"
                );
                lines.push(Line::info(text));
                Self::merge(state, pipeline, outbox, now)
            }
        };
        if let Some(other) = pipeline.take_other_system() {
            let own = pipeline.system().unwrap_or("none");
            let text = format!(
                "watcher {sender} calls this system {other}, not {own}, so subscribers see two systems"
            );
            let hint = "give all watchers of a system the same --system, or none";
            lines.push(Line::warn(text).hint(hint));
        }
        if refused > 0 {
            lines.push(Line::warn(format!(
                "ignoring {refused} invalid entries in the state from watcher {sender}"
            )));
        }
        true
    }

    fn merge(state: ReplicatedState, pipeline: &mut Pipeline, outbox: &mut Outbox, now: Stamp) -> usize {
        let (waiting, refused) = pipeline.merge(state, now);
        outbox.merge(waiting);
        refused
    }

    /// Records the end of an epoch, and whether any server replied in it.
    pub(super) fn epoch_ended(&mut self, has_replies: bool) {
        self.stuck = false;
        self.blind_epochs = if has_replies { 0 } else { self.blind_epochs.saturating_add(1) };
    }

    /// Records whether there is a connection for alerts.
    pub(super) fn set_alert_connection(&mut self, up: bool, now: Stamp) {
        self.alerts_disconnected_since = if up { None } else { self.alerts_disconnected_since.or(Some(now)) };
    }

    /// Decides again whether this watcher is active, and updates the pipeline and the outbox. Returns true if
    /// it has just become active.
    pub(super) fn tick(
        &mut self,
        pipeline: &mut Pipeline,
        outbox: &mut Outbox,
        now: Stamp,
        lines: &mut Vec<Line>,
    ) -> bool {
        if self.alerts_disconnected_since.is_some() {
            // Heartbeats are received on the alert connection, so none can arrive while it is down.
            self.election.expect_no_heartbeats();
        }
        let cannot_publish =
            self.alerts_disconnected_since.is_some_and(|since| now.since(since) > ALERTS_DISCONNECTED_MAX);
        let sees_servers = self.blind_epochs < BLIND_EPOCHS && !self.stuck && !cannot_publish;
        if pipeline.history().stores.span_a_restart {
            self.election.record_server_restart();
        }
        let role = self.election.tick(sees_servers, now);
        if self.election.is_isolated(now) {
            let hint = "a server or gateway is not forwarding their messages, or the connection \
                        has echo disabled";
            self.warn_isolated(hint, lines);
        }
        let notices = std::mem::take(&mut self.election.notices);
        let resigned = notices.contains(&Notice::Resigned);
        lines.extend(notices.into_iter().map(line_of_notice));
        pipeline.set_active(role == Role::Active);
        let before = std::mem::replace(&mut self.role, role);
        if before == role {
            return false;
        }
        // Log the role change, unless this watcher has resigned. That was logged above, and the line here
        // would wrongly blame lost contact with the other watchers.
        lines.extend(self.role_change_line(before, now).filter(|_| !resigned));
        if role == Role::Standby {
            let active = self.election.active_name(now).unwrap_or("nobody");
            lines.push(Line::debug(format!("{active} has chosen this watcher as a standby")));
        }
        if before == Role::Active {
            outbox.hold();
        }
        if role == Role::Reserve {
            // Forget the failed polls. A reserve doesn't poll, so no successful poll would ever clear them.
            (self.blind_epochs, self.stuck) = (0, false);
        }
        for state in std::mem::take(&mut self.election.to_merge) {
            Self::merge(state, pipeline, outbox, now);
        }
        // Reset the replication progress, because states sent before the role change belong to an earlier
        // term.
        (self.replicating_until, self.replicated_until) = (0, 0);
        self.replicating_since = (self.batches_in_flight > 0).then_some(now);
        role == Role::Active
    }

    fn role_change_line(&self, before: Role, now: Stamp) -> Option<Line> {
        let active = self.election.active_name(now).unwrap_or("nobody");
        let watchers = self.election.watchers();
        let was_silent = matches!(before, Role::Standby | Role::Reserve);
        match self.role {
            Role::Active if watchers > 1 => Some(Line::info(format!("became active ({watchers} watchers)"))),
            Role::Standby | Role::Reserve if !was_silent && before != Role::Candidate => {
                let at = self.election.active_server(now).map(|server| format!(" on {}", printable(server)));
                let at = at.unwrap_or_default();
                Some(Line::info(format!("standing by (the active watcher is {active}{at})")))
            }
            Role::Reserve => {
                Some(Line::debug("this watcher is in reserve, and takes over only if the standbys fail too"))
            }
            // This line doesn't say why contact was lost, because a frozen server or a lost connection is
            // logged elsewhere.
            Role::Joining if before == Role::Active && watchers > 1 => Some(Line::warn(
                "lost contact with the other watchers, pausing alerts until the next election",
            )),
            Role::Joining | Role::Standby | Role::Candidate | Role::Active => None,
        }
    }

    /// Returns the messages that replicate the state, if it must be sent now. Each fits in `max_payload`
    /// bytes. `end` is the outbox's next free position, so the state covers all events before it. Call
    /// [`Self::messages_sent`] after sending the messages.
    pub(super) fn state_messages(
        &mut self,
        now: Stamp,
        max_payload: usize,
        end: u64,
        lines: &mut Vec<Line>,
    ) -> Option<Vec<PeerMessage>> {
        self.retry_at.take_if(|at| now.has_reached(*at));
        if self.batches_in_flight > 0 || self.retry_at.is_some() {
            return None;
        }
        let Some(messages) = self.election.state_messages(now, max_payload) else {
            // If nothing is left to replicate, for example because the other watchers have left, stop the
            // timer that is still running from a failed send.
            self.replicating_since.take_if(|_| !self.election.has_changed());
            return None;
        };
        match messages {
            Ok(messages) => {
                self.batches_in_flight += 1;
                self.replicating_until = end;
                self.replicating_since.get_or_insert(now);
                Some(messages)
            }
            Err(too_large) => {
                self.unreplicated += 1;
                if !std::mem::replace(&mut self.warned_too_large, true) {
                    let text = format!("cannot share the state with the other watchers: {too_large}");
                    lines.push(Line::error(text).hint("raise max_payload in the servers' configuration"));
                }
                None
            }
        }
    }

    /// Records whether a batch of messages to the other watchers could be sent, and schedules a retry if not.
    pub(super) fn messages_sent(&mut self, sent: bool, now: Stamp) {
        self.batches_in_flight = self.batches_in_flight.saturating_sub(1);
        if sent {
            self.replicated_until = self.replicating_until;
            self.replicating_since = None;
        } else {
            self.retry_at = Some(now.plus(self.election.pace() / 2));
            self.election.send_again();
        }
    }

    /// Whether replication to the standbys has taken so long that events should no longer wait for it.
    fn is_late(&self, now: Stamp) -> bool {
        self.replicating_since.is_some_and(|since| now.since(since) >= SHARED_WITHIN)
    }

    /// Returns the outbox position up to which replication has finished or timed out. `end` is the outbox's
    /// next free position.
    pub(super) fn replicated_until(&self, end: u64, now: Stamp) -> u64 {
        let all_replicated = !self.election.has_changed() && self.batches_in_flight == 0;
        if all_replicated || self.is_late(now) { end } else { self.replicated_until }
    }

    /// Whether no messages to other watchers are in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.batches_in_flight == 0
    }

    /// Returns the message that announces our shutdown, so that another watcher takes over at once.
    pub(super) fn farewell(&mut self, now: Stamp) -> PeerMessage {
        self.batches_in_flight += 1;
        self.election.farewell(now)
    }
}

fn line_of_notice(notice: Notice) -> Line {
    match notice {
        Notice::WithoutHeartbeats(name) => Line::warn(format!(
            "the active watcher {name} is not sending heartbeats, so another will take over"
        ))
        .hint("check whether that watcher is hung, or whether something else is publishing under its name"),
        Notice::Resigned => Line::warn(
            "handing over to another watcher, because this one cannot reach the servers, send alerts or \
             save its state",
        ),
    }
}
