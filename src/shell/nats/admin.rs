//! Finds out whether our own login may run the commands that the advice suggests.

use std::time::Duration;

use async_nats::{Client, Message};
use futures_util::StreamExt;
use tokio::time::timeout;

use super::request::OpenRequest;
use crate::tools::doctor::Operation;
use crate::tools::doctor::user_info::{USER_INFO, UserInfo};

/// How long each reply may take. A login that may not even ask gets no answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(700);
/// Up to 2.11.6 any server of the cluster may answer, but only ours knows the permissions.
const TRIES: usize = 20;
/// What the `nats` CLI uses for these commands.
const NEEDED: [(Operation, &str); 5] = [
    (Operation::Subscribe, "_INBOX.a.b"),
    (Operation::Publish, "$SYS.REQ.SERVER.PING"),
    (Operation::Publish, "$SYS.REQ.SERVER.PING.ROUTEZ"),
    (Operation::Publish, "$JS.API.META.LEADER.STEPDOWN"),
    (Operation::Publish, "$JS.API.SERVER.REMOVE"),
];

/// Whether the login is known to be that of an admin of the system account.
pub(crate) async fn is_admin(client: &Client) -> bool {
    let server = client.server_info().server_id;
    let requesting = async {
        for _ in 0..TRIES {
            let Some(info) = UserInfo::decode(&send_request(client, USER_INFO).await?.payload, &server)
            else {
                continue;
            };
            // A user of another account may publish anything, and no server listens.
            let subject = format!("$SYS.REQ.SERVER.{server}.IDZ");
            let mut needed = NEEDED.into_iter().chain([(Operation::Publish, subject.as_str())]);
            needed.all(|(operation, subject)| info.may(operation, subject)).then_some(())?;
            return send_request(client, &subject).await;
        }
        None
    };
    requesting.await.is_some()
}

async fn send_request(client: &Client, subject: &str) -> Option<Message> {
    let reply = async { OpenRequest::new(subject, "").send(client).await.ok()?.next().await };
    timeout(RESPONSE_TIMEOUT, reply).await.ok()?
}
