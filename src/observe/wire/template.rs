//! Templates: the text that the replies of all servers of one version share, and the positions of the
//! strings, numbers and times in it.
//!
//! Most replies differ only at these positions. Reading such a reply with a [`Template`] costs a fraction of
//! parsing it. In a healthy system, most replies also repeat the last reply of their server except for times
//! and counters; then nothing new is built at all ([`Template::repeats`]). **Invariant:** a payload that fits
//! a template is read to the same value that the decoder would produce. A payload with any other difference,
//! even of a single byte, does not fit and is left to the decoder.
//!
//! *The decoder* is the full JSON parser, [`decode_jsz`]. A *row* is an entry of `meta_cluster.replicas`.

mod scan;
mod token;

use std::cmp::Reverse;
use std::sync::Arc;

use super::json::{JszReply, is_name, seconds};
use super::{JetStream, Meta, REPLY_BYTES_MAX, Reject, Reply, Row, Usage, UsageField, decode_jsz, strict};
use crate::base::name::{Name, PeerId};
use token::{after_prefix, ignored_string, integer, natural, number, string};

/// Larger replies get no template and are always fully decoded. A leader's reply reaches this size at about
/// 2,000 peers.
const TEMPLATE_BYTES_MAX: usize = 256 << 10;
/// At most this many templates are kept: enough for the usual replies of a few versions. More would slow down
/// a reply that fits none, because it is compared with each.
const TEMPLATES_MAX: usize = 8;
/// After this many failed attempts to build a template, no more are made until [`Templates::forget_unused`]
/// is called, because an attempt costs more than decoding.
const FAILURES_MAX: u32 = 64;

/// The JSON text that many `JSZ` replies have in common, with placeholders for the values that differ.
#[derive(Debug)]
pub(crate) struct Template {
    /// The text that stays the same, without the placeholders.
    fixed: Box<[u8]>,
    placeholders: Box<[Placeholder]>,
    /// A decoded reply with its variable strings cleared. It is cloned and filled in for each payload.
    blank: Reply,
}

/// A position at which the replies of one template differ.
#[derive(Clone, Copy, Debug)]
struct Placeholder {
    /// How many bytes of the fixed text come before the placeholder.
    after: usize,
    value: Value,
}

/// The kind of value in a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Value {
    /// An integer that the decoder ignores.
    Number,
    /// The inside of a string that the decoder ignores.
    String,
    /// The inside of a string that the decoder uses.
    Text(Text),
    /// A zero-length marker at the start of each row of `data.meta_cluster.replicas`.
    Row,
    /// `server.seq`
    Sequence,
    /// `data.meta_cluster.replicas[].active`
    Active,
    /// `data.meta_cluster.replicas[].lag`
    Lag,
    /// A load figure: either a number, or the timestamp string of the server's last snapshot.
    Usage(UsageField),
}

impl Value {
    /// Whether the value is the inside of a string that the decoder uses.
    fn is_string(self) -> bool {
        matches!(self, Self::Text(_) | Self::Usage(UsageField::SnapshotTime))
    }
}

/// A string that the decoder uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Text {
    /// `server.name`
    Name,
    /// `server.id`
    Id,
    /// `server.cluster`
    Cluster,
    /// `server.domain`
    Domain,
    /// `server.ver`
    Version,
    /// `data.config.domain`
    ConfigDomain,
    /// `data.meta_cluster.name`
    MetaCluster,
    /// `data.meta_cluster.leader`
    Leader,
    /// `data.meta_cluster.peer`
    LeaderId,
    /// `data.meta_cluster.replicas[].name`
    RowName,
    /// `data.meta_cluster.replicas[].peer`
    RowPeer,
}

/// The values that may change in a reply that otherwise repeats the same server's previous reply.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The server's message sequence number (`server.seq`).
    sequence: u64,
    /// How long ago the leader heard from each peer, in the order of the rows.
    active_ns: Vec<i64>,
    /// The load of the server.
    usage: Usage,
}

