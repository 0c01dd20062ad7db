//! Templates: the text that the replies of all servers of one version share, and the positions of the
//! strings, numbers and times in it.
//!
//! Most replies differ only at these positions. Reading such a reply with a [`Template`] costs a fraction of
//! parsing it. In a healthy system, most replies also repeat the last reply of their server except for times
//! and counters; then nothing new is built at all ([`Template::repeats`]). **Invariant:** a payload that fits
//! a template is read to the same value that the decoder would produce. A payload with any other difference,
//! even of a single byte, does not fit and is left to the decoder.

mod scan;
mod token;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use super::fields::Flaws;
use super::json::{JszReply, Replica, seconds};
use super::shapes::{Amount, Object};
use super::{JetStream, REPLY_BYTES_MAX, Reject, Reply, Row, Usage, UsageField, decode_jsz, jsz, strict};
use crate::name::Name;
use token::{after_prefix, integer, natural, number, string};

/// Larger replies are left to the decoder. Leaders of about 2,000 peers send such replies.
const TEMPLATE_BYTES_MAX: usize = 256 << 10;
/// At most this many templates are kept: enough for the usual replies of a few versions. An unusual reply is
/// compared with each of them in vain.
const TEMPLATES_MAX: usize = 8;

/// The text that many replies have in common.
#[derive(Debug)]
pub struct Template {
    /// The text that stays the same, without the gaps.
    fixed: Box<[u8]>,
    gaps: Box<[Gap]>,
    /// What the decoder produces for such a reply, without its strings.
    blank: JszReply<'static>,
}

/// A position at which the replies of one template differ.
#[derive(Clone, Copy, Debug)]
struct Gap {
    /// How many bytes of the fixed text come before it.
    after: usize,
    value: Value,
}

/// The kind of value in a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Value {
    /// An integer that the decoder ignores.
    Number,
    /// The inside of a string that the decoder ignores.
    String,
    /// The inside of a string that the decoder uses.
    Text(Text),
    /// Nothing: the next row of `data.meta_cluster.replicas` begins here.
    Row,
    /// `server.seq`
    Sequence,
    /// `active` of a row
    Active,
    /// `lag` of a row
    Lag,
    /// A number of the server's load, or the inside of the string with the time of its last snapshot.
    Usage(UsageField),
}

impl Value {
    /// Whether it is the inside of a string that the decoder uses.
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
    /// `name` of a row
    RowName,
    /// `peer` of a row
    RowPeer,
}

/// The new values of a reply that otherwise repeats the last one.
#[derive(Debug, Default)]
pub struct Changes {
    /// The sequence number.
    sequence: u64,
    /// How long ago the leader heard from each peer, in the order of the rows.
    active_ns: Vec<i64>,
    /// The load of the server.
    usage: Usage,
}

impl Template {
    /// Returns the template of a payload that was decoded to `reply`; `None` if something in it is unusual.
    fn new(payload: &[u8], reply: &Reply) -> Option<Self> {
        if payload.len() > TEMPLATE_BYTES_MAX || !reply.flaws.is_empty() {
            return None;
        }
        let Ok(Ok(json)) = strict::<JszReply<'_>>(payload) else { return None };
        let (fixed, gaps) = scan::scan(payload)?;
        let template = Self { fixed, gaps, blank: json.without_texts() };
        // Check that the scan saw the same as the decoder.
        let read = jsz(template.read(payload)?, Flaws::default());
        (read.as_ref() == Ok(reply)).then_some(template)
    }

    /// Compares a payload with the template. Calls `fill` for each gap whose value the decoder uses, with the
    /// payload from there on; `fill` returns the length of the value. Returns `None` if the payload does not
    /// fit.
    fn walk<'a>(
        &self,
        payload: &'a [u8],
        mut fill: impl FnMut(Value, &'a [u8]) -> Option<usize>,
    ) -> Option<()> {
        let (mut rest, mut from) = (payload, 0);
        for Gap { after, value } in &self.gaps {
            rest = after_prefix(rest, &self.fixed[from..*after])?;
            let length = match value {
                Value::Number => number(rest)?,
                Value::String => string(rest)?,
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

    /// Reads a payload; `None` if it does not fit.
    fn read<'a>(&self, payload: &'a [u8]) -> Option<JszReply<'a>> {
        // Checking the text once as a whole saves checking each string.
        let text = std::str::from_utf8(payload).ok()?;
        let mut json: JszReply<'a> = self.blank.clone();
        let mut rows = 0;
        self.walk(payload, |value, rest| {
            rows += usize::from(value == Value::Row);
            fill(&mut json, value, rows, text.get(text.len() - rest.len()..)?)
        })?;
        Some(json)
    }

    /// Whether a payload repeats the `last` reply, which was read with this template. The sequence number,
    /// the times since the last contacts and the load may differ; they are stored in `changes`.
    pub fn repeats(&self, payload: &[u8], last: &Reply, changes: &mut Changes) -> bool {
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
                rest.starts_with(reported).then_some(reported.len())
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
            Value::Usage(field) => {
                let mut amount = 0;
                // An invalid number is a flaw, which only the decoder reports.
                amount_of(field, rest, &mut amount).filter(|_| usage.set(field, amount))
            }
            Value::Number | Value::String => None,
        });
        repeats.is_some()
    }
}

