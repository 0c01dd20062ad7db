//! Validates `--runbook-url`. This is strict, because a receiver rejects a whole notification for an invalid link.

use url::{Host, Position, Url};

use crate::base::failure::{Failure, FailureKind};
use crate::present::runbook::RunbookUrl;
use crate::shell::nats::config::Secret;

/// The longest URL, in bytes. It leaves most of a Discord message for the alert.
const BYTES_MAX: usize = 255;

/// Returns where links lead, or `None` if notifications get no links. Errors don't quote the URL, which may contain a
/// password.
pub(super) fn parse(given: Option<&Secret>) -> Result<Option<RunbookUrl>, Failure> {
    match given.map(|given| given.expose().trim()) {
        None => Ok(RunbookUrl::of_release()),
        Some("none") => Ok(None),
        Some(text) => validated(text).map(|url| Some(RunbookUrl::new(url.as_str()))).map_err(|why| {
            let hint = "give the address of a status page, such as http://10.0.0.1:7778, or of the directory that \
                holds a copy of runbook.md";
            Failure::new(FailureKind::Config, format!("--runbook-url {why}"), hint)
        }),
    }
}

fn validated(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("is not a valid URL: {error}"))?;
    if !["http", "https"].contains(&url.scheme()) {
        return Err("is not an http or https URL".to_owned());
    }
    if !url[Position::BeforeUsername..Position::BeforeHost].is_empty() {
        return Err("has credentials, which every notification would show".to_owned());
    }
    if !url[Position::AfterPath..].is_empty() {
        return Err("has a query or a fragment".to_owned());
    }
    if url.as_str().len() > BYTES_MAX {
        return Err(format!("has more than {BYTES_MAX} bytes"));
    }
    // `Url` tolerates characters that end a link in a chat, and stray percent signs, for which Alertmanager rejects
    // an alert.
    let domain = if let Some(Host::Domain(domain)) = url.host() { domain } else { "" };
    let odd = |text: &str, allowed: &str| {
        text.chars().find(|it| !it.is_ascii_alphanumeric() && !allowed.contains(*it))
    };
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let stray = url.path().split('%').skip(1).any(|rest| !is_escape(rest)).then_some('%');
    match odd(domain, "-._").or(odd(url.path(), "-._~/:@+=,%")).or(stray) {
        Some(character) => Err(format!("contains `{character}`, which would break the link")),
        None => Ok(url),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(text: &str) -> Result<Option<String>, String> {
        let base = parse(Some(&text.into())).map_err(|failure| failure.to_string())?;
        Ok(base.and_then(|base| base.link("NEW", "")))
    }

    #[test]
    fn accepts_status_pages_and_directories() {
        for (given, base) in [
            ("http://10.0.0.1:7778", "http://10.0.0.1:7778"),
            ("http://[::1]:7778/", "http://[::1]:7778"),
            ("HTTPS://Example.org/a b/ü/", "https://example.org/a%20b/%C3%BC"),
            ("https://example.org/v2/runbook.md", "https://example.org/v2"),
        ] {
            assert_eq!(link(given), Ok(Some(format!("{base}/runbook.md"))));
        }
        assert_eq!(link("none"), Ok(None));
    }

    #[test]
    fn rejects_what_would_break_a_link() {
        for (given, why) in [
            ("example.org", "not a valid URL"),
            ("localhost:7778", "not an http"),
            ("http://:s3cr3t@example.org", "credentials"),
            ("http://example.org/?", "query"),
            ("http://example.org/#a", "fragment"),
            ("http://example.org/a|b", "`|`"),
            ("http://example.org/100%", "`%`"),
            ("http://example.org/%zz", "`%`"),
            ("http://a{b.example.org", "`{`"),
            (&format!("http://example.org/{}", "a".repeat(BYTES_MAX)), "more than"),
        ] {
            let error = link(given).expect_err(given);
            assert!(error.contains(why) && !error.contains("s3cr3t"), "{error}");
        }
    }
}
