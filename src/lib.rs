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
//! The other modules implement the watcher. For a map of them, see `docs/internals/architecture.md` in the
//! repository.

#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports, reason = "only the commands use all"))]

// Each layer imports only from the layers that are declared before it. The hidden modules stay public for
// backward compatibility, but subscribers and offline analysis don't need them.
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

mod input;
pub use input::recording;

mod present;
#[doc(hidden)]
pub use present::{report, screen, status};

mod watcher;
#[doc(hidden)]
pub use watcher::{daemon, election};

#[doc(hidden)]
pub mod forward;

#[doc(hidden)]
pub mod doctor;

/// All I/O, including async code and clocks.
#[cfg(feature = "shell")]
#[doc(hidden)]
pub mod shell;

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
