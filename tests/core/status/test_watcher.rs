//! A watcher of a simulated system, for testing the status page, the screen and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::message::Monitor;
use crate::observe::epoch::{Epoch, EpochInput};
use crate::pipeline::{Pipeline, Step};
use crate::present::assessment::Assessment;
use crate::present::report::selection::ChosenGroups;
use crate::present::screen::Viewer;
use crate::present::status::numbers::{LeaderChanges, Numbers, Seen};
use crate::present::status::{Limits, PublishingStatus, RecentEvents, StatusContext, SystemStatus, Totals};
use crate::simulation::model::{Group, World, server};
use crate::support::pipeline;

const START: i64 = 1_795_380_222_000_000_000;

pub(crate) struct TestWatcher {
    pipeline: Pipeline,
    recent: RecentEvents,
    pub(super) totals: Totals,
    leaders: LeaderChanges,
    now: Stamp,
    number: u64,
    limits: Limits,
    step: Option<Step>,
}

impl TestWatcher {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            pipeline: pipeline(Duration::from_secs(1)),
            recent: RecentEvents::default(),
            totals: Totals::default(),
            leaders: LeaderChanges::default(),
            now: Stamp::new(0, START),
            number: 0,
            limits,
            step: None,
        }
    }

    pub(crate) fn epoch(&mut self, jsz: &[String], statsz: &[String]) {
        self.number += 1;
        let mut plan = self.pipeline.plan(self.number, self.now, Duration::from_secs(5));
        plan.ask_statsz = true;
        let mut epoch = Epoch::open(plan, self.now);
        for reply in jsz {
            epoch.receive(self.now, EpochInput::Jsz { epoch: self.number, payload: reply.as_bytes() });
        }
        for reply in statsz {
            epoch.receive(self.now, EpochInput::Statsz { epoch: self.number, payload: reply.as_bytes() });
        }
        let closed = self.now.plus(Duration::from_millis(4));
        let ended = epoch.ended(closed.plus(Duration::from_secs(60))).expect("an end");
        let step = self.pipeline.step(&epoch.close(closed, ended));
        self.totals.take(&step.view.epoch);
        self.leaders.take(&step.view);
        for outgoing in &step.events {
            self.recent.take(&outgoing.event);
        }
        self.step = Some(step);
        self.now = self.now.plus(Duration::from_secs(1));
    }

    pub(crate) fn watch(&mut self, world: &World, epochs: usize) {
        for _ in 0..epochs {
            self.epoch(&world.jsz(), &world.statsz());
        }
    }

    pub(crate) fn status(&self) -> SystemStatus {
        let publishing = PublishingStatus { role: "active", watchers: 1, ..PublishingStatus::default() };
        self.with_context(|step, context| {
            SystemStatus::of(&Assessment::new(step, context.alerts), Some(publishing), context)
        })
    }

    pub(crate) fn status_of(&self, chosen: &ChosenGroups) -> SystemStatus {
        self.with_context(|step, context| {
            SystemStatus::of_chosen(&Assessment::new(&chosen.selected(step), context.alerts), chosen, context)
        })
    }

    /// Returns the current state as input for the metrics.
    pub(crate) fn numbers(&self) -> Numbers {
        let step = self.last();
        Numbers {
            monitor: monitor(),
            since: Stamp::new(0, START),
            system: Some("prod".to_owned()),
            interval: Duration::from_secs(1),
            totals: self.totals,
            epochs_took: Duration::from_millis(4 * self.number),
            complete: Some(step.view.epoch.closed),
            reconnects: 0,
            publishing: PublishingStatus { role: "active", ..PublishingStatus::default() },
            losses: vec![("replies", 0)],
            seen: Some(self.with_context(|step, context| {
                Seen::of(&Assessment::new(step, context.alerts), &self.leaders)
            })),
        }
    }

    pub(crate) fn last(&self) -> &Step {
        self.step.as_ref().expect("an epoch")
    }

    pub(crate) fn with_context<T>(&self, make: impl FnOnce(&Step, &StatusContext<'_>) -> T) -> T {
        let monitor = monitor();
        let context = StatusContext {
            alerts: self.pipeline.alert_table(),
            recent: &self.recent,
            totals: &self.totals,
            monitor: &monitor,
            since: Stamp::new(0, START),
            system: Some("prod"),
            login: "--context system",
            limits: self.limits,
        };
        make(self.last(), &context)
    }

    pub(crate) fn viewer(&self) -> Viewer {
        let mut viewer = Viewer::default();
        viewer.take(Arc::new(self.status()));
        viewer
    }

    pub(crate) fn wall_ns(&self) -> i64 {
        self.now.wall_ns()
    }
}

fn monitor() -> Monitor {
    Monitor { name: "metawatch".into(), version: "0.1.0".into(), instance: "i1".into() }
}

pub(crate) fn group(names: &[&str], cluster: &str, domain: &str) -> Group {
    let servers: Vec<_> = names.iter().map(|name| server(name, cluster, domain, 14)).collect();
    let peers = names.iter().map(|name| (*name).to_owned()).collect();
    let leader = Some(names[0].to_owned());
    Group { servers, peers, leader, listing: BTreeMap::new(), rescue: false, quorum: None }
}
