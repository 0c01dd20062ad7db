//! Detects meta groups that tolerate fewer failures than their size suggests, such as a group with an even
//! number of peers.

use std::collections::BTreeMap;

use super::{Item, Outcome};
use crate::base::name::Name;
use crate::observe::view::GroupView;

/// The maximum number of layout notes for the whole system.
const NOTES_MAX: usize = 8;

pub(crate) fn notes(groups: &[GroupView]) -> impl Iterator<Item = Item> {
    let of_group = |group: &GroupView| {
        let clusters = group.peers.iter().filter(|peer| peer.member).map(|peer| &peer.cluster);
        group.size.map(|size| of_layout(&group.key, size, clusters)).unwrap_or_default()
    };
    groups.iter().flat_map(of_group).take(NOTES_MAX)
}

/// Returns the notes for one group. `clusters` has each peer's cluster name, which is empty if unknown.
fn of_layout<'a>(group: &Name, size: u64, clusters: impl Iterator<Item = &'a Name>) -> Vec<Item> {
    let quorum = size / 2 + 1;
    let note = |text: String| Item::new("layout", Outcome::Note, format!("{group}: {text}"));
    let mut notes = Vec::new();
    if size == 2 {
        let text = "the quorum needs both peers, so one failure would take down the JetStream API";
        notes.push(note(text.to_owned()).next("add a third server with JetStream"));
    } else if size > 2 && size.is_multiple_of(2) {
        let text = format!("its {size} peers tolerate no more failures than {} would", size - 1);
        notes.push(note(text).next(format!("with {} peers it would tolerate one more", size + 1)));
    }
    let mut peer_counts = BTreeMap::<&Name, u64>::new();
    for cluster in clusters.filter(|cluster| !cluster.is_empty()) {
        *peer_counts.entry(cluster).or_default() += 1;
    }
    if peer_counts.len() > 1 && size > 2 {
        for (cluster, count) in peer_counts.iter().filter(|(_, count)| size.saturating_sub(**count) < quorum)
        {
            let text = format!(
                "cluster {cluster} has {count} of its {size} peers, so losing it would take down the \
                 JetStream API in the other clusters, too"
            );
            notes.push(
                note(text).next("spread the peers over three or more clusters, with less than half in each"),
            );
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter in `peers` stands for a peer in the cluster of that name. `?` is a peer whose cluster is
    /// unknown.
    fn notes_on(peers: &str) -> Vec<String> {
        let clusters: Vec<Name> =
            peers.chars().map(|one| Name::new(String::from(one).trim_matches('?'))).collect();
        let notes = of_layout(&Name::new("default"), peers.len() as u64, clusters.iter());
        assert!(notes.iter().all(|note| note.outcome == Outcome::Note && note.next.is_some()));
        notes.into_iter().map(|note| note.text).collect()
    }

    #[test]
    fn even_or_unbalanced_meta_group_gets_a_note() {
        let cases: [(&str, &[&str]); 11] = [
            ("aaa", &[]),
            ("aa?", &[]),
            ("abc", &[]),
            ("aabbc", &[]),
            ("aaabbbccc", &[]),
            ("aa", &["needs both"]),
            ("ab", &["needs both"]),
            ("aaaa", &["4 peers tolerate no more failures than 3"]),
            ("aaabb", &["cluster a has 3 of its 5"]),
            ("abbbc", &["cluster b has 3 of its 5"]),
            ("aaabbb", &["than 5", "cluster a has 3 of its 6", "cluster b has 3 of its 6"]),
        ];
        for (peers, expected) in cases {
            let notes = notes_on(peers);
            let fit = notes.iter().zip(expected).all(|(note, text)| note.contains(text));
            assert!(fit && notes.len() == expected.len(), "{peers}: {notes:?}");
        }
    }
}
