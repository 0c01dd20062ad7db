//! Finds servers by name and domain in saved output, where a name may be shortened and the domain unknown.

use std::collections::BTreeMap;

/// Compares two server names, allowing either to be shortened. The CLI strips any dotted suffix shared by all
/// names in a table, so `s1.example.com` may also appear as `s1`.
pub(super) fn is_same_server(one: &str, other: &str) -> bool {
    one.split('.').zip(other.split('.')).all(|(one, other)| one == other)
}

/// A map whose keys match as in [`is_same_server`], which avoids comparing every pair of servers. A domain of `None`
/// is unknown, and matches any domain.
#[derive(Default)]
pub(super) struct ServerIndex<'a, T = ()> {
    /// The key is a name or one of its shortened forms, whether it is the full name, and the domain.
    entries: BTreeMap<(&'a str, bool, Option<&'a str>), T>,
}

impl<'a, T: Default> ServerIndex<'a, T> {
    /// Calls `change` on each of the values through which this server can be found.
    pub(super) fn update(&mut self, name: &'a str, domain: Option<&'a str>, change: impl Fn(&mut T)) {
        for form in forms(name) {
            change(self.entries.entry((form, form.len() == name.len(), domain)).or_default());
        }
    }

    /// Returns the values of the servers that may be the same as this one.
    pub(super) fn get(&self, name: &'a str, domain: Option<&'a str>) -> impl Iterator<Item = &T> {
        let keys = forms(name).map(|form| (form, true)).chain([(name, false)]);
        keys.flat_map(move |(form, is_full)| {
            let all = self.entries.range((form, is_full, None)..);
            let all = all.take_while(move |(key, _)| (key.0, key.1) == (form, is_full));
            let own = domain.and_then(|_| self.entries.get(&(form, is_full, domain)));
            // The entry without a domain sorts first.
            let others = all.take_while(move |(key, _)| domain.is_none() || key.2.is_none());
            others.map(|(_, value)| value).chain(own)
        })
    }
}

impl<'a> ServerIndex<'a> {
    pub(super) fn insert(&mut self, name: &'a str, domain: Option<&'a str>) {
        self.update(name, domain, |()| {});
    }

    pub(super) fn contains(&self, name: &'a str, domain: Option<&'a str>) -> bool {
        self.get(name, domain).next().is_some()
    }
}

/// Returns the shortened forms of a name, and the name itself.
fn forms(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('.').map(|(dot, _)| &name[..dot]).chain([name])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_agrees_with_pairwise_comparison() {
        let names = ["", "s1", "s1.", "s1.a", "s1.a.b", "s1.ab", "s1.b", "s10", "s2.a"];
        let servers =
            || names.into_iter().flat_map(|name| [None, Some(""), Some("hub")].map(|it| (name, it)));
        for (name, domain) in servers() {
            let mut index = ServerIndex::default();
            index.insert(name, domain);
            for (other, theirs) in servers() {
                let expected = is_same_server(name, other) && domain.zip(theirs).is_none_or(|(a, b)| a == b);
                assert_eq!(index.contains(other, theirs), expected, "{name} {domain:?}, {other} {theirs:?}");
            }
        }
    }
}
