//! Checks whether the state file can be used.

use crate::base::text::printable;
use crate::doctor::{Item, Outcome};
use crate::shell::files::state_file::{StateLocation, usable};

/// Checks the state file, with a timeout in case the disk hangs.
pub(super) async fn item(location: &StateLocation) -> Item {
    let (StateLocation::In(path) | StateLocation::IfPossible(path)) = location else {
        let text = "kept in memory, so open incidents do not survive a restart";
        return Item::new("state", Outcome::Note, text);
    };
    let file = path.clone();
    let check = tokio::task::spawn_blocking(move || usable(&file));
    let shown = path.to_string_lossy();
    let shown = printable(&shown);
    let Ok(Ok(checked)) = tokio::time::timeout(super::LISTEN[0], check).await else {
        return Item::new("state", Outcome::Warning, format!("{shown}: the disk is not responding"))
            .next("choose a file on another disk with --state FILE");
    };
    match checked {
        Ok(state) => Item::new("state", Outcome::Ok, format!("{shown} {state}")),
        Err(failure) => Item::new("state", Outcome::Warning, failure.to_string()).next(failure.hint()),
    }
}
