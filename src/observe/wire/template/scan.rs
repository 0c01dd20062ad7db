//! Builds a template by finding the variable values in a reply that the decoder has already accepted.

use super::token::{ignored_string, number, string};
use super::{Placeholder, Text, Value};
use crate::observe::wire::UsageField;
use crate::observe::wire::extra::Section;

/// A reply with JSON nested deeper than this gets no template, and is always fully decoded.
const DEPTH_MAX: u8 = 16;

/// The position of a value in a reply, as far as it matters to the decoder.
#[derive(Clone, Copy)]
enum Place {
    Reply,
    Server,
    Data,
    Config,
    Meta,
    Snapshot,
    Rows,
    Row,
    /// A string or a number that the decoder uses.
    Used(Value),
    /// A value that the decoder uses and that is the same in all replies of the template.
    Fixed,
    /// A value that the decoder ignores, with everything inside it.
    Skipped,
}

impl Place {
    /// Classifies the field `name` of this object. Returns `None` for `error`, because error replies change
    /// too often to be worth a template.
    fn field(self, name: &[u8]) -> Option<Self> {
        let text = |text| Self::Used(Value::Text(text));
        let usage = |field| Self::Used(Value::Usage(field));
        let extra = |section: Section| section.find(name).map(UsageField::Extra).map_or(Self::Skipped, usage);
        Some(match (self, name) {
            (Self::Reply, b"server") => Self::Server,
            (Self::Reply, b"data") => Self::Data,
            (Self::Reply, b"error") => return None,
            (Self::Server, b"name") => text(Text::Name),
            (Self::Server, b"id") => text(Text::Id),
            (Self::Server, b"cluster") => text(Text::Cluster),
            (Self::Server, b"domain") => text(Text::Domain),
            (Self::Server, b"ver") => text(Text::Version),
            (Self::Server, b"seq") => Self::Used(Value::Sequence),
            (Self::Data, b"config") => Self::Config,
            (Self::Data, b"meta_cluster") => Self::Meta,
            (Self::Data, b"streams") => usage(UsageField::Streams),
            (Self::Data, b"consumers") => usage(UsageField::Consumers),
            (Self::Data, b"storage") => usage(UsageField::Storage),
            (Self::Data, b"reserved_storage") => usage(UsageField::ReservedStorage),
            (Self::Config, b"domain") => text(Text::ConfigDomain),
            (Self::Config, b"max_storage") => usage(UsageField::MaxStorage),
            (Self::Meta, b"name") => text(Text::MetaCluster),
            (Self::Meta, b"leader") => text(Text::Leader),
            (Self::Meta, b"peer") => text(Text::LeaderId),
            (Self::Meta, b"replicas") => Self::Rows,
            (Self::Meta, b"pending") => usage(UsageField::Pending),
            (Self::Meta, b"snapshot") => Self::Snapshot,
            (Self::Snapshot, b"last_duration") => usage(UsageField::Snapshot),
            (Self::Snapshot, b"last_time") => usage(UsageField::SnapshotTime),
            (Self::Row, b"name") => text(Text::RowName),
            (Self::Row, b"peer") => text(Text::RowPeer),
            (Self::Row, b"active") => Self::Used(Value::Active),
            (Self::Row, b"lag") => Self::Used(Value::Lag),
            (Self::Data, b"disabled")
            | (Self::Meta, b"cluster_size" | b"quorum_needed" | b"rescue")
            | (Self::Row, b"offline" | b"current")
            | (Self::Used(_) | Self::Fixed, _) => Self::Fixed,
            (Self::Data, _) => extra(Section::Data),
            (Self::Config, _) => extra(Section::Config),
            (Self::Meta, _) => extra(Section::MetaCluster),
            _ => Self::Skipped,
        })
    }
}

/// A reply split into the JSON text that stays the same between polls, and placeholders for its values.
type Form = (Box<[u8]>, Box<[Placeholder]>);

/// Splits a payload into fixed text and placeholders. Returns `None` for an error reply, and for JSON that
/// templates don't support, such as whitespace between tokens, escaped field names or very deep nesting.
pub(super) fn scan(payload: &[u8]) -> Option<Form> {
    let mut scan =
        Scan { text: payload, at: 0, fixed: Vec::with_capacity(payload.len()), placeholders: Vec::new() };
    scan.value(Place::Reply, 0)?;
    (scan.at == payload.len()).then(|| (scan.fixed.into(), scan.placeholders.into()))
}

struct Scan<'a> {
    text: &'a [u8],
    at: usize,
    fixed: Vec<u8>,
    placeholders: Vec<Placeholder>,
}

impl<'a> Scan<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn value(&mut self, place: Place, depth: u8) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        match self.rest().first()? {
            b'{' => {
                if let Place::Row = place {
                    self.placeholder(Value::Row, 0);
                }
                self.entries(b'}', |scan| {
                    let name = scan.rest().strip_prefix(b"\"")?;
                    let name = &name[..string(name)?];
                    scan.keep(name.len() + 2);
                    scan.consume(b':')?;
                    scan.value(place.field(name)?, depth + 1)
                })
            }
            b'[' => {
                let entry = if let Place::Rows = place { Place::Row } else { place };
                self.entries(b']', |scan| scan.value(entry, depth + 1))
            }
            b'"' => {
                let value = if let Place::Used(value) = place
                    && value.is_string()
                {
                    value
                } else if let Place::Skipped = place {
                    Value::String
                } else {
                    return None;
                };
                self.consume(b'"')?;
                self.placeholder(value, ignored_string(self.rest())?);
                self.consume(b'"')
            }
            b'-' | b'0'..=b'9' => {
                let length = number(self.rest());
                // Digits that are not followed by a delimiter belong to a floating-point number, which is
                // kept as fixed text.
                let is_integer =
                    length.is_some_and(|length| matches!(self.rest().get(length), Some(b',' | b'}' | b']')));
                match (place, length) {
                    (Place::Skipped, Some(length)) if is_integer => self.placeholder(Value::Number, length),
                    (Place::Used(value), Some(length)) if is_integer => self.placeholder(value, length),
                    // Build no template if an integer field holds a fraction, because only the full decoder
                    // can convert it. Real servers send none.
                    (Place::Used(_), _) => return None,
                    _ => return self.literal(),
                }
                Some(())
            }
            _ => self.literal(),
        }
    }

    /// Reads the entries of an object or a list up to its end.
    fn entries(&mut self, end: u8, mut entry: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.keep(1);
        if self.rest().first() == Some(&end) {
            return self.consume(end);
        }
        loop {
            entry(self)?;
            if self.rest().first() == Some(&end) {
                return self.consume(end);
            }
            self.consume(b',')?;
        }
    }

    /// Copies `true`, `false`, `null` or a number into the template's fixed text.
    fn literal(&mut self) -> Option<()> {
        let rest = self.rest();
        let length = rest.iter().position(|byte| matches!(byte, b',' | b'}' | b']' | b'"' | b'\\'))?;
        // Build no template for JSON with whitespace between tokens, which servers never send.
        if length == 0 || rest[..length].iter().any(u8::is_ascii_whitespace) {
            return None;
        }
        self.keep(length);
        Some(())
    }

    fn consume(&mut self, byte: u8) -> Option<()> {
        (self.rest().first() == Some(&byte)).then(|| self.keep(1))
    }

    fn keep(&mut self, length: usize) {
        self.fixed.extend_from_slice(&self.text[self.at..self.at + length]);
        self.at += length;
    }

    fn placeholder(&mut self, value: Value, length: usize) {
        self.placeholders.push(Placeholder { after: self.fixed.len(), value });
        self.at += length;
    }
}
