//! `metawatch schema`: the JSON Schema of each document that metawatch prints, publishes or accepts.
//!
//! The schemas are derived from the types, so the doc comments of those types are user documentation.

use clap::{Args, ValueEnum};
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};

use crate::base::extended::Extended;
use crate::base::failure::Failure;
use crate::decide::impact::AssetFilter;
use crate::decide::stop_gate::StopRequest;
use crate::message::{Event, Heartbeat};
use crate::present::asset_reports::ImpactList;
use crate::present::assets::AssetOverview;
use crate::present::report::{Report, json};
use crate::present::status::SystemStatus;
use crate::present::stop_report::StopReport;
use crate::present::table::ViewDocument;
use crate::publish::history::{HistoryQuery, HistoryReply};
use crate::shell::nats::service::AlertsReply;
use crate::shell::terminal::report::Out;

#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    /// The JSON document to describe
    #[arg(value_enum, default_value = "event")]
    document: Document,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Document {
    /// An alert event, on PREFIX.alert.> and PREFIX.critical.>
    Event,
    /// A heartbeat, on PREFIX.heartbeat
    Heartbeat,
    /// The output of `check`, and the reply on PREFIX.check
    Check,
    /// The output of `view`, and the reply on PREFIX.view
    View,
    /// /status.json, /events, and the output of `view --watch`
    Status,
    /// The output of `impact`, and the reply on PREFIX.impact
    Impact,
    /// The output of `history`, and the reply on PREFIX.history
    History,
    /// The output of `ok-to-stop`, and the reply on PREFIX.ok-to-stop
    OkToStop,
    /// The reply on PREFIX.alerts
    Alerts,
    /// A request on PREFIX.impact
    ImpactRequest,
    /// A request on PREFIX.history
    HistoryRequest,
    /// A request on PREFIX.ok-to-stop
    OkToStopRequest,
}

pub(super) fn run(args: &SchemaArgs, out: &mut Out) -> Result<u8, Failure> {
    let schema = match args.document {
        Document::Event => Event::schema(),
        Document::Heartbeat => output::<Heartbeat>("heartbeat"),
        Document::Check => output::<Report<'_>>("check"),
        Document::View => output::<Extended<ViewDocument, AssetOverview>>("view"),
        Document::Status => status(),
        Document::Impact => with_optional_names(output::<ImpactList>("impact")),
        Document::History => output::<HistoryReply>("history"),
        Document::OkToStop => with_optional_names(output::<StopReport<'_>>("ok-to-stop")),
        Document::Alerts => output::<AlertsReply<'_>>("open alerts"),
        Document::ImpactRequest => request::<AssetFilter>("impact request"),
        Document::HistoryRequest => request::<HistoryQuery>("history request"),
        Document::OkToStopRequest => request::<StopRequest>("ok-to-stop request"),
    };
    out.write(&json::document(&schema, true)?).map(|()| 0)
}

fn output<T: JsonSchema>(title: &str) -> Schema {
    titled(SchemaSettings::draft2020_12().for_serialize().into_generator().into_root_schema_for::<T>(), title)
}

fn request<T: JsonSchema>(title: &str) -> Schema {
    titled(SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<T>(), title)
}

fn titled(mut schema: Schema, title: &str) -> Schema {
    schema.insert("title".to_owned(), format!("metawatch {title}").into());
    schema
}

/// Adds what `StatusDocument::document` adds to a `SystemStatus`.
fn status() -> Schema {
    let mut schema = output::<SystemStatus>("status");
    let description = "The status of a system, which a watcher serves at `/status.json`, and after every poll as \
        a server-sent `status` event at `/events`. `view --watch` prints it without `assets`, `history`, \
        `watchers`, `source` and `credentials_rejected`. Unknown values are `null`, and so is the whole \
        document until the watcher has a status. If the servers reject its credentials during that time, \
        `/events` sends the value of `credentials_rejected` as a `rejection` event before each `status` event.";
    schema.insert("description".to_owned(), description.into());
    schema.insert("type".to_owned(), json!(["object", "null"]));
    if let Some(Value::Object(fields)) = schema.get_mut("properties") {
        let description = "The active watcher. Present only if this watcher is in reserve, and shows the active \
            watcher's status.";
        fields.insert(
            "source".to_owned(),
            json!({"description": description, "$ref": "#/$defs/WatcherStatus"}),
        );
    }
    schema
}

/// Stops requiring the fields that the service removes from streams and consumers with `--no-asset-names`.
fn with_optional_names(mut schema: Schema) -> Schema {
    let mut relax = RecursiveTransform(|part: &mut Schema| {
        if let Some(Value::Array(required)) = part.get_mut("required")
            && required.contains(&json!("account"))
        {
            required
                .retain(|field| ["account", "stream", "reason", "because"].iter().all(|name| field != name));
        }
    });
    relax.transform(&mut schema);
    schema
}