impl Template {
    /// Builds a template from a payload that was decoded to `reply`. Returns `None` if the payload is too
    /// large, has invalid fields, or cannot be read back exactly with a template.
    fn new(payload: &[u8], reply: &Reply) -> Option<Self> {
        if payload.len() > TEMPLATE_BYTES_MAX || !reply.flaws.is_empty() {
            return None;
        }
        strict::<JszReply<'_>>(payload).ok()?.ok()?;
        let (fixed, placeholders) = scan::scan(payload)?;
        let template = Self { fixed, placeholders, blank: blank(reply.clone()) };
        // Accept the template only if it reproduces the decoder's result. It doesn't if the decoder derived a
        // name or ID from another field.
        (template.read(std::str::from_utf8(payload).ok()?)? == *reply).then_some(template)
    }

    /// Matches a payload against the template; `None` if it does not fit. At each placeholder that the
    /// decoder uses, `fill` is called with the rest of the payload, and must return the length of the value.
    fn walk<'a>(
        &self,
        payload: &'a [u8],
        mut fill: impl FnMut(Value, &'a [u8]) -> Option<usize>,
    ) -> Option<()> {
        let (mut rest, mut from) = (payload, 0);
        for Placeholder { after, value } in &self.placeholders {
            rest = after_prefix(rest, &self.fixed[from..*after])?;
            let length = match value {
                Value::Number => number(rest)?,
                Value::String => ignored_string(rest)?,
                Value::Text(_)
                | Value::Row
                | Value::Sequence
                | Value::Active
                | Value::Lag
                | Value::Usage(_) => fill(*value, rest)?,
            };
            (rest, from) = (&rest[length..], *after);
        }
        (*rest == self.fixed[from..]).then_some(())
    }

    /// Decodes a payload with this template. Returns `None` if it does not fit, or has a value that needs the
    /// full decoder, such as an out-of-range number or a leader name without a peer ID.
    fn read(&self, payload: &str) -> Option<Reply> {
        let mut reply = self.blank.clone();
        let (mut rows, mut usage) = (0, Usage::default());
        self.walk(payload.as_bytes(), |value, rest| match value {
            Value::Text(field) => {
                let start = payload.len() - rest.len();
                let text = payload.get(start..start + string(rest)?)?;
                set_text(&mut reply, field, rows, text).map(|()| text.len())
            }
            Value::Row => {
                rows += 1;
                Some(0)
            }
            Value::Sequence => natural(rest, &mut reply.server.sequence),
            Value::Active => integer(rest, &mut row_of(&mut reply, rows)?.active_ns),
            Value::Lag => natural(rest, &mut row_of(&mut reply, rows)?.lag),
            Value::Usage(field) => set_usage(&mut usage, field, rest),
            Value::Number | Value::String => None,
        })?;
        if let Some(meta) = reply.jetstream.meta_mut() {
            meta.usage = usage;
        }
        let is_usual =
            |meta: &Meta| meta.leader.is_some() == meta.leader_id.is_some() && !meta.is_uninformative();
        reply.jetstream.meta().is_none_or(is_usual).then_some(reply)
    }

    /// Whether a payload repeats the `last` reply, which was read with this template. The sequence number,
    /// the times since the last contacts and the load may differ; they are stored in `changes`.
    pub(crate) fn repeats(&self, payload: &[u8], last: &Reply, changes: &mut Changes) -> bool {
        let Changes { sequence, active_ns, usage } = changes;
        (*sequence, *usage) = (0, Usage::default());
        active_ns.clear();
        let mut rows = match &last.jetstream {
            JetStream::Member(meta) => meta.rows.iter(),
            JetStream::Standalone | JetStream::Disabled => [].iter(),
        };
        let mut row = None;
        let repeats = self.walk(payload, |value, rest| match value {
            Value::Text(text) => {
                let reported = reported(text, last, row)?;
                after_prefix(rest, reported).map(|_| reported.len())
            }
            Value::Row => {
                row = rows.next();
                active_ns.push(0);
                Some(0)
            }
            Value::Sequence => natural(rest, sequence),
            Value::Active => integer(rest, active_ns.last_mut()?),
            Value::Lag => {
                let mut lag = 0;
                natural(rest, &mut lag).filter(|_| row.is_some_and(|row| row.lag == lag))
            }
            Value::Usage(field) => set_usage(usage, field, rest),
            Value::Number | Value::String => None,
        });
        repeats.is_some()
    }
}

