//! Reads the fields of a JSON object that is not quite what a server sends, one by one. A field of the wrong
//! type counts as absent and does not affect the others.
//!
//! Each value is kept as the text that was sent, and parsed only when it is needed. So a number may be
//! arbitrarily large and a value arbitrarily deep. Each level is read once, without recursion.

use std::fmt;

use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::shapes::{Bounded, Object};
use super::{ROWS_MAX, bounded};

/// At most this many problems, such as a field of the wrong type, are described for one payload.
pub(crate) const FLAWS_MAX: usize = 4;

/// Descriptions of what was wrong with parts of a payload, bounded and printable.
#[derive(Debug, Default)]
pub(super) struct Flaws(Vec<String>);

impl Flaws {
    pub(super) fn add(&mut self, flaw: fmt::Arguments<'_>) {
        if self.0.len() < FLAWS_MAX {
            self.0.push(bounded(&flaw.to_string()));
        }
    }

    pub(super) fn into_descriptions(self) -> Vec<String> {
        self.0
    }
}

/// The fields of one object, in the order in which they were sent. A name can occur more than once.
#[derive(Default)]
pub(super) struct Fields<'a> {
    /// The path of the object in the payload, as a prefix for the names of its fields.
    path: String,
    fields: Vec<(String, &'a str)>,
}

impl<'a> Fields<'a> {
    /// Returns the fields of the object in `text` up to the first syntax error, and that error.
    pub(super) fn up_to_error(text: &'a str) -> (Self, Option<serde_json::Error>) {
        let mut fields = Vec::new();
        let mut json = serde_json::Deserializer::from_str(text);
        let read = json.deserialize_map(Collect(&mut fields)).and_then(|()| json.end());
        (Self { path: String::new(), fields }, read.err())
    }

    /// Returns the fields of the object in `text`; `None` if it is not a valid object.
    pub(super) fn of(text: &'a str, path: String) -> Option<Self> {
        let (fields, error) = Self::up_to_error(text);
        error.is_none().then_some(Self { path, ..fields })
    }

