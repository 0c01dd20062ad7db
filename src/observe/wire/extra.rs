//! The numbers of a `JSZ` reply for which the public [`Usage`] has no field.
//!
//! To add one, give it a field in [`ExtraUsage`] and a row in [`FIELDS`]. Every decoder reads that table, and
//! a check finds the number in `load.usage.extra()`.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::num::NonZeroU64;

use serde::Deserialize;
use serde::de::value::{CowStrDeserializer, MapAccessDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Visitor};

use super::fields::{Fields, Flaws};
use super::shapes::Amount;
use super::{Reading, Usage, UsageField};

/// What a peer reports beyond the fields of [`Usage`]. A number is `None` if it was not sent or is invalid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExtraUsage {
    /// How many bytes the peer's streams use in memory.
    pub(crate) memory: Option<u64>,
    /// How many bytes of memory the peer's streams have reserved.
    pub(crate) reserved_memory: Option<u64>,
    /// How many bytes of memory JetStream may use.
    pub(crate) max_memory: Option<u64>,
    /// How many accounts have JetStream enabled on the peer.
    pub(crate) accounts: Option<u64>,
    /// A test-only number, which shows that adding a number needs only a field here and a row in [`FIELDS`].
    #[cfg(test)]
    pub(crate) example: Option<u64>,
}

/// Where each number of [`ExtraUsage`] is in a reply.
pub(super) const FIELDS: &[Field] = &[
    Field::amount(Section::Data, "memory", |extra| &mut extra.memory),
    Field::amount(Section::Data, "reserved_memory", |extra| &mut extra.reserved_memory),
    Field::limit(Section::Config, "max_memory", |extra| &mut extra.max_memory),
    Field::amount(Section::Data, "accounts", |extra| &mut extra.accounts),
    #[cfg(test)]
    Field::amount(Section::MetaCluster, "example", |extra| &mut extra.example),
];

/// A JSON object in a `JSZ` reply that can contain fields of [`ExtraUsage`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    /// `data`
    Data,
    /// `data.config`
    Config,
    /// `data.meta_cluster`
    MetaCluster,
}

impl Section {
    /// Returns the index in [`FIELDS`] of the number that has this name in this object.
    pub(super) fn find(self, name: &[u8]) -> Option<usize> {
        FIELDS.iter().position(|field| field.section == self && field.name.as_bytes() == name)
    }
}

type Target = fn(&mut ExtraUsage) -> &mut Option<u64>;

/// Maps one JSON field of a `JSZ` reply to its field in [`ExtraUsage`].
pub(super) struct Field {
    section: Section,
    name: &'static str,
    target: Target,
    /// Whether a negative number means that there is no limit. In any other field a negative number is
    /// invalid.
    pub(super) is_limit: bool,
}

impl Field {
    const fn amount(section: Section, name: &'static str, target: Target) -> Self {
        Self { section, name, target, is_limit: false }
    }

    const fn limit(section: Section, name: &'static str, target: Target) -> Self {
        Self { section, name, target, is_limit: true }
    }
}

/// How many fields [`Usage`] has.
const READINGS: usize = 8;

/// One [`Reading`]'s share of the [`ExtraUsage`] numbers. They are spread over the readings of a [`Usage`]
/// because the other types between a reply and the checks have only public fields, so a new field there would
/// break the API.
pub(super) type Slots = [Option<NonZeroU64>; FIELDS.len().div_ceil(READINGS)];

impl Usage {
    /// Returns the usage figures, such as memory, for which [`Usage`] has no public field.
    pub(crate) fn extra(mut self) -> ExtraUsage {
        let mut extra = ExtraUsage::default();
        for (index, field) in FIELDS.iter().enumerate() {
            *(field.target)(&mut extra) = Reading { number: *self.slot(index), ..Reading::default() }.get();
        }
        extra
    }

    /// Returns where the number with this index in [`FIELDS`] is stored.
    pub(super) fn slot(&mut self, index: usize) -> &mut Option<NonZeroU64> {
        let reading = match index % READINGS {
            0 => &mut self.storage,
            1 => &mut self.reserved_storage,
            2 => &mut self.max_storage,
            3 => &mut self.snapshot_time,
            4 => &mut self.snapshot_ns,
            5 => &mut self.pending,
            6 => &mut self.consumers,
            _ => &mut self.streams,
        };
        &mut reading.extra[index / READINGS]
    }
}

/// The unvalidated [`ExtraUsage`] numbers found in one JSON object, in the order of [`FIELDS`].
#[derive(Clone, Copy, Default)]
pub(super) struct ExtraAmounts([Option<Amount>; FIELDS.len()]);

impl ExtraAmounts {
    /// Reads the [`ExtraUsage`] numbers from a JSON object that the strict decoder rejected.
    pub(super) fn lenient(section: Section, object: &Fields<'_>, flaws: &mut Flaws) -> Self {
        Self(std::array::from_fn(|index| {
            let field = Some(&FIELDS[index]).filter(|field| field.section == section)?;
            object.number(field.name, flaws).map(Amount)
        }))
    }

    /// Returns the JSON field name, the usage field and the value for each entry of [`FIELDS`].
    pub(super) fn named(self) -> impl Iterator<Item = (&'static str, UsageField, Option<Amount>)> {
        (0..FIELDS.len()).map(move |index| (FIELDS[index].name, UsageField::Extra(index), self.0[index]))
    }
}

/// Maps a deserialized struct to its [`Section`] of the reply.
pub(super) trait InSection {
    const SECTION: Section;
}

/// A JSON object of a `JSZ` reply: the fields that `T` declares, and those that belong to [`ExtraUsage`].
pub(super) struct WithExtra<T>(pub(super) T, pub(super) ExtraAmounts);

impl<'de, T: Deserialize<'de> + InSection> Deserialize<'de> for WithExtra<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(WithExtraVisitor(PhantomData))
    }
}

struct WithExtraVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + InSection> Visitor<'de> for WithExtraVisitor<T> {
    type Value = WithExtra<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        let mut map = ExtraFilter { map, section: T::SECTION, found: [None; FIELDS.len()] };
        let object = T::deserialize(MapAccessDeserializer::new(&mut map))?;
        Ok(WithExtra(object, ExtraAmounts(map.found.map(Option::flatten))))
    }
}

/// Takes the [`ExtraUsage`] numbers out of a JSON object, and passes its other fields on. `#[serde(flatten)]`
/// would do the same, but it first copies every unknown field.
struct ExtraFilter<A> {
    map: A,
    section: Section,
    /// The value found for each entry of [`FIELDS`]. `Some(None)` stands for a JSON `null`.
    found: [Option<Option<Amount>>; FIELDS.len()],
}

/// The name of a field. A bare `Cow` would never borrow from the payload.
#[derive(Deserialize)]
#[serde(transparent)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, A: MapAccess<'de>> MapAccess<'de> for ExtraFilter<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(Key(name)) = self.map.next_key()? {
            let Some(index) = self.section.find(name.as_bytes()) else {
                return seed.deserialize(CowStrDeserializer::new(name)).map(Some);
            };
            if self.found[index].is_some() {
                return Err(Error::duplicate_field(FIELDS[index].name));
            }
            self.found[index] = Some(self.map.next_value()?);
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests;
