//! Transfers a running watcher's inventory to a command.
//!
//! The subject is under `<prefix>.watcher`, so it needs no additional permission and, unlike the micro
//! service, isn't offered in other accounts. A request contains an offset, and the reply contains the next
//! chunk of the gzipped JSON, or is empty at the end. If the inventory changes between chunks, the gzip
//! checksum fails.
//!
//! Reply subjects are under `<prefix>.watcher` too, because `allow_responses` doesn't work here. A watcher
//! receives each request a second time through `<prefix>.watcher.*`, after which the server denies the reply
//! (measured on 2.15.1).

use std::io::{BufReader, Read};
use std::time::Duration;

use async_nats::Client;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use futures_util::StreamExt;
use tokio::sync::watch;

use crate::observe::inventory::Inventories;
use crate::shell::nats::ask_watcher::WatcherQuery;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::request::run_blocking;

/// The maximum chunk size in bytes, which is small enough not to delay the polling connection.
const PAGE_MAX: usize = 64 << 10;
/// The maximum size of a transferred inventory in bytes, both before and after decompression.
const BYTES_MAX: usize = 64 << 20;
/// How long to wait for each chunk if the command can do without the inventory.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for each chunk otherwise, as when only a watcher knows the streams of a server that is down.
const ESSENTIAL_PAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How many times to attempt a transfer. The checksum fails if a health round updates the inventory meanwhile.
const TRIES: usize = 3;

fn subject(prefix: &str) -> String {
    format!("{prefix}.watcher.inventory")
}

/// Waits until this watcher has an inventory of streams and consumers, and then serves it to CLI commands in
/// chunks.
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

/// Returns the inventories of any one watcher, or `None` if no watcher responds. `is_essential` makes it
/// wait longer.
pub(super) async fn fetch(link: &FailoverHandle, prefix: &str, is_essential: bool) -> Option<Inventories> {
    let timeout = if is_essential { ESSENTIAL_PAGE_TIMEOUT } else { PAGE_TIMEOUT };
    for _ in 0..TRIES {
        let packed = pages(link, prefix, timeout).await?;
        let json = GzDecoder::new(&*packed).take(BYTES_MAX as u64);
        if let Ok(inventories) = serde_json::from_reader(BufReader::new(json)) {
            return Some(inventories);
        }
    }
    None
}

/// Downloads a watcher's gzipped inventory chunk by chunk. Returns `None` if no chunk arrives.
///
/// If a later chunk times out, it may have been the empty last one, so the checksum decides.
async fn pages(link: &FailoverHandle, prefix: &str, timeout: Duration) -> Option<Vec<u8>> {
    let mut packed = Vec::new();
    while packed.len() < BYTES_MAX {
        let inbox = format!("{}-{}", subject(prefix), link.client.new_inbox().rsplit('.').next()?);
        let mut query =
            WatcherQuery::for_large_reply(subject(prefix), packed.len().to_string().into(), timeout);
        query.inbox = Some(inbox);
        match query.send(link, |reply| Some(reply.payload)).await {
            Ok(page) if !page.is_empty() => packed.extend_from_slice(&page),
            _ => break,
        }
    }
    (!packed.is_empty()).then_some(packed)
}
