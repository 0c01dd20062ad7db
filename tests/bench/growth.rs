//! Measures how work grows with its size, where a careless change would make it quadratic.

use std::hint::black_box;
use std::io;
use std::time::{Duration, Instant};

use metawatch::alert::AlertRules;
use metawatch::epoch::{Ended, Epoch, EpochInput};
use metawatch::event::{AlertEvent, Monitor, Outgoing, PREFIX};
use metawatch::outbox::Outbox;
use metawatch::pipeline::{Pipeline, Settings};
use metawatch::rules::Rules;
use metawatch::stamp::Stamp;
use metawatch::status::{Limits, RecentEvents, StatusContext, SystemStatus, Totals, page};

use crate::figures::{Samples, ms, print_line};
use crate::system::{Shape, servers};

const FIRING: &str = include_str!("../data/events/v1/meta_001-firing-reported.json");
const SIZES: [usize; 2] = [1_000, 10_000];
const ROUNDS: usize = 5;

/// Prints one row for each kind of work. Ten times the size gives a ratio near 10, and quadratic work one near 100.
pub(crate) fn run() -> io::Result<()> {
    let event = serde_json::from_str(FIRING)?;
    row("a full outbox of events", |size| burst(&event, size))?;
    row("the status page of servers", status_page)
}

fn row(name: &str, work: impl Fn(usize) -> Duration) -> io::Result<()> {
    let mut took: [Samples; 2] = Default::default();
    // The sizes take turns, so a busy machine slows them alike.
    for _ in 0..ROUNDS {
        took.iter_mut().zip(SIZES).for_each(|(took, size)| took.push(work(size)));
    }
    let [small, large] = took.map(|took| took.median());
    print_line(&format!(
        "{name}: 1,000 in {}, 10,000 in {}, ratio {:.1}",
        ms(small),
        ms(large),
        large / small
    ))
}

/// Fills an outbox with open incidents, replaces the event of each twice, and delivers them one by one.
fn burst(event: &AlertEvent, size: usize) -> Duration {
    let (mut outbox, begun) = (Outbox::new(size), Instant::now());
    for seq in 1..=3 {
        for number in 0..size {
            let (incident, id) = (format!("incident-{number}"), format!("incident-{number}.{seq}"));
            let event = AlertEvent { incident, id, seq, ..event.clone() };
            outbox.enqueue(Outgoing { subject: String::new(), headers: Vec::new(), event }, None);
        }
        outbox.release(u64::MAX);
    }
    while let Some(event) = outbox.dispatch_to_stream(1, 1, 1).pop() {
        outbox.arrived(event.place, 1);
    }
    assert_eq!(outbox.delivered(), size as u64);
    begun.elapsed()
}

/// Builds the status page of so many servers in groups of five, of which 3 % are dead.
fn status_page(size: usize) -> Duration {
    let shape =
        Shape { servers: size, group: 5, versions: vec!["2.14.6".to_owned()], dead: size * 3 / 100, seed: 1 };
    let monitor = Monitor { name: "bench".into(), version: "0".into(), instance: "bench".into() };
    let (rules, life) = (Rules::default(), AlertRules::default());
    let mut pipeline =
        Pipeline::new(Settings { rules, life, monitor: monitor.clone(), prefix: PREFIX.into() });
    let now = Stamp::new(0, 0);
    let mut epoch = Epoch::open(pipeline.plan(1, now, Duration::from_secs(5)), now);
    for server in servers(&shape).iter().filter(|server| server.alive) {
        let mut reply = Vec::new();
        server.write_jsz(&mut reply, 1, 1);
        epoch.receive(now, EpochInput::Jsz { epoch: 1, payload: &reply });
    }
    let step = pipeline.step(&epoch.close(now, Ended::AllHeard));
    let context = StatusContext {
        alerts: pipeline.alert_table(),
        recent: &RecentEvents::default(),
        totals: &Totals::default(),
        monitor: &monitor,
        since: now,
        system: None,
        login: "",
        limits: Limits::PAGE,
    };
    let begun = Instant::now();
    let status = SystemStatus::new(&step, None, &context);
    black_box(page::document(Some(&status)));
    assert!(!status.incidents.is_empty(), "the dead servers have alerts");
    begun.elapsed()
}