/// Clears the names and IDs of a reply that becomes a template's base. The decoder may have derived some from
/// other fields, so they must not leak into later replies, and others are costly to copy.
fn blank(mut reply: Reply) -> Reply {
    (reply.server.id, reply.server.domain) = Default::default();
    if let Some(meta) = reply.jetstream.meta_mut() {
        (meta.leader, meta.leader_id) = (None, None);
        let nobody = PeerId::of_server("");
        meta.rows.iter_mut().for_each(|row| (row.name, row.peer) = (None, nobody));
    }
    reply
}

/// Sets a string field of `reply`. `rows` is the number of replica rows that have started so far.
fn set_text(reply: &mut Reply, field: Text, rows: usize, text: &str) -> Option<()> {
    let server = &mut reply.server;
    match field {
        Text::Name if text.is_empty() => return None,
        Text::Name => (server.name, server.peer) = (Name::new(text), PeerId::of_server(text)),
        Text::Id => server.id = Name::new(text),
        Text::Cluster => server.cluster = Name::new(text),
        Text::Domain | Text::Leader if text.is_empty() => {}
        Text::ConfigDomain if !server.domain.is_empty() => {}
        Text::Domain | Text::ConfigDomain => server.domain = Name::new(text),
        Text::Version => server.version = Name::new(text),
        Text::MetaCluster => reply.jetstream.meta_mut()?.cluster = Name::new(text),
        Text::Leader => reply.jetstream.meta_mut()?.leader = Some(Name::new(text)),
        Text::LeaderId => {
            reply.jetstream.meta_mut()?.leader_id = PeerId::parse(text).filter(PeerId::is_valid)
        }
        Text::RowName => row_of(reply, rows)?.name = is_name(text).then(|| Name::new(text)),
        Text::RowPeer => row_of(reply, rows)?.peer = PeerId::parse(text)?,
    }
    Some(())
}

/// Parses the usage figure at the start of `rest`, stores it and returns its length in bytes. Returns `None`
/// for an invalid number, so that the full decoder runs and reports it.
#[inline(always)]
fn set_usage(usage: &mut Usage, field: UsageField, rest: &[u8]) -> Option<usize> {
    let mut amount = 0;
    let length = if field == UsageField::SnapshotTime {
        let length = string(rest)?;
        amount = seconds(std::str::from_utf8(&rest[..length]).ok()?);
        length
    } else {
        integer(rest, &mut amount)?
    };
    usage.set(field, amount).then_some(length)
}

fn row_of(reply: &mut Reply, rows: usize) -> Option<&mut Row> {
    reply.jetstream.meta_mut()?.rows.get_mut(rows.checked_sub(1)?)
}

/// Returns the value of the string field `text` in the last reply, for comparison with the new payload. A
/// value that the decoder truncated or derived from another field simply fails to match.
#[inline(always)]
fn reported<'a>(text: Text, last: &'a Reply, row: Option<&'a Row>) -> Option<&'a [u8]> {
    let server = &last.server;
    let meta = last.jetstream.meta();
    let optional = |name: &'a Option<Name>| name.as_ref().map_or(&[][..], Name::as_bytes);
    Some(match text {
        Text::Name => server.name.as_bytes(),
        Text::Id => server.id.as_bytes(),
        Text::Cluster => server.cluster.as_bytes(),
        Text::Domain | Text::ConfigDomain => server.domain.as_bytes(),
        Text::Version => server.version.as_bytes(),
        Text::MetaCluster => meta?.cluster.as_bytes(),
        Text::Leader => optional(&meta?.leader),
        Text::LeaderId => meta?.leader_id.as_ref().map_or(&[][..], |id| id.as_bytes()),
        Text::RowName => optional(&row?.name),
        Text::RowPeer => row?.peer.as_bytes(),
    })
}

impl Changes {
    /// Writes these new values into the server's cached previous reply. Returns whether its load has changed.
    pub(crate) fn apply(&self, reply: &mut Reply) -> bool {
        reply.server.sequence = self.sequence;
        let JetStream::Member(meta) = &mut reply.jetstream else { return false };
        for (row, active_ns) in meta.rows.iter_mut().zip(&self.active_ns) {
            row.active_ns = *active_ns;
        }
        std::mem::replace(&mut meta.usage, self.usage) != self.usage
    }
}

