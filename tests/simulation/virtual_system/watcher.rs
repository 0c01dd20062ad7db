//! A watcher in virtual time. It runs the real decision logic, with a simulation in place of the I/O in
//! `shell`.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use super::replies::Replies;
use super::scenario::{self, Writer};
use super::system::{Announced, Ms, Process, SERVERS_MAX, System, TICK};
use super::timeline::Timeline;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis;
use crate::observe::epoch::{Epoch, EpochData, EpochInput};
use crate::pipeline::{Pipeline, Step};
use crate::publish::event::Outgoing;
use crate::simulation::digest::Digest;
use crate::simulation::model::Group;
use crate::simulation::player::BEGIN_NS;
use crate::support::{Random, pipeline};

/// The longest time that an epoch waits for replies.
const TIMEOUT: Duration = Duration::from_secs(5);
/// If an epoch overruns its timeout by this much, the process was suspended, so the daemon does not count
/// missing replies as silence.
const OVERSLEPT: Duration = Duration::from_secs(1);

/// The longest delay of a late response.
pub(super) const LATE_MAX: Ms = 3_300;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Request {
    Jsz,
    Statsz,
}

/// A response in flight.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Response {
    arrives: Ms,
    from: usize,
    epoch: u64,
    request: Request,
    payload: Vec<u8>,
}

/// A server's system event, with its time of arrival.
struct Event {
    at: Ms,
    announced: Announced,
}

/// The alert events of one epoch, and the times at which it opened and closed.
pub(super) struct EpochEvents {
    pub(super) opened: Ms,
    pub(super) closed: Ms,
    pub(super) events: Vec<Outgoing>,
}

pub(super) struct Watcher {
    pub(super) pipeline: Pipeline,
    digest: Digest,
    pub(super) now: Ms,
    interval: Ms,
    statsz: bool,
    events_allowed: bool,
    late: Ms,
    lossy: usize,
    delay: Ms,
    number: u64,
    last: Option<Step>,
    /// The server that the watcher is connected to, and since when that server has been silent.
    pub(super) server: Option<usize>,
    silent_since: Option<Ms>,
    connects_at: Ms,
    replies: Replies,
    /// Pending requests to servers that cannot respond yet or are unreachable.
    waiting: [VecDeque<(u64, Request)>; SERVERS_MAX],
    responses: BinaryHeap<Reverse<Response>>,
    events: Vec<Event>,
    /// Whether a system event has arrived or the watcher has reconnected since the last epoch. If so, the
    /// next epoch opens immediately.
    urgent: bool,
    random: Random,
    heard: scenario::EpochInputs,
    /// If set, records everything that the watcher receives as a scenario.
    pub(super) writer: Option<Writer>,
}

fn stamp(at: Ms) -> Stamp {
    let ns = at as i64 * 1_000_000;
    Stamp::new(ns, BEGIN_NS + ns)
}

fn millis(stamp: Stamp) -> Ms {
    (stamp.steady_ns().max(0) as u64).div_ceil(1_000_000)
}

impl Watcher {
    pub(super) fn new(trial: &super::trial::Trial, now: Ms) -> Self {
        Self {
            pipeline: pipeline(Duration::from_millis(trial.interval)),
            now,
            interval: trial.interval,
            statsz: trial.statsz,
            events_allowed: trial.events,
            late: trial.late,
            lossy: trial.lossy,
            delay: trial.delay,
            number: 0,
            digest: Digest::new("virtual_system", trial.seed),
            last: None,
            server: Some(trial.watched_from),
            silent_since: None,
            connects_at: 0,
            replies: Replies::default(),
            waiting: Default::default(),
            responses: BinaryHeap::new(),
            events: Vec::new(),
            urgent: false,
            random: Random::new(trial.seed ^ 0x5bd1_e995),
            heard: scenario::EpochInputs::default(),
            writer: None,
        }
    }

    /// Starts recording the watcher's inputs as a scenario script. `servers` must include the servers that
    /// only join later.
    pub(super) fn write(&mut self, servers: Vec<String>) {
        self.writer = Some(Writer::new(self.interval, servers));
        self.replies.group = Some(Group::default());
    }

    /// Waits until the next poll is due, runs it, and returns the resulting alert events.
    pub(super) fn next(&mut self, timeline: &mut Timeline) -> EpochEvents {
        let late = self.random.below(self.late as usize + 1) as Ms;
        let opens = |last: &Step| millis(last.view.epoch.opened.plus(last.next_in)) + late;
        let due = self.last.as_ref().map_or(self.now, opens);
        while self.now < due && !self.urgent {
            self.pass(timeline, due);
        }
        if std::mem::take(&mut timeline.watcher_restarts) {
            self.restart();
        }
        self.urgent = false;
        let opened = self.now;
        self.heard = scenario::EpochInputs { opened, ..scenario::EpochInputs::default() };
        let mut gathered = self.epoch(timeline);
        self.heard.connected = self.server.is_some();
        if let (Some(writer), Some(group)) = (&mut self.writer, &self.replies.group) {
            writer.epoch(&self.heard, group);
        }
        let timeout = Duration::from_millis(self.now - opened);
        if timeout > TIMEOUT + OVERSLEPT {
            gathered.counts.dropped += 1;
        }
        let mut step = self.pipeline.step(&gathered);
        let mut events = std::mem::take(&mut step.events);
        events.extend(self.follow_up(timeline, &step));
        self.digest.add_events(&events);
        self.last = Some(step);
        EpochEvents { opened, closed: self.now, events }
    }

