//! metawatch monitors the JetStream servers of a NATS system, and publishes an alert within seconds when one goes
//! offline. This library provides types for those messages, for services that subscribe to them. Start with
//! [`subscriber`].
//!
//! Add these dependencies, replacing `URL` with the address of the metawatch repository. Only the examples below
//! need the other crates.
//!
//! ```toml
//! [dependencies]
//! metawatch = { git = "URL", default-features = false }
//! async-nats = "0.53"
//! futures-util = "0.3"
//! serde_json = "1"
//! tokio = { version = "1", features = ["macros", "rt", "time"] }
//! ```
//!
//! | subject | type | published |
//! |---|---|---|
//! | `metawatch.alert.>` | [`subscriber::Event`] | When an alert is raised, changes or resolves. |
//! | `metawatch.critical.>` | [`subscriber::Event`] | The same, for critical alerts only. |
//! | `metawatch.heartbeat` | [`subscriber::Heartbeat`] | Every 2 seconds, with the open alerts. |
//!
//! These messages are published in the system account. Connect as a user of that account, such as the `pager` user
//! in `docs/consumers.md`, or of an account that imports the subjects.
//!
//! # Page for every outage
//!
//! Every heartbeat lists the open alerts, so this program also reports an outage that began before it started or
//! while it was reconnecting. It also pages if the heartbeats stop. The source is `examples/subscriber.rs`.
//!
//! ```no_run
#![doc = include_str!("../examples/subscriber.rs")]
//! ```
//!
//! # List unavailable streams and consumers
//!
//! Events also carry the cause, the advice and the affected streams. A client misses any events that are published
//! while it reconnects, so don't rely on events alone for paging. Call this function with the client that `connect`
//! returns in the example above.
//!
//! ```no_run
//! use futures_util::StreamExt;
//! use metawatch::subscriber::{Event, State};
//!
//! async fn print_events(client: async_nats::Client) -> Result<(), async_nats::SubscribeError> {
//!     let mut alerts = client.subscribe("metawatch.alert.>").await?;
//!     while let Some(message) = alerts.next().await {
//!         let Ok(event) = serde_json::from_slice::<Event>(&message.payload) else { continue };
//!         println!("{} {} {}", event.severity, event.state, event.summary);
//!         if event.state == State::Firing {
//!             event.unavailable().for_each(|asset| println!("  down: {asset}"));
//!         }
//!     }
//!     Ok(())
//! }
//! ```
//!
//! The other modules have what the examples use to run the checks on a recording, and to run the commands.

#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports, reason = "only the commands use all"))]

// The layers, each of which imports only from those before it. `docs/internals/architecture.md` maps them.
mod base;

mod message;

mod observe;

mod decide;

mod publish;

pub mod pipeline;

mod present;

mod input;

mod inspect;

mod watcher;

mod forward;

mod doctor;

#[cfg(feature = "cli")]
pub mod shell;

pub mod subscriber;

/// When alerts resolve, reopen and repeat.
pub mod alert {
    pub use crate::decide::alert::AlertRules;
}

/// The sender and the subjects of events.
pub mod event {
    pub use crate::message::{Monitor, PREFIX};
    pub use crate::publish::event::Outgoing;

    /// Keeps a subscriber's list of open incidents correct, from events and heartbeats.
    pub mod incidents {
        pub use crate::message::incidents::{
            Incidents, Learned, Missed, Novelty, OtherSender, Quiet, SavedIncidents,
        };
    }
}

/// Reads the recordings of `metawatch run --record`.
pub mod recording {
    pub use crate::input::recording::{BadLine, Item, Items, RecordedEpoch, RecordingClock, items};
}

/// The thresholds of the checks.
pub mod rules {
    pub use crate::base::rules::{Basis, Limits, Rules};
}

/// Points in time.
pub mod stamp {
    pub use crate::base::stamp::Stamp;
}

// These tests and the fuzz targets are compiled into the crate because they use private types. They share
// `support` with the other tests, which refer to the crate as `metawatch`.
#[cfg(any(test, fuzzing))]
extern crate self as metawatch;
#[path = "../tests/core/mod.rs"]
#[cfg(test)]
mod core;
#[path = "../tests/fuzz/parsers/mod.rs"]
#[cfg(all(feature = "cli", any(test, fuzzing)))]
pub mod fuzz;
#[path = "../tests/outputs/mod.rs"]
#[cfg(all(feature = "cli", test))]
mod outputs;
#[path = "../tests/simulation/mod.rs"]
#[cfg(test)]
mod simulation;
#[path = "../tests/support/mod.rs"]
#[allow(dead_code, reason = "the other tests use the rest")]
#[cfg(any(test, fuzzing))]
mod support;
