//! Deprecated paths of the report modules.

moved! {
    json, "use `metawatch::report::json`" { pub use crate::present::report::json::document; }
    lines, "use `metawatch::report::lines`" {
        pub use crate::present::report::lines::{as_json, as_text, heard_as_json, heartbeat_as_text};
        pub use crate::present::report::lines::{missed_as_json, missed_as_text};
    }
    nagios, "use `metawatch::report::nagios`" { pub use crate::present::report::nagios::page as report; }
    prometheus, "use `metawatch::report::prometheus`" { pub use crate::present::report::prometheus::page as report; }
    style, "use `metawatch::report::style`" {
        pub use crate::present::report::style::{Cell, Style, Tone, columns, width};
    }
    table, "use `metawatch::report::table`" {
        use crate::present::report::{style::Style, table};

        pub fn report(step: &crate::pipeline::Step, style: Style) -> String {
            table::report(step, table::Shown::All, style)
        }
    }
    text, "use `metawatch::report::text`" { pub use crate::present::report::text::page as report; }
}
