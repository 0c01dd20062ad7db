//! The commands that connect to servers. Each runs in a runtime of its own.

use std::ops::ControlFlow;

use tokio::sync::Notify;

use crate::doctor::Item;
use crate::doctor::text::JwtUser;
use crate::forward::answer::Meaning;
use crate::pipeline::Settings;
use crate::report::selection::ChosenGroups;
use crate::report::{json, lines};
use crate::screen::Line;
use crate::shell::cli::{ForwardFlags, LineFormat, ListenFlags, ViewFlags, ViewFormat};
use crate::shell::config::{ConnectConfig, Env};
use crate::shell::connect;
use crate::shell::daemon::{self, RunOptions};
use crate::shell::doctor;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::forward;
use crate::shell::listen::{self, ListenEnd, ListenEvent, ListenOptions};
use crate::shell::one_shot::{self, Observation, ObserveUntil, Shortcut};
use crate::shell::report::{self, Out};
use crate::shell::watch::{self, Observer};
use crate::status::SystemStatus;

/// Looks at the cluster for one epoch, or until every verdict is final.
pub(super) fn observe<T>(
    config: &ConnectConfig,
    settings: Settings,
    until_settled: bool,
    quiet: bool,
    shortcut: Shortcut<T>,
) -> Result<ControlFlow<T, Observation>, Failure> {
    let mut progress = |message: &str| {
        if !quiet {
            report::note(message);
        }
    };
    let how = if until_settled {
        ObserveUntil::UntilSettled { progress: &mut progress }
    } else {
        ObserveUntil::Once
    };
    block_on(one_shot::observe_unless(config, settings, how, shortcut))
}

/// Watches until SIGINT or SIGTERM.
pub(super) fn run(config: &ConnectConfig, options: RunOptions) -> Result<(), Failure> {
    block_on(daemon::run(config, options, stop_signal()))
}

/// Posts alerts to receivers until SIGINT or SIGTERM.
pub(super) fn forward(config: &ConnectConfig, flags: ForwardFlags, env: &Env) -> Result<(), Failure> {
    block_on(forward::forward(config, flags.into_options(), env, stop_signal()))
}

/// Posts a test alert to every receiver, and prints whether they accept it. Returns the exit code.
pub(super) fn test_receivers(flags: ForwardFlags, env: &Env, out: &mut Out) -> Result<u8, Failure> {
    let mut code = 0;
    for (name, answer) in block_on(forward::test_receivers(&flags.into_options(), env))? {
        if answer.meaning() == Meaning::Taken {
            out.write(&format!("{name} accepts alerts\n"))?;
            continue;
        }
        let (why, _) = answer.in_words();
        let message = format!("{name} does not accept alerts: {why}");
        let hint = "check its address, the login in its header, and its own log";
        report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
        code = 1;
    }
    Ok(code)
}

/// Checks everything that a watcher would use.
pub(super) fn examine(
    config: &ConnectConfig,
    options: &RunOptions,
    tell: &mut dyn FnMut(Item),
) -> Result<(), Failure> {
    block_on(doctor::examine(config, options, tell))
}

/// Returns the user that the JWT of a connection is for, if it has one.
pub(super) fn jwt_user(config: &ConnectConfig) -> Result<Option<JwtUser>, Failure> {
    block_on(async { Ok(connect::jwt_user(&config.auth).await) })
}

/// Shows a cluster that breaks, until the end or until SIGINT or SIGTERM.
#[cfg(unix)]
pub(super) fn demo(keep: bool, out: &mut Out) -> Result<(), Failure> {
    let done = block_on(async {
        tokio::select! {
            done = crate::shell::demo::show(keep, out) => done.map(|()| true),
            () = stop_signal() => Ok(false),
        }
    })?;
    if !done {
        report::note("stopped: all processes have ended, and all files are removed");
    }
    Ok(())
}

/// Shows the state of the system until the user leaves.
pub(super) fn watch(
    config: &ConnectConfig,
    settings: Settings,
    flags: &ViewFlags,
    out: &mut Out,
) -> Result<(), Failure> {
    let format = flags.format;
    let style = out.style();
    let drawn = out.is_drawn_on() && format == ViewFormat::Table;
    let selection = &flags.selection;
    block_on(async {
        let looking = Observer::start(config, settings, ChosenGroups::new(&selection.groups)).await?;
        if drawn {
            return watch::on_terminal(looking, selection.problems, style, leave_signal()).await;
        }
        let mut tell = |status: &SystemStatus, line: Option<Line>| {
            match (format, line) {
                (ViewFormat::Json, _) if selection.problems => {
                    out.write(&json::document(&status.only_problems(), false)?)?;
                }
                (ViewFormat::Json, _) => out.write(&json::document(status, false)?)?,
                (ViewFormat::Table, Some(line)) => out.write(&lines::of_screen(&line, style))?,
                (ViewFormat::Table, None) => {}
            }
            out.flush()?;
            Ok(!out.is_closed())
        };
        watch::in_lines(looking, leave_signal(), &mut tell).await
    })
}