/// The templates of recent replies, each with its recent number of matches. The most used is tried first.
#[derive(Debug, Default)]
pub(crate) struct Templates {
    known: Vec<(Arc<Template>, u32)>,
    failures: u32,
}

impl Templates {
    /// Decodes one reply to `JSZ`, with the same result as [`decode_jsz`]. Also returns the template of the
    /// reply, if it has one.
    pub(crate) fn decode_jsz(&mut self, payload: &[u8]) -> Result<(Reply, Option<Arc<Template>>), Reject> {
        let Self { known, failures } = self;
        // Validating UTF-8 once for the whole payload is faster than validating each string.
        let text = std::str::from_utf8(payload).ok().filter(|text| text.len() <= REPLY_BYTES_MAX);
        for (template, uses) in known.iter_mut() {
            if let Some(reply) = text.and_then(|text| template.read(text)) {
                let template = Some(Arc::clone(template));
                *uses = uses.saturating_add(1);
                known.sort_by_key(|(_, uses)| Reverse(*uses));
                return Ok((reply, template));
            }
        }
        let reply = decode_jsz(payload)?;
        if known.len() >= TEMPLATES_MAX || *failures >= FAILURES_MAX {
            return Ok((reply, None));
        }
        let template = Template::new(payload, &reply).map(Arc::new);
        *failures += u32::from(template.is_none());
        known.extend(template.clone().map(|template| (template, 0)));
        Ok((reply, template))
    }

