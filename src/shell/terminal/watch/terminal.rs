//! The terminal: draws on it, reads keys, and restores it at the end.
//!
//! One thread reads keys, another one draws. A terminal that accepts no output blocks only the drawing
//! thread; frames that it does not accept are left out.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use crossterm::event::{Event, KeyCode, KeyEventKind, KeyModifiers, read};
use crossterm::terminal::{
    BeginSynchronizedUpdate, Clear, ClearType, DisableLineWrap, EnableLineWrap, EndSynchronizedUpdate,
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use crossterm::{cursor, queue};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::base::failure::{Failure, FailureKind};
use crate::present::screen::{Key, Size};
use crate::present::text::line::Line;
use crate::present::text::style::Style;
use crate::shell::terminal::report::hold_back;

/// How many key presses and resize events can be queued before the input thread blocks.
const INPUTS_MAX: usize = 64;
/// On exit, how long to wait for the drawing thread to finish and restore the terminal.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// An input from the terminal.
#[derive(Clone, Copy, Debug)]
pub(super) enum TerminalInput {
    /// A recognized key press.
    Key(Key),
    /// The terminal was resized.
    Resized,
    /// The terminal can no longer be drawn on.
    Gone,
}

/// The lines to draw, and the terminal size that they were laid out for.
struct Frame {
    lines: Vec<Line>,
    size: Size,
}

/// A terminal in full-screen mode. Its original state is restored on exit, even after a panic.
pub(super) struct Terminal {
    inputs: mpsc::Receiver<Event>,
    frames: SyncSender<Frame>,
    /// Ready when the drawing thread has ended.
    ended: oneshot::Receiver<()>,
}

impl Terminal {
    /// Switches to raw mode and the alternate screen, and starts the input and drawing threads.
    pub(super) fn enter(style: Style) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            let hint = "view --watch needs a terminal; pipe it (| cat) for plain lines";
            Failure::new(FailureKind::Io, format!("cannot draw on the terminal: {error}"), hint)
        };
        let mut screen = Screen::enter(style).map_err(failed)?;
        let (typed, inputs) = mpsc::channel(INPUTS_MAX);
        let (frames, drawn) = sync_channel(1);
        let (over, ended) = oneshot::channel();
        let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
        thread("keys").spawn(move || read_inputs(&typed)).map_err(failed)?;
        let drawing = move || {
            // Draw until the channel is closed or a write fails, and then restore the terminal.
            drawn.iter().try_for_each(|frame| screen.draw(frame)).ok();
            drop(screen);
            // Ignore the error, because the `Terminal` may already have been dropped.
            over.send(()).ok();
        };
        thread("screen").spawn(drawing).map_err(failed)?;
        Ok(Self { inputs, frames, ended })
    }

    /// Queues a frame for drawing. The frame is dropped if the previous one is still queued.
    pub(super) fn draw(&self, lines: Vec<Line>, size: Size) {
        // Dropping a frame is fine, because the next one replaces it. `ended` reports a closed terminal.
        self.frames.try_send(Frame { lines, size }).ok();
    }

    /// Returns the next input.
    pub(super) async fn input(&mut self) -> TerminalInput {
        loop {
            let event = tokio::select! {
                // The sender is dropped when the drawing thread ends.
                _ = &mut self.ended => return TerminalInput::Gone,
                Some(event) = self.inputs.recv() => event,
            };
            if let Event::Resize(..) = event {
                return TerminalInput::Resized;
            }
            if let Some(key) = key(&event) {
                return TerminalInput::Key(key);
            }
        }
    }

    /// Restores the terminal.
    pub(super) async fn leave(self) {
        drop(self.frames);
        if !self.ended.is_terminated() {
            // If the terminal is blocked, stop waiting and leave it unrestored.
            drop(timeout(LEAVE_MAX, self.ended).await);
        }
    }
}

