//! Shortens names that don't fit, without making two peers look alike.

use std::collections::{BTreeMap, BTreeSet};

use super::PeerId;

/// The names of a set of peers without the dotted suffix that they share: `nats-1` for
/// `nats-1.nats.svc.cluster.local`.
///
/// Use these for display only. Commands to copy, JSON fields and labels need the full name.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShortNames {
    by_full_name: BTreeMap<String, String>,
}

impl ShortNames {
    /// Shortens the names in `peers` by the suffix that they all share. Callers must leave out peers whose
    /// name is unknown, instead of passing their IDs.
    pub(crate) fn of<S: AsRef<str>>(peers: impl IntoIterator<Item = S>) -> Self {
        Self::of_groups([peers])
    }

    /// Shortens the names in each group by that group's shared suffix. If two peers would then look alike,
    /// only the suffix that all groups share is dropped.
    pub(crate) fn of_groups<S: AsRef<str>, G: IntoIterator<Item = S>>(
        groups: impl IntoIterator<Item = G>,
    ) -> Self {
        let groups: Vec<Vec<String>> = groups
            .into_iter()
            .map(|group| group.into_iter().map(|name| name.as_ref().to_owned()).collect())
            .collect();
        let all = groups.concat();
        Self::if_distinct(groups.iter().flat_map(|group| without_shared_suffix(group)).collect())
            .or_else(|| Self::if_distinct(without_shared_suffix(&all)))
            .unwrap_or_else(|| Self {
                by_full_name: all.iter().map(|name| (name.clone(), name.clone())).collect(),
            })
    }

    /// Wraps a map from full to short names. Returns `None` if a short name is ambiguous, because it equals
    /// the short or full name of another peer.
    fn if_distinct(by_full_name: BTreeMap<String, String>) -> Option<Self> {
        let distinct = are_distinct(by_full_name.values())
            && by_full_name.iter().all(|(full, short)| full == short || !by_full_name.contains_key(short));
        distinct.then_some(Self { by_full_name })
    }

    /// Reduces each name to its first label, unless two peers would then look alike.
    pub(crate) fn first_labels(&self) -> Self {
        let labels = self.by_full_name.keys().map(|name| (name.clone(), first_label(name).to_owned()));
        Self::if_distinct(labels.collect()).unwrap_or_else(|| self.clone())
    }

    /// Returns `name` without the shared suffix, or unchanged if it is not one of the peers.
    pub(crate) fn get<'a>(&'a self, name: &'a str) -> &'a str {
        self.by_full_name.get(name).map_or(name, String::as_str)
    }

    /// Returns `name` if it has at most `max` characters. Otherwise drops the shared suffix, and elides what
    /// is still too long.
    ///
    /// If eliding would make two names identical, the result ends in `…` and the peer ID. It then has at
    /// least nine characters, even if `max` is smaller.
    pub(crate) fn fit(&self, name: &str, max: usize) -> String {
        let short = self.get(name);
        if let Some(fitting) = [name, short].into_iter().find(|form| form.chars().count() <= max) {
            return fitting.to_owned();
        }
        // All peers are elided at the same place, so that their names can be compared.
        let is_unambiguous = |head: &usize| {
            are_distinct(self.by_full_name.values().map(|peer| elided_after(peer, *head, max)))
        };
        if let Some(head) = [max / 2, max.saturating_sub(1), 0].into_iter().find(is_unambiguous) {
            return elided_after(short, head, max);
        }
        let id = format!("…{}", PeerId::of_server(name));
        short.chars().take(max.saturating_sub(id.chars().count())).chain(id.chars()).collect()
    }

    /// Drops the shared suffix from every whole peer name in `text`, except in commands between backticks.
    pub(crate) fn apply(&self, text: &str) -> String {
        let is_separator = |c: char| c.is_whitespace() || "`,;()[]\"'".contains(c);
        let mut result = String::with_capacity(text.len());
        let mut in_command = false;
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator).trim_end_matches(['.', ':', '?', '!', '*']);
            result.push_str(if in_command { word } else { self.get(word) });
            result.push_str(&piece[word.len()..]);
            in_command ^= piece.ends_with('`');
        }
        result
    }
}

/// Returns the part of a host name that identifies the host. A dot before a digit doesn't end it, because that
/// is probably part of an IP address.
pub(crate) fn first_label(name: &str) -> &str {
    let ends_label = |at: &usize| *at > 0 && name[at + 1..].starts_with(|c: char| !c.is_ascii_digit());
    name.match_indices('.').map(|(at, _)| at).find(ends_label).map_or(name, |at| &name[..at])
}

