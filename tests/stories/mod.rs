//! The main job on real servers of one version. All other tests with real servers are in `tests/live`.

mod demo;
mod faults;
mod forward;
mod gate;
mod takeover;
mod tls;
mod upgrade;
