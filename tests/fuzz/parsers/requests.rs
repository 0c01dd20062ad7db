//! The fuzz target for requests to the NATS service. It is compiled as a part of that module, whose handlers
//! are private.

use std::time::Duration;

use super::*;
use crate::decide::impact::AssetReports;
use crate::decide::stop_gate::fixture;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::present::stop_report::StopReport;
use crate::publish::history::IncidentLog;
use crate::support::{OVERFLOWING_DURATIONS, pipeline};

const MAX_PAYLOAD: usize = 1 << 20;

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let times = [
        "24h",
        "86400000000000ns",
        "18446744073709551615s",
        "584542046090y 7M 2w 1.5d 0.000000001s",
        "1970-01-01T00:00:00+99:99",
        "2262-04-11T23:47:16.854775807Z",
        "9999-12-31T23:59:60-23:59",
    ];
    let queries = times.iter().chain(&OVERFLOWING_DURATIONS).flat_map(|since| {
        let query = format!(r#"{{"since":"{since}","events":true}}"#);
        [format!(r#"{{"history":{query}}}"#), query]
    });
    let others = [
        "{}",
        r#"{"since":18446744073709551616,"events":-1e400}"#,
        r#"{"account":"APP","stream":"R3"}"#,
        r#"{"servers":["s2","k2My6qdB"],"strict":true,"ignore":["APP/R1","R*"]}"#,
        r#"{"any":true,"group":"default","keep_messages":true}"#,
    ];
    queries.chain(others.map(str::to_owned)).map(String::into_bytes).collect()
}

fn cluster() -> FakeCluster {
    FakeCluster::new(3, &[("R1", &[3]), ("R3", &[1, 2, 3]), ("R3/c", &[1, 2, 3])])
}

/// What a watcher knows after one of three servers has died.
struct Outage {
    result: Step,
    alerts: AlertTable,
    assets: AssetReports,
    incidents: IncidentLog,
}

thread_local! {
    static OUTAGE: Outage = Outage::simulate();
}

impl Outage {
    fn simulate() -> Self {
        let (mut world, mut pipeline) = (cluster(), pipeline(Duration::from_secs(1)));
        let (mut incidents, mut last) = (IncidentLog::default(), None);
        for second in 0..30 {
            world.dead.extend((second == 10).then_some(3));
            let result = pipeline.step(&world.epoch(|number, now, limit| pipeline.plan(number, now, limit)));
            if let Some(refresh) = pipeline.keeper().due(&result.view, world.now) {
                let snapshot = world.snapshot(refresh.begin(world.now), &refresh.targets);
                pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), world.now);
            }
            for event in &result.events {
                incidents.record(event);
            }
            last = Some(result);
        }
        let (alerts, assets) = (pipeline.alert_table().clone(), AssetReports::clone(pipeline.assets()));
        assert!(alerts.active().count() > 0 && !assets.is_empty());
        Self { result: last.expect("an epoch"), alerts, assets, incidents }
    }

    /// Does the work of the watcher's event loop.
    fn serve(&self, requests: &mut Requests, request: Request) {
        let rest = requests
            .serve_history(request, |query, limit, now| self.incidents.reply_to(query, limit, None, now));
        if rest.is_some_and(|request| requests.receive(request, Some(&self.result), 1, &self.alerts)) {
            requests.answer_waiting(&self.result, 1, &self.alerts);
        }
    }

    /// Does the work of a round, with simulated servers.
    fn answer(&self, query: &AssetQuery, names: bool) -> Result<Bytes, ServiceError> {
        match query {
            AssetQuery::Impact(filter) => query::impact(filter, &self.result.view, &self.assets, names),
            AssetQuery::OkToStop(stop) => {
                let decision = fixture::gather(&mut cluster(), stop, fixture::answer).decision(stop);
                query::ok_to_stop(StopReport::new(stop, &decision), names)
            }
        }
    }

    fn reply(&self, (name, kind): (&'static str, EndpointKind), body: &[u8]) -> Result<Bytes, ServiceError> {
        let (mut requests, (responses, mut sent)) = (Requests::new(Clock::new()), mpsc::channel(1));
        let pending = PendingRequest {
            reply: "_INBOX.a".into(),
            endpoint: Arc::new(Endpoint::new(name, "metawatch")),
            received_at: self.result.view.epoch.opened,
            span: tracing::Span::none(),
        };
        let error_counts = Arc::default();
        let mut request = Request {
            kind,
            body: body.to_vec().into(),
            room: None,
            pending,
            limit: MAX_PAYLOAD,
            responses,
            error_counts,
        };
        let room = Arc::new(Semaphore::new(WAITING_KIB_MAX));
        match request.reserve(&room).and_then(|()| kind.parse(body)) {
            Ok(None) => self.serve(&mut requests, request),
            Ok(Some(query)) => request.respond(self.answer(&query, body.len().is_multiple_of(2))),
            Err(error) => request.respond(Err(error)),
        }
        sent.try_recv().expect("a reply").1
    }
}

/// Sends the body to every endpoint. Each must reply with JSON, or blame the request in a text that is safe in
/// a header.
pub(crate) fn run(_: &[u8], body: &[u8]) -> bool {
    let replies = ENDPOINTS.map(|endpoint| OUTAGE.with(|outage| outage.reply(endpoint, body)));
    for reply in &replies {
        let json = reply.clone().unwrap_or_else(|error| {
            let (headers, json) = error.to_message();
            let why = headers.get("Nats-Service-Error").expect("a description").as_str();
            assert!(
                [400, 404].contains(&error.code) && why.len() <= 2_000 && !why.contains(char::is_control),
                "{error:?}"
            );
            json
        });
        assert!(serde_json::from_slice::<IgnoredAny>(&json).is_ok());
    }
    replies.iter().any(Result::is_ok)
}