/// Reads inputs until the terminal is gone, or nobody receives them.
fn read_inputs(typed: &mpsc::Sender<Event>) {
    while let Ok(event) = read() {
        if typed.blocking_send(event).is_err() {
            return;
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other keys mean nothing here")]
fn key(event: &Event) -> Option<Key> {
    let Event::Key(key) = event else { return None };
    if key.kind == KeyEventKind::Release {
        return None;
    }
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return match key.code {
            KeyCode::Char('c' | 'd') => Some(Key::Interrupt),
            KeyCode::Char('f') => Some(Key::PageDown),
            KeyCode::Char('b') => Some(Key::PageUp),
            _ => None,
        };
    }
    Some(match key.code {
        KeyCode::Char(character) => Key::Char(character),
        KeyCode::Up => Key::Up,
        KeyCode::Down | KeyCode::Enter => Key::Down,
        KeyCode::PageUp => Key::PageUp,
        KeyCode::PageDown => Key::PageDown,
        KeyCode::Home => Key::Home,
        KeyCode::End => Key::End,
        KeyCode::Esc => Key::Escape,
        _ => return None,
    })
}

/// Returns the size of the terminal. It is queried each time, because a resize event may arrive too early or be
/// lost.
pub(super) fn size() -> Size {
    let (columns, rows) = crossterm::terminal::size().unwrap_or((80, 24));
    Size { columns: columns.into(), rows: rows.into() }
}

/// The screen of the terminal, and its current content. Dropping it restores the terminal.
struct Screen {
    out: Box<dyn Write + Send>,
    style: Style,
    size: Option<Size>,
    lines: Vec<Line>,
}

impl Screen {
    fn enter(style: Style) -> io::Result<Self> {
        restore_on_panic();
        enable_raw_mode()?;
        NEEDS_RESTORE.store(true, Ordering::Relaxed);
        hold_back(true);
        // From here on, dropping `screen` restores the terminal.
        let mut screen = Self { out: stdout_unlocked()?, style, size: None, lines: Vec::new() };
        queue!(screen.out, EnterAlternateScreen, cursor::Hide, DisableLineWrap)?;
        screen.out.flush()?;
        Ok(screen)
    }

    /// Writes the lines that have changed, in one update.
    fn draw(&mut self, frame: Frame) -> io::Result<()> {
        let mut bytes = Vec::new();
        queue!(bytes, BeginSynchronizedUpdate)?;
        if self.size != Some(frame.size) {
            queue!(bytes, Clear(ClearType::All))?;
            self.lines.clear();
            self.size = Some(frame.size);
        }
        for (row, line) in frame.lines.iter().enumerate() {
            let Ok(at) = u16::try_from(row) else { break };
            if self.lines.get(row) == Some(line) {
                continue;
            }
            queue!(bytes, cursor::MoveTo(0, at))?;
            for span in &line.spans {
                let text = span.tone.map(|tone| self.style.paint(tone, &span.text));
                bytes.extend_from_slice(text.as_deref().unwrap_or(&span.text).as_bytes());
            }
            // After a full-width line the cursor stays in the last column, so clearing would erase the last
            // character.
            if line.width() < frame.size.columns {
                queue!(bytes, Clear(ClearType::UntilNewLine))?;
            }
        }
        if frame.lines.len() < self.lines.len() {
            queue!(bytes, Clear(ClearType::FromCursorDown))?;
        }
        queue!(bytes, EndSynchronizedUpdate)?;
        self.lines = frame.lines;
        self.out.write_all(&bytes)?;
        self.out.flush()
    }
}

/// Returns a handle to stdout that bypasses its lock, so that a blocked terminal can't keep the program from
/// exiting.
fn stdout_unlocked() -> io::Result<Box<dyn Write + Send>> {
    cfg_select! {
        unix => {
            use std::os::fd::AsFd;
            Ok(Box::new(std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?)))
        }
        _ => Ok(Box::new(io::stdout())),
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

/// Whether the terminal is in raw mode and hasn't been restored yet.
static NEEDS_RESTORE: AtomicBool = AtomicBool::new(false);

/// Restores the terminal, once. If it is gone, errors do not matter.
fn restore() {
    if !NEEDS_RESTORE.swap(false, Ordering::Relaxed) {
        return;
    }
    let mut bytes = Vec::new();
    if queue!(bytes, EndSynchronizedUpdate, EnableLineWrap, cursor::Show, LeaveAlternateScreen).is_ok() {
        drop(stdout_unlocked().and_then(|mut out| out.write_all(&bytes).and_then(|()| out.flush())));
    }
    drop(disable_raw_mode());
    hold_back(false);
}

/// Restores the terminal before a panic prints its message, so that the message can be read.
fn restore_on_panic() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        restore();
        before(panic);
    }));
}
