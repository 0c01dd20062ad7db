//! How a name is stored. Names are the keys of most maps, so comparing two must cost as little as comparing
//! two numbers.

use std::cmp::Ordering;
use std::sync::Arc;

/// The longest string that is stored inline, in bytes.
const SHORT_MAX: usize = 22;

/// A string that is cloned without an allocation, and ordered like a `str`.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum SharedStr {
    /// The string padded with zeros, followed by its length in the last byte.
    Short([u8; SHORT_MAX + 1]),
    /// A string that is longer than [`SHORT_MAX`].
    Long(Arc<str>),
}

impl SharedStr {
    #[inline]
    pub(super) fn new(text: &str) -> Self {
        if text.len() > SHORT_MAX {
            return Self::Long(text.into());
        }
        let mut bytes = [0; SHORT_MAX + 1];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        bytes[SHORT_MAX] = text.len() as u8;
        Self::Short(bytes)
    }

    #[inline]
    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short(bytes) => &bytes[..usize::from(bytes[SHORT_MAX])],
            Self::Long(text) => text.as_bytes(),
        }
    }

    pub(super) fn as_str(&self) -> &str {
        match self {
            // The bytes were copied from a `str`, so they are valid UTF-8.
            Self::Short(_) => std::str::from_utf8(self.as_bytes()).unwrap_or_default(),
            Self::Long(text) => text,
        }
    }
}

impl Default for SharedStr {
    fn default() -> Self {
        Self::Short([0; SHORT_MAX + 1])
    }
}

impl Ord for SharedStr {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Self::Short(one), Self::Short(two)) = (self, other) else {
            return self.as_bytes().cmp(other.as_bytes());
        };
        let head = |bytes: &[u8]| bytes.first_chunk().copied().map(u64::from_be_bytes);
        let tail = |bytes: &[u8]| bytes.last_chunk().copied().map(u128::from_be_bytes);
        head(one).cmp(&head(two)).then_with(|| tail(one).cmp(&tail(two)))
    }
}

impl PartialOrd for SharedStr {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn round_trips_and_orders_like_str(both in "a{0,24}", one in "[\0aé]{0,3}", two in "[\0aé]{0,3}") {
            let (one, two) = (format!("{both}{one}"), format!("{both}{two}"));
            let texts = (SharedStr::new(&one), SharedStr::new(&two));
            proptest::prop_assert_eq!(texts.0.as_str(), &one);
            proptest::prop_assert_eq!((texts.0.cmp(&texts.1), texts.0 == texts.1), (one.cmp(&two), one == two));
        }
    }
}
