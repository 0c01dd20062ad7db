//! Checks that `metawatch schema` describes every field of each JSON document.

use regex::Regex;
use serde_json::{Value, json};

use super::{check, epoch, healthy, lines, one_offline, run, timeline};
use crate::support::schema::Schema;

fn printed(document: &str) -> Value {
    serde_json::from_str(&check(&["schema", document], "", 0, &[], &[]).out).unwrap()
}

/// Calls `visit` for every object in `value`.
fn each_object(value: &mut Value, visit: &mut impl FnMut(&mut serde_json::Map<String, Value>)) {
    match value {
        Value::Object(fields) => {
            visit(fields);
            fields.values_mut().for_each(|field| each_object(field, visit));
        }
        Value::Array(entries) => entries.iter_mut().for_each(|entry| each_object(entry, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Asserts that `output` is valid, and has no field that the schema doesn't describe. The printed schemas
/// accept such fields, because later releases may add some.
#[track_caller]
pub(crate) fn assert_described(document: &str, output: &Value) {
    let mut schema = printed(document);
    each_object(&mut schema, &mut |part| {
        if part.contains_key("properties") {
            part.insert("additionalProperties".to_owned(), json!(false));
        }
    });
    assert_eq!(Schema::new(&schema.to_string()).violation(output), None, "{document}: {output:#}");
}

#[test]
fn every_field_has_a_description_for_users() {
    let help = run(&["schema", "--help"], "").out;
    let help = help.split_once("Options:").unwrap().0;
    let listed = Regex::new(r"(?m)^ +- ([\w-]+):").unwrap();
    let documents: Vec<String> = listed.captures_iter(help).map(|found| found[1].to_owned()).collect();
    assert!(documents.contains(&"ok-to-stop".to_owned()), "{help}");
    // A rustdoc link, a path, or the name of a type or variant.
    let internal = Regex::new(r"\[`|::|`[A-Z][a-z]\w*`").unwrap();
    let mut wrong = Vec::new();
    for document in documents {
        let mut schema = printed(&document);
        Schema::new(&schema.to_string());
        each_object(&mut schema, &mut |part| {
            let fields = part.get("properties").and_then(Value::as_object).into_iter().flatten();
            let bare = fields.filter(|(_, field)| field["description"].as_str().is_none_or(str::is_empty));
            wrong.extend(bare.map(|(name, _)| format!("{document}: {name} has no description")));
            let text = part.get("description").and_then(Value::as_str);
            wrong.extend(
                text.filter(|text| internal.is_match(text)).map(|text| format!("{document}: {text}")),
            );
        });
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn default_schema_is_the_event() {
    assert_eq!(run(&["schema"], "").out, check(&["schema", "event"], "", 0, &["alert event"], &[]).out);
    assert_eq!(check(&["schema", "heartbeats"], "", 1, &[], &["heartbeat", "ok-to-stop"]).out, "");
}

#[test]
fn output_for_files_matches_schemas() {
    for input in [lines(&healthy()), epoch(1, &one_offline("s3")), timeline()] {
        for command in ["check", "view"] {
            let output = run(&[command, "--from", "-", "--format", "json"], &input);
            assert_described(command, &serde_json::from_str(&output.out).unwrap());
        }
    }
    let unknown = run(&["check", "--from", "-", "--format", "json"], "");
    assert_described("check", &serde_json::from_str(&unknown.out).unwrap());
}
