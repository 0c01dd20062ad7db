//! The permissions ("rights") that a watcher uses, and what stops working without each of them.

use super::user_info::{USER_INFO, UserInfo};
use super::{Connection, Grant, Item, Operation, Outcome};
use crate::base::text::printable;
use Importance::{Optional, Useful, Vital};

/// The inbox prefix that the users in our example configurations may subscribe to.
pub(crate) const SHIPPED_INBOX: &str = "_METAWATCH";
/// The request that removes a server from the meta group.
const REMOVE_SERVER: &str = "$JS.API.SERVER.REMOVE";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Importance {
    /// Without this permission, the watcher can't monitor the servers or publish alerts.
    Vital,
    /// Without this permission, the watcher is slower or reports less.
    Useful,
    /// Only an optional feature needs this permission.
    Optional,
}

/// How to test a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trial {
    /// Subscribe to the subject.
    Subscribe,
    /// Send the same request as a watcher.
    Request,
    /// Publish a trace-only message, which is never delivered ([`trace_only`]). If tracing is unavailable,
    /// check the permissions that the server reports for our user.
    Undelivered,
}

/// A NATS permission that a watcher uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Right {
    /// The permission, and the connection that needs it.
    pub(crate) grant: Grant,
    /// How to test the permission.
    pub(crate) trial: Trial,
    /// The subject to test, which the permission covers.
    pub(crate) tried: String,
    importance: Importance,
    without: &'static str,
}

/// The result of testing a permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tried {
    /// The server did not deny the operation.
    Granted,
    /// The request got this many responses.
    Answered(usize),
    /// The request was permitted, but had no responders.
    NobodyThere,
    /// The request wasn't denied, but timed out.
    Silence,
    /// The server reported a permissions violation.
    Refused,
    /// The permission couldn't be tested, for the given reason.
    Skipped(&'static str),
}

