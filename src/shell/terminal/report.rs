//! Writes data to stdout, and everything else to stderr.
//!
//! Reports are already text when they arrive here ([`crate::present::report`]). Only [`Out`] and the functions in this
//! module write.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing_subscriber::EnvFilter;

use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::present::text::style::{Style, wrapped};
use crate::shell::atomic_file::{file_at, replace};
use crate::shell::cli::{ColorWhen, LineFormat, OutputFlags};
use crate::shell::log_queue;
use crate::shell::nats::config::Env;
use crate::shell::service_manager::is_journal;

/// The width to assume if the terminal doesn't report its size.
const COLUMNS: u16 = 80;

/// Buffered stdout, for data. When its reader goes away, writing ends silently.
pub(crate) struct Out {
    stdout: io::BufWriter<io::Stdout>,
    pub(crate) is_terminal: bool,
    /// Whether stdout is a terminal that supports full-screen drawing, unlike `TERM=dumb`.
    pub(crate) can_draw: bool,
    pub(crate) style: Style,
    closed: bool,
}

impl Out {
    /// Returns the stdout of this process.
    pub(crate) fn stdout(color: ColorWhen, env: &Env) -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        let style = Style::new(colored(color, is_terminal, env));
        let can_draw = is_terminal && env.variable("TERM") != Some("dumb");
        Self { is_terminal, can_draw, style, stdout: io::BufWriter::new(stdout), closed: false }
    }

    /// Returns the width of the terminal, or `None` if stdout is not a terminal.
    pub(crate) fn columns(&self) -> Option<usize> {
        self.is_terminal.then(terminal_columns)
    }

    /// Whether the reader has closed stdout.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed || (!self.is_terminal && reader_is_gone())
    }

    /// Writes `text` without adding a newline.
    pub(crate) fn write(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.stdout.write_all(text.as_bytes());
        self.check_write(written)
    }

    /// Flushes the buffer.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        let flushed = self.stdout.flush();
        self.check_write(flushed)
    }

    fn check_write(&mut self, result: io::Result<()>) -> Result<(), Failure> {
        match result {
            Ok(()) => Ok(()),
            Err(_) if self.closed => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(())
            }
            Err(error) => Err(Failure::new(
                FailureKind::Io,
                format!("cannot write to stdout: {error}"),
                "check whether the disk is full, and where the output goes",
            )),
        }
    }
}

fn terminal_columns() -> usize {
    let (columns, _) = crossterm::terminal::size().unwrap_or((COLUMNS, 0));
    usize::from(if columns == 0 { COLUMNS } else { columns })
}

/// Whether the other end of the pipe is closed, so that further output would be lost.
#[cfg(unix)]
fn reader_is_gone() -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let stdout = io::stdout();
    let mut fds = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut fds, Some(&Timespec::default())).is_ok() && fds[0].revents().contains(PollFlags::ERR)
}

#[cfg(not(unix))]
fn reader_is_gone() -> bool {
    false
}

/// Whether to colour a stream.
fn colored(when: ColorWhen, terminal: bool, env: &Env) -> bool {
    match when {
        ColorWhen::Always => true,
        ColorWhen::Never => false,
        ColorWhen::Auto => {
            terminal && env.variable("NO_COLOR").is_none() && env.variable("TERM") != Some("dumb")
        }
    }
}

/// Writes one line to stderr. If even that fails, nothing can be done.
fn write_stderr(line: &str) {
    drop(log_queue::stderr().write_all(format!("{line}\n").as_bytes()));
}

/// Writes a label such as `error: ` and an already escaped message to stderr. Lines are wrapped only in a
/// terminal, so that logs stay searchable.
fn write_labelled(label: &str, message: &str) {
    if io::stderr().is_terminal() {
        write_stderr(&wrap_labelled(label, message, terminal_columns()));
    } else {
        write_stderr(&format!("{label}{message}"));
    }
}

/// Wraps an already escaped message, and aligns its lines after a label such as `hint: `. Text in backticks
/// and indented lines are never broken, so that commands can be copied.
fn wrap_labelled(label: &str, message: &str, columns: usize) -> String {
    // Stands in for a space that must not become a line break. The message can't contain a NUL, because its
    // control characters have been escaped.
    const GLUE: &str = "\0";
    let mut lines = Vec::new();
    for line in message.split('\n') {
        if line.starts_with(' ') {
            lines.push(line.to_owned());
            continue;
        }
        let mut parts: Vec<String> = line.split('`').map(str::to_owned).collect();
        for command in parts.iter_mut().skip(1).step_by(2) {
            *command = command.replace(' ', GLUE);
        }
        lines.extend(wrapped(&parts.join("`"), columns.saturating_sub(label.len())));
    }
    let line_break = format!("\n{}", " ".repeat(label.len()));
    format!("{label}{}", lines.join(&line_break).replace(GLUE, " "))
}

/// Whether `--log-format json` is set, in which case errors, warnings and notes are written as JSON log lines
/// too.
static AS_JSON: AtomicBool = AtomicBool::new(false);

fn is_json() -> bool {
    AS_JSON.load(Ordering::Relaxed)
}

