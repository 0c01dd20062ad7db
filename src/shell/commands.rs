//! Runs the commands: turns their flags into settings of the core, and writes the results.

mod docs;
mod doctor;
mod live;

use std::convert::Infallible;
use std::hash::BuildHasher;
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::Path;

use crate::alert::AlertRules;
use crate::event::{AlertEvent, Monitor, Outgoing, PREFIX, Snapshot};
use crate::pipeline::Settings;
use crate::report::style::folded;
use crate::report::table::Shown;
use crate::report::{CheckReport, json, lines, nagios, prometheus, selection, table, text};
use crate::rules::Rules;
use crate::shell::cli::{
    self, CheckFlags, CheckFormat, Cli, Command, LifeFlags, LineFormat, ReplayFlags, RuleFlags, RunFlags,
    ViewFlags, ViewFormat,
};
use crate::shell::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::daemon::RunOptions;
use crate::shell::failure::Failure;
use crate::shell::offline;
use crate::shell::one_shot::{Observation, Shortcut};
use crate::shell::replay::{self, ReplaySink};
use crate::shell::report::{self, Out};
use crate::shell::service_manager::NotifyOptions;
use crate::shell::state_file::StateLocation;

/// The exit code of a check without a verdict.
const UNKNOWN: u8 = 3;

/// Runs the command that was given, and returns the exit code.
pub fn run(cli: Cli, env: &Env) -> u8 {
    let mut out = Out::stdout(cli.output.color, env);
    let is_check = cli.command.as_ref().is_some_and(Command::is_check);
    let done = dispatch(cli, env, &mut out).and_then(|code| out.flush().map(|()| code));
    done.unwrap_or_else(|failure| {
        report::failed(&failure);
        if is_check { UNKNOWN } else { 1 }
    })
}

fn dispatch(cli: Cli, env: &Env, out: &mut Out) -> Result<u8, Failure> {
    let Cli { command, connect, output } = cli;
    let place = Place { connect: &connect, env, quiet: output.quiet };
    let Some(command) = command else {
        out.write(&cli::command().render_help().to_string())?;
        return Ok(0);
    };
    match command {
        #[cfg(unix)]
        Command::Demo { keep } => live::demo(keep, out).map(|()| 0),
        Command::Run(flags) => {
            let (config, options) = run_options(&flags, &place)?;
            live::run(&config, options).map(|()| 0)
        }
        Command::Doctor(flags) => doctor::examine(&flags, &place, out),
        Command::Forward(flags) if flags.test => live::test_receivers(*flags, env, out),
        Command::Forward(flags) => live::forward(&place.config()?, *flags, env).map(|()| 0),
        Command::Check(flags) => check(&flags, &place, out),
        Command::View(flags) => view(&flags, &place, out).map(|()| 0),
        Command::Replay(flags) => replay(&flags, &place, out).map(|()| 0),
        Command::Listen(flags) => live::listen(&place.config()?, &flags, place.quiet, out),
        Command::Schema => out.write(&json::document(&AlertEvent::schema(), true)?).map(|()| 0),
        Command::Completions { shell } => out.write(&docs::completions(shell)).map(|()| 0),
        Command::Man => out.write(&docs::manual()?).map(|()| 0),
        Command::InstallDocs { prefix } => docs::install(prefix, env, out).map(|()| 0),
    }
}

/// What every command gets: the connection flags and the environment.
struct Place<'a> {
    connect: &'a ConnectFlags,
    env: &'a Env,
    /// Whether to report only warnings and errors.
    quiet: bool,
}

impl Place<'_> {
    fn config(&self) -> Result<ConnectConfig, Failure> {
        ConnectConfig::resolve(self.connect, self.env)
    }

    /// Returns the name of this watcher for commands without a connection.
    fn name(&self) -> String {
        let variable = || self.env.variable("METAWATCH_CONNECTION_NAME").map(str::to_owned);
        self.connect.connection_name.clone().or_else(variable).unwrap_or_else(|| PREFIX.to_owned())
    }
}

fn monitor(name: String, instance: impl Into<String>) -> Monitor {
    Monitor { name, version: env!("CARGO_PKG_VERSION").to_owned(), instance: instance.into() }
}

