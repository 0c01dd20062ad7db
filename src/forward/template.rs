//! A template for the body of a webhook.

use std::io::Cursor;

use minijinja::value::{Kwargs, Serde};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, Output, State, UndefinedBehavior, Value, filters,
};
use serde::de::IgnoredAny;
use serde_json::json;

use super::document::Document;
use super::message::Message;
use super::notification::{HeartbeatGap, Notification};
use super::silence_cause::{ConnectionStatus, SilenceCause};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::present::runbook::RunbookUrl;

/// The largest template, in bytes. It also limits the length of an expression, which MiniJinja doesn't.
pub(crate) const BYTES_MAX: usize = 32 << 10;
/// The stack that compiling a template needs for each of its bytes. MiniJinja recurses for each operator in a chain
/// such as `a + b + c` or `--a`, which its own recursion limit doesn't cover (3.1).
const STACK_PER_BYTE: usize = 4 << 10;
/// The stack that compiling a template needs for nested brackets and blocks, which MiniJinja limits.
const STACK_MIN: usize = 8 << 20;
/// The largest body, in bytes.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The work that a template may do for one body. An instruction costs one unit, and so do 64 bytes of data. This
/// catches mistakes, and is not a sandbox, because MiniJinja charges for a serialized value only afterwards (3.1).
const FUEL: u64 = 200_000;
/// The largest indent of `tojson`.
const INDENT_MAX: u128 = 10_000;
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
        let template = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(STACK_MIN + source.len() * STACK_PER_BYTE);
            let compiling = thread.spawn_scoped(scope, || Self::compile(source, is_json));
            let compiled = compiling.map_err(|error| format!("it cannot be compiled: {error}"))?.join();
            compiled.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        // Render the samples on the ordinary stack, which is all that a real notification will have.
        let mut template = template?;
        let mut is_empty = true;
        for (kind, document) in samples() {
            for base in [None, Some(&RunbookUrl::new("http://localhost"))] {
                let body = template.render(&Message::new(&document, false).with_link(base));
                is_empty &= body.map_err(|why| format!("{why} (when rendering {kind})"))?.is_none();
            }
        }
        if is_empty {
            return Err("it renders nothing, even for a critical alert".to_owned());
        }
        // After validation, tolerate undefined fields, so that an event without some field still pages.
        template.environment.set_undefined_behavior(UndefinedBehavior::Chainable);
        Ok(template)
    }

    fn compile(source: &str, is_json: bool) -> Result<Self, String> {
        let source = source.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let mut environment = Environment::new();
        environment.set_fuel(Some(FUEL));
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        environment.add_filter("tojson", tojson);
        if is_json {
            environment.set_auto_escape_callback(|_| AutoEscape::Json);
            environment.set_formatter(write_inside_string);
        }
        environment.add_template_owned(NAME, source).map_err(|error| describe_error(&error))?;
        let template = Self { environment, is_json };
        template.check_names()?;
        Ok(template)
    }

    /// Finds misspelled variables, which conditions and some filters would silently treat as empty.
    fn check_names(&self) -> Result<(), String> {
        let template = self.environment.get_template(NAME).map_err(|error| describe_error(&error))?;
        let fields = json!(Message::new(&Document::parse("{}"), false));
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
        let mut buffer = vec![0; BODY_BYTES_MAX];
        let mut room = buffer.as_mut_slice();
        let written = template.render_captured_to(Serde(message), &mut room).map(drop);
        if room.is_empty() {
            return Err(format!("it renders more than {BODY_BYTES_MAX} bytes"));
        }
        written.map_err(|error| describe_error(&error))?;
        let length = BODY_BYTES_MAX - room.len();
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

/// Checks the indent first. MiniJinja writes as many spaces as it asks for, and a failed allocation aborts the process.
fn tojson(value: &Value, indent: Option<Value>, keywords: Kwargs) -> Result<Value, Error> {
    let width = indent.clone().or(keywords.peek("indent")?).and_then(|width| u128::try_from(width).ok());
    if width > Some(INDENT_MAX) {
        let why = format!("tojson has an indent above the limit of {INDENT_MAX}");
        return Err(Error::new(ErrorKind::InvalidOperation, why));
    }
    filters::tojson(value, indent, keywords)
}

/// Escapes a value for use inside a JSON string. The output of `tojson` is written unchanged.
fn write_inside_string(out: &mut Output<'_>, _: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    let text = match value.as_str() {
        Some(text) if value.is_safe() => return Ok(out.write_str(text)?),
        Some(text) => text.to_owned(),
        None if value.is_undefined() => return Ok(()),
        None => bounded_json(value)?,
    };
    let quoted = serde_json::Value::from(text).to_string();
    Ok(out.write_str(&quoted[1..quoted.len() - 1])?)
}

