//! How a command gets the inventory of a running watcher.
//!
//! The subject is one of the watchers' own, so it needs no further permission and, unlike the micro service,
//! is offered in no other account. A request holds an offset, and the reply the next bytes of the gzipped
//! JSON; none at the end. If the inventory changes between two pages, the checksum of gzip fails.
//!
//! Replies use such a subject, too. A watcher gets each request twice, once through `<prefix>.watcher.*`, and
//! the server then refuses the reply that `allow_responses` would permit (measured on 2.15.1).

use std::io::{BufReader, Read};
use std::time::Duration;

use async_nats::Client;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::observe::inventory::Inventories;
use crate::shell::nats::asset_snapshot::connection_failure;
use crate::shell::nats::connect::Link;
use crate::shell::nats::request::OpenRequest;
use crate::shell::nats::request::run_blocking;

/// The largest page, in bytes: small enough not to hold up the observing connection.
const PAGE_MAX: usize = 64 << 10;
/// The largest inventory, packed or not, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// How long a watcher may take for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to begin while a server has failed. The watcher that gets a request may be on the very host that has failed.
const TRIES: usize = 3;

fn subject(prefix: &str) -> String {
    format!("{prefix}.watcher.inventory")
}

/// Answers requests from the time that there is an inventory.
pub(super) async fn serve(client: Client, prefix: String, mut current: watch::Receiver<Inventories>) {
    if current.wait_for(|inventories| !inventories.is_empty()).await.is_err() {
        return;
    }
    let Ok(mut requests) = client.queue_subscribe(subject(&prefix), "q".to_owned()).await else { return };
    let (mut packed, own) = (Bytes::new(), subject(&prefix) + "-");
    while let Some(request) = requests.next().await {
        let Some(reply) = request.reply.filter(|reply| reply.starts_with(&own)) else { continue };
        let Ok(offset) = serde_json::from_slice::<usize>(&request.payload) else { continue };
        if packed.is_empty() || current.has_changed().unwrap_or(false) {
            let inventories = current.borrow_and_update().clone();
            packed = run_blocking(move || pack(&inventories)).await.unwrap_or_default().into();
        }
        let mut page = packed.slice(offset.min(packed.len())..);
        page.truncate(PAGE_MAX.min(client.server_info().max_payload));
        if let Err(error) = client.publish(reply, page).await {
            tracing::debug!(%error, "an inventory request failed");
        }
    }
}

fn pack(inventories: &Inventories) -> std::io::Result<Vec<u8>> {
    let mut packed = Vec::new();
    GzEncoder::new(&*serde_json::to_vec(inventories)?, Compression::fast()).read_to_end(&mut packed)?;
    Ok(packed)
}

/// Returns the inventories of any watcher; `None` if none answers.
pub(super) async fn fetch(link: &mut Link, prefix: &str, has_failed: bool) -> Option<Inventories> {
    let client = link.client.clone();
    let tries = async {
        for _ in 0..if has_failed { TRIES } else { 1 } {
            let packed = pages(&client, prefix).await?;
            let json = GzDecoder::new(&*packed).take(BYTES_MAX as u64);
            if let Ok(inventories) = serde_json::from_reader(BufReader::new(json)) {
                return Some(inventories);
            }
        }
        None
    };
    tokio::select! {
        inventories = tries => inventories,
        _ = connection_failure(link, |denied| !denied.starts_with("$SYS.")) => None,
    }
}

/// Returns the pages that arrive in time; `None` if no watcher runs.
async fn pages(client: &Client, prefix: &str) -> Option<Vec<u8>> {
    let inbox = format!("{}-{}", subject(prefix), client.new_inbox().rsplit('.').next()?);
    let mut packed = Vec::new();
    while packed.len() < BYTES_MAX {
        let request = OpenRequest::new(subject(prefix), packed.len().to_string());
        let mut replies = OpenRequest { inbox: Some(inbox.clone()), ..request }.send(client).await.ok()?;
        match timeout(PAGE_TIMEOUT, replies.next()).await {
            Ok(None) => return None,
            Ok(Some(page)) if !page.payload.is_empty() => packed.extend_from_slice(&page.payload),
            _ => break,
        }
    }
    Some(packed)
}
