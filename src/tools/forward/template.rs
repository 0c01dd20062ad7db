//! A template for the body of a webhook.

use minijinja::{AutoEscape, Environment, Error, Output, State, UndefinedBehavior, Value};
use serde::de::IgnoredAny;
use serde_json::json;

use super::message::Message;
use super::notification::{HeartbeatGap, Notification};
use crate::base::code;
use crate::base::name::printable;
use crate::base::stamp::Stamp;

/// The largest template and the largest body, in bytes.
pub(crate) const BYTES_MAX: usize = 256 << 10;
/// How many instructions a template may run for one body.
const FUEL: u64 = 100_000;
const NAME: &str = "body";

/// A compiled template that has been tested against a sample of every kind of notification.
#[derive(Clone, Debug)]
pub(crate) struct BodyTemplate {
    environment: Environment<'static>,
    is_json: bool,
}

impl BodyTemplate {
    /// Compiles a template, and validates it by rendering sample notifications. An error gives the location
    /// but doesn't quote the template, which may contain a secret.
    pub(crate) fn new(source: &str, is_json: bool) -> Result<Self, String> {
        let source = source.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let mut environment = Environment::new();
        environment.set_fuel(Some(FUEL));
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        if is_json {
            environment.set_auto_escape_callback(|_| AutoEscape::Json);
            environment.set_formatter(write_inside_string);
        }
        environment.add_template_owned(NAME, source).map_err(|error| describe_error(&error))?;
        let mut template = Self { environment, is_json };
        template.check_names()?;
        let mut is_empty = true;
        for (kind, document) in samples() {
            let body = template.render(&Message::of(&document));
            is_empty &= body.map_err(|why| format!("{why} (when rendering {kind})"))?.is_none();
        }
        if is_empty {
            return Err("it renders nothing, even for a critical alert".to_owned());
        }
        // After validation, tolerate undefined fields, so that an event without some field still pages.
        template.environment.set_undefined_behavior(UndefinedBehavior::Chainable);
        Ok(template)
    }

    /// Finds misspelled variables, which conditions and some filters would silently treat as empty.
    fn check_names(&self) -> Result<(), String> {
        let template = self.environment.get_template(NAME).map_err(|error| describe_error(&error))?;
        let fields = json!(Message::of("{}"));
        let is_assigned = |name: &str| template.source().contains(&format!("set {name}"));
        let is_global = |name: &str| self.environment.globals().any(|(global, _)| global == name);
        let unknown = template
            .undeclared_variables(false)
            .into_iter()
            .filter(|name| fields.get(name).is_none() && !is_global(name) && !is_assigned(name));
        let Some(name) = unknown.min() else { return Ok(()) };
        let line = template.source().lines().position(|line| line.contains(&name)).unwrap_or(0) + 1;
        Err(format!("line {line}: undefined value: there is no variable {name}"))
    }

    /// Returns the body; `None` if the template writes nothing for this message.
    pub(crate) fn render(&self, message: &Message) -> Result<Option<String>, String> {
        let template = self.environment.get_template(NAME).map_err(|error| describe_error(&error))?;
        let mut buffer = vec![0; BYTES_MAX];
        let mut room = buffer.as_mut_slice();
        let written = template.render_captured_to(message, &mut room).map(drop);
        if room.is_empty() {
            return Err(format!("it renders more than {BYTES_MAX} bytes"));
        }
        written.map_err(|error| describe_error(&error))?;
        let length = BYTES_MAX - room.len();
        let body = String::from_utf8_lossy(&buffer[..length]);
        if body.trim().is_empty() {
            return Ok(None);
        }
        if self.is_json {
            serde_json::from_str::<IgnoredAny>(&body)
                .map_err(|error| format!("it does not render valid JSON: {error} of its output"))?;
        }
        Ok(Some(body.trim().to_owned()))
    }
}

/// Escapes a value for use inside a JSON string. The output of `tojson` is written unchanged.
fn write_inside_string(out: &mut Output<'_>, _: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    let text = match value.as_str() {
        Some(text) if value.is_safe() => return Ok(out.write_str(text)?),
        Some(text) => text.to_owned(),
        None if value.is_undefined() => return Ok(()),
        None => serde_json::to_string(value).unwrap_or_default(),
    };
    let quoted = serde_json::Value::from(text).to_string();
    Ok(out.write_str(&quoted[1..quoted.len() - 1])?)
}

