//! The key bindings of `view --watch`.

use std::ops::ControlFlow;

/// A key press that the live view may handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    Char(char),
    Up,
    Down,
    PageUp,
    PageDown,
    /// To the top.
    Home,
    /// To the end.
    End,
    /// Closes the help, or quits.
    Escape,
    /// Ctrl-C.
    Interrupt,
}

/// The order of peers and groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sort {
    #[default]
    Worst,
    Name,
    /// The largest lag first.
    Lag,
}

impl Sort {
    /// Returns the name of the sort order, as shown in the footer.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Worst => "worst",
            Self::Name => "name",
            Self::Lag => "lag",
        }
    }

    fn next(self) -> Self {
        match self {
            Self::Worst => Self::Name,
            Self::Name => Self::Lag,
            Self::Lag => Self::Worst,
        }
    }
}

/// The display settings that the user can change with keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Controls {
    pub(crate) sort: Sort,
    /// Whether to hide what is known to be healthy.
    pub(crate) only_problems: bool,
    /// Whether to show every incident with its reasons and advice, even if there is little room.
    pub(crate) details: bool,
    pub(crate) paused: bool,
    pub(crate) help: bool,
    /// The first line of the body that is shown.
    pub(crate) scroll: usize,
}

impl Controls {
    /// Handles a key, and breaks if the program should exit. The body has `extent` lines, of which `room` fit on the screen.
    pub(crate) fn press(&mut self, key: Key, room: usize, extent: usize) -> ControlFlow<()> {
        let last = extent.saturating_sub(room);
        // Clamp the scroll position, because the content may have become shorter since the last key press.
        self.scroll = self.scroll.min(last);
        match key {
            Key::Interrupt | Key::Char('q' | 'Q') => return ControlFlow::Break(()),
            Key::Escape if !self.help => return ControlFlow::Break(()),
            Key::Escape | Key::Char('?' | 'h') => {
                self.help = !self.help;
                self.scroll = 0;
            }
            Key::Char('p' | ' ') => self.paused = !self.paused,
            Key::Char('s') => {
                self.sort = self.sort.next();
                self.scroll = 0;
            }
            Key::Char('o') => {
                self.only_problems = !self.only_problems;
                self.scroll = 0;
            }
            Key::Char('d') => self.details = !self.details,
            Key::Up | Key::Char('k') => self.scroll = self.scroll.saturating_sub(1),
            Key::Down | Key::Char('j') => self.scroll = (self.scroll + 1).min(last),
            Key::PageUp | Key::Char('b') => self.scroll = self.scroll.saturating_sub(room),
            Key::PageDown | Key::Char('f') => self.scroll = (self.scroll + room).min(last),
            Key::Home | Key::Char('g') => self.scroll = 0,
            Key::End | Key::Char('G') => self.scroll = last,
            Key::Char(_) => {}
        }
        ControlFlow::Continue(())
    }
}