/// Stores the value of a gap and returns its length. `rows` is the number of rows that began before it.
fn fill<'a>(json: &mut JszReply<'a>, value: Value, rows: usize, text: &'a str) -> Option<usize> {
    let rest = text.as_bytes();
    match value {
        Value::Sequence => natural(rest, &mut json.server.0.seq),
        Value::Text(field) => {
            let length = string(rest)?;
            *place_of(json, field, rows)? = Cow::Borrowed(text.get(..length)?);
            Some(length)
        }
        Value::Active => integer(rest, &mut row_of(json, rows)?.active),
        Value::Lag => natural(rest, &mut row_of(json, rows)?.lag),
        Value::Usage(field) => {
            let mut amount = 0;
            let length = amount_of(field, rest, &mut amount)?;
            *json.data.as_mut()?.0.amount(field)? = Some(Amount(amount));
            Some(length)
        }
        Value::Row => Some(0),
        Value::Number | Value::String => None,
    }
}

/// Reads a number of the server's load. Returns its length.
fn amount_of(field: UsageField, rest: &[u8], amount: &mut i64) -> Option<usize> {
    if field != UsageField::SnapshotTime {
        return integer(rest, amount);
    }
    let length = string(rest)?;
    *amount = seconds(std::str::from_utf8(&rest[..length]).ok()?);
    Some(length)
}

fn row_of<'j, 'a>(json: &'j mut JszReply<'a>, rows: usize) -> Option<&'j mut Replica<'a>> {
    let Object(meta) = json.data.as_mut()?.0.meta_cluster.as_mut()?;
    meta.replicas.as_mut()?.entries.get_mut(rows.checked_sub(1)?).map(|Object(row)| row)
}

fn place_of<'j, 'a>(json: &'j mut JszReply<'a>, text: Text, rows: usize) -> Option<&'j mut Cow<'a, str>> {
    Some(match text {
        Text::Name => &mut json.server.0.name,
        Text::Id => &mut json.server.0.id,
        Text::Cluster => &mut json.server.0.cluster,
        Text::Domain => &mut json.server.0.domain,
        Text::Version => &mut json.server.0.ver,
        Text::ConfigDomain => &mut json.data.as_mut()?.0.config.as_mut()?.0.domain,
        Text::MetaCluster => &mut json.data.as_mut()?.0.meta_cluster.as_mut()?.0.name,
        Text::Leader => &mut json.data.as_mut()?.0.meta_cluster.as_mut()?.0.leader,
        Text::LeaderId => &mut json.data.as_mut()?.0.meta_cluster.as_mut()?.0.peer,
        Text::RowName => &mut row_of(json, rows)?.name,
        Text::RowPeer => &mut row_of(json, rows)?.peer,
    })
}

/// Returns the string of the last reply at this position, if it was kept as it was sent. A name that was
/// shortened or derived from another one never equals the new payload.
fn reported<'a>(text: Text, last: &'a Reply, row: Option<&'a Row>) -> Option<&'a [u8]> {
    let server = &last.server;
    let meta = match &last.jetstream {
        JetStream::Member(meta) => Some(meta),
        JetStream::Standalone | JetStream::Disabled => None,
    };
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
    /// Updates a reply that was repeated. Returns whether its load has changed.
    pub fn apply(&self, reply: &mut Reply) -> bool {
        reply.server.sequence = self.sequence;
        let JetStream::Member(meta) = &mut reply.jetstream else { return false };
        for (row, active_ns) in meta.rows.iter_mut().zip(&self.active_ns) {
            row.active_ns = *active_ns;
        }
        std::mem::replace(&mut meta.usage, self.usage) != self.usage
    }
}

/// The templates of recent replies, each with how many it has read lately. The most frequent is tried first.
#[derive(Debug, Default)]
pub struct Templates(Vec<(Arc<Template>, u32)>);

