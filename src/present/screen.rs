//! The display of `metawatch view --watch`, and its keys.
//!
//! [`Viewer`] holds the known status and the user's settings. [`Viewer::draw`] turns them into lines that fit
//! a terminal of any size. It is pure: `shell::watch` owns the terminal and the clock. **Invariant:** no line
//! is wider and no frame higher than the terminal, and no text moves the cursor or changes colours.

mod incidents;
mod keys;
mod layout;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use crate::base::name::ShortNames;
use crate::base::rejection::Rejection;
use crate::base::stamp::{between, parse_wall_ns};
use crate::base::text::printable;
use crate::present::assessment::Status;
use crate::present::status::SystemStatus;
use crate::present::text::style::{Tone, ago};

use super::text::line::{Line, hard_wrapped};
#[cfg(test)]
pub(crate) use keys::Sort;
pub(crate) use keys::{Controls, Key};

/// The smallest useful width of a terminal.
const COLUMNS_MIN: usize = 20;
/// The minimum height: a two-line header, one line of body, and the footer.
const ROWS_MIN: usize = 4;
/// The terminal's height is divided by this number to limit how many lines the summary may use.
const ROWS_PER_TITLE_LINE: usize = 5;
/// The minimum age at which the status is marked STALE. The status must also be four poll intervals old.
const STALE_MIN: Duration = Duration::from_secs(10);

/// The size of a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) rows: usize,
}

/// The state of the live view: the latest status and the user's display settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Viewer {
    /// The status after the last epoch.
    latest: Option<Arc<SystemStatus>>,
    /// The status that was shown when the screen was paused.
    frozen: Option<Arc<SystemStatus>>,
    /// The error that currently prevents polling, if any.
    pub(crate) trouble: Option<String>,
    rejection: Option<Rejection>,
    pub(crate) controls: Controls,
}

impl Viewer {
    pub(crate) fn new(only_problems: bool) -> Self {
        Self { controls: Controls { only_problems, ..Controls::default() }, ..Self::default() }
    }

    /// Stores the status after an epoch.
    pub(crate) fn take(&mut self, status: Arc<SystemStatus>) {
        self.latest = Some(status);
    }

    /// Stores whether the servers reject our credentials. Ignored while the screen is paused, so that the
    /// display doesn't change.
    pub(crate) fn set_rejection(&mut self, rejection: Option<Rejection>) {
        if !self.controls.paused {
            self.rejection = rejection;
        }
    }

    /// Handles a key press, and breaks if the program should exit.
    pub(crate) fn press(&mut self, key: Key, size: Size) -> ControlFlow<()> {
        let before = self.controls.paused;
        let room = body_rows(size, self.head(size, 0).len());
        let extent = self.body(size, 0).len();
        let reaction = self.controls.press(key, room, extent);
        if self.controls.paused != before {
            self.frozen = self.latest.clone().filter(|_| self.controls.paused);
        }
        reaction
    }

    fn shown(&self) -> Option<&SystemStatus> {
        self.frozen.as_deref().or(self.latest.as_deref())
    }

    /// Returns the lines of the screen, at most as many as fit. `now_ns` is the wall clock.
    pub(crate) fn draw(&self, size: Size, now_ns: i64) -> Vec<Line> {
        if size.columns < COLUMNS_MIN || size.rows < ROWS_MIN {
            return self.tiny(size);
        }
        let mut lines = self.head(size, now_ns);
        let body = self.body(size, now_ns);
        let room = body_rows(size, lines.len());
        let from = self.controls.scroll.min(body.len().saturating_sub(room));
        let (shown, total) = (body.len().min(from + room), body.len());
        lines.extend(body.into_iter().skip(from).take(room));
        lines.resize(size.rows - 1, Line::default());
        lines.push(layout::footer(&self.controls, (from, shown, total), size.columns));
        lines
    }

    /// Renders only the overall status, for a terminal that is too small for anything else.
    fn tiny(&self, size: Size) -> Vec<Line> {
        if size.rows == 0 {
            return Vec::new();
        }
        let line = match self.shown() {
            Some(status) => Line::toned(status.status, status.status.as_str()),
            None => Line::plain("…"),
        };
        vec![line.cut(size.columns)]
    }

