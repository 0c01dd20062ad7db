//! Writes metrics in the Prometheus text format and in OpenMetrics.
//!
//! Each exposition is written from a snapshot of the values. There is no registry, so a series disappears
//! with its peer or group. Both formats contain the same samples
//! (prometheus.io/docs/instrumenting/exposition_formats, the OpenMetrics specification 1.0.0).
//!
//! The `prometheus-client` crate (0.26) can't replace this, because it has no summaries, and the type of a
//! documented metric must not change.

use std::borrow::Cow;
use std::fmt::Display;

use crate::base::text::printable;

/// A text format for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The text format of Prometheus, version 0.0.4.
    Prometheus,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl Format {
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Chooses the format from an HTTP `Accept` header. OpenMetrics is chosen if the client accepts it and
    /// doesn't prefer the Prometheus format.
    pub(crate) fn accepted(accept: &str) -> Self {
        let (mut open, mut plain) = (0, 0);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default().to_ascii_lowercase();
            let (mut weight, mut known) = (1_000, true);
            for parameter in parts {
                let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
                match name.trim().to_ascii_lowercase().as_str() {
                    "q" => weight = quality(value.trim()),
                    "version" => known = matches!(value.trim().trim_matches('"'), "1.0.0" | "0.0.1"),
                    _ => {}
                }
            }
            match media.as_str() {
                "application/openmetrics-text" if known => open = weight.max(open),
                "text/plain" | "text/*" => plain = weight.max(plain),
                _ => {}
            }
        }
        if open > 0 && open >= plain { Self::OpenMetrics } else { Self::Prometheus }
    }
}

/// Parses the `q` value of an `Accept` header into thousandths. An invalid value is 0.
fn quality(text: &str) -> u32 {
    let weight: f64 = text.parse().unwrap_or(0.0);
    // The value is between 0 and 1,000, so the cast loses nothing but the fraction.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is between 0 and 1,000")]
    let thousandths = (weight.clamp(0.0, 1.0) * 1_000.0) as u32;
    thousandths
}

/// The labels of a sample.
pub(crate) type Labels<'a> = [(&'static str, &'a str)];

/// A writer for metrics in a text format.
#[derive(Debug)]
pub(crate) struct Exposition {
    format: Format,
    text: String,
}

