//! Tests of the shell that need its private types. Some use real servers or a browser. They are compiled into the
//! crate, which has no binary to run. A test that needs only the binary belongs in `tests/live`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod asset_lists;
mod connect;
mod delivery;
mod http;
mod page;
mod stored;

// Only the parts of the harness that these tests use, because every `cargo test` compiles them.
#[path = "../support/fixtures/alert_stream.rs"]
mod alert_stream;
#[path = "../live/browser.rs"]
mod browser;
#[expect(unreachable_pub, dead_code, reason = "the other tests use the rest")]
#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
#[path = "../support/cluster"]
mod cluster {
    mod background;
    pub mod delay;
    pub mod proxy;
    pub mod slow_auth;
    mod version;
    pub mod wait;

    pub use version::tested_version;
    pub use wait::LONG;

    pub(crate) use crate::shell::demo::{binary, process};
}
#[path = "../live/helper.rs"]
mod helper;
#[path = "../support/fixtures/operator.rs"]
mod operator;
#[path = "../support/fixtures/server.rs"]
mod server;

use cluster::wait::in_time;
