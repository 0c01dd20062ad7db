//! Exits the process when any task or thread panics.
//!
//! By default, a panic ends only its own task. A watcher whose publisher has panicked, or a forwarder that
//! waits for a panicked HTTP request, would look alive but page nobody. A panic hook also covers tasks that
//! are never joined, such as those of the NATS client.

use crate::base::failure::{Failure, FailureKind};
use crate::shell::log_queue;
use crate::shell::terminal::report;

/// Makes every later panic end the process with this exit code.
///
/// The state is neither saved nor handed over to a standby watcher, because the panic may have left it
/// inconsistent. The next start recovers as it does after SIGKILL.
#[expect(clippy::disallowed_methods, reason = "the orderly end may need the task that has panicked")]
pub(super) fn exit_on_panic(code: u8) {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The message goes straight to stderr, which may be blocked.
        let exit_anyway = move || {
            std::thread::sleep(log_queue::FLUSH_TIMEOUT * 5);
            std::process::exit(code.into())
        };
        std::thread::Builder::new().spawn(exit_anyway).ok();
        print_panic(panic);
        let hint = "restart it, and report this bug with the lines above";
        report::failed(&Failure::new(FailureKind::Io, "exiting because of an internal error", hint));
        log_queue::finish();
        std::process::exit(code.into());
    }));
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::process::Command;

    use crate::shell::commands::main;
    use crate::shell::commands::runtime::block_on;
    use crate::shell::nats::config::Env;

    /// The environment variable that gives the child test process its command line and the place to panic.
    const CASE: &str = "METAWATCH_TEST_PANIC";

    /// Runs `main`, which installs the hook, and then panics in a task or thread whose result is ignored.
    fn ignore_a_panic(place: &str, line: &str) {
        fn fail() {
            panic!("the test's own panic");
        }
        main(&line.split(' ').map(OsString::from).collect::<Vec<_>>(), &Env::default());
        let ignoring = async {
            match place {
                "task" => drop(tokio::spawn(async { fail() }).await),
                "blocking task" => drop(tokio::task::spawn_blocking(fail).await),
                _ => drop(std::thread::spawn(fail).join()),
            }
            Ok(())
        };
        block_on(ignoring).unwrap();
    }

    #[test]
    fn any_panic_exits_with_failure_code() {
        if let Ok(case) = std::env::var(CASE) {
            let (place, line) = case.split_once(": ").unwrap();
            return ignore_a_panic(place, line);
        }
        for place in ["task", "blocking task", "thread"] {
            for (line, code) in [("metawatch example", 1), ("metawatch check --from -", 3)] {
                let mut copy = Command::new(std::env::current_exe().unwrap());
                copy.args(["any_panic_exits_with_failure_code", "--nocapture"]);
                let output = copy.env(CASE, format!("{place}: {line}")).output().unwrap();
                let log = String::from_utf8_lossy(&output.stderr);
                assert_eq!(output.status.code(), Some(code), "{place}: {log}");
                assert!(log.contains("the test's own panic") && log.contains("internal error"), "{log}");
            }
        }
    }
}
