//! Measures what one reply costs in the core, and how much of that is for the load that servers report.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

use metawatch::alert::AlertRules;
use metawatch::epoch::{Ended, Epoch, EpochInput, LastReplies};
use metawatch::event::{Monitor, PREFIX};
use metawatch::pipeline::{Pipeline, Settings, Step};
use metawatch::rules::Rules;
use metawatch::stamp::Stamp;

use crate::figures::Samples;
use crate::system::{Shape, Simulated, servers};

/// The fields that only the checks of a server's load need.
const LOAD_FIELDS: [&str; 7] =
    ["streams", "consumers", "storage", "reserved_storage", "max_storage", "pending", "snapshot"];
/// The checks that need none of these fields.
const MEMBERSHIP_CHECKS: [&str; 4] = ["META_001", "META_002", "META_006", "META_101"];
/// How long each size is measured.
const MEASURED_FOR: Duration = Duration::from_secs(8);

/// Prints one row for each size. The kinds of epochs take turns, so a busy machine slows them alike.
pub(crate) fn run(out: &mut impl Write) -> std::io::Result<()> {
    writeln!(out, "a whole epoch in the core, µs a reply (median)")?;
    writeln!(out, "  servers  groups of  first epoch  later epoch  later, load ignored  ratio")?;
    for (count, group) in [(3, 3), (100, 9), (1_000, 9), (10_000, 9), (1_000, 1_000)] {
        let shape = Shape { servers: count, group, versions: vec!["2.14.6".to_owned()], dead: 0, seed: 1 };
        let servers = servers(&shape);
        let (mut usual, mut without_load) =
            (Watcher::new(None), Watcher::new(Some(MEMBERSHIP_CHECKS.into())));
        let mut took: [Samples; 3] = Default::default();
        let started = Instant::now();
        while started.elapsed() < MEASURED_FOR {
            took[0].push(Watcher::new(None).epoch(&servers, &[]));
            for _ in 0..4 {
                took[1].push(usual.epoch(&servers, &[]));
                took[2].push(without_load.epoch(&servers, &LOAD_FIELDS));
            }
        }
        let [first, later, less] = took.map(|took| took.median() * 1e6 / count as f64);
        let ratio = later / less;
        writeln!(out, "  {count:>7}  {group:>9}  {first:>11.2}  {later:>11.2}  {less:>19.2}  {ratio:>5.2}")?;
    }
    Ok(())
}

/// What a running watcher keeps from one epoch to the next.
struct Watcher {
    pipeline: Pipeline,
    last_replies: LastReplies,
    last: Option<Step>,
    number: u64,
}

impl Watcher {
    fn new(checks: Option<BTreeSet<&'static str>>) -> Self {
        let pipeline = Pipeline::new(Settings {
            rules: Rules { checks, ..Rules::default() },
            life: AlertRules::default(),
            monitor: Monitor { name: "bench".into(), version: "0".into(), instance: "bench".into() },
            prefix: PREFIX.into(),
        });
        Self { pipeline, last_replies: LastReplies::new(), last: None, number: 0 }
    }

    /// Returns how long one epoch takes, from its plan to its events.
    fn epoch(&mut self, servers: &[Simulated], ignored: &[&str]) -> Duration {
        self.number += 1;
        let replies: Vec<_> = servers.iter().map(|server| reply(server, self.number, ignored)).collect();
        let now = Stamp::new(0, 0).plus(Duration::from_secs(self.number));
        let begun = Instant::now();
        let plan = self.pipeline.plan(self.number, now, Duration::from_secs(5));
        let mut epoch = Epoch::open_after(plan, now, std::mem::take(&mut self.last_replies));
        for payload in &replies {
            epoch.receive(now, EpochInput::Jsz { epoch: self.number, payload });
        }
        let (gathered, last_replies) = epoch.close_with_replies(now, Ended::AllHeard);
        let step = self.pipeline.step_after(&gathered, self.last.take());
        drop(gathered);
        let took = begun.elapsed();
        assert!(step.events.is_empty(), "a healthy system makes no event");
        assert_eq!(step.view.servers.len(), replies.len(), "every reply was merged");
        (self.last, self.last_replies) = (Some(step), last_replies);
        took
    }
}

/// Returns the reply of a healthy server. The `ignored` fields get a capital letter, so that they are skipped
/// like any unknown field.
fn reply(server: &Simulated, number: u64, ignored: &[&str]) -> Vec<u8> {
    let mut reply = Vec::new();
    server.write_jsz(&mut reply, number, number * 1_000_000_007);
    for text in reply.split_mut(|byte| *byte == b'"') {
        if ignored.iter().any(|field| field.as_bytes() == text) {
            text[0].make_ascii_uppercase();
        }
    }
    reply
}
