//! The socket for messages to the service manager (`sd_notify(3)`). [`Supervision`] decides
//! what is sent.
//!
//! The messages are a few lines of text in one datagram. Libraries for this wait until the service manager
//! accepts a message. Nothing may delay the watcher, so a message that is not accepted at once is sent again
//! later.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::shell::clock::Clock;
use crate::shell::nats::config::Env;
use crate::watcher::daemon::{Progress, Supervision};

/// The maximum number of characters of an error message to show before its hint. The message can be long,
/// because it may list every server.
const FAILURE_SHOWN_MAX: usize = 300;

/// How to reach the service manager, from the environment of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotifyOptions {
    /// The path of a socket, or `@` and its abstract name (`$NOTIFY_SOCKET`).
    pub(crate) socket: String,
    /// The watchdog timeout (`$WATCHDOG_USEC`), after which the service manager considers a silent process
    /// dead; `None` if the watchdog is disabled.
    pub(crate) watchdog: Option<Duration>,
}

impl NotifyOptions {
    /// Reads the options from the environment. Returns `None` if `$NOTIFY_SOCKET` isn't set.
    pub(crate) fn of(env: &Env) -> Option<Self> {
        let socket = env.variable("NOTIFY_SOCKET")?.to_owned();
        let own = std::process::id().to_string();
        let is_ours = env.variable("WATCHDOG_PID").is_none_or(|pid| pid == own);
        let micros = env.variable("WATCHDOG_USEC").and_then(|text| text.parse().ok());
        let watchdog = micros.filter(|micros| is_ours && *micros > 0).map(Duration::from_micros);
        Some(Self { socket, watchdog })
    }
}

/// Whether stderr goes to the systemd journal, which timestamps each line itself. `$JOURNAL_STREAM` is
/// inherited even if stderr is redirected, so its device and inode must match those of stderr
/// (`systemd.exec(5)`).
pub(crate) fn is_journal(env: &Env) -> bool {
    cfg_select! {
        unix => {
            let named = env.variable("JOURNAL_STREAM").and_then(|text| text.split_once(':'));
            let found = rustix::fs::fstat(std::io::stderr());
            matches!((named, found), (Some((device, inode)), Ok(found))
                if device.parse() == Ok(found.st_dev) && inode.parse() == Ok(found.st_ino))
        }
        _ => {
            let _ = env;
            false
        }
    }
}

/// The service manager to notify. Without one, nothing is sent.
#[derive(Debug, Default)]
pub(super) struct ServiceManager {
    channel: Option<(Arc<Channel>, Supervision)>,
}

impl ServiceManager {
    /// Opens the socket. If that fails, logs a warning and continues without notifications.
    pub(super) fn open(options: Option<&NotifyOptions>) -> Self {
        let opened = options.and_then(|options| match Channel::open(&options.socket) {
            Ok(channel) => Some((Arc::new(channel), Supervision::new(options.watchdog))),
            Err(error) => {
                tracing::warn!(%error, "cannot notify the service manager ($NOTIFY_SOCKET)");
                None
            }
        });
        Self { channel: opened }
    }

    /// Returns a handle that can set the status line while [`Self::wait`] is running.
    pub(super) fn status_line(&self) -> StatusLine {
        StatusLine(self.channel.as_ref().map(|(channel, _)| Arc::clone(channel)))
    }

    /// Sends the `sd_notify` messages that are due at `now`.
    pub(super) fn notify(&mut self, progress: impl FnOnce() -> Progress, now: Stamp) {
        if let Some((channel, supervision)) = &mut self.channel {
            supervision.tell(&progress(), now, |message| channel.send(message));
        }
    }

    /// Returns the earlier of `wake` and the time at which the next `sd_notify` message is due.
    pub(super) fn wake_by(&self, wake: Stamp) -> Stamp {
        let due = self.channel.as_ref().and_then(|(_, supervision)| supervision.due());
        due.filter(|due| wake.has_reached(*due)).unwrap_or(wake)
    }

