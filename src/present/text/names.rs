//! Decides whether a terminal has room for the full names of peers.

use super::style::width;
use crate::base::name::ShortNames;
use crate::decide::watcher_report::WatcherReport;
use crate::message::{Cause, CauseKind};
use crate::observe::view::ClusterView;

/// The percentage of the terminal's width that a peer name may use before names are shortened.
const NAME_PERCENT: usize = 25;

/// Shortens all names if any of them is too long for `columns`, so that each peer is named consistently
/// across the screen.
pub(crate) fn for_width(groups: Vec<Vec<&str>>, columns: usize) -> ShortNames {
    let all_fit = groups.iter().flatten().all(|name| width(name) * 100 / NAME_PERCENT <= columns);
    if all_fit { ShortNames::default() } else { ShortNames::of_groups(groups) }
}

/// Like [`for_width`], for the peers of a view. Output that doesn't go to a terminal keeps the full names.
pub(crate) fn of_view(view: &ClusterView, columns: Option<usize>) -> ShortNames {
    with_lost_sites(view, &WatcherReport::default(), columns)
}

/// Like [`of_view`], but also shortens the peer names of unreachable meta groups. Those peers don't appear in
/// our own poll, so their names come from the running watcher.
pub(crate) fn with_lost_sites(
    view: &ClusterView,
    watcher: &WatcherReport,
    columns: Option<usize>,
) -> ShortNames {
    let Some(columns) = columns else { return ShortNames::default() };
    let groups = view.groups.iter().map(|group| {
        group.peers.iter().filter_map(|peer| Some(peer.name.as_ref()?.as_str())).collect::<Vec<_>>()
    });
    let sites =
        watcher.unreachable().map(|(_, site)| site.peers.iter().map(String::as_str).collect::<Vec<_>>());
    for_width(groups.chain(sites).collect(), columns)
}

/// Shortens the peer names in an explanation or in advice. Full names are kept for causes such as a renamed
/// server, where the operator may need the exact `server_name`.
pub(crate) fn in_explanation(text: &str, cause: Option<&Cause>, names: &ShortNames) -> String {
    let about_names = [CauseKind::Renamed, CauseKind::Replaced, CauseKind::Ghost, CauseKind::Unlisted];
    if cause.is_some_and(|cause| about_names.contains(&cause.kind)) {
        text.to_owned()
    } else {
        names.apply(text)
    }
}