/// Returns an id that no other run has.
fn instance() -> String {
    // The keys of the standard hasher are random.
    let random = std::hash::RandomState::new().hash_one(std::process::id());
    format!("{random:016x}")
}

fn rules(flags: &RuleFlags) -> Rules {
    Rules {
        lost_contact: flags.lost_contact,
        lost_contact_silent: flags.lost_contact_silent,
        basis: flags.basis.into(),
        ghost_after: flags.ghost_after,
        checks: flags.limits.checks(),
        limits: flags.limits.limits(),
        ..Rules::default()
    }
}

fn life(flags: &LifeFlags) -> AlertRules {
    AlertRules { resolve_after: flags.resolve_after, flap_window: flags.flap_window, remind: flags.remind }
}

/// Returns the settings for a single look at the cluster.
fn one_shot_settings(flags: &RuleFlags, monitor: Monitor) -> Settings {
    Settings { rules: rules(flags), life: AlertRules::default(), monitor, prefix: PREFIX.to_owned() }
}

/// Looks at the system, and returns a report with as much as this format shows.
fn check_report(flags: &CheckFlags, format: CheckFormat, place: &Place<'_>) -> Result<CheckReport, Failure> {
    let only_problems = matches!(format, CheckFormat::Nagios | CheckFormat::Text);
    let shortcut: Shortcut<_> = if only_problems && flags.selection.groups.is_empty() {
        CheckReport::of_healthy
    } else {
        |_, _| None
    };
    let mut observation = match observe(flags.from.as_deref(), &flags.rules, place, Depth::Verdict, shortcut)?
    {
        Continue(observation) => observation,
        Break(report) => return Ok(report),
    };
    selection::only_groups(&mut observation.step, &flags.selection.groups)?;
    let judge = if only_problems { CheckReport::of_problems } else { CheckReport::new };
    let report = judge(&observation.step, observation.epochs.into(), &observation.alerts);
    // The process ends soon, and then the system frees this memory at once.
    std::mem::forget(observation);
    Ok(report)
}

fn check(flags: &CheckFlags, place: &Place<'_>, out: &mut Out) -> Result<u8, Failure> {
    let usual =
        if out.is_terminal() && flags.outfile.is_none() { CheckFormat::Text } else { CheckFormat::Nagios };
    let format = flags.format.unwrap_or(usual);
    let (report, failure) = match check_report(flags, format, place) {
        Ok(report) => (report, None),
        Err(failure) => (CheckReport::failed(&failure.to_string()), Some(failure)),
    };
    let login = if flags.from.is_none() {
        place.config().map(|config| config.login()).unwrap_or_default()
    } else {
        String::new()
    };
    let report = report.with_login(&login);
    // Scraped metrics must have the same series every time.
    let whole = !flags.selection.problems || format == CheckFormat::Prometheus;
    let report = if whole { report } else { report.only_problems() };
    let style = out.style();
    let text = match format {
        CheckFormat::Nagios => nagios::page(&report),
        CheckFormat::Json => json::document(&report, out.is_terminal())?,
        CheckFormat::Prometheus => prometheus::page(&report),
        CheckFormat::Text if out.is_terminal() && flags.outfile.is_none() => {
            folded(&text::page(&report, style), out.columns())
        }
        CheckFormat::Text => text::page(&report, style),
    };
    match &flags.outfile {
        Some(path) => report::write_file(path, &text)?,
        None => out.write(&text)?,
    }
    match failure {
        // The verdict on this terminal already contains the failure, so only the hint is missing.
        Some(failure) if format == CheckFormat::Text && out.is_terminal() && flags.outfile.is_none() => {
            out.flush()?;
            report::hint(&failure);
            Ok(UNKNOWN)
        }
        // The verdict is written. The failure and its hint follow on stderr.
        Some(failure) => {
            out.flush()?;
            Err(failure)
        }
        None => Ok(report.code),
    }
}