    fn head(&self, size: Size, now_ns: i64) -> Vec<Line> {
        let Some(status) = self.shown() else {
            let reason = self.rejection.map(|it| it.headline("metawatch")).or_else(|| self.trouble.clone());
            let text = reason.as_deref().unwrap_or("waiting for the first poll");
            return vec![Line::toned(Tone::Unknown, text).cut(size.columns), Line::default()];
        };
        let age = age(&status.timestamp, now_ns);
        let stale = age > Duration::from_millis(status.interval_ms).saturating_mul(4).max(STALE_MIN);
        let (word, tone) = if stale && !self.controls.paused {
            ("STALE", Tone::Unknown)
        } else {
            (status.status.as_str(), Tone::from(status.status))
        };
        let mut lines =
            title(Line::toned(tone, word), &short_names(status, size).apply(&status.summary), size);
        let mut second = Line::default();
        if self.controls.paused {
            second.push(Some(Tone::Warning), "PAUSED  ");
        } else if let Some(trouble) = &self.trouble {
            second.push(Some(Tone::Unknown), &format!("{trouble}  "));
        }
        second.push(Some(Tone::Faint), &layout::subtitle(status, age));
        lines.push(second.cut(size.columns));
        lines
    }

    fn body(&self, size: Size, now_ns: i64) -> Vec<Line> {
        if self.controls.help {
            return layout::help(size.columns);
        }
        if let Some(rejection) = self.rejection {
            return layout::rejected(rejection, self.shown(), &self.controls, size, now_ns);
        }
        let Some(status) = self.shown() else { return Vec::new() };
        layout::body(status, &self.controls, size, now_ns)
    }
}

fn short_names(status: &SystemStatus, size: Size) -> ShortNames {
    let groups = status
        .groups
        .iter()
        .map(|group| group.peers.iter().filter_map(|peer| peer.name.as_deref()).collect::<Vec<_>>());
    super::text::names::for_width(groups.collect(), size.columns)
}

/// Returns the status and the summary, on as many lines as the terminal can spare.
fn title(mut line: Line, summary: &str, size: Size) -> Vec<Line> {
    line.push(None, "  ");
    let (indent, summary) = (line.width(), printable(summary));
    let (room, most) = (size.columns.saturating_sub(indent), (size.rows / ROWS_PER_TITLE_LINE).max(1));
    let mut pieces = hard_wrapped(&summary, room);
    if pieces.len() > most {
        let rest = pieces.split_off(most - 1).join(" ");
        pieces.push(rest);
    }
    let lines = pieces.iter().map(|piece| {
        let mut line = std::mem::replace(&mut line, Line::plain(&" ".repeat(indent)));
        line.push(Some(Tone::Strong), piece);
        line.cut(size.columns)
    });
    lines.collect()
}

/// Returns the number of rows left for the body, given a header of `head` lines and the footer.
fn body_rows(size: Size, head: usize) -> usize {
    size.rows.saturating_sub(head + 1).max(1)
}

fn age(timestamp: &str, now_ns: i64) -> Duration {
    between(parse_wall_ns(timestamp).unwrap_or(now_ns), now_ns)
}

/// Formats the time since `timestamp`, such as `for 12s` or `just now`.
fn since(timestamp: &str, now_ns: i64) -> String {
    let age = age(timestamp, now_ns);
    if age < Duration::from_secs(1) { "just now".to_owned() } else { format!("for {}", ago(age)) }
}

/// Returns one line for an epoch, for output without a terminal: `2026-11-22T20:43:42.300Z CRITICAL  …`.
pub(crate) fn plain_line(status: &SystemStatus) -> Line {
    let mut line = Line::toned(Tone::Faint, &status.timestamp);
    line.push(None, " ");
    line.push(Some(Tone::from(status.status)), &format!("{:<8}", status.status.as_str()));
    line.push(None, " ");
    line.push(None, &status.summary);
    // Skip the first incident, because the summary already describes it.
    let open = status
        .incidents
        .iter()
        .skip(1)
        .filter(|incident| !incident.is_part_of_lost_quorum(&status.incidents));
    let open = open.map(|incident| incident.summary.as_str());
    let open: Vec<&str> = open.take(3).collect();
    if !open.is_empty() && status.status != Status::Ok {
        line.push(None, &format!(" ({})", open.join("; ")));
    }
    line
}