    /// Removes the templates that no server's last reply uses.
    pub(crate) fn forget_unused(&mut self) {
        self.failures = 0;
        self.known.retain(|(template, _)| Arc::strong_count(template) > 1);
        self.known.iter_mut().for_each(|(_, uses)| *uses /= 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::wire::decode_jsz;

    const REPLY: &str = r#"{"server":{"name":"s1","id":"N1","cluster":"c1","ver":"2.15.1","seq":41,"time":"2026-11-23T05:03:30.055Z"},"data":{"messages":7,"now":"2026-11-23T05:03:30.055Z","api":{"total":9,"rate":1.5},"config":{"domain":"d","max_storage":100,"store_dir":"/data"},"meta_cluster":{"name":"c1","leader":"s1","peer":"k2My6qdB","replicas":[{"name":"s2","current":true,"active":706500,"peer":"noC8kOtg","lag":3},{"name":"s3","current":true,"active":-12,"peer":"3ahZoO2Q"}],"cluster_size":3,"quorum_needed":2,"pending":0,"snapshot":{"pending_size":1,"last_time":"2026-11-23T05:03:30.055Z","last_duration":5}},"storage":8,"streams":2}}"#;

    fn template(text: &str) -> Option<Template> {
        Template::new(text.as_bytes(), &decode_jsz(text.as_bytes()).ok()?)
    }

    /// Whether the text repeats the last reply. If so, checks that the template and the decoder read it to
    /// the same value.
    #[track_caller]
    fn repeats(text: &str) -> bool {
        let mut changes = Changes::default();
        let mut reply = decode_jsz(REPLY.as_bytes()).unwrap();
        let repeats = template(REPLY).unwrap().repeats(text.as_bytes(), &reply, &mut changes);
        if repeats {
            changes.apply(&mut reply);
            assert_eq!(Ok(reply), decode_jsz(text.as_bytes()), "{text}");
        }
        repeats
    }

    /// Whether the text fits the template of the reply. If so, checks that the template and the decoder read
    /// it to the same value.
    #[track_caller]
    fn fits(text: &str) -> bool {
        let template = template(REPLY).unwrap();
        let read = template.read(text).map(Ok);
        read.inspect(|read| assert_eq!(*read, decode_jsz(text.as_bytes()), "{text}")).is_some()
    }

    #[test]
    fn cached_reply_is_reused_if_only_counters_change() {
        assert!(repeats(REPLY));
        for (from, to) in [
            ("\"seq\":41", "\"seq\":4294967296"),
            ("\"time\":\"2026-11-23T05:03:30.055Z\"", "\"time\":\"2026-11-24T05:03:30.0557+02:00\""),
            ("\"messages\":7", "\"messages\":-70000"),
            ("\"total\":9", "\"total\":0"),
            ("706500", "1"),
            ("-12", "9223372036854775807"),
            ("\"pending\":0", "\"pending\":12"),
            ("\"storage\":8", "\"storage\":80000000000"),
            ("\"streams\":2", "\"streams\":0"),
            ("\"max_storage\":100", "\"max_storage\":-1"),
            ("\"pending_size\":1", "\"pending_size\":77"),
            ("\"last_duration\":5", "\"last_duration\":6000000000"),
            ("\"last_time\":\"2026-11-23T05:03:30.055Z\"", "\"last_time\":\"2026-11-24T05:03:30.1+02:00\""),
            ("\"last_time\":\"2026-11-23T05:03:30.055Z\"", "\"last_time\":\"0001-01-01T00:00:00Z\""),
        ] {
            assert!(repeats(&REPLY.replace(from, to)), "{to}");
        }
    }

    #[test]
    fn reply_with_changed_strings_still_fits_template() {
        for (from, to) in [
            ("\"s2\"", "\"s4\""),
            ("\"s2\"", "\"Server name unknown at this time (peerID: x)\""),
            ("3ahZoO2Q", "no id of a peer"),
            ("\"N1\"", "\"N2\""),
            ("2.15.1", "größe"),
            ("\"s1\",\"peer\":\"k2My6qdB\"", "\"\",\"peer\":\"fqA4S4SK\""),
            ("\"d\"", "\"\""),
            ("\"lag\":3", "\"lag\":4"),
        ] {
            let text = REPLY.replace(from, to);
            assert!(text != REPLY && fits(&text) && !repeats(&text), "{to}");
        }
        for (from, to) in [
            ("\"s2\"", "\"s\\u0034\""),
            ("\"s2\"", "\"s\n\""),
            ("\"s2\"", "\"s2"),
            ("true", "false"),
            ("-12", "-0"),
            ("\"s1\",\"peer\"", "\"\",\"peer\""),
            ("k2My6qdB", "fqA4S4SK"),
            ("3ahZoO2Q", ""),
            ("\"name\":\"s1\"", "\"name\":\"\""),
            ("\"storage\":8", "\"storage\":-8"),
            ("\"last_duration\":5", "\"last_duration\":86400000000001"),
        ] {
            assert!(!fits(&REPLY.replace(from, to)), "{to}");
        }
    }

    #[test]
    fn reply_is_reparsed_if_more_than_counters_change() {
        for (from, to) in [
            ("\"s2\"", "\"s4\""),
            ("\"lag\":3", "\"lag\":4"),
            ("\"lag\":3", "\"lag\":3,\"offline\":true"),
            ("\"cluster_size\":3", "\"cluster_size\":4"),
            ("\"quorum_needed\":2", "\"quorum_needed\":1"),
            ("2.15.1", "2.15.2"),
            ("true", "false"),
            ("706500", "0706500"),
            ("706500", "7.5"),
            ("706500", "\"7\""),
            ("706500", ""),
            ("-12", "9223372036854775808"),
            ("\"seq\":41", "\"seq\":-1"),
            ("\"seq\":41", "\"seq\":18446744073709551616"),
            ("\"rate\":1.5", "\"rate\":1.6"),
            ("2}}", "2}} "),
            ("2}}", "2}"),
            // An invalid number must reach the full decoder, which reports it.
            ("\"storage\":8", "\"storage\":-8"),
            ("\"storage\":8", "\"storage\":18446744073709551615"),
            ("\"storage\":8", "\"storage\":8e1"),
            ("\"last_duration\":5", "\"last_duration\":86400000000001"),
            (",\"last_duration\":5", ""),
            ("\"N1\"", "\"N2\""),
        ] {
            assert!(!repeats(&REPLY.replace(from, to)), "{to}");
        }
    }

    /// A `store_dir` with JSON escapes still fits a template. After too many failed attempts to build a
    /// template, no more are built until `forget_unused` is called.
    #[test]
    fn escaped_paths_get_templates_but_repeated_failures_pause_building() {
        for path in [r"C:\\nats\\data", r"D:\\", r"/a\u0026b"] {
            let text = REPLY.replace("/data", path);
            assert!(template(&text).is_some() && repeats(&text), "{path}");
        }
        assert!(!fits(&REPLY.replace("/data", r"C:\")) && !fits(&REPLY.replace("/data", r"C:\x")));
        let mut templates = Templates::default();
        for _ in 0..FAILURES_MAX {
            templates.decode_jsz(REPLY.replace(":7,", ": 7,").as_bytes()).unwrap();
        }
        assert!(templates.decode_jsz(REPLY.as_bytes()).unwrap().1.is_none());
        templates.forget_unused();
        assert!(templates.decode_jsz(REPLY.as_bytes()).unwrap().1.is_some());
    }

    /// Changes each value of a reply in turn and compares the decoders' results, which would differ if one
    /// decoder missed that field.
    #[test]
    fn all_decoders_read_same_fields() {
        let complete = REPLY
            .replace("\"lag\":3", "\"lag\":3,\"offline\":false")
            .replace("\"seq\"", "\"domain\":\"d\",\"seq\"")
            .replace("\"max_storage\"", "\"max_memory\":50,\"max_storage\"")
            .replace("\"pending\":0", r#""pending":1,"pending_requests":1,"pending_infos":1,"rescue":false"#)
            .replace(
                "\"streams\"",
                r#""disabled":false,"consumers":4,"messages":6,"bytes":7,"ha_assets":2,"streams""#,
            )
            .replace("\"storage\"", r#""reserved_memory":3,"reserved_storage":9,"accounts":1,"storage""#);
        let (template, error) = (template(&complete).unwrap(), serde_json::from_str::<u8>("").unwrap_err());
        let mut fitted = 0;
        for (at, _) in complete.match_indices("\":") {
            let (head, value) = complete.split_at(at + 2);
            let value = match value.as_bytes()[0] {
                b'"' => format!("\"3{}", &value[2..]),
                b't' => value.replacen("true", "false", 1),
                b'f' => value.replacen("false", "true", 1),
                b'0'..=b'9' => format!("1{value}"),
                _ => continue,
            };
            let text = format!("{head}{value}");
            let strict = decode_jsz(text.as_bytes()).unwrap();
            let lenient = crate::observe::wire::lenient::Text::of(text.as_bytes()).jsz(&error).unwrap();
            assert_eq!((&lenient.server, &lenient.jetstream), (&strict.server, &strict.jetstream), "{head}");
            fitted += usize::from(
                template.read(&text).inspect(|read| assert_eq!(*read, strict, "{head}")).is_some(),
            );
        }
        assert!(fitted > 30, "{fitted}");
    }

    #[test]
    fn json_unlike_server_output_gets_no_template() {
        assert!(template(REPLY).is_some());
        for (from, to) in [
            ("\"seq\"", "\"s\\u0065q\""),
            ("\"s2\"", "\"s\\u0032\""),
            ("\"messages\":7", "\"messages\": 7"),
            ("\"storage\":8", "\"storage\":8e1"),
            ("\"messages\":7", &format!("\"messages\":{}{}", "[".repeat(40), "]".repeat(40))),
            ("\"cluster_size\":3", "\"cluster_size\":\"3\""),
            ("\"lag\":3", "\"lag\":3,\"lag\":3"),
        ] {
            assert!(template(&REPLY.replace(from, to)).is_none(), "{to}");
        }
    }

    #[test]
    fn sequence_number_does_not_leak_into_next_reply() {
        let mut changes = Changes::default();
        let other = decode_jsz(REPLY.as_bytes()).unwrap();
        assert!(template(REPLY).unwrap().repeats(REPLY.as_bytes(), &other, &mut changes));
        let text = REPLY.replace("\"seq\":41,", "");
        let mut reply = decode_jsz(text.as_bytes()).unwrap();
        assert!(template(&text).unwrap().repeats(text.as_bytes(), &reply, &mut changes));
        changes.apply(&mut reply);
        assert_eq!(Ok(reply), decode_jsz(text.as_bytes()));
    }
}
