//! The tests that use real clusters, apart from a few in `tests/stories`. They take minutes and download
//! several versions of nats-server, so they are built only on request: `cargo test --test live`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod alerts;
mod assets;
mod browser;
mod burst;
mod checks;
mod connect;
mod consumers;
mod credentials;
mod delivery;
mod diagnosis;
mod disks;
mod distance;
mod doctor;
mod faults;
mod forward;
mod forward_restart;
mod grey;
mod harness;
mod helper;
mod image;
mod life;
mod listen;
mod losses;
mod lost_pages;
mod nsc;
mod outputs;
mod own_server;
mod page;
mod prometheus;
mod readme;
mod recipes;
mod recording;
mod removal;
mod resilience;
mod rotation;
mod safe_defaults;
mod screen;
mod service;
mod sidecars;
mod supercluster;
mod systemd;
mod systems;
mod upgrade;
mod usability;
mod versions;
mod worst_case;

#[expect(unreachable_pub, reason = "the harness is shared with the benchmarks")]
#[path = "../support/cluster/mod.rs"]
mod cluster;
#[allow(dead_code, reason = "the other tests use the rest")]
#[path = "../support/fixtures/mod.rs"]
mod fixtures;
#[allow(dead_code, reason = "the tests of the core use the rest")]
#[path = "../core/metrics/samples.rs"]
mod samples;
#[allow(dead_code, reason = "the other tests use the rest")]
#[path = "../support/mod.rs"]
mod support;
