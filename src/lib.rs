//! metawatch monitors the JetStream meta group of a NATS system and publishes an alert, over NATS itself,
//! within seconds after a peer goes offline.
//!
//! # The data path
//!
//! ```text
//! shell::collect → wire → epoch → view → check → alert → event → shell::publish
//! ```
//!
//! | stage | its output |
//! |---|---|
//! | [`wire`] | [`wire::Reply`]: the decoded reply of one server |
//! | [`epoch`] | [`epoch::EpochData`]: everything that arrived in one poll |
//! | [`view`] | [`view::ClusterView`]: the merged view of all meta groups |
//! | [`check`] | [`check::Finding`]: what a check concludes about a peer or a group |
//! | [`alert`] | [`alert::Transition`]: an alert that begins, changes or ends |
//! | [`event`] | [`event::AlertEvent`]: the message that subscribers receive |
//!
//! A pure core makes all decisions. A thin asynchronous [`shell`] sends the requests and delivers the events.
//! Each stage is one module with one main type, and takes the output of the stage before it.
//! `Pipeline::run_epoch` runs the whole path in one function: start reading there.
//!
//! The public types cannot grow, so the program works with private ones that contain them. A `CheckResult` is a
//! finding with its rule, its `ProbableCause` and the state of a planned stop. An `EpochResult` is a
//! [`pipeline::Step`] with the check results, the assets and the remarks. Text is made last, from these values.
//!
//! One path leads back. When the cause of an alert leaves a question open, [`pipeline::Pipeline::follow_ups`]
//! asks the servers after the alert has been published, and [`pipeline::Pipeline::answer`] turns the replies
//! into an event ([`diagnosis`]). No alert waits for this. Two facts about a whole group, which no other
//! reply contains, also enter the next epoch: whether its members see the leader that they name, and which
//! peers they expect ([`view::History::apply_raft_replies`]). So does what a server says about its own meta Raft
//! node, such as a failed write; `decide::health_questions` chooses whom to ask about that.
//!
//! A second path runs beside it, and the first never waits for it. `observe::asset_snapshot` holds what the
//! servers say about their streams and consumers, and `observe::replication` makes the one judgement of each
//! replica and each asset. `decide::stop_gate` reads it to tell whether a server may stop. `observe::inventory`
//! remembers it for `decide::impact`, `decide::catch_up` and the checks about streams. The servers' own health
//! checks are cheap enough to be asked often, and a new complaint in one starts an inventory
//! (`decide::impact::health_checks`).
//!
//! # From decision to delivery
//!
//! [`daemon::Daemon`] is one watcher: a state machine whose `process` takes an `Input`, returns `Output`s, and
//! never waits. Nothing else changes it. `shell::daemon` carries out each output in a task of its own and
//! reports the result with another input; `tests/simulation/sidecars` does the same in virtual time. Every alert
//! event is put into the [`outbox::Outbox`] as soon as it is decided, and stays there until it is delivered.
//!
//! Any number of watchers can run for one system. [`election::Election`] decides which one is active and
//! which are standbys. What must survive the loss of a watcher is a [`replicated_state::ReplicatedState`]:
//! the current alerts and the outbox. It is written to the state file and sent to the other watchers before
//! any event in it is published. So the next active watcher, whether the same one after a crash or another
//! one, continues with the same incidents and the same event ids.
//!
//! The active watcher also replicates what it remembers of the servers ([`view::SavedHistory`]). A reserve,
//! which polls no server, therefore detects a crash at the moment of its takeover as fast as any other
//! watcher. The inventory, the history of incidents and the runs of the servers are saved and shared apart from
//! the state, each as an auxiliary state, so their size or damage holds up no alert.
//!
//! # Invariants
//!
//! **Time and order**
//!
//! - Only [`shell`] reads a clock, awaits, prints or iterates an unordered map. Time, names and ids are
//!   passed in. The reference time of every decision is the end of the epoch ([`stamp`]).
//! - An epoch is a value that is created and consumed. No state of a poll is kept anywhere else ([`epoch`]).
//! - The result does not depend on the order of the replies or on duplicates ([`view`]).
//! - Caches save work and never change the result: a reply that repeats the last one is decoded to the same
//!   value except for its times ([`wire::Template`]). Every group is merged and judged in every epoch.
//! - Every list of servers is ordered by domain first, so one pass matches two of them ([`epoch::ServerKey`]).
//!
//! **Evidence**
//!
//! - A reply can never fail an epoch: a bad one is data ([`wire::Reject`]).
//! - Missing evidence never counts as health. A verdict has five values ([`check::Verdict`]), and only
//!   `Clear` and `Gone` are evidence that an alert is over ([`alert`]). An alert whose subject no epoch has
//!   shown for 10 minutes ends too, and its event says exactly that.
//! - An answer is no health either. A peer is well only while its leader hears it and it reports no write error.
//! - A peer counts as removed only if the members that had to agree on the removal were able to
//!   ([`view::UnagreedRemoval`]).
//! - Time in which metawatch itself saw nothing counts against no server, unless every server has a new id
//!   afterwards (`observe::view::total_outages`).
//! - What the servers do by themselves, such as closing a silent route, changes no cause.
//! - A verdict of the service rests only on requests that were sent after the question came.
//!
//! **Alerts and delivery**
//!
//! - The identity of an alert contains no value that changes ([`alert::Identity`]). Every transition has a
//!   reason ([`alert::Reason`]).
//! - An event is published only after it is replicated, and only by a watcher that has recently received its
//!   own messages ([`election`]). On a slow line it waits for that for two seconds at most.
//! - Nothing that was decided is lost without a counter and a log line ([`outbox`]). The same holds for
//!   everything else that a limit cuts off ([`daemon::LossKind`]).
//! - No disk, connection or flood of messages delays an epoch, the lease or the shutdown ([`daemon`]).
//! - Every queue, buffer and loop has a limit. A full table gives up its least severe entry.
//! - A side without a quorum pages once: its alerts about silent peers name the incident of the lost quorum
//!   (`decide::alert::quorum`).
//! - A receiver that drops repeated keys sees the end of every page that it saw begin (`tools::forward::accepted`).
//! - While an outage lasts, a page about it is open, and every page ends. Sparing a page never comes first
//!   ([`forward`]).
//! - No single message hides what the next heartbeats show ([`event::incidents`]).
//! - Names are for people, peer ids are keys ([`name`]).
//! - Every message names the system that it is about, and receivers use that to tell systems apart
//!   ([`system`]).
//!
//! Deliberately absent: no view is built from the word of a single server while others answer, no server
//! count is configured, the core does not know the NATS client, and the shell does not know the checks.
//!
//! # For subscribers
//!
//! Subscribers receive [`event::AlertEvent`] and [`event::Heartbeat`]. [`event::incidents::Incidents`] tells
//! which of them are news. `examples/subscriber.rs` shows all three together. None of them needs a crate
//! feature.
//!
//! # How the boundaries are enforced
//!
//! `cargo check --no-default-features --lib` builds the core without an async runtime, a NATS client or a
//! command line, so a stage that tries to await does not compile. `.clippy.toml` bans clocks, unordered maps,
//! printing and unbounded channels, and gives the reason for each.
//!
//! A folder imports only from those above it, and has no cycles. `tests/core/layers.rs` checks both.
//!
//! | folder | its job |
//! |---|---|
//! | `base` | names, times, thresholds |
//! | `observe` | from replies to one view; *trackers* remember what was seen of each peer |
//! | `decide` | checks, causes, advice, alerts. META_001 is `check/meta_001/table.rs` |
//! | `publish` | events, the outbox, the history, the state that survives a watcher |
//! | `pipeline.rs` | the path in one function |
//! | `present` | one assessment, and the reports, metrics, screen and page that copy from it |
//! | `watcher` | the daemon and the election |
//! | `tools` | forwarding, the doctor, recordings |
//! | `shell` | NATS, HTTP, files, the terminal, the command line |
//! | `compat` | released items, as adapters to the private types. Other folders only re-export them |
//!
//! # Where to add things
//!
//! Public types cannot grow without breaking other programs, so new data goes into private ones.
//!
//! | to add | change |
//! |---|---|
//! | a check | one file in `decide/check`, its name in `checks!` in `decide/check.rs`, one scenario, an entry in the runbook |
//! | a way to be offline | a fact and a row in `decide/check/meta_001`, one scenario |
//! | a cause | a `ProbableCause` in `decide/check/probable_cause.rs`, with its headline and its advice |
//! | a number from `JSZ` | a field of `ExtraUsage` and a row of `FIELDS` in `observe/wire/extra.rs`; checks read `load.usage.extra()` |
//! | something to remember | a tracker in `observe/view/trackers`; checks read it from [`view::History`] |
//! | a warning or a note | `observe/view/inconsistencies.rs` or `notes.rs`, with its `RemarkScope` |
//! | a way for a replica to be wrong | a `ReplicaState` in `observe/replication.rs`, and its words in `decide/asset_words.rs` |
//! | the words of a page | `publish/event/summary.rs`; `brief.rs` fits them into 120 characters |
//! | a request that asks the servers | a `ServiceQuestion` in `shell/nats/service/question.rs` |
//! | a field of an event | `publish/event/details.rs` |
//! | a visible value | `present/assessment.rs`, then the outputs that show it |
//! | a flag | a field of the command's arguments in `shell/commands`; for `run`, of `WatcherFlags` |
//! | a command | one file in `shell/commands`, one `Action` in `shell/commands.rs`; it polls with `shell/nats/poller.rs` |
//! | work of a watcher that waits | an `Output` and an `Input` in `watcher/daemon/effect.rs`, for the shell and the simulation |
//! | a setting of a watcher | a field of `watcher::daemon::Config` |
//! | an HTTP path | a row of `shell::http::answer` |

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
pub use publish::{event, replicated_state, system};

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