/// Shortens a name to `max` characters. For peer names, use [`ShortNames::fit`] instead. The middle is
/// elided, because related names usually differ at the start or at the end.
pub(crate) fn elided(name: &str, max: usize) -> String {
    elided_after(name, max / 2, max)
}

/// Limits `name` to `max` characters: its first `head` characters, an ellipsis, and its end.
fn elided_after(name: &str, head: usize, max: usize) -> String {
    let length = name.chars().count();
    if length <= max {
        return name.to_owned();
    }
    let tail = max.saturating_sub(head + 1);
    name.chars().take(head).chain(['…']).chain(name.chars().skip(length - tail)).take(max).collect()
}

/// Maps each name to its short form, by removing the longest dotted suffix that all `names` share.
fn without_shared_suffix(names: &[String]) -> BTreeMap<String, String> {
    let first = names.first().map_or("", String::as_str);
    let suffix_bytes = first
        .match_indices('.')
        .map(|(start, _)| &first[start..])
        // A dot before a digit is probably part of an IP address.
        .filter(|suffix| suffix[1..].starts_with(|c: char| !c.is_ascii_digit()))
        .find(|suffix| names.iter().all(|name| name.len() > suffix.len() && name.ends_with(*suffix)))
        .map_or(0, str::len);
    names.iter().map(|name| (name.clone(), name[..name.len() - suffix_bytes].to_owned())).collect()
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PODS: [&str; 2] = ["nats-1.nats.svc.local", "nats-10.nats.svc.local"];

    fn fitted<const N: usize>(peers: [&str; N], max: usize) -> [String; N] {
        let names = ShortNames::of(peers);
        peers.map(|peer| names.fit(peer, max))
    }

    #[test]
    fn short_names_drop_only_shared_suffix() {
        for (peers, expected) in [
            (PODS, ["nats-1", "nats-10"]),
            (["n.east.example.com", "n.west.example.com"], ["n.east", "n.west"]),
            (["a.example.com", "b"], ["a.example.com", "b"]),
            (["10.0.1.5", "10.0.2.5"], ["10.0.1.5", "10.0.2.5"]),
            (["a.x", "a.x.x"], ["a.x", "a.x.x"]),
            ([".x", "é.x"], [".x", "é.x"]),
        ] {
            let names = ShortNames::of(peers);
            assert_eq!(peers.map(|peer| names.get(peer)), expected);
        }
        assert_eq!(ShortNames::of(PODS).get("other.nats.svc.local"), "other.nats.svc.local");
    }

    #[test]
    fn shared_dns_suffix_is_kept_if_names_would_collide() {
        let hub = ["n0.hub.example", "n1.hub.example"];
        assert_eq!(ShortNames::of_groups([hub, ["e0.lyon.example", "e1.lyon.example"]]).get(hub[0]), "n0");
        let colliding = ShortNames::of_groups([hub, ["n1.lyon.example", "n2.lyon.example"]]);
        assert_eq!(colliding.get(hub[0]), "n0.hub");
    }

    #[test]
    fn names_are_shortened_only_if_too_long() {
        assert_eq!(fitted(PODS, 22), PODS);
        assert_eq!(fitted(PODS, 20), ["nats-1", "nats-10"]);
        assert_eq!(fitted(["production-nats-1", "production-nats-2"], 9), ["prod…ts-1", "prod…ts-2"]);
        assert_eq!(fitted(["nats-1-production", "nats-2-production"], 9), ["nats-1-p…", "nats-2-p…"]);
    }

    #[test]
    fn shortened_peer_names_stay_distinct() {
        for max in 0..45 {
            let [a, b] =
                fitted(["production-europe-a-jetstream-server", "production-europe-b-jetstream-server"], max);
            assert_ne!(a, b);
            assert!(a.chars().count() <= max.max(9), "{a}");
        }
    }

    #[test]
    fn names_in_commands_and_urls_are_not_shortened() {
        let ([one, ten], names) = (PODS, ShortNames::of(PODS));
        assert_eq!(
            names.apply(&format!("{one}: ({ten}), {one}'s, {ten}.")),
            "nats-1: (nats-10), nats-1's, nats-10."
        );
        let kept = format!("`metawatch ok-to-stop {one}` nats://{one}:4222 old-{one} {one}.org");
        assert_eq!(names.apply(&format!("{kept} {one}")), format!("{kept} nats-1"));
    }

    #[test]
    fn length_limit_counts_characters_not_bytes() {
        assert_eq!([0, 1, 2, 5, 7].map(|max| elided("größe-1", max)), ["", "…", "g…", "gr…-1", "größe-1"]);
    }
}
