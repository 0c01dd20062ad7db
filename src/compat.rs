//! Modules and methods of release ae79cf5 that have moved or have another name. Nothing here has logic of its
//! own. Earlier names of types stand at the end of their modules.

use std::sync::OnceLock;
use std::time::Duration;

use crate::alert::{AlertTable, Identity};
use crate::check::{CauseKind, Finding};
use crate::diagnosis::{Question, Replies};
use crate::epoch::{Epoch, EpochData, EpochInput};
use crate::event::heartbeat::ActiveIncident;
use crate::event::{AlertEvent, Outgoing};
use crate::pipeline::{FollowUp, Pipeline, Step};
use crate::replicated_state::ReplicatedState;
use crate::stamp::Stamp;
use crate::view::Streak;

/// Declares modules of re-exports.
macro_rules! moved {
    ($($old:ident, $note:literal { $($item:item)* })*) => {
        $(#[doc(hidden)] #[deprecated(note = $note)] pub mod $old { $($item)* })*
    };
}

/// Declares methods that call their successors.
macro_rules! renamed {
    ($($of:ty, $note:literal: $method:item)*) => {
        $(impl $of { #[doc(hidden)] #[deprecated(note = $note)] $method })*
    };
}

moved! {
    advice, "use `metawatch::advice`" { pub use crate::advice::{Advice, for_disagreement}; }
    outbox, "use `metawatch::outbox`" { pub use crate::outbox::Outbox; }
    ledger, "use `metawatch::replicated_state`" {
        pub use crate::replicated_state::{ReplicatedState as Ledger, Restored as Entries, SavedEvent};
    }
}

renamed! {
    ActiveIncident, "use `reported_by`": pub fn told_by(event: &AlertEvent) -> Self { Self::reported_by(event) }
    AlertTable, "use `followed_up`": pub fn asked(&mut self, finding: &Finding) { self.followed_up(finding); }
    AlertTable, "use `announced_cause`": pub fn told_cause(&self, identity: &Identity) -> Option<CauseKind> {
        self.announced_cause(identity)
    }
    CauseKind, "use `to_string`": pub fn as_str(self) -> &'static str {
        const KINDS: usize = CauseKind::Unknown as usize + 1;
        static WORDS: [OnceLock<String>; KINDS] = [const { OnceLock::new() }; KINDS];
        WORDS[self as usize].get_or_init(|| self.to_string())
    }
    Epoch, "use `receive`": pub fn hear(&mut self, at: Stamp, input: EpochInput<'_>) { self.receive(at, input); }
    EpochData, "use `proves_absence`": pub fn counts_absence(&self) -> bool { self.proves_absence() }
    Pipeline, "use `alert_table`": pub fn book(&self) -> &AlertTable { self.alert_table() }
    Pipeline, "use `follow_ups`": pub fn inquire(&mut self, step: &Step) -> Option<FollowUp> {
        self.follow_ups(step)
    }
    Pipeline, "use `replicated_state`":
    pub fn ledger<'a>(&self, waiting: impl DoubleEndedIterator<Item = &'a Outgoing>) -> ReplicatedState {
        self.replicated_state(waiting)
    }
    Pipeline, "use `set_active`": pub fn set_silent(&mut self, silent: bool) { self.set_active(!silent); }
    Replies, "use `receive`": pub fn hear(&mut self, question: &Question, payload: &[u8]) {
        self.receive(question, payload);
    }
    Streak, "use `duration`": pub fn lasted(self) -> Duration { self.duration() }
}

#[cfg(feature = "shell")]
pub(crate) mod shell {
    use crate::shell::collect::{Capture, Collector, NatsTransport};
    use crate::shell::config::{ConnectConfig, ConnectFlags, Env};
    use crate::shell::connect::LinkEvent;
    use crate::shell::failure::Failure;
    use crate::shell::service::Requests;

    moved! {
        ask, "use `shell::follow_up`" { pub use crate::shell::follow_up::FollowUpTask as Asker; }
        look, "use `shell::one_shot`" {
            pub use crate::shell::one_shot::{Observation as Looked, ObserveUntil as Look, observe as look};
        }
        place, "use `shell::atomic_file`" { pub use crate::shell::atomic_file::file_at; }
        state, "use `shell::state_file`" { pub use crate::shell::state_file::{StateFile, StateLocation as Keep}; }
        verdict, "use `metawatch::report`" {
            pub use crate::report::{CheckReport as Judgement, FindingReport as Judged, PeerReport as JudgedPeer};
            pub use crate::report::{GroupNumbers, Status};
        }
    }

    #[cfg(feature = "cli")]
    moved! {
        from, "use `shell::offline`" {
            pub use crate::shell::offline::observe as look;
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
}

#[cfg(feature = "cli")]
pub(crate) mod report {
    moved! {
        json, "use `metawatch::report::json`" { pub use crate::report::json::document; }
        lines, "use `metawatch::report::lines`" {
            pub use crate::report::lines::{as_json, as_text, heard_as_json, heartbeat_as_text};
            pub use crate::report::lines::{missed_as_json, missed_as_text};
        }
        nagios, "use `metawatch::report::nagios`" { pub use crate::report::nagios::page as report; }
        prometheus, "use `metawatch::report::prometheus`" { pub use crate::report::prometheus::page as report; }
        style, "use `metawatch::report::style`" {
            pub use crate::report::style::{Cell, Style, Tone, columns, width};
        }
        table, "use `metawatch::report::table`" {
            use crate::report::{style::Style, table};

            pub fn report(step: &crate::pipeline::Step, style: Style) -> String {
                table::report(step, table::Shown::All, style)
            }
        }
        text, "use `metawatch::report::text`" { pub use crate::report::text::page as report; }
    }
}
