//! The scenarios ("stories") of the benchmark, which schedule the crashes, restarts and silences for each
//! server.

use std::fmt;
use std::time::Duration;

use crate::support::Random;
use Crash::{
    After, AfterSilencedResolution, AlertmanagerRestarts, First, SilenceEndsFirst, SilencedResolution,
};

/// The time within which Alertmanager repeats a notification: the shipped `repeat_interval`, plus one
/// `group_interval`, plus the delay allowed for a page.
const REPEATED_WITHIN: Duration = Duration::from_secs(15 * 60 + 35 + 10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Crash {
    First,
    /// Another crash, at least this many seconds after the server's return.
    After(u64),
    /// A crash whose alert is silenced in Alertmanager. As the manual advises, the silence ends before the
    /// server returns.
    SilenceEndsFirst,
    SilencedResolution,
    /// A crash after a silence has suppressed the previous resolution. The server stays down until
    /// Alertmanager's `repeat_interval` has passed.
    AfterSilencedResolution,
    AlertmanagerRestarts,
}

impl fmt::Display for Crash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            First => write!(out, "the first"),
            After(seconds) => write!(out, "again after {seconds} s"),
            SilenceEndsFirst => write!(out, "a silence ends before the return"),
            SilencedResolution => write!(out, "a silence outlasts the return"),
            AfterSilencedResolution => write!(out, "again after such a silence"),
            AlertmanagerRestarts => write!(out, "an Alertmanager restarts"),
        }
    }
}

/// A scenario of crashes, which runs on its own NATS system.
pub(super) struct Story {
    pub(super) name: &'static str,
    /// The sequence of crashes for each affected server.
    pub(super) victims: &'static [&'static [Crash]],
}

/// Two sequences of four crashes. The 10-minute pause is in the middle, so that no three crashes are close
/// enough to count as a crash loop, which would page only once.
const REPEATED: [&[Crash]; 2] =
    [&[First, After(20), After(600), After(180)], &[First, After(180), After(600), After(20)]];

pub(super) const STORIES: [Story; 4] = [
    Story { name: "second crashes, soon at first", victims: &[REPEATED[0]; 4] },
    Story { name: "second crashes, soon at last", victims: &[REPEATED[1]; 4] },
    Story {
        name: "silences",
        victims: &[&[SilenceEndsFirst, After(180)], &[SilencedResolution, AfterSilencedResolution]],
    },
    Story { name: "restarts", victims: &[&[AlertmanagerRestarts; 3]] },
];

#[derive(Clone, Copy)]
pub(super) enum Action {
    Kill(Crash),
    Boot,
    Silence,
    EndSilence,
    RestartAlertmanager,
}

pub(super) struct Step {
    /// The time since the start of the story.
    pub(super) at: Duration,
    pub(super) victim: usize,
    pub(super) action: Action,
}

impl Story {
    /// Returns the scheduled actions for all the crashing servers, sorted by time.
    pub(super) fn steps(&self, random: &mut Random) -> Vec<Step> {
        use Action::{Boot, EndSilence, Kill, RestartAlertmanager, Silence};
        let seconds = Duration::from_secs;
        let mut between = |least: u64, most: u64| {
            seconds(least) + seconds(most - least) * random.below(1_000) as u32 / 1_000
        };
        let mut steps = Vec::new();
        for (victim, crashes) in self.victims.iter().enumerate() {
            let mut at = Duration::ZERO;
            for &crash in *crashes {
                let kill = Kill(crash);
                // Each action is paired with the pause before it.
                let actions = match crash {
                    First => vec![(between(0, 20), kill), (between(25, 45), Boot)],
                    // Vary the longer pauses by up to a minute, the interval at which Prometheus resends a
                    // resolved alert.
                    After(pause) => {
                        vec![(between(pause, pause + (pause / 3).min(60)), kill), (between(15, 45), Boot)]
                    }
                    SilenceEndsFirst => {
                        vec![
                            (seconds(0), kill),
                            (seconds(20), Silence),
                            (between(80, 115), EndSilence),
                            (seconds(1), Boot),
                        ]
                    }
                    SilencedResolution => {
                        vec![
                            (seconds(0), kill),
                            (seconds(20), Silence),
                            (seconds(20), Boot),
                            (seconds(180), EndSilence),
                        ]
                    }
                    AfterSilencedResolution => vec![(seconds(0), kill), (REPEATED_WITHIN - at, Boot)],
                    AlertmanagerRestarts => {
                        let pause = seconds(if at.is_zero() { 0 } else { 300 });
                        vec![(pause, kill), (between(15, 50), RestartAlertmanager), (between(40, 75), Boot)]
                    }
                };
                for (pause, action) in actions {
                    at += pause;
                    steps.push(Step { at, victim, action });
                }
            }
        }
        steps.sort_by_key(|step| step.at);
        steps
    }
}