    /// Keeps notifying the service manager while the process connects to its first server. Runs until the
    /// future is dropped.
    pub(super) async fn wait(&mut self, clock: Clock) -> Infallible {
        loop {
            let now = clock.now();
            self.notify(Progress::connecting, now);
            tokio::time::sleep_until(clock.instant(self.wake_by(now.plus(Duration::from_mins(1))))).await;
        }
    }
}

/// The line that `systemctl status` shows, even to users who may not read the log.
#[derive(Debug)]
pub(super) struct StatusLine(Option<Arc<Channel>>);

impl StatusLine {
    pub(super) fn of(env: &Env) -> Self {
        Self(NotifyOptions::of(env).and_then(|options| Channel::open(&options.socket).ok()).map(Arc::new))
    }

    pub(super) fn show(&self, status: &str) {
        if let Some(channel) = &self.0 {
            channel.send(&format!("STATUS={}\n", printable(status)));
        }
    }

    pub(super) fn show_failure(&self, failure: &Failure) {
        self.show(&failure_status(failure));
    }
}

/// Formats an error and its hint for the status line. Flags in the hint are replaced with environment
/// variables, because that is how a service is configured.
fn failure_status(failure: &Failure) -> String {
    let message = failure.to_string();
    let message = match message.char_indices().nth(FAILURE_SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message,
    };
    let as_variable = |word: &str| match word.strip_prefix("--") {
        // Leave `--state` unchanged, because its variable differs between `run` and `forward`.
        None | Some("state") => word.to_owned(),
        Some(flag) => format!("METAWATCH_{}", flag.to_uppercase().replace('-', "_")),
    };
    let hint: Vec<String> = failure.hint().split(' ').map(as_variable).collect();
    format!("error: {message}; hint: {}", hint.join(" "))
}

#[cfg(unix)]
#[derive(Debug)]
struct Channel {
    socket: std::os::unix::net::UnixDatagram,
    address: std::os::unix::net::SocketAddr,
}

#[cfg(unix)]
impl Channel {
    fn open(name: &str) -> std::io::Result<Self> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        let address = match name.strip_prefix('@') {
            #[cfg(any(target_os = "linux", target_os = "android"))]
            Some(name) => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, address })
    }

    /// Sends an `sd_notify` message without blocking. Returns whether the socket accepted it.
    fn send(&self, message: &str) -> bool {
        self.socket.send_to_addr(message.as_bytes(), &self.address).is_ok()
    }
}

#[cfg(not(unix))]
#[derive(Debug)]
struct Channel;

#[cfg(not(unix))]
impl Channel {
    fn open(_name: &str) -> std::io::Result<Self> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn send(&self, _message: &str) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::failure::FailureKind;

    #[test]
    fn systemd_status_truncates_error_but_keeps_hint() {
        let message = "nats://ä:4222 rejected the user name or password; ".repeat(40);
        let failure =
            Failure::new(FailureKind::Credentials, message, "check --user and --inbox-prefix, or so");
        let status = failure_status(&failure);
        assert!(
            status.ends_with("…; hint: check METAWATCH_USER and METAWATCH_INBOX_PREFIX, or so"),
            "{status}"
        );
        assert!(status.len() < 500, "{status}");
    }

    /// The watchdog is ignored if `WATCHDOG_PID` names another process.
    #[test]
    fn reads_socket_and_watchdog_from_env() {
        let own = std::process::id().to_string();
        for (variables, watchdog) in [
            (vec![], None),
            (vec![("WATCHDOG_USEC", "30000000")], Some(Duration::from_secs(30))),
            (vec![("WATCHDOG_USEC", "30000000"), ("WATCHDOG_PID", &own)], Some(Duration::from_secs(30))),
            (vec![("WATCHDOG_USEC", "30000000"), ("WATCHDOG_PID", "0")], None),
            (vec![("WATCHDOG_USEC", "0")], None),
            (vec![("WATCHDOG_USEC", "soon")], None),
        ] {
            assert_eq!(NotifyOptions::of(&Env::new(variables.clone())), None);
            let socket = "/run/systemd/notify";
            let env = Env::new(variables.into_iter().chain([("NOTIFY_SOCKET", socket)]));
            assert_eq!(NotifyOptions::of(&env), Some(NotifyOptions { socket: socket.to_owned(), watchdog }));
        }
    }
}