impl Exposition {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, text: String::new() }
    }

    /// Starts a gauge, whose value can rise and fall.
    pub(crate) fn gauge(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family("gauge", name, name, help)
    }

    /// Starts a counter. `name` ends with `_total`.
    pub(crate) fn counter(&mut self, name: &'static str, help: &str) -> Family<'_> {
        let family = name.strip_suffix("_total").filter(|_| self.format == Format::OpenMetrics);
        self.family("counter", family.unwrap_or(name), name, help)
    }

    /// Starts an info metric, whose data is in its labels. `name` ends with `_info`.
    pub(crate) fn info(&mut self, name: &'static str, help: &str) -> Family<'_> {
        match self.format {
            Format::Prometheus => self.gauge(name, help),
            Format::OpenMetrics => self.family("info", name.trim_suffix("_info"), name, help),
        }
    }

    /// Writes a summary metric, with `_count` and `_sum` but no quantiles.
    pub(crate) fn summary(&mut self, name: &'static str, help: &str, count: u64, sum: f64) {
        self.family("summary", name, name, help);
        self.sample(&format!("{name}_count"), &[], count);
        self.sample(&format!("{name}_sum"), &[], sum);
    }

    /// Writes the header of `family`, whose samples are called `name`.
    fn family(&mut self, kind: &str, family: &str, name: &'static str, help: &str) -> Family<'_> {
        let open = self.format == Format::OpenMetrics;
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        let help = if open { help.replace('"', "\\\"") } else { help };
        self.line(format_args!("# HELP {family} {help}"));
        self.line(format_args!("# TYPE {family} {kind}"));
        let unit = ["seconds", "bytes"].into_iter().find(|unit| family.ends_with(&format!("_{unit}")));
        if let Some(unit) = unit.filter(|_| open) {
            self.line(format_args!("# UNIT {family} {unit}"));
        }
        Family { page: self, name }
    }

    fn sample(&mut self, name: &str, labels: &Labels<'_>, value: impl Display) {
        self.text.push_str(name);
        for (place, (label, value)) in labels.iter().enumerate() {
            self.text.push(if place == 0 { '{' } else { ',' });
            self.text.extend([label, "=\"", &escaped(value), "\""]);
        }
        let end = if labels.is_empty() { "" } else { "}" };
        self.line(format_args!("{end} {value}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        self.text.push_str(&line.to_string());
        self.text.push('\n');
    }

    /// Returns the text without the `# EOF` terminator, so that more metrics can be appended to it.
    pub(crate) fn into_open_text(self) -> String {
        self.text
    }

    /// Returns the finished text.
    pub(crate) fn into_text(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

/// A metric family: all series with the same name.
#[derive(Debug)]
pub(crate) struct Family<'a> {
    page: &'a mut Exposition,
    name: &'static str,
}

impl Family<'_> {
    /// Writes the sample with these labels.
    pub(crate) fn sample(&mut self, labels: &Labels<'_>, value: impl Display) {
        self.page.sample(self.name, labels, value);
    }

    /// Writes a sample for each pair of labels and value.
    pub(crate) fn samples<'a>(
        mut self,
        samples: impl IntoIterator<Item = (impl AsRef<Labels<'a>>, impl Display)>,
    ) {
        samples.into_iter().for_each(|(labels, value)| self.sample(labels.as_ref(), value));
    }

    /// Writes the family's only sample, which has no labels.
    pub(crate) fn single(mut self, value: impl Display) {
        self.sample(&[], value);
    }
}

/// Formats a number; an unknown one is `NaN`.
pub(crate) fn number<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "NaN".to_owned(), |value| value.to_string())
}

/// Escapes a label value. Control characters are made visible first, because the metrics may also be printed
/// to a terminal.
fn escaped(value: &str) -> Cow<'_, str> {
    let visible = printable(value);
    if !visible.contains(['\\', '"', '\n']) {
        return visible;
    }
    // `printable` adds backslashes, which must be escaped too.
    Cow::Owned(visible.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header_selects_format() {
        let prometheus_2 = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;\
            version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
            application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,*/*;q=0.1";
        for (accept, format) in [
            (prometheus_2, Format::OpenMetrics),
            (prometheus_3, Format::OpenMetrics),
            ("Application/OpenMetrics-Text", Format::OpenMetrics),
            ("application/openmetrics-text;version=\"1.0.0\"", Format::OpenMetrics),
            ("", Format::Prometheus),
            ("*/*", Format::Prometheus),
            ("text/html", Format::Prometheus),
            ("text/plain;version=0.0.4", Format::Prometheus),
            ("application/openmetrics-text;q=0", Format::Prometheus),
            ("application/openmetrics-text;q=nonsense", Format::Prometheus),
            ("application/openmetrics-text;version=9.0.0", Format::Prometheus),
            ("application/openmetrics-text;q=0.3,text/plain;q=0.9", Format::Prometheus),
            (";;;,=,q=q=q", Format::Prometheus),
        ] {
            assert_eq!(Format::accepted(accept), format, "{accept}");
        }
    }

    #[test]
    fn prometheus_and_openmetrics_have_same_samples() {
        let page = |format| {
            let mut page = Exposition::new(format);
            page.gauge("m_wait_seconds", "How \"long\".").single(number(Some(0.5)));
            page.counter("m_events_total", "Events.").sample(&[("kind", "a"), ("of", "b")], 3);
            page.info("m_build_info", "The\nversion.").sample(&[("version", "1")], 1);
            page.summary("m_epoch_seconds", "Epochs.", 2, 0.25);
            page.into_text()
        };
        let samples = "m_wait_seconds 0.5\nm_events_total{kind=\"a\",of=\"b\"} 3\nm_build_info{version=\"1\"} 1\n\
            m_epoch_seconds_count 2\nm_epoch_seconds_sum 0.25\n";
        for format in [Format::Prometheus, Format::OpenMetrics] {
            let text = page(format);
            let of_samples = text.lines().filter(|line| !line.starts_with('#'));
            assert_eq!(of_samples.fold(String::new(), |text, line| text + line + "\n"), samples);
        }
        let plain = page(Format::Prometheus);
        assert!(plain.contains("# TYPE m_events_total counter\n"), "{plain}");
        assert!(plain.contains("# TYPE m_build_info gauge\n") && !plain.contains("# EOF"), "{plain}");
        assert!(plain.contains("# HELP m_build_info The\\nversion.\n"), "{plain}");
        let open = page(Format::OpenMetrics);
        for line in [
            "# HELP m_wait_seconds How \\\"long\\\".\n",
            "# UNIT m_wait_seconds seconds\n",
            "# TYPE m_events counter\n",
            "# TYPE m_build info\n",
            "# TYPE m_epoch_seconds summary\n",
        ] {
            assert!(open.contains(line), "{line:?} in {open}");
        }
        assert!(open.ends_with("\n# EOF\n"));
    }

    #[test]
    fn label_values_are_escaped() {
        for (value, text) in [
            ("s1", "s1"),
            ("a\"} 1", "a\\\"} 1"),
            ("a\\", "a\\\\"),
            ("a\\\"b", "a\\\\\\\"b"),
            ("a\nb 1\n# EOF", "a\\\\u{a}b 1\\\\u{a}# EOF"),
            ("\u{1b}[31m", "\\\\u{1b}[31m"),
        ] {
            assert_eq!(escaped(value), text);
        }
    }
}
