use std::time::Duration;

use super::*;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, Epoch, EpochInput};
use crate::observe::view::{History, merge};
use crate::observe::wire::decode_jsz;

const REPLY: &str = r#"{"server":{"name":"s1","id":"N1","cluster":"c1","ver":"2.15.1"},"data":{"memory":1,"reserved_memory":2,"config":{"max_memory":3},"meta_cluster":{"name":"c1","leader":"s1","cluster_size":1,"peer":"k2My6qdB","example":4}}}"#;
const SENT: ExtraUsage = ExtraUsage {
    memory: Some(1),
    reserved_memory: Some(2),
    max_memory: Some(3),
    accounts: None,
    example: Some(4),
};

fn decoded(text: &str) -> (ExtraUsage, Vec<String>) {
    let reply = decode_jsz(text.as_bytes()).unwrap();
    (reply.jetstream.usage().unwrap().extra(), reply.flaws)
}

/// `example` is declared only in `ExtraUsage` and `FIELDS`, yet every decoder must pass it on to the view.
#[test]
fn new_jsz_usage_field_reaches_peer_view() {
    let (mut history, rules) = (History::default(), Rules::default());
    // A field of the wrong type leaves the payload to the lenient decoder.
    let flawed = REPLY.replace(r#""memory""#, r#""streams":"many","memory""#);
    for (number, text) in (1..).zip([REPLY, &flawed]) {
        let now = Stamp::new(0, 0).plus(Duration::from_secs(number));
        let text = text.replace(r#""example":4"#, &format!(r#""example":{number}"#));
        let plan = history.plan(number, now, Duration::from_secs(1));
        let mut epoch = Epoch::open(plan, now);
        epoch.receive(now, EpochInput::Jsz { epoch: number, payload: text.as_bytes() });
        let data = epoch.close(now, Ended::AllHeard);
        let view = merge(&data, &mut history, &rules);
        let load = view.groups[0].peers[0].load.as_ref().unwrap();
        assert_eq!(load.usage.extra(), ExtraUsage { example: Some(number), ..SENT });
    }
}

#[test]
fn invalid_number_in_jsz_leaves_other_fields_intact() {
    for (value, example, flaw) in [
        ("0", Some(0), None),
        ("null", None, None),
        ("-4", None, Some("example is -4, which is impossible")),
        (r#""4""#, None, Some("data.meta_cluster.example is not of type number")),
        (
            r#"4,"example":5"#,
            Some(5),
            Some("data.meta_cluster.example occurs more than once, with different values"),
        ),
    ] {
        let text = REPLY.replace(r#""example":4"#, &format!(r#""example":{value}"#));
        let flaws = flaw.map(String::from).into_iter().collect();
        assert_eq!(decoded(&text), (ExtraUsage { example, ..SENT }, flaws), "{value}");
    }
}

#[test]
fn ignores_negative_limit_and_misplaced_fields() {
    let text = REPLY.replace(r#""max_memory":3"#, r#""max_memory":-1,"memory":8,"example":9"#);
    assert_eq!(decoded(&text), (ExtraUsage { max_memory: None, ..SENT }, Vec::new()));
}
