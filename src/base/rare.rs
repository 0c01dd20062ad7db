//! Compact storage for values that are nearly always the default, such as the symptoms of a peer, which are
//! empty while it is healthy.

use std::fmt;
use std::ops::{Deref, DerefMut};

/// A type whose default value exists once for the whole program.
pub(crate) trait StaticDefault: Default + PartialEq + 'static {
    /// Returns the default value.
    fn static_default() -> &'static Self;
}

/// A value that is nearly always the default, and is allocated only once it is modified.
#[derive(Clone, Default)]
pub(crate) struct Rare<T>(Option<Box<T>>);

impl<T: StaticDefault> Rare<T> {
    /// Whether it is the default value.
    pub(crate) fn is_default(&self) -> bool {
        self.0.as_deref().is_none_or(|value| value == T::static_default())
    }

    /// Modifies the value, and frees its allocation if it has become the default.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut T)) {
        let mut value = self.take();
        change(&mut value);
        *self = value.into();
    }

    /// Takes the value out and leaves the default one.
    pub(crate) fn take(&mut self) -> T {
        self.0.take().map(|value| *value).unwrap_or_default()
    }
}

impl<T: StaticDefault> From<T> for Rare<T> {
    fn from(value: T) -> Self {
        let is_default = value == *T::static_default();
        Self((!is_default).then(|| Box::new(value)))
    }
}

impl<T: StaticDefault> Deref for Rare<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::static_default(),
        }
    }
}

impl<T: StaticDefault> DerefMut for Rare<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: StaticDefault> PartialEq for Rare<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: StaticDefault + Eq> Eq for Rare<T> {}

/// Printed like the value itself.
impl<T: StaticDefault + fmt::Debug> fmt::Debug for Rare<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    #[derive(Debug, Default, PartialEq)]
    struct Seen {
        times: u32,
    }

    impl StaticDefault for Seen {
        fn static_default() -> &'static Self {
            static NEVER: LazyLock<Seen> = LazyLock::new(Seen::default);
            &NEVER
        }
    }

    #[test]
    fn default_value_does_not_allocate() {
        let mut rare = Rare::from(Seen { times: 2 });
        assert_eq!((rare.times, rare.is_default()), (2, false));
        rare = Seen { times: rare.take().times - 2 }.into();
        assert_eq!((rare.times, rare.0.is_none()), (0, true));
        assert_eq!(format!("{rare:?}"), "Seen { times: 0 }");
    }
}
