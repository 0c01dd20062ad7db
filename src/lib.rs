//! metawatch watches the JetStream servers of a NATS system, and publishes an alert within seconds when one goes
//! offline. This library gives those messages types, for a service that subscribes to them. Start with [`subscriber`].
//!
//! URL is that of metawatch's repository. The other crates are for the examples below.
//!
//! ```toml
//! [dependencies]
//! metawatch = { git = "URL", default-features = false }
//! async-nats = "0.51"
//! futures-util = "0.3"
//! serde_json = "1"
//! tokio = { version = "1", features = ["macros", "rt", "time"] }
//! ```
//!
//! | subject | type | when it comes |
//! |---|---|---|
//! | `metawatch.alert.>` | [`subscriber::Event`] | An alert begins, changes or ends. |
//! | `metawatch.critical.>` | [`subscriber::Event`] | The same, for critical alerts only. |
//! | `metawatch.heartbeat` | [`subscriber::Heartbeat`] | Every 2 seconds, with the open alerts. |
//!
//! They are published in the system account. Log in there, as the user `pager` of `docs/consumers.md`, or in an
//! account that imports them.
//!
//! # Page for every outage
//!
//! Each heartbeat lists the open alerts. So this program also reports an outage that began before it started, or while
//! it was leaving a failed server. If it hears no heartbeats, it pages for that. It is `examples/subscriber.rs`.
//!
//! ```no_run
#![doc = include_str!("../examples/subscriber.rs")]
//! ```
//!
//! # Print what is down
//!
//! Events add the cause, the advice and the affected streams. A client misses those that are published while it moves
//! to another server, so do not page from events alone. Call this function with the client from `connect` above.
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
//! The other modules are the stages of the watcher. `docs/internals/architecture.md` in the repository is their map.

#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports, reason = "only the commands use all"))]

// The layers. Each imports only from those above it. Subscribers and offline use need none of the hidden
// modules, which stay public for the programs that use them.
mod base;
#[doc(hidden)]
pub use base::rare;
pub use base::{name, rules, stamp};

mod observe;
#[doc(hidden)]
pub use observe::wire;
pub use observe::{epoch, view};

mod decide;
#[doc(hidden)]
pub use decide::cadence;
pub use decide::{advice, alert, check, diagnosis};

mod publish;
#[doc(hidden)]
pub use publish::outbox;
pub use publish::{event, replicated_state, subscriber, system};

pub mod pipeline;

mod present;
#[doc(hidden)]
pub use present::{report, screen, status};

mod watcher;
#[doc(hidden)]
pub use watcher::{daemon, election};

mod tools;
pub use tools::recording;
#[doc(hidden)]
pub use tools::{doctor, forward};

/// Everything that awaits, reads a clock, prints or talks to a server.
#[cfg(feature = "shell")]
#[doc(hidden)]
pub mod shell;

mod compat;
#[doc(hidden)]
#[expect(deprecated, reason = "this keeps the earlier path")]
pub use compat::ledger;

// The simulations and fuzz targets drive private types. They share some files with tests that use the library by
// its name.
#[cfg(any(test, fuzzing))]
extern crate self as metawatch;
#[path = "../tests/fuzz/parsers/mod.rs"]
#[cfg(all(feature = "cli", any(test, fuzzing)))]
pub mod fuzz;
#[path = "../tests/simulation/mod.rs"]
#[cfg(test)]
mod simulation;
#[path = "../tests/support/mod.rs"]
#[allow(dead_code, reason = "the other tests use the rest")]
#[cfg(any(test, fuzzing))]
mod support;
