//! Checks whether the state file can be used.

use crate::base::name::printable;
use crate::doctor::{Item, Outcome};
use crate::shell::files::state_file::{StateLocation, Usable, usable};

/// Checks the state file, with a timeout in case the disk hangs.
pub(super) async fn item(location: &StateLocation) -> Item {
    let (StateLocation::In(path) | StateLocation::IfPossible(path)) = location else {
        return Item::new(
            "state",
            Outcome::Note,
            "kept in memory, so open incidents do not survive a restart",
        );
    };
    let file = path.clone();
    let check = tokio::task::spawn_blocking(move || usable(&file));
    let shown = path.to_string_lossy();
    let shown = printable(&shown);
    match tokio::time::timeout(super::LISTEN[0], check).await {
        Ok(Ok(Ok(Usable::New))) => Item::new("state", Outcome::Ok, format!("{shown} is writable")),
        Ok(Ok(Ok(Usable::There))) => {
            Item::new("state", Outcome::Ok, format!("{shown} exists and is writable"))
        }
        Ok(Ok(Ok(Usable::Held))) => {
            Item::new("state", Outcome::Ok, format!("{shown} is in use by a running metawatch"))
        }
        Ok(Ok(Err(failure))) => {
            Item::new("state", Outcome::Warning, failure.to_string()).next(failure.hint())
        }
        Ok(Err(_)) | Err(_) => {
            Item::new("state", Outcome::Warning, format!("{shown}: the disk is not responding"))
                .next("choose a file on another disk with --state FILE")
        }
    }
}
