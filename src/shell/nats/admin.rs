//! Checks whether our NATS user has permission to run the admin commands that metawatch suggests.

use std::time::Duration;

use async_nats::{Client, Message};
use futures_util::StreamExt;
use tokio::time::timeout;

use super::request;
use crate::doctor::Operation;
use crate::doctor::user_info::{USER_INFO, UserInfo};

/// How long to wait for each reply. A user without permission for the request never gets one.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(700);
/// How many times to request the user info. Up to 2.11.6 any server in the cluster may respond, but only the
/// connected one knows our permissions.
const TRIES: usize = 20;
/// The permissions that the `nats` CLI needs for the suggested commands.
const NEEDED: [(Operation, &str); 5] = [
    (Operation::Subscribe, "_INBOX.a.b"),
    (Operation::Publish, "$SYS.REQ.SERVER.PING"),
    (Operation::Publish, "$SYS.REQ.SERVER.PING.ROUTEZ"),
    (Operation::Publish, "$JS.API.META.LEADER.STEPDOWN"),
    (Operation::Publish, "$JS.API.SERVER.REMOVE"),
];

/// Whether the user is known to be an admin of the system account.
pub(crate) async fn is_admin(client: &Client) -> bool {
    let server = client.server_info().server_id;
    for _ in 0..TRIES {
        let Some(reply) = send_request(client, USER_INFO).await else { break };
        let Some(info) = UserInfo::decode(&reply.payload, &server) else { continue };
        // Permissions aren't enough, because a user in another account may also be unrestricted. Only in the
        // system account does a server respond to this request.
        let subject = format!("$SYS.REQ.SERVER.{server}.IDZ");
        return NEEDED.into_iter().all(|(operation, subject)| info.may(operation, subject))
            && info.may(Operation::Publish, &subject)
            && send_request(client, &subject).await.is_some();
    }
    false
}

async fn send_request(client: &Client, subject: &str) -> Option<Message> {
    let reply = async { request::send(client, subject, "").await.ok()?.next().await };
    timeout(RESPONSE_TIMEOUT, reply).await.ok()?
}
