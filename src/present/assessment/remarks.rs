//! Which groups a warning or a note is about. The public view holds them as plain text, so the text must tell.

use std::collections::BTreeSet;

use crate::name::{Name, PeerId, printable};
use crate::view::{ClusterView, GroupView};

/// Returns the groups that a remark names; failing that, those of the server ids in it; failing that, those of
/// the peer names in it, which several groups may share. A remark about the whole system has none.
pub(crate) fn groups_of<'a>(remark: &str, view: &'a ClusterView) -> BTreeSet<&'a Name> {
    let names = |before: &str, name: &Name| {
        let is_whole = |(at, name): (usize, &str)| {
            let (head, tail) = (&remark[..at], &remark[at + name.len()..]);
            let begins = head.ends_with(before) && (head.is_empty() || head.ends_with([' ', '(']));
            begins && (tail.is_empty() || tail.starts_with([' ', ',', ':', ')']))
        };
        !name.is_empty() && remark.match_indices(&*printable(name.as_str())).any(is_whole)
    };
    let those = |is_meant: &dyn Fn(&GroupView) -> bool| {
        let keys: BTreeSet<&Name> =
            view.groups.iter().filter(|group| is_meant(group)).map(|group| &group.key).collect();
        (!keys.is_empty()).then_some(keys)
    };
    let by_id = || {
        let runs = view.servers.iter().filter(|server| names("", &server.id));
        let runs: Vec<_> =
            runs.map(|server| (&server.domain, PeerId::of_server(server.name.as_str()))).collect();
        those(&|group| runs.iter().any(|(domain, id)| group.domain == **domain && group.peer(*id).is_some()))
    };
    let by_name =
        || those(&|group| group.peers.iter().flat_map(|peer| &peer.name).any(|name| names("", name)));
    those(&|group| names("meta group ", &group.key)).or_else(by_id).or_else(by_name).unwrap_or_default()
}
