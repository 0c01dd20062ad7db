//! The flags of `metawatch listen`, and the formats of its lines.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::values;
use crate::message::State;

/// The formats of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LineFormat {
    /// One human-readable line each.
    Text,
    /// One JSON object per line.
    Json,
}

/// Where an alert stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StateWord {
    /// There is evidence of a fault, but it is not confirmed yet.
    Suspected,
    /// The fault is confirmed.
    Firing,
    /// The fault is over.
    Resolved,
}

impl From<StateWord> for State {
    fn from(word: StateWord) -> Self {
        match word {
            StateWord::Suspected => Self::Suspected,
            StateWord::Firing => Self::Firing,
            StateWord::Resolved => Self::Resolved,
        }
    }
}

/// The flags of `metawatch listen`.
#[derive(Clone, Debug, Args)]
pub struct ListenFlags {
    /// How to print events
    #[arg(long, env = "METAWATCH_LISTEN_FORMAT", hide_env_values = true, value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = LineFormat::Text)]
    pub format: LineFormat,
    /// Print heartbeats as well
    #[arg(long, env = "METAWATCH_HEARTBEATS", hide_env_values = true)]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub heartbeats: bool,
    /// Stop after this many alerts
    #[arg(long, env = "METAWATCH_COUNT", hide_env_values = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Stop after one alert: the same as --count 1
    #[arg(long, env = "METAWATCH_ONCE", hide_env_values = true, conflicts_with = "count")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub once: bool,
    /// Print and count only alerts with this state
    #[arg(long, env = "METAWATCH_LISTEN_STATE", hide_env_values = true, value_name = "STATE", value_enum)]
    pub state: Option<StateWord>,
    /// Stop after this time; the exit code is 1 if no alert arrived, or fewer than --count
    #[arg(long = "for", env = "METAWATCH_LISTEN_FOR", hide_env_values = true, value_name = "DURATION")]
    #[arg(value_parser = values::positive)]
    pub within: Option<Duration>,
    /// Subject prefix for alerts and heartbeats
    #[arg(long, env = "METAWATCH_PREFIX", hide_env_values = true)]
    #[arg(value_name = "SUBJECT", default_value = crate::message::PREFIX, value_parser = values::prefix)]
    pub prefix: String,
}