/// Returns the headers of a message that is never delivered. A server of 2.11 or later handles it like any
/// other, including the permissions, and reports to `destination` where it would have gone. Source:
/// nats-server 2.11 to 2.15, `server/msgtrace.go`.
pub(crate) fn trace_only(destination: &str) -> [(&'static str, String); 2] {
    [("Nats-Trace-Dest", destination.to_owned()), ("Nats-Trace-Only", "true".to_owned())]
}

/// Returns the permissions for the polling connection, in the order in which they are used.
pub(crate) fn of_watching(inbox_prefix: &str, prefix: &str, server_id: &str) -> Vec<Right> {
    let own = |what: &str| format!("$SYS.REQ.SERVER.{server_id}.{what}");
    let at = |last: &str| format!("$SYS.REQ.SERVER.{last}");
    let others = format!("{prefix}.watcher.*");
    let announcement = (Trial::Undelivered, others.clone(), format!("{prefix}.watcher.doctor"));
    [
        (Vital, inbox(inbox_prefix), "metawatch cannot receive responses"),
        (Vital, request(&at("PING.JSZ"), at("PING.JSZ")), "metawatch cannot poll the servers"),
        (
            Useful,
            request(&at("PING.STATSZ"), at("PING.STATSZ")),
            "a hung disk pages nobody, a crash is critical after about 5 s instead of 3 s, and the loss of a \
             leader is noticed later",
        ),
        (
            Useful,
            request(&at("*.STATSZ"), own("STATSZ")),
            "metawatch check takes longer to learn how many servers there are",
        ),
        (
            Useful,
            request(&at("*.HEALTHZ"), own("HEALTHZ")),
            "a replica that cannot write is not detected, and servers are not asked for the cause of an \
             alert",
        ),
        (
            Useful,
            request(&at("PING.RAFTZ"), at("PING.RAFTZ")),
            "peers are not asked for the cause of an alert, and before 2.15, ok-to-stop cannot count voters",
        ),
        (
            Useful,
            subscribe("$SYS.SERVER.*.SHUTDOWN".to_owned()),
            "a stop is noticed at the next poll instead of immediately",
        ),
        (
            Useful,
            subscribe("$SYS.SERVER.*.LAMEDUCK".to_owned()),
            "a server in lame duck mode is noticed at the next poll instead of immediately",
        ),
        (
            Optional,
            subscribe("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED".to_owned()),
            "an election is noticed at the next poll instead of immediately",
        ),
        (
            Useful,
            subscribe("$JS.EVENT.ADVISORY.SERVER.*".to_owned()),
            "when a full disk disables JetStream, the alert takes about 4 s and does not name the stream",
        ),
        (Useful, subscribe(others), "this watcher cannot see the others, so alerts are duplicated"),
        (Useful, announcement, "other watchers cannot see this one, so alerts are duplicated"),
    ]
    .into_iter()
    .map(|(importance, test, without)| Right::new(Connection::Watching, importance, test, without))
    .collect()
}

/// Returns the permissions for publishing alerts on `connection`. Set `confirms_delivery` if the watcher
/// confirms each delivery with a request, as it does in core mode on a separate connection.
pub(crate) fn of_alerts(
    connection: Connection,
    inbox_prefix: &str,
    prefix: &str,
    confirms_delivery: bool,
) -> Vec<Right> {
    let is_separate = connection == Connection::Alerts;
    let publish = |granted: &str, tried: String| (Trial::Undelivered, format!("{prefix}.{granted}"), tried);
    let heartbeat = format!("{prefix}.heartbeat");
    let critical = format!("{prefix}.critical.META_001.default.doctor.firing");
    let mut rights = Vec::new();
    if is_separate {
        rights.push((Vital, inbox(inbox_prefix), "metawatch cannot confirm that alerts were delivered"));
    }
    rights.extend([
        (Vital, publish("alert.>", sample_alert(prefix)), "no alert is published"),
        (
            Useful,
            publish("critical.>", critical),
            "subscribers that want only critical alerts receive nothing",
        ),
        (Vital, publish("heartbeat", heartbeat.clone()), "subscribers assume that the watcher has stopped"),
    ]);
    if is_separate && confirms_delivery {
        let without = "the server logs a permissions violation with each alert";
        rights.push((Useful, request(USER_INFO, USER_INFO.to_owned()), without));
    }
    rights.push((
        Useful,
        subscribe(heartbeat),
        "standbys do not notice an active watcher that sends no heartbeats",
    ));
    let endpoints =
        ["view", "alerts", "check", "history", "impact", "ok-to-stop"].map(|name| format!("{prefix}.{name}"));
    for subject in ["$SRV.>".to_owned()].into_iter().chain(endpoints) {
        rights.push((Optional, subscribe(subject), "watchers cannot respond to requests on this subject"));
    }
    rights
        .into_iter()
        .map(|(importance, test, without)| Right::new(connection, importance, test, without))
        .collect()
}

/// How to test a permission, the subject to grant, and the subject to test.
type Test = (Trial, String, String);

fn request(granted: &str, tried: String) -> Test {
    (Trial::Request, granted.to_owned(), tried)
}

fn subscribe(subject: String) -> Test {
    (Trial::Subscribe, subject.clone(), subject)
}

fn inbox(inbox_prefix: &str) -> Test {
    (Trial::Subscribe, format!("{inbox_prefix}.>"), format!("{inbox_prefix}.doctor"))
}

/// Returns a report item if this user isn't permitted to reply to requests. That permission can't be tested
/// directly, so it is read from the user info.
pub(crate) fn replies(info: &UserInfo) -> Option<Item> {
    let text = "no permission to reply to requests, so the watchers' NATS service cannot respond";
    // Don't advise `allow_responses` for a user without an allow list. The server would create an empty list,
    // so the user could publish nothing but replies.
    let next = if info.allowed(Operation::Publish).is_empty() {
        "narrow the deny list of this user, so that it may publish to _INBOX.>"
    } else {
        "add allow_responses: true to the permissions of this user (nsc: --allow-pub-response)"
    };
    (!info.may_respond()).then(|| Item::new("right", Outcome::Note, text).next(next))
}

/// Warns if this user of the system account may remove servers, as every unrestricted user may. That is read
/// from the user info, because trying it could remove one. The servers ignore the request from other accounts.
/// Source: nats-server 2.15, `server/jetstream_api.go` (`jsLeaderServerRemoveRequest`).
pub(crate) fn removal(connection: Connection, info: &UserInfo) -> Option<Item> {
    let text = format!(
        "{}this user may remove servers from the meta group, which metawatch never does",
        connection.label()
    );
    let next = "restrict the user to the permissions in `metawatch example user.conf`. For nsc, see \
        \"Permissions\" in the manual. Keep a separate user for administration";
    info.may(Operation::Publish, REMOVE_SERVER)
        .then(|| Item::new("account", Outcome::Warning, text).next(next))
}

/// Returns a sample alert subject, for testing the publish permission and for finding out who subscribes to
/// alerts.
pub(crate) fn sample_alert(prefix: &str) -> String {
    format!("{prefix}.alert.META_001.default.doctor.firing")
}

impl Right {
    fn new(connection: Connection, importance: Importance, test: Test, without: &'static str) -> Self {
        let (trial, subject, tried) = test;
        let operation = match trial {
            Trial::Subscribe => Operation::Subscribe,
            Trial::Request | Trial::Undelivered => Operation::Publish,
        };
        Self { grant: Grant { connection, operation, subject }, trial, tried, importance, without }
    }

    /// Whether this is the permission to receive replies.
    pub(crate) fn is_inbox(&self) -> bool {
        self.trial == Trial::Subscribe && self.importance == Vital
    }

    fn inbox_flag(&self) -> &'static str {
        match self.grant.connection {
            Connection::Watching => "--inbox-prefix",
            Connection::Alerts => "--alert-inbox-prefix",
        }
    }

    /// Reports that the inbox subscription was denied, although this user may subscribe to [`SHIPPED_INBOX`].
    /// The fix is to set the inbox prefix flag, not to add a permission.
    pub(crate) fn forgotten_flag(&self) -> Item {
        let next = format!(
            "add {} {SHIPPED_INBOX}, which this user can subscribe to. The other checks used that prefix",
            self.inbox_flag()
        );
        Item { add: None, ..self.judge(&Tried::Refused) }.next(next)
    }

    /// Converts the result of testing this permission into a report item.
    pub(crate) fn judge(&self, tried: &Tried) -> Item {
        let Grant { operation, subject, .. } = &self.grant;
        let what = format!("{} {}", operation.as_str(), printable(subject));
        match tried {
            Tried::Granted => Item::new("right", Outcome::Ok, what),
            Tried::Answered(1) => Item::new("right", Outcome::Ok, format!("{what}: 1 response")),
            Tried::Answered(count) => Item::new("right", Outcome::Ok, format!("{what}: {count} responses")),
            Tried::NobodyThere => Item::new("right", Outcome::Note, format!("{what}: no responders")),
            Tried::Silence => {
                Item::new("right", Outcome::Unknown, format!("{what}: not denied, but the request timed out"))
                    .next(
                        "check whether this user can subscribe to its inbox, and whether servers are slow \
                     (--timeout)",
                    )
            }
            Tried::Refused => {
                let outcome = match self.importance {
                    Vital => Outcome::Failed,
                    Useful => Outcome::Warning,
                    Optional => Outcome::Note,
                };
                let text = format!(
                    "no permission to {} to {}: {}",
                    operation.as_str(),
                    printable(subject),
                    self.without
                );
                let flag =
                    format!("or set {} to a prefix that this user can subscribe to", self.inbox_flag());
                let item = Item::new("right", outcome, text).granting(self.grant.clone());
                if self.is_inbox() { item.next(flag) } else { item }
            }
            Tried::Skipped(why) => {
                Item::new("right", Outcome::Unknown, format!("{what}: {why}")).next(format!(
                    "allow this user to publish to {USER_INFO}, so that the server reports its permissions"
                ))
            }
        }
    }
}