fn describe_error(error: &Error) -> String {
    let detail = error.detail().map(|detail| format!(": {}", printable(detail))).unwrap_or_default();
    format!("line {}: {}{detail}", error.line().unwrap_or(1), error.kind())
}

/// Returns sample notifications for validating a template, with every status and with names that need
/// escaping.
fn samples() -> [(&'static str, String); 6] {
    let now = Stamp::new(0, 0);
    let quiet = Notification::of_quiet(
        HeartbeatGap { system: None, name: String::new(), after_ms: 0 },
        super::silence_cause::SilenceCause::NoHeartbeats(super::ConnectionStatus::Up),
        "",
        now,
        now,
    );
    let event = |state: &str, severity: &str| {
        let (name, counts) = ("s\"1", json!({"unavailable": 1, "no_margin": 1}));
        let event = json!({
            "type": crate::publish::event::EVENT_TYPE, "id": "a.1", "incident": "a", "seq": 1, "timestamp": now,
            "since": now, "check": code::META_001, "title": name, "category": "Health", "state": state,
            "severity": severity, "reason": "observed", "summary": name, "system": "a",
            "peer": {"id": "a", "name": name, "cluster": name, "last_heard": now},
            "group": {
                "name": name, "domain": name, "clusters": [name], "leader": name, "size": 3, "quorum": 2,
                "online": 2, "failures_left": 0, "answering": 2,
            },
            "cause": {"kind": "crashed", "because": [name, name]},
            "advice": [{"do": name, "command": name}, {"do": name}],
            "impact": {"streams": counts, "consumers": counts, "complete": true, "age_ms": 0},
        });
        event.to_string()
    };
    [
        ("a critical alert", event("firing", "critical")),
        ("a warning", event("firing", "warning")),
        ("a suspected alert", event("suspected", "warning")),
        ("a resolved alert", event("resolved", "critical")),
        ("missing heartbeats", quiet.body.to_string()),
        ("a test", Notification::of_test(now).body.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_json_escaped() {
        let message = Message::of(r#"{"summary":"a\",\"b\\"}"#);
        for source in [
            r#"["{{ summary }}"]"#,
            "\u{feff}[{{ summary | tojson }}]\r\n",
            r#"{% set text %}{{ summary }}{% endset %}["{{ text }}"]"#,
            r#"["{{ [summary] | join(", ") | replace("x", "y") }}"]"#,
        ] {
            let body = BodyTemplate::new(source, true).unwrap().render(&message).unwrap().unwrap();
            assert_eq!(serde_json::from_str::<[String; 1]>(&body).unwrap(), [r#"a","b\"#], "{source}");
        }
        let plain = BodyTemplate::new("{% if state == 'firing' %}{{ summary }}{% endif %}", false).unwrap();
        assert_eq!(plain.render(&message), Ok(Some(r#"a","b\"#.to_owned())));
        assert_eq!(plain.render(&Message::of(r#"{"state":"resolved"}"#)), Ok(None));
    }

    #[test]
    fn invalid_template_reports_error_location() {
        for (source, expected) in [
            ("[\n{% if %}]", "line 2: syntax error"),
            ("[\n\n\"{{ sumary }}\"]", "line 3: undefined value"),
            ("[\n{{ sumary | tojson }}]", "line 2: undefined value"),
            ("[{% if state == 'resolved' %}\n{{ 1 | nope }}{% endif %}]", "line 2: unknown filter"),
            ("[\"{{ event.peer.name }}\"]", "when rendering missing heartbeats"),
            ("[\n{{ summary }}]", "not render valid JSON: expected value at line 2 column 1"),
            ("", "renders nothing"),
            ("{{ 'x' * 300000 }}", "more than"),
            ("{% for a in range(999) %}{% for b in range(999) %}{% endfor %}{% endfor %}", "fuel"),
        ] {
            let why = BodyTemplate::new(source, true).expect_err(source);
            assert!(why.contains(expected), "{source}: {why}");
        }
    }
}