impl Templates {
    /// Decodes one reply to `JSZ`, with the same result as [`decode_jsz`]. Also returns the template of the
    /// reply, if it has one.
    pub fn decode_jsz(&mut self, payload: &[u8]) -> Result<(Reply, Option<Arc<Template>>), Reject> {
        let Self(known) = self;
        for (template, uses) in known.iter_mut().filter(|_| payload.len() <= REPLY_BYTES_MAX) {
            if let Some(json) = template.read(payload) {
                let reply = jsz(json, Flaws::default())?;
                let template = reply.flaws.is_empty().then(|| Arc::clone(template));
                *uses = uses.saturating_add(1);
                known.sort_by_key(|(_, uses)| Reverse(*uses));
                return Ok((reply, template));
            }
        }
        let reply = decode_jsz(payload)?;
        let template = (known.len() < TEMPLATES_MAX).then(|| Template::new(payload, &reply)).flatten();
        let template = template.map(Arc::new);
        known.extend(template.clone().map(|template| (template, 0)));
        Ok((reply, template))
    }

    /// Removes the templates that no server's last reply uses.
    pub fn forget_unused(&mut self) {
        self.0.retain(|(template, _)| Arc::strong_count(template) > 1);
        self.0.iter_mut().for_each(|(_, uses)| *uses /= 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::decode_jsz;

    const REPLY: &str = r#"{"server":{"name":"s1","id":"N1","cluster":"c1","ver":"2.15.1","seq":41,"time":"2026-11-23T05:03:30.055Z"},"data":{"memory":7,"now":"2026-11-23T05:03:30.055Z","api":{"total":9,"rate":1.5},"config":{"domain":"d","max_storage":100,"store_dir":"/data"},"meta_cluster":{"name":"c1","leader":"s1","peer":"k2My6qdB","replicas":[{"name":"s2","current":true,"active":706500,"peer":"noC8kOtg","lag":3},{"name":"s3","current":true,"active":-12,"peer":"3ahZoO2Q"}],"cluster_size":3,"quorum_needed":2,"pending":0,"snapshot":{"pending_size":1,"last_time":"2026-11-23T05:03:30.055Z","last_duration":5}},"storage":8,"streams":2}}"#;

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
        let read = template.read(text.as_bytes()).map(|json| jsz(json, Flaws::default()));
        read.inspect(|read| assert_eq!(*read, decode_jsz(text.as_bytes()), "{text}")).is_some()
    }

    #[test]
    fn times_and_counters_change_without_a_new_reading() {
        assert!(repeats(REPLY));
        for (from, to) in [
            ("\"seq\":41", "\"seq\":4294967296"),
            ("\"time\":\"2026-11-23T05:03:30.055Z\"", "\"time\":\"2026-11-24T05:03:30.0557+02:00\""),
            ("\"memory\":7", "\"memory\":-70000"),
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
    fn other_texts_of_the_same_form_are_read_without_the_decoder() {
        for (from, to) in [
            ("\"s2\"", "\"s4\""),
            ("\"s2\"", "\"Server name unknown at this time (peerID: x)\""),
            ("\"s1\",\"peer\"", "\"\",\"peer\""),
            ("k2My6qdB", "fqA4S4SK"),
            ("3ahZoO2Q", ""),
            ("3ahZoO2Q", "no id of a peer"),
            ("\"N1\"", "\"N2\""),
            ("\"name\":\"s1\"", "\"name\":\"\""),
            ("2.15.1", "größe"),
            ("\"lag\":3", "\"lag\":4"),
            ("\"storage\":8", "\"storage\":-8"),
            ("\"last_duration\":5", "\"last_duration\":86400000000001"),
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
        ] {
            assert!(!fits(&REPLY.replace(from, to)), "{to}");
        }
    }

    #[test]
    fn whatever_else_differs_is_read_anew() {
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
            // An invalid number is reported as a flaw.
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

    #[test]
    fn what_no_server_sends_gets_no_template() {
        assert!(template(REPLY).is_some());
        for (from, to) in [
            ("\"seq\"", "\"s\\u0065q\""),
            ("\"s2\"", "\"s\\u0032\""),
            ("\"memory\":7", "\"memory\": 7"),
            ("\"storage\":8", "\"storage\":8e1"),
            ("\"memory\":7", &format!("\"memory\":{}{}", "[".repeat(40), "]".repeat(40))),
            ("\"cluster_size\":3", "\"cluster_size\":\"3\""),
            ("\"lag\":3", "\"lag\":3,\"lag\":3"),
        ] {
            assert!(template(&REPLY.replace(from, to)).is_none(), "{to}");
        }
    }

    #[test]
    fn what_another_answer_told_is_never_taken_for_this_one() {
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
