//! `metawatch demo`.

use super::runtime::{block_on, stop_signal};
use crate::base::failure::Failure;
use crate::shell::terminal::report::{self, Out};

/// Runs the demo until it finishes, or until SIGINT or SIGTERM.
pub(super) fn run(keep: bool, out: &mut Out) -> Result<(), Failure> {
    let done = block_on(async {
        tokio::select! {
            done = crate::shell::demo::show(keep, out) => done.map(|()| true),
            () = stop_signal() => Ok(false),
        }
    })?;
    if !done {
        report::note("stopped: the demo's processes have exited and its files were removed");
    }
    Ok(())
}
