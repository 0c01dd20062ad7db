//! `metawatch forward`.

use super::Invocation;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::{Failure, FailureKind};
use crate::shell::forward::{self, ForwardArgs, TestResult};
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
    let mut print = |(name, refusal): TestResult, what: &str, hint: &str| {
        let Some(why) = refusal else { return out.write(&format!("{name} accepted {what}\n")) };
        let message = format!("{name} did not accept {what}: {why}");
        report::failed(&Failure::new(FailureKind::Unreachable, message, hint));
        code = 1;
        Ok(())
    };
    for result in block_on(forward::test(args, env))? {
        print(result, "the test alert", "check the receiver's URL, its authentication header and its log")?;
    }
    if let Some(result) = block_on(forward::test_ping(args, env))? {
        print(result, "the ping", "compare --ping-url with the URL that the service shows")?;
    }
    Ok(code)
}
