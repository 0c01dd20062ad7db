//! What a server reports about our own user in reply to `$SYS.REQ.USER.INFO`.

use serde::Deserialize;

use super::Operation;

/// The subject of the user info request. It works in every account, for any user that may publish to it.
/// Source: nats-server 2.10 to 2.15, `server/events.go` (`userInfoReq`).
pub(crate) const USER_INFO: &str = "$SYS.REQ.USER.INFO";
/// The maximum size of a response, in bytes.
const BYTES_MAX: usize = 256 << 10;

/// Our user and its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct UserInfo {
    /// The name of our user; for a JWT, its public key.
    pub(crate) user: String,
    /// The name of our account.
    pub(crate) account: String,
    /// Replaces `account` if the server reports it.
    account_name: String,
    permissions: Option<Permissions>,
}

#[derive(Deserialize)]
struct Reply {
    #[serde(default)]
    server: Server,
    data: UserInfo,
}

#[derive(Default, Deserialize)]
struct Server {
    #[serde(default)]
    id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Responses {
    max: i64,
    ttl: i64,
}

/// A user's permissions, as the server reports them. An operation without an entry is unrestricted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct Permissions {
    publish: Option<Subjects>,
    subscribe: Option<Subjects>,
    responses: Option<Responses>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct Subjects {
    allow: Option<Vec<String>>,
    deny: Option<Vec<String>>,
}

impl UserInfo {
    /// Decodes the user info, or returns `None` if it didn't come from the connected server, `server_id`. Up
    /// to 2.11.6, another server in the cluster may respond, and would report the unlimited permissions of
    /// its route instead of ours (measured, 2.10.25).
    pub(crate) fn decode(payload: &[u8], server_id: &str) -> Option<Self> {
        let fits = payload.len() <= BYTES_MAX;
        let Reply { server, mut data } =
            fits.then(|| serde_json::from_slice::<Reply>(payload).ok()).flatten()?;
        if !data.account_name.is_empty() {
            data.account = std::mem::take(&mut data.account_name);
        }
        (server.id == server_id).then_some(data)
    }

    /// Whether the user may perform `operation` on `subject`, which must have no wildcards.
    pub(crate) fn may(&self, operation: Operation, subject: &str) -> bool {
        let names = |list: &[String]| list.iter().any(|one| covers(one, subject));
        let allowed = self.allowed(operation);
        (allowed.is_empty() || names(allowed)) && !names(self.denied(operation))
    }

    /// Returns the allow list. An empty one allows everything.
    pub(super) fn allowed(&self, operation: Operation) -> &[String] {
        self.subjects(operation).and_then(|subjects| subjects.allow.as_deref()).unwrap_or_default()
    }

    pub(super) fn denied(&self, operation: Operation) -> &[String] {
        self.subjects(operation).and_then(|subjects| subjects.deny.as_deref()).unwrap_or_default()
    }

    fn subjects(&self, operation: Operation) -> Option<&Subjects> {
        let permissions = self.permissions.as_ref()?;
        match operation {
            Operation::Publish => permissions.publish.as_ref(),
            Operation::Subscribe => permissions.subscribe.as_ref(),
        }
    }

    /// Returns how many replies `allow_responses` permits, and for how many nanoseconds.
    pub(super) fn responses(&self) -> Option<(i64, i64)> {
        self.permissions.as_ref()?.responses.as_ref().map(|responses| (responses.max, responses.ttl))
    }

    /// Whether the user may reply to requests, through `allow_responses` or by publishing to `_INBOX`.
    pub(crate) fn may_respond(&self) -> bool {
        self.responses().is_some() || self.may(Operation::Publish, "_INBOX.doctor.1")
    }
}

/// Whether the permission `pattern` matches the literal `subject`. A queue name after the pattern is ignored.
pub(super) fn covers(pattern: &str, subject: &str) -> bool {
    let pattern = pattern.split_whitespace().next().unwrap_or_default();
    let (mut wanted, mut tokens) = (pattern.split('.'), subject.split('.'));
    loop {
        match (wanted.next(), tokens.next()) {
            (Some(">"), Some(_)) | (None, None) => return true,
            (Some(one), Some(token)) if one == "*" || one == token => {}
            (Some(_) | None, _) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_wildcards_match_subjects() {
        for (pattern, subject, expected) in [
            ("metawatch.>", "metawatch.alert.a.b", true),
            ("metawatch.>", "metawatch", false),
            (">", "a", true),
            ("metawatch.*", "metawatch.heartbeat", true),
            ("metawatch.*", "metawatch.watcher.a", false),
            ("$SYS.REQ.SERVER.*.STATSZ", "$SYS.REQ.SERVER.NABC.STATSZ", true),
            ("$SYS.REQ.SERVER.PING.JSZ", "$SYS.REQ.SERVER.PING.STATSZ", false),
            ("a queue", "a", true),
            ("", "a", false),
        ] {
            assert_eq!(covers(pattern, subject), expected, "{pattern} {subject}");
        }
    }

    #[test]
    fn decodes_allow_and_deny_lists() {
        let info = |permissions: &str| {
            let text = format!(
                r#"{{"server":{{"name":"s1","id":"N1"}},"data":{{"user":"u","account":"A1","account_name":"APP"{permissions}}}}}"#
            );
            UserInfo::decode(text.as_bytes(), "N1").expect("an answer")
        };
        let free = info("");
        assert_eq!((free.user.as_str(), free.account.as_str()), ("u", "APP"));
        assert!(free.may(Operation::Publish, "a") && free.may_respond());
        let least = info(
            r#","permissions":{"publish":{"allow":["a.>"],"deny":["a.b"]},"subscribe":{"deny":["c"]},"responses":{"max":1}}"#,
        );
        for (operation, subject, expected) in [
            (Operation::Publish, "a.c", true),
            (Operation::Publish, "a.b", false),
            (Operation::Publish, "b", false),
            (Operation::Subscribe, "b", true),
            (Operation::Subscribe, "c", false),
        ] {
            assert_eq!(least.may(operation, subject), expected, "{operation:?} {subject}");
        }
        assert!(least.may_respond());
        for (allow, expected) in [("a", false), ("_INBOX.>", true), (">", true)] {
            let text = format!(r#","permissions":{{"publish":{{"allow":["{allow}"]}}}}"#);
            assert_eq!(info(&text).may_respond(), expected, "{allow}");
        }
        for odd in [
            "",
            "null",
            "[]",
            r#"{"data":null}"#,
            r#"{"server":{"id":"N2"},"data":{}}"#,
            r#"{"error":{"code":400}}"#,
        ] {
            assert_eq!(UserInfo::decode(odd.as_bytes(), "N1"), None, "{odd}");
        }
    }
}