/// Reports a failure and its hint.
pub(crate) fn failed(failure: &Failure) {
    // If the log filter suppresses errors, fall back to plain text, so that a failure is always reported.
    if is_json() && tracing::enabled!(tracing::Level::ERROR) {
        return tracing::error!(hint = failure.hint(), "{failure}");
    }
    write_labelled("error: ", &safe_lines(&failure.to_string()));
    hint(failure);
}

/// Reports only the hint, for a failure that was already reported.
pub(crate) fn hint(failure: &Failure) {
    write_labelled("hint: ", &safe_lines(failure.hint()));
}

/// Reports a problem that does not end the command.
pub(crate) fn warn(message: &str) {
    if is_json() {
        return tracing::warn!("{message}");
    }
    write_labelled("warning: ", &printable(message));
}

/// Writes an informational message to stderr.
pub(crate) fn note(message: &str) {
    if is_json() {
        return tracing::info!("{message}");
    }
    write_labelled("", &printable(message));
}

/// Escapes control characters other than newlines.
fn safe_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Prints a usage error or the requested help.
pub(crate) fn refused(error: &clap::Error, env: &Env) {
    if !error.use_stderr() {
        // Print the help text, ignoring errors such as a closed pipe.
        drop(error.print());
        return;
    }
    let color = colored(ColorWhen::Auto, io::stderr().is_terminal(), env);
    let text = if color { error.render().ansi().to_string() } else { error.render().to_string() };
    write_labelled("", text.replace("For more information, try ", "hint: try ").trim_end());
}

/// Sends the log to stderr, filtered by the flags and `METAWATCH_LOG`.
pub(crate) fn trace(output: &OutputFlags, env: &Env) {
    let default = match (output.verbose, output.quiet) {
        (true, _) => "metawatch=debug,async_nats=off",
        (_, true) => "metawatch=warn,async_nats=off",
        (false, false) => "metawatch=info,async_nats=off",
    };
    let given = env.variable("METAWATCH_LOG");
    let parsed = given.map(EnvFilter::try_new).transpose();
    let (filter, broken) = match parsed {
        Ok(filter) => (filter.unwrap_or_else(|| EnvFilter::new(default)), None),
        Err(error) => (EnvFilter::new(default), Some(error.to_string())),
    };
    let color = colored(output.color, io::stderr().is_terminal(), env);
    let json = output.log_format == LineFormat::Json;
    AS_JSON.store(json, Ordering::Relaxed);
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(log_writer);
    let subscriber = subscriber.with_ansi(color && !json).with_target(false);
    // The logger would report a failed write with `eprintln!`, which then panics. A watcher must keep running
    // when the disk that holds its log is full.
    let subscriber = subscriber.log_internal_errors(false);
    // `try_init` fails only if logging is already set up, which happens only in tests.
    drop(match json {
        true => subscriber.json().flatten_event(true).with_span_list(false).try_init(),
        false if is_journal(env) => subscriber.without_time().try_init(),
        false => subscriber.try_init(),
    });
    if let Some(broken) = broken {
        warn(&format!("ignoring METAWATCH_LOG, because it is not a valid filter: {broken}"));
    }
}

/// Set while the live view owns the terminal, because log lines would corrupt the screen.
static LOG_SUPPRESSED: AtomicBool = AtomicBool::new(false);

/// Suppresses log output while the live view owns the terminal. Has no effect if stderr is redirected.
pub(crate) fn hold_back(hold: bool) {
    LOG_SUPPRESSED.store(hold, Ordering::Relaxed);
}

fn log_writer() -> Box<dyn Write> {
    if LOG_SUPPRESSED.load(Ordering::Relaxed) && io::stderr().is_terminal() {
        Box::new(io::sink())
    } else {
        log_queue::stderr()
    }
}

/// Writes a file atomically: a reader sees either the old or the new text.
pub(crate) fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    let failed = |why: &str| {
        let hint = "choose a file in an existing directory that this user can write to";
        Failure::new(FailureKind::Io, format!("cannot write {}: {why}", path.display()), hint)
    };
    let path = file_at(path).map_err(failed)?;
    let written = replace(&path, text.as_bytes(), 0o644).and_then(|file| file.sync_all());
    written.map_err(|error| failed(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::wrap_labelled;

    #[test]
    fn wrapped_hint_lines_align_with_first_line() {
        assert_eq!(
            wrap_labelled("hint: ", "check the address, the port and the firewall", 24),
            "hint: check the address,\n      the port and the\n      firewall"
        );
    }

    #[test]
    fn shell_commands_in_hints_stay_on_one_line() {
        let hint = "first run `nsc edit user --expiry`, and then this:\n  nsc generate creds";
        for columns in 0..80 {
            let text = wrap_labelled("hint: ", hint, columns);
            assert!(
                text.contains("`nsc edit user --expiry`,") && text.ends_with("nsc generate creds"),
                "{text}"
            );
            assert!(text.split_whitespace().skip(1).eq(hint.split_whitespace()), "{text}");
            let mut prose = text.lines().filter(|line| !line.contains("nsc"));
            assert!(prose.all(|line| line.len() <= columns.max(11)), "{text}");
        }
    }
}
