//! `metawatch forward`.

use super::place::Place;
use super::runtime::{block_on, stop_signal};
use crate::forward::answer::Meaning;
use crate::shell::cli::ForwardFlags;
use crate::shell::config::Env;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::forward;
use crate::shell::report::{self, Out};

/// Posts alerts to receivers until SIGINT or SIGTERM.
pub(super) fn run(flags: ForwardFlags, place: &Place<'_>, out: &mut Out) -> Result<u8, Failure> {
    if flags.test {
        return test_receivers(flags, place.env, out);
    }
    block_on(forward::forward(&place.config()?, flags.into_options(), place.env, stop_signal())).map(|()| 0)
}

/// Posts a test alert to every receiver, and prints whether they accept it. Returns the exit code.
fn test_receivers(flags: ForwardFlags, env: &Env, out: &mut Out) -> Result<u8, Failure> {
    let mut code = 0;
    for (name, answer) in block_on(forward::test_receivers(&flags.into_options(), env))? {
        if answer.meaning() == Meaning::Taken {
            out.write(&format!("{name} accepts alerts\n"))?;
            continue;
        }
        let (why, _) = answer.in_words();
        let message = format!("{name} does not accept alerts: {why}");
        let hint = "check its address, the login in its header, and its own log";
        report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
        code = 1;
    }
    Ok(code)
}