fn view(flags: &ViewFlags, place: &Place<'_>, out: &mut Out) -> Result<(), Failure> {
    if flags.watch {
        let config = place.config()?;
        let mut settings = one_shot_settings(&flags.rules, monitor(config.name.clone(), instance()));
        settings.rules.interval = flags.interval;
        return live::watch(&config, settings, flags, out);
    }
    let depth = if flags.once { Depth::Once } else { Depth::Verdict };
    let Continue(Observation { mut step, .. }) =
        observe(flags.from.as_deref(), &flags.rules, place, depth, |_, _| None::<Infallible>)?;
    selection::only_groups(&mut step, &flags.selection.groups)?;
    let shown = if flags.selection.problems { Shown::Problems } else { Shown::All };
    if shown == Shown::Problems {
        selection::only_problems(&mut step);
    }
    match flags.format {
        ViewFormat::Table => out.write(&table::report(&step, shown, out.style())),
        ViewFormat::Json => {
            let monitor = &step.heartbeat.monitor;
            let snapshot = Snapshot::new(&step.view, &step.findings, monitor);
            let document = json::document(&snapshot, out.is_terminal())?;
            out.write(&document)
        }
    }
}

/// How long to look.
#[derive(Clone, Copy)]
enum Depth {
    /// One epoch.
    Once,
    /// Until every verdict is final.
    Verdict,
}

/// Looks at the content of a file, or at the servers.
fn observe<T>(
    path: Option<&Path>,
    flags: &RuleFlags,
    place: &Place<'_>,
    depth: Depth,
    shortcut: Shortcut<T>,
) -> Result<ControlFlow<T, Observation>, Failure> {
    match path {
        Some(path) => {
            let settings = one_shot_settings(flags, monitor(place.name(), "file"));
            offline::observe(path, settings, &mut report::warn).map(Continue)
        }
        None => {
            let config = place.config()?;
            let settings = one_shot_settings(flags, monitor(config.name.clone(), instance()));
            live::observe(&config, settings, matches!(depth, Depth::Verdict), place.quiet, shortcut)
        }
    }
}

struct Printer<'a> {
    out: &'a mut Out,
    format: LineFormat,
}

impl ReplaySink for Printer<'_> {
    fn event(&mut self, event: &Outgoing) -> Result<bool, Failure> {
        let line = match self.format {
            LineFormat::Json => lines::as_json(event)?,
            LineFormat::Text => lines::as_text(&event.event, self.out.style()),
        };
        self.out.write(&line)?;
        Ok(!self.out.is_closed())
    }

    fn bad_line(&mut self, message: &str) {
        report::warn(message);
    }

    fn pause(&mut self) -> Result<(), Failure> {
        self.out.flush()
    }
}

fn replay(flags: &ReplayFlags, place: &Place<'_>, out: &mut Out) -> Result<(), Failure> {
    let settings = Settings {
        rules: rules(&flags.rules),
        life: life(&flags.life),
        monitor: monitor(place.name(), "replay"),
        prefix: flags.life.prefix.clone(),
    };
    let mut printer = Printer { out, format: flags.format };
    let done = replay::replay(&flags.file, settings, flags.interval, &mut printer)?;
    out.flush()?;
    if !place.quiet && !out.is_closed() {
        let count =
            |count: u64, one: &str| if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") };
        report::note(&format!(
            "{}, {}, {}",
            count(done.epochs, "epoch"),
            count(done.bad_lines, "unreadable line"),
            count(done.events, "event")
        ));
    }
    Ok(())
}

/// Converts the flags of `metawatch run` into options.
fn run_options(flags: &RunFlags, place: &Place<'_>) -> Result<(ConnectConfig, RunOptions), Failure> {
    let config = place.config()?;
    let settings = Settings {
        rules: Rules { interval: flags.interval, ..rules(&flags.rules) },
        life: life(&flags.life),
        monitor: monitor(config.name.clone(), instance()),
        prefix: flags.life.prefix.clone(),
    };
    let state = match &flags.state {
        Some(file) => StateLocation::named(file),
        None => StateLocation::usual(place.env, &config, &settings.prefix),
    };
    let alerts = flags.delivery.connection().map(|given| config.for_alerts(&given, place.env)).transpose()?;
    let (mode, record) = (flags.delivery.mode(), flags.record.clone());
    let system = flags.system.clone();
    let (page, notify) = (flags.page(), NotifyOptions::of(place.env));
    Ok((config, RunOptions { settings, system, state, alerts, mode, record, page, notify }))
}
