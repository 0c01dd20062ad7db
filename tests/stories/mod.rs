//! The main end-to-end tests, which use one version of nats-server. The other tests with real servers are in
//! `tests/live`.

mod demo;
mod faults;
mod forward;
mod gate;
mod schemas;
mod takeover;
mod tls;
mod upgrade;
