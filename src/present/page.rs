//! The status page that a watcher serves: a self-contained HTML file, and the JSON data for its script.
//!
//! The script inserts all data as text, never as markup. Without scripts, the page shows the text of the
//! terminal view, and reloads itself.

use crate::base::rejection::Rejection;
use crate::present::report::json;
use crate::present::report::words::{CAUSE_LABELS, EVIDENCE_LABELS, VERDICT_LABELS, WITHOUT_LEADER};
use crate::present::screen::{Size, Viewer};
use crate::present::status::SystemStatus;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The exact script of the page, so that a content security policy can name its hash.
pub(crate) const SCRIPT: &str = include_str!("page/page.js");
/// The exact style sheet of the page.
pub(crate) const STYLE: &str = include_str!("page/page.css");
const PAGE: &str = include_str!("page/page.html");

/// A link for browsers that have JavaScript disabled.
const ALL_DOWN: &str = "<a href=\"procedures.md?topic=all-down\">Open the procedure</a>";

/// The dimensions of the plain-text view that the status page shows when JavaScript is disabled.
const SIZE: Size = Size { columns: 100, rows: 120 };

/// Returns the plain text that the status page shows when JavaScript is disabled.
pub(super) fn text(status: Option<Arc<SystemStatus>>, rejection: Option<Rejection>, now_ns: i64) -> String {
    let mut viewer = Viewer::default();
    viewer.set_rejection(rejection);
    if let Some(status) = status {
        viewer.take(status);
    }
    let mut lines: Vec<String> = viewer.draw(SIZE, now_ns).iter().map(|line| line.text()).collect();
    // Drop the footer, which lists the terminal's key bindings.
    lines.pop();
    lines.join("\n").trim_end().to_owned()
}

/// Renders the status page with its embedded JSON document and its plain-text fallback. `advice` says what to do if
/// no server responds.
pub(super) fn render_html(document: &str, text: &str, rejection: Option<Rejection>, advice: &str) -> String {
    let all_down = format!("<p>If no server is responding: {}. {ALL_DOWN}.</p>", escape_html(advice));
    let parts = [
        ("rejection", rejection.map_or("", Rejection::as_str).to_owned()),
        ("advice", if rejection.is_none() { all_down } else { String::new() }),
        ("outage", escape_for_script(&serde_json::json!(advice).to_string())),
        ("style", STYLE.to_owned()),
        ("text", escape_html(text)),
        ("version", escape_html(env!("CARGO_PKG_VERSION"))),
        ("status", escape_for_script(document)),
        ("words", escape_for_script(&display_labels())),
        ("script", SCRIPT.to_owned()),
    ];
    fill_template(PAGE, &parts)
}

/// Returns the display text for enum values as JSON, so that the status page uses the same wording as the
/// terminal.
fn display_labels() -> String {
    let verdicts = BTreeMap::from(VERDICT_LABELS.map(|(verdict, text)| (verdict.to_string(), text)));
    let witnesses = BTreeMap::from(EVIDENCE_LABELS.map(|(witness, text)| (witness.to_string(), text)));
    let causes = BTreeMap::from(CAUSE_LABELS.map(|(cause, text)| (cause.to_string(), text)));
    let rejections = Rejection::ALL.map(|it| (it.as_str(), (it.headline("metawatch"), it.advice())));
    serde_json::json!({
        "verdicts": verdicts, "witnesses": witnesses, "withoutLeader": WITHOUT_LEADER,
        "causes": causes, "rejections": BTreeMap::from(rejections),
    })
    .to_string()
}

/// Replaces each `{{name}}` placeholder in a single pass, so that placeholders inside a value aren't
/// expanded.
pub(super) fn fill_template(template: &str, parts: &[(&str, String)]) -> String {
    let mut page = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        page.push_str(before);
        let Some((name, after)) = after.split_once("}}") else { break };
        let part = parts.iter().find(|(known, _)| *known == name);
        page.push_str(part.map_or("", |(_, text)| text.as_str()));
        rest = after;
    }
    page.push_str(rest);
    page
}

pub(super) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

/// Escapes JSON for use in a script, so that nothing in it ends the script or starts a comment.
fn escape_for_script(json: &str) -> String {
    json::escape(json, |character| matches!(character, '<' | '>' | '&' | '\u{2028}' | '\u{2029}'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_json_escaping_round_trips() {
        let input = "</script><!--<script>\u{2028}&amp;\u{2029}";
        let json = escape_for_script(&serde_json::to_string(input).expect("JSON"));
        assert!(!json.contains(['<', '>', '&', '\u{2028}', '\u{2029}']), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), input);
    }

    #[test]
    fn placeholders_in_values_not_expanded() {
        let parts = [("a", "{{b}}".to_owned()), ("b", "x".to_owned())];
        assert_eq!(fill_template("{{a}}-{{b}}-{{c}}.", &parts), "{{b}}-x-.");
    }

    #[test]
    fn initial_page_is_self_contained() {
        let page = render_html("null", &text(None, None, 0), None, "");
        assert!(page.contains(r#"<script type="application/json" id="status">null</script>"#));
        assert!(page.contains("waiting for the first poll"));
        let placeholders = ["{{style}}", "{{text}}", "{{status}}", "{{words}}", "{{script}}", "{{version}}"];
        assert!(placeholders.iter().all(|placeholder| !page.contains(placeholder)));
        let own = page.replace("http://www.w3.org/2000/svg", "");
        assert!(!own.contains("http://") && !own.contains("https://") && !own.contains("//cdn"));
        assert!(!SCRIPT.contains("innerHTML") && !SCRIPT.contains("insertAdjacentHTML"));
        assert!(!SCRIPT.contains("</script") && !STYLE.contains("</style"));
    }
}
