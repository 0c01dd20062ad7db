//! Takes one busy system through each operation and each fault, and judges everything that metawatch says.
//!
//! A *row* is a layout, a server version and one step, or a seeded pair of steps. Each runs in a child process
//! with its own namespaces, which returns a record of what happened. The judge sees only that record.

mod ack_log;
mod application;
mod faults;
mod gate;
mod judge;
mod known;
mod late_replies;
mod layout;
mod operations;
mod record;
mod rows;
mod script;
mod streams;
mod system;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use futures_util::{StreamExt, stream};
use serde_json::Value;

use crate::cluster::binary::{cache_dir, nats_server};
use crate::figures::{print_line, progress};
use crate::network::hosts;
use crate::network::topologies::Plan;
use known::Verdict;
use record::{Page, Record, Span, Stop};
use rows::Row;

/// The newest version comes first.
pub(crate) const VERSIONS: [&str; 3] = ["2.15.4", "2.12.8", "2.10.25"];
/// How many rows with one cluster two cores can run at once. A starved server would cause pages.
pub(crate) const JOBS: usize = 12;

/// Runs the table, or this many pairs, and prints a line for each row. With `replay`, it judges the records of
/// an earlier run instead.
pub(crate) async fn run(plan: &Plan<'_>, pairs: Option<usize>, seed: u64, replay: bool) -> io::Result<()> {
    let mut rows = match pairs {
        Some(count) => rows::pairs(plan.versions[0], seed..seed + count as u64),
        None => rows::table(plan.versions),
    };
    plan.select(&mut rows, |row| &row.name)?;
    let root = plan.record.map(Path::to_owned).or_else(|| Some(cache_dir()?.join("table")));
    let root = std::path::absolute(root.ok_or_else(|| io::Error::other("name a directory with --record"))?)?;
    let directory = |row: &Row| root.join(&row.version).join(&row.name);
    if hosts::is_isolated()? {
        let row = hosts::own_trial(&rows)?;
        fs::remove_dir_all(directory(row)).ok();
        fs::create_dir_all(directory(row))?;
        return print_line(&serde_json::to_string(&script::run(row, &directory(row)).await)?);
    }
    let mut records = if replay {
        let read = |row| Ok(serde_json::from_slice(&fs::read(directory(row).join("record.json"))?)?);
        stream::iter(rows.iter().map(read).enumerate()).boxed_local()
    } else {
        // Look for the programs now, because the rows have no internet access.
        crate::pager::program()?;
        for version in rows.iter().flat_map(|row| [&row.version, row.first_version()]) {
            nats_server(Some(version))?;
        }
        let weights = rows.iter().map(|row| row.layout.servers().len().div_ceil(4)).collect();
        hosts::run_trials(weights, plan.jobs).boxed_local()
    };
    let (began, mut results) = (Instant::now(), BTreeMap::new());
    while let Some((index, record)) = records.next().await {
        let record =
            record.unwrap_or_else(|error| Record { aborted: Some(error.to_string()), ..Record::default() });
        let (verdict, line) = report(&rows[index], &record, &directory(&rows[index]))?;
        progress(&format!(
            "[{} of {}, {} min] {line}",
            results.len() + 1,
            rows.len(),
            began.elapsed().as_secs() / 60
        ));
        results.insert(index, (verdict, line));
    }
    print_line("| row | nats-server | result | pages | first page | stops | lost | minutes | findings |")?;
    print_line("|---|---|---|---|---|---|---|---|---|")?;
    results.values().try_for_each(|(_, line)| print_line(line))?;
    let count = |wanted| results.values().filter(|(verdict, _)| *verdict == wanted).count();
    let [passed, server_bugs, known, failed] =
        [Verdict::Ok, Verdict::ServerBug, Verdict::Known, Verdict::Failed].map(count);
    print_line(&format!(
        "\nOf {} rows, {passed} passed, {server_bugs} met only known server bugs, {known} have known failures, and \
         {failed} failed. The timelines and logs are in {}.",
        rows.len(),
        root.display()
    ))?;
    system::ensure(failed == 0, "some rows have failed")
}

/// Judges a row, saves its record and its timeline, and returns its line of the table.
fn report(row: &Row, record: &Record, directory: &Path) -> io::Result<(Verdict, String)> {
    let findings = judge::judge(record);
    let mut kinds = BTreeMap::new();
    for finding in &findings {
        kinds.entry((known::verdict(row, finding), finding.rule, &finding.about)).or_insert(finding);
    }
    let worst = kinds.keys().map(|(verdict, ..)| *verdict).max().unwrap_or(Verdict::Ok);
    let verdict = if record.aborted.is_some() { Verdict::Failed } else { worst };
    let mut texts = Vec::from_iter(record.aborted.iter().map(|why| format!("FAILED: aborted: {why}")));
    texts.extend(kinds.iter().rev().map(|((verdict, ..), finding)| format!("{verdict}: {finding}")));
    if record.end > 0.0 {
        let findings = String::from_iter(findings.iter().map(|finding| format!("{finding}\n")));
        fs::write(directory.join("timeline.txt"), format!("{findings}\n{}", record.timeline()))?;
        fs::write(directory.join("record.json"), serde_json::to_vec(record)?)?;
    }
    // Every stop pages, so only the other pages are counted.
    let is_for_stop = |page: &Page| {
        let stopping = |stop: &Stop| Span(record.answers[stop.answer].span.1, stop.down.1 + 2.0);
        record
            .stops
            .iter()
            .any(|it| it.server == page.peer && stopping(it).covers(Span(page.span.0, page.span.0)))
    };
    let pages =
        Vec::from_iter(record.pages.iter().filter(|it| it.receiver == "pagerduty" && !is_for_stop(it)));
    let starts = || record.touches.iter().map(|touch| touch.span.0).filter(|at| *at > record.warm_at);
    let delay = |at| at - starts().find(|start| *start < at).unwrap_or(record.warm_at);
    let first =
        pages.first().map_or("–".into(), |it| format!("{} after {:.0} s", it.check, delay(it.span.0)));
    let lost: usize = record.losses.iter().map(|loss| loss.messages).sum();
    let (stops, minutes) = (record.stops.len(), record.end / 60.0);
    let cells = format!("{} | {first} | {stops} | {lost} | {minutes:.1} | {}", pages.len(), texts.join("; "));
    Ok((verdict, format!("| {} | {} | {verdict} | {cells} |", row.name, row.version)))
}

async fn pause(seconds: f64) {
    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
}

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_at_least(version: &str, least: [u32; 2]) -> bool {
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(least)
}
