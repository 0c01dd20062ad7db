//! Finds out whether the connected user is in the system account.

use futures_util::StreamExt;
use serde::Deserialize;
use tokio::time::timeout;

use super::lookup::look_up;
use super::{FailoverHandle, RESPONSE_TIMEOUT};
use crate::observe::wire::version::sends_info_after_connect;

/// The `INFO` that a server sends after authentication.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ConnectInfo {
    connect_info: bool,
    acc_is_sys: bool,
}

impl FailoverHandle {
    /// Whether the user is in the system account, or `None` if that can't be determined.
    pub(crate) async fn is_in_system_account(&self) -> Option<bool> {
        match timeout(RESPONSE_TIMEOUT, self.account_from_info()).await {
            Ok(Some(is_system)) => Some(is_system),
            Ok(None) | Err(_) => timeout(RESPONSE_TIMEOUT, self.account_from_request()).await.ok()?,
        }
    }

    /// Reads the account from the `INFO` that follows authentication, which needs no permission. This uses a
    /// separate connection, because the client doesn't keep these fields.
    async fn account_from_info(&self) -> Option<bool> {
        let is_supported = sends_info_after_connect(&self.client.server_info().version);
        let server = self.address().filter(|server| is_supported && !server.is_websocket())?;
        let addresses = look_up(&server).await.ok()?;
        let (mut connection, _) = self.state.dialer.discovery(&server, &addresses).await.ok()?;
        loop {
            let info: ConnectInfo = connection.next().await.ok()?;
            if info.connect_info {
                return Some(info.acc_is_sys);
            }
        }
    }

    /// Sends a `STATSZ` request, which has a responder only in the system account.
    async fn account_from_request(&self) -> Option<bool> {
        let (client, mut denials) = (&self.client, self.denials());
        let subject = format!("$SYS.REQ.SERVER.{}.STATSZ", client.server_info().server_id);
        let inbox = client.new_inbox();
        let mut replies = client.subscribe(inbox.clone()).await.ok()?;
        client.publish_with_reply(subject.clone(), inbox, "".into()).await.ok()?;
        loop {
            tokio::select! {
                reply = replies.next() => return Some(reply?.status.is_none()),
                denied = denials.recv() => if denied.ok()? == subject {
                    return None;
                },
            }
        }
    }
}