    /// Returns the values that are objects, with their names, and how many other values there are.
    pub(super) fn objects(&self) -> (Vec<(&str, Self)>, usize) {
        let read = |(name, text): &'_ (String, &'a str)| Fields::of(text, format!("{}{name}.", self.path));
        let objects: Vec<_> =
            self.fields.iter().filter_map(|field| Some((field.0.as_str(), read(field)?))).collect();
        let others = self.fields.len() - objects.len();
        (objects, others)
    }

    /// Whether the field exists and is not `null`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.all(name).any(|text| text != "null")
    }

    pub(super) fn text(&self, name: &str, flaws: &mut Flaws) -> String {
        self.last(name, "text", flaws, |text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns an integer. A fraction is cut off, and a number out of range becomes the nearest `i64`.
    pub(super) fn number(&self, name: &str, flaws: &mut Flaws) -> Option<i64> {
        let number = self.number_between(name, i64::MIN.into(), i64::MAX.into(), flaws)?;
        i64::try_from(number).ok()
    }

    /// Like [`Self::number`], but with the range of `u64`.
    pub(super) fn count(&self, name: &str, flaws: &mut Flaws) -> Option<u64> {
        let number = self.number_between(name, 0, u64::MAX.into(), flaws)?;
        u64::try_from(number).ok()
    }

    fn number_between(&self, name: &str, least: i128, most: i128, flaws: &mut Flaws) -> Option<i128> {
        let number = self.last(name, "number", flaws, number)?;
        if !(least..=most).contains(&number) {
            flaws.add(format_args!("{}{name} is out of range", self.path));
        }
        Some(number.clamp(least, most))
    }

    /// Returns a boolean: false if it is absent, `None` if it is present but of another type. If it occurs
    /// twice with different values, the result is `worse`, the value that indicates a fault.
    pub(super) fn flag(&self, name: &str, worse: bool, flaws: &mut Flaws) -> Option<bool> {
        self.check_agreement(name, flaws);
        let read = |text| match text {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        };
        let mut flags = self.all(name).map(read);
        if flags.clone().any(|flag| flag == Some(worse)) {
            return Some(worse);
        }
        let flag = flags.try_fold(false, |_, flag| flag);
        if flag.is_none() {
            flaws.add(format_args!("{}{name} is not a boolean", self.path));
        }
        flag
    }

    /// Returns a value of any type.
    pub(super) fn value(&self, name: &str, flaws: &mut Flaws) -> Option<Value> {
        self.last(name, "JSON", flaws, |text| serde_json::from_str(text).ok())
    }

    pub(super) fn object(&self, name: &str, flaws: &mut Flaws) -> Option<Self> {
        self.last(name, "object", flaws, |text| Self::of(text, format!("{}{name}.", self.path)))
    }

    /// Returns the entries of a list, each still as it was sent. A value that is not a list counts as one
    /// unreadable entry.
    pub(super) fn list(&self, name: &str, flaws: &mut Flaws) -> Option<Bounded<&'a RawValue>> {
        let read = |text: &'a str| serde_json::from_str::<Bounded<&RawValue>>(text).ok();
        let list = self.last(name, "list", flaws, read);
        if list.as_ref().is_some_and(|list| list.unread > 0) {
            flaws.add(format_args!("{}{name} has more than {ROWS_MAX} entries", self.path));
        }
        let none = || self.has(name).then(|| Bounded { entries: Vec::new(), unread: 1 });
        list.or_else(none)
    }

    /// Returns the objects of a list, each converted to a `T`. Entries that are not objects count as unread.
    pub(super) fn each<T>(
        &self,
        name: &str,
        flaws: &mut Flaws,
        mut read: impl FnMut(&Self, &mut Flaws) -> T,
    ) -> Option<Bounded<Object<T>>> {
        let list = self.list(name, flaws)?;
        let mut entries = Vec::with_capacity(list.entries.len());
        let mut unread = list.unread;
        for (index, entry) in list.entries.into_iter().enumerate() {
            let path = format!("{}{name}[{index}].", self.path);
            let Some(fields) = Fields::of(entry.get(), path) else {
                flaws.add(format_args!("{}{name}[{index}] is not an object", self.path));
                unread += 1;
                continue;
            };
            entries.push(Object(read(&fields, flaws)));
        }
        Some(Bounded { entries, unread })
    }

    fn all(&self, name: &str) -> impl DoubleEndedIterator<Item = &'a str> + Clone {
        self.fields.iter().filter(move |(own, _)| own == name).map(|(_, text)| *text)
    }

    /// Returns the last readable value with this name. `null` counts as absent.
    fn last<T>(
        &self,
        name: &str,
        kind: &str,
        flaws: &mut Flaws,
        read: impl Fn(&'a str) -> Option<T>,
    ) -> Option<T> {
        self.check_agreement(name, flaws);
        for text in self.all(name).rev().filter(|text| *text != "null") {
            let value = read(text);
            if value.is_some() {
                return value;
            }
            flaws.add(format_args!("{}{name} is not of type {kind}", self.path));
        }
        None
    }

    fn check_agreement(&self, name: &str, flaws: &mut Flaws) {
        let mut values = self.all(name);
        let first = values.next();
        if values.any(|value| Some(value) != first) {
            flaws.add(format_args!("{}{name} occurs more than once, with different values", self.path));
        }
    }
}

fn number(text: &str) -> Option<i128> {
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let rounded = || text.parse::<f64>().ok().map(|number| number as i128);
    is_number.then(|| text.parse().ok().or_else(rounded)).flatten()
}

/// Reads the fields of an object into an external list, so that an error does not lose the fields before it.
struct Collect<'v, 'a>(&'v mut Vec<(String, &'a str)>);

impl<'a> Visitor<'a> for Collect<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(())
    }
}