    /// Sends the `HEALTHZ` and `RAFTZ` requests that diagnose open alerts, and returns the resulting events.
    /// The responses can also change the next epoch's verdicts.
    fn follow_up(&mut self, timeline: &mut Timeline, step: &Step) -> Vec<Outgoing> {
        let Some(follow_up) = self.pipeline.next_requests(step) else { return Vec::new() };
        let mut replies = diagnosis::Replies::default();
        let system = &mut timeline.system;
        let Some(own) = self.server.filter(|own| system.runs(*own)) else { return Vec::new() };
        for request in &follow_up.questions {
            for who in 0..system.servers.len() {
                let (server, is_routed) = (&system.servers[who], system.is_open(own, who));
                let payload = match request {
                    _ if !system.runs(who) => None,
                    diagnosis::Question::Raft if is_routed => self.replies.raftz(system, who),
                    diagnosis::Question::Raft => None,
                    diagnosis::Question::Health(id) => {
                        // A request by server ID needs a route. A request by peer ID goes directly to the
                        // server's address, which the simulated partitions never block.
                        let is_asked =
                            is_routed && id.as_str() == format!("N{}c1{}", server.name, server.run);
                        (is_asked || id.as_str() == server.id).then(|| Replies::healthz(system, who))
                    }
                };
                payload.iter().for_each(|payload| replies.receive(request, payload));
            }
        }
        self.pipeline.answer(&follow_up, &replies, step, stamp(self.now))
    }

    fn restart(&mut self) {
        let state = self.pipeline.replicated_state([].iter());
        self.pipeline = pipeline(Duration::from_millis(self.interval));
        let adopted = self.pipeline.adopt(state, stamp(self.now));
        assert_eq!(adopted, (Vec::new(), 0), "what was saved is believed");
        self.last = None;
        self.responses.clear();
        self.waiting.iter_mut().for_each(VecDeque::clear);
    }

    fn epoch(&mut self, timeline: &mut Timeline) -> EpochData {
        self.number += 1;
        let number = self.number;
        let mut plan = self.pipeline.plan(number, stamp(self.now), TIMEOUT);
        plan.ask_statsz &= self.statsz;
        let (learning, ask_statsz) = (plan.learning, plan.ask_statsz);
        let mut epoch = Epoch::open(plan, stamp(self.now));
        self.receive(&mut epoch);
        if let Some(own) = self.server {
            epoch.receive(stamp(self.now), EpochInput::ConnectedTo(&timeline.system.servers[own].name));
            self.heard.connected_to = Some(own);
            self.send_requests(timeline, own, learning, ask_statsz);
        }
        loop {
            if self.server.is_none() {
                epoch.receive(stamp(self.now), EpochInput::Disconnected);
            }
            if let Some(ended) = epoch.ended(stamp(self.now)) {
                return epoch.close(stamp(self.now), ended);
            }
            let arrives = self.responses.peek().map_or(Ms::MAX, |Reverse(response)| response.arrives);
            self.pass(timeline, millis(epoch.wake_at()).min(arrives));
            self.receive(&mut epoch);
        }
    }

    /// Advances the clock to the next moment at which something can happen, but not beyond `until`.
    fn pass(&mut self, timeline: &mut Timeline, until: Ms) {
        let next = until.min(timeline.system.now + TICK).max(self.now);
        self.now = next;
        // While the watcher is suspended, the system keeps running until the pause is over.
        loop {
            while timeline.system.now + TICK <= self.now {
                timeline.tick(self.server);
                self.connect(timeline);
                self.receive_announcements(&mut timeline.system);
                self.respond_to_waiting(timeline);
            }
            if !timeline.watcher_paused {
                return;
            }
            self.now = timeline.system.now + TICK;
        }
    }

