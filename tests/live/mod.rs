//! Tests with real clusters.

mod alerts;
mod assets;
mod burst;
mod checks;
mod connect;
mod consumers;
mod delivery;
mod demo;
mod diagnosis;
mod disks;
mod doctor;
mod faults;
mod forward;
mod forward_restart;
mod grey;
mod hardship;
mod harness;
mod helper;
mod image;
mod listen;
mod losses;
mod nsc;
mod own_server;
mod page;
mod prometheus;
mod readme;
mod recipes;
mod recording;
mod rotation;
mod screen;
mod service;
mod sidecars;
mod story;
mod systemd;
mod systems;
mod tls;
mod upgrade;
mod worst_case;

use crate::cluster::{Cluster, Layout, tested_version};

/// Starts three healthy servers of the tested version.
async fn three() -> Cluster {
    Cluster::start(Layout::cluster(3).version(tested_version().as_deref())).await.unwrap()
}