/// Serializes a value, but no further than the limit of a body, because a list such as `[0] * n` is generated while
/// it is written.
fn bounded_json(value: &Value) -> Result<String, Error> {
    let mut buffer = Cursor::new(vec![0; BODY_BYTES_MAX].into_boxed_slice());
    match serde_json::to_writer(&mut buffer, value) {
        Ok(()) => {
            let length = usize::try_from(buffer.position()).unwrap_or_default();
            Ok(String::from_utf8_lossy(&buffer.get_ref()[..length]).into_owned())
        }
        Err(error) if error.is_io() => Err(Error::new(
            ErrorKind::InvalidOperation,
            format!("the value has more than {BODY_BYTES_MAX} bytes"),
        )),
        Err(_) => Ok(String::new()),
    }
}

fn describe_error(error: &Error) -> String {
    let detail = error.detail().map(|detail| format!(": {}", printable(detail))).unwrap_or_default();
    format!("line {}: {}{detail}", error.line().unwrap_or(1), error.kind())
}

/// Returns sample notifications for validating a template, with every status and with names that need
/// escaping.
fn samples() -> [(&'static str, Document); 6] {
    let now = Stamp::new(0, 0);
    let cause = SilenceCause::NoHeartbeats(ConnectionStatus::Up);
    let quiet = Notification::of_quiet(HeartbeatGap::default(), cause, "", now, now);
    let event = |state: &str, severity: &str| {
        let (name, counts) = ("s\"1", json!({"unavailable": 1, "no_margin": 1}));
        let event = json!({
            "type": crate::message::EVENT_TYPE, "id": "a.1", "incident": "a", "seq": 1, "timestamp": now,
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
        Document::of_event(&event.to_string())
    };
    [
        ("a critical alert", event("firing", "critical")),
        ("a warning", event("firing", "warning")),
        ("a suspected alert", event("suspected", "warning")),
        ("a resolved alert", event("resolved", "critical")),
        ("missing heartbeats", quiet.document),
        ("a test", Notification::of_test(now).document),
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

    /// A failed allocation would abort the process.
    #[test]
    fn huge_values_are_refused() {
        for (expression, small) in [
            (r#""a\nb" | indent(N)"#, "a\n  b"),
            (r#""a\nb" | indent(width=N)"#, "a\n  b"),
            ("[1] | tojson(N)", "[\n  1\n]"),
            ("[1] | tojson(indent=N)", "[\n  1\n]"),
            ("[1, 2, 3] | batch(N, 99999)", "[[1, 2], [3, 99999]]"),
            ("[1, 2, 3] | slice(N)", "[[1, 2], [3]]"),
            (r#""99999%%99999 %-Ns99999" | format("a")"#, "99999%99999 a 99999"),
            (r#""%(a99999).Nf" | format({"a99999": 1.0})"#, "1.00"),
            ("([0] * N) | list", "[0, 0]"),
        ] {
            let with =
                |size| BodyTemplate::new(&format!("{{{{ {} }}}}", expression.replace('N', size)), false);
            assert_eq!(with("2").unwrap().render(&Message::of("{}")), Ok(Some(small.to_owned())));
            assert!(with("10000").is_ok(), "{expression}");
            for size in ["99999999", "999999999999999"] {
                assert!(with(size).unwrap_err().starts_with("line 1: "), "{expression}");
            }
        }
        let doubling = "{% set text = 'ab' %}".to_owned() + &"{% set text = text ~ text %}".repeat(60);
        assert!(BodyTemplate::new(&doubling, false).unwrap_err().contains("fuel"));
    }

    #[test]
    fn fuel_suffices_for_the_largest_body() {
        let template = BodyTemplate::new("{{ event | tojson }}", true).unwrap();
        let event = json!({"filler": "a".repeat(BODY_BYTES_MAX - 100)});
        let body = template.render(&Message::of(&event.to_string())).unwrap().unwrap();
        assert_eq!(serde_json::from_str::<serde_json::Value>(&body).unwrap(), event);
    }

    #[test]
    fn longest_expressions_do_not_overflow_the_stack() {
        for (start, unit, end) in
            [("1", "+1", ""), ("", "-", "1"), ("1", "|e", ""), ("", "1 if id else ", "1")]
        {
            let source = format!("{{{{ {start}{}{end} }}}}", unit.repeat((BYTES_MAX - 7) / unit.len()));
            BodyTemplate::new(&source, true).expect(unit);
        }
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
            ("[{% if runbook_url %}{{ runbook_url }}{% endif %}]", "not render valid JSON"),
            ("", "renders nothing"),
            ("{{ 'x' * 300000 }}", "more than"),
            ("{% for a in range(999) %}{% for b in range(999) %}{% endfor %}{% endfor %}", "fuel"),
        ] {
            let why = BodyTemplate::new(source, true).expect_err(source);
            assert!(why.contains(expected), "{source}: {why}");
        }
    }
}