    fn receive(&mut self, epoch: &mut Epoch) {
        for Event { at, announced: Announced { subject, payload, clause, .. } } in self.events.drain(..) {
            let (subject, payload, at) = (&subject, payload.as_bytes(), stamp(at));
            epoch.receive(at, EpochInput::Event { at, subject, payload });
            self.heard.reported.push(clause);
        }
        while self.responses.peek().is_some_and(|Reverse(response)| response.arrives <= self.now) {
            let Some(Reverse(response)) = self.responses.pop() else { return };
            let Response { arrives, from, epoch: number, request, payload } = response;
            if number == self.number && self.writer.is_some() {
                let heard =
                    if request == Request::Jsz { &mut self.heard.jsz } else { &mut self.heard.statsz };
                heard.insert(from);
            }
            let payload = payload.as_slice();
            let heard = match request {
                Request::Jsz => EpochInput::Jsz { epoch: number, payload },
                Request::Statsz => EpochInput::Statsz { epoch: number, payload },
            };
            epoch.receive(stamp(arrives), heard);
        }
    }

    fn send_requests(&mut self, timeline: &mut Timeline, own: usize, learning: bool, ask_statsz: bool) {
        for who in 0..timeline.system.servers.len() {
            self.waiting[who].push_back((self.number, Request::Jsz));
            if ask_statsz || (learning && who == own) {
                self.waiting[who].push_back((self.number, Request::Statsz));
            }
        }
        self.respond_to_waiting(timeline);
    }

    /// Lets each server respond to its pending requests, if it can.
    fn respond_to_waiting(&mut self, timeline: &mut Timeline) {
        let Some(own) = self.server else { return self.waiting.iter_mut().for_each(VecDeque::clear) };
        if timeline.system.servers[own].process == Process::Frozen {
            return;
        }
        for who in 0..timeline.system.servers.len() {
            if self.waiting[who].is_empty() {
                continue;
            }
            let system = &timeline.system;
            let reachable = system.is_open(own, who);
            match system.servers[who].process {
                Process::Runs if system.runs(who) && reachable => {
                    while let Some((epoch, request)) = self.waiting[who].pop_front() {
                        self.respond(timeline, who, epoch, request);
                    }
                }
                Process::Runs | Process::Frozen if reachable || system.holds_route(own, who) => {}
                // Requests are lost if the route is closed or the server has stopped.
                Process::Runs | Process::LameDuck | Process::Frozen | Process::Gone => {
                    self.waiting[who].clear()
                }
            }
        }
    }

    fn respond(&mut self, timeline: &mut Timeline, who: usize, epoch: u64, request: Request) {
        let most = timeline.slowest(who).max(self.delay);
        let mut arrives = self.now + 1 + self.random.below(most as usize) as Ms;
        let payload = match request {
            Request::Jsz => self.replies.jsz(&mut timeline.system, who),
            Request::Statsz => self.replies.statsz(&mut timeline.system, who),
        };
        let mishap = (self.lossy > 0 && self.random.one_in(self.lossy)).then(|| self.random.below(3));
        if request == Request::Jsz {
            timeline.judge.record_response(who, !matches!(mishap, Some(0 | 1)));
        }
        if let Some(mishap) = mishap {
            match mishap {
                0 => return,
                1 => arrives += 300 + self.random.below(LATE_MAX as usize - 300) as Ms,
                _ => {
                    let again = arrives + self.random.below(50) as Ms;
                    let payload = payload.clone();
                    self.responses.push(Reverse(Response {
                        arrives: again,
                        from: who,
                        epoch,
                        request,
                        payload,
                    }));
                }
            }
        }
        self.responses.push(Reverse(Response { arrives, from: who, epoch, request, payload }));
    }

    /// Fails over if the watcher's server is gone, announces its stop, or has not responded to pings for 2.5
    /// intervals.
    fn connect(&mut self, timeline: &Timeline) {
        let (system, now) = (&timeline.system, timeline.system.now);
        if let Some(own) = self.server {
            let timeout = match system.servers[own].process {
                Process::Runs if system.runs(own) => None,
                Process::Runs | Process::Gone => Some(0),
                Process::LameDuck => Some(1_000),
                Process::Frozen => Some(self.interval * 5 / 2),
            };
            self.silent_since = timeout.map(|_| self.silent_since.unwrap_or(now));
            let over = timeout.zip(self.silent_since).is_some_and(|(timeout, since)| now >= since + timeout);
            if over || timeline.watcher_blind {
                (self.server, self.silent_since) = (None, None);
                self.responses.clear();
                self.connects_at = now + 50 + self.random.below(500) as Ms;
            }
        } else if now >= self.connects_at && !timeline.watcher_blind {
            let running: Vec<usize> = (0..system.servers.len()).filter(|who| system.runs(*who)).collect();
            if !running.is_empty() {
                self.server = Some(running[self.random.below(running.len())]);
                self.urgent = true;
            }
        }
    }

    fn receive_announcements(&mut self, system: &mut System) {
        for announced in std::mem::take(&mut system.announced) {
            let hears = self.server.is_some_and(|own| {
                system.hears(own, announced.from) && (system.runs(own) || own == announced.from)
            });
            if hears && self.events_allowed {
                self.events.push(Event { at: self.now.min(system.now), announced });
                self.urgent = true;
            }
        }
    }
}