/// Prints what watchers publish, until SIGINT or SIGTERM, until enough was received, or until nobody reads
/// any more. Returns the exit code.
pub(super) fn listen(
    config: &ConnectConfig,
    flags: &ListenFlags,
    quiet: bool,
    out: &mut Out,
) -> Result<u8, Failure> {
    let over = Notify::new();
    let shutdown = async {
        tokio::select! {
            () = stop_signal() => {}
            () = over.notified() => {}
        }
    };
    let mut broken = None;
    let mut tell = |reported: ListenEvent<'_>| {
        let of_itself = matches!(reported, ListenEvent::Begun { .. } | ListenEvent::First(_));
        if of_itself && quiet {
            return;
        }
        if let Err(failure) = print(reported, flags, out) {
            broken = Some(failure);
        }
        if broken.is_some() || out.is_closed() {
            over.notify_one();
        }
    };
    let count = if flags.once { Some(1) } else { flags.count };
    let options = ListenOptions { count, state: flags.state.map(Into::into), within: flags.within };
    let end = block_on(listen::listen(config, &flags.prefix, options, shutdown, &mut tell))?;
    if let Some(failure) = broken {
        return Err(failure);
    }
    let too_little = match end {
        ListenEnd::Counted => false,
        ListenEnd::TimedOut => true,
        // A script that waits for an alert must not mistake being stopped for an alert.
        ListenEnd::Stopped => count.is_some(),
    };
    Ok(too_little.into())
}

fn print(reported: ListenEvent<'_>, flags: &ListenFlags, out: &mut Out) -> Result<(), Failure> {
    let text = match (reported, flags.format) {
        (ListenEvent::Alert { subject, raw, event }, LineFormat::Json) => {
            lines::heard_as_json(subject, raw, &event)?
        }
        (ListenEvent::Alert { event, .. }, LineFormat::Text) => lines::as_text(&event, out.style()),
        (ListenEvent::Missed { at, subject, incident }, LineFormat::Json) => {
            lines::missed_as_json(at, subject, incident)?
        }
        (ListenEvent::Missed { at, incident, .. }, LineFormat::Text) => {
            lines::missed_as_text(at, incident, out.style())
        }
        (ListenEvent::Begun { subject, server }, _) => {
            report::note(&format!("listening on {subject} at {server}"));
            return Ok(());
        }
        (ListenEvent::First(_), _) if flags.heartbeats => return Ok(()),
        (ListenEvent::First(heartbeat), _) => {
            report::note(&lines::watched_by(heartbeat));
            return Ok(());
        }
        (ListenEvent::Heartbeat(_), _) if !flags.heartbeats => return Ok(()),
        (ListenEvent::Heartbeat(heartbeat), LineFormat::Json) => json::document(&heartbeat, false)?,
        (ListenEvent::Heartbeat(heartbeat), LineFormat::Text) => {
            lines::heartbeat_as_text(&heartbeat, out.style())
        }
        (ListenEvent::Unreadable { subject, detail }, _) => {
            report::warn(&format!("cannot read a message on {subject}: {detail}"));
            return Ok(());
        }
        (ListenEvent::Quiet { system, since, duration }, _) => {
            report::warn(&lines::quiet(system.as_deref(), since, duration));
            return Ok(());
        }
        (ListenEvent::BackAgain { system, formerly }, _) => {
            report::note(&lines::back_again(system, formerly));
            return Ok(());
        }
        (ListenEvent::TooManySystems, _) => {
            report::warn(
                "more than 64 systems publish on these subjects: for the others, only alerts are shown, not \
                 missing heartbeats; use --prefix to listen to fewer",
            );
            return Ok(());
        }
        (ListenEvent::OtherSender(other_sender), _) => {
            report::warn(&lines::other_sender(other_sender));
            return Ok(());
        }
    };
    out.write(&text)?;
    out.flush()
}

/// Runs a future on this thread.
fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(
            FailureKind::Io,
            format!("cannot start: {error}"),
            "check how many files this process may open (ulimit -n)",
        )
    })?;
    let result = runtime.block_on(future);
    // Anything that still hangs, on a disk or a name server, ends with the process.
    runtime.shutdown_background();
    result
}

/// Waits for SIGINT or SIGTERM.
async fn stop_signal() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::SignalKind;
        first_of(&[SignalKind::interrupt(), SignalKind::terminate()]).await;
    }
    #[cfg(not(unix))]
    interrupted().await;
}

/// Waits for a signal after which the terminal must be restored: also SIGHUP, when it was closed, and
/// SIGQUIT.
async fn leave_signal() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::SignalKind;
        let kinds =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
        first_of(&kinds).await;
    }
    #[cfg(not(unix))]
    interrupted().await;
}

/// Waits for the first of these signals.
#[cfg(unix)]
async fn first_of(kinds: &[tokio::signal::unix::SignalKind]) {
    let signals: Result<Vec<_>, _> = kinds.iter().map(|kind| tokio::signal::unix::signal(*kind)).collect();
    // Without handlers, the signals end the process anyway.
    let Ok(mut signals) = signals else { return std::future::pending().await };
    std::future::poll_fn(|context| {
        let came = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
        if came { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
}

#[cfg(not(unix))]
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
