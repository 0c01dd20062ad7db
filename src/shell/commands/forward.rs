//! `metawatch forward`.

use super::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::{Failure, FailureKind};
use crate::forward::response::Meaning;
use crate::shell::forward::{self, ForwardArgs};
use crate::shell::nats::config::Env;
use crate::shell::terminal::report::{self, Out};

/// Posts alerts to receivers until SIGINT or SIGTERM.
pub(super) fn run(args: ForwardArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let args = args.normalized();
    if args.test {
        return test_receivers(&args, invocation.env, out);
    }
    block_on(forward::run(&invocation.config()?, &args, invocation.env, stop_signal())).map(|()| 0)
}

/// Posts a test alert to every receiver, calls the ping URL, and prints the results. Returns the exit code.
fn test_receivers(args: &ForwardArgs, env: &Env, out: &mut Out) -> Result<u8, Failure> {
    let mut code = 0;
    for (name, response, body) in block_on(forward::test(args, env))? {
        if response.meaning() == Meaning::Taken {
            out.write(&format!("{name} accepted the test alert\n"))?;
            continue;
        }
        let (why, _) = response.in_words();
        let body = if body.is_empty() { body } else { format!(". Response: {body}") };
        let message = format!("{name} did not accept the test alert: {why}{body}");
        let hint = "check the receiver's URL, its authentication header and its log";
        report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
        code = 1;
    }
    match block_on(forward::test_ping(args, env))? {
        Some((name, None)) => out.write(&format!("{name} accepted the ping\n"))?,
        Some((name, Some(why))) => {
            let hint = "compare --ping-url with the URL that the service shows";
            let message = format!("{name} did not accept the ping: {why}");
            report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
            code = 1;
        }
        None => {}
    }
    Ok(code)
}
