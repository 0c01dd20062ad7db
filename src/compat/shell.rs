//! Backward-compatible items and deprecated paths of the shell.

#[cfg(feature = "cli")]
pub(crate) mod cli;
pub(crate) mod daemon;
pub(crate) mod doctor;
pub(crate) mod forward;
pub(crate) mod one_shot;
#[cfg(feature = "cli")]
pub(crate) mod replay;

use crate::shell::failure::Failure;
use crate::shell::nats::collect::{Capture, Collector, NatsTransport};
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};
use crate::shell::nats::connect::LinkEvent;
use crate::shell::nats::service::Requests;

moved! {
    ask, "use `shell::follow_up`" { pub use crate::shell::nats::follow_up::FollowUpTask as Asker; }
    look, "use `shell::one_shot`" {
        pub use crate::shell::one_shot::{Observation as Looked, ObserveUntil as Look, observe as look};
    }
    place, "use `shell::atomic_file`" { pub use crate::shell::atomic_file::file_at; }
    state, "use `shell::state_file`" { pub use crate::shell::files::state_file::{StateFile, StateLocation as Keep}; }
    verdict, "use `metawatch::report`" {
        pub use crate::present::report::{CheckReport as Judgement, FindingReport as Judged, PeerReport as JudgedPeer};
        pub use crate::present::report::{GroupNumbers, Status};
    }
}

#[cfg(feature = "cli")]
moved! {
    from, "use `shell::offline`" {
        pub use crate::shell::files::offline::observe as look;
        pub use crate::shell::one_shot::Observation as FromFile;
    }
}

renamed! {
    Collector<NatsTransport>, "use `take_capture`": pub fn take_raw(&mut self) -> Capture {
        self.take_capture()
    }
    ConnectConfig, "use `for_alerts`":
    pub fn beside(&self, flags: &ConnectFlags, env: &Env) -> Result<Self, Failure> {
        self.for_alerts(flags, env)
    }
    Requests, "use `receive_link_news`":
    pub fn hear_of(&mut self, news: &LinkEvent, connection: &'static str, prefix: &str) {
        self.receive_link_news(news, connection, prefix);
    }
}
