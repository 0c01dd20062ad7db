//! Tracks the acknowledged messages of one stream, and checks that the stream still has them.
//!
//! Each message has a unique number as its payload. An audit compares the acknowledged messages with the
//! stream's contents.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::application::Application;

const TIMEOUT: Duration = Duration::from_secs(2);

/// An acknowledged message.
#[derive(Clone, Copy)]
pub(super) struct Acked {
    pub(super) sequence: u64,
    /// The time after which the stream may drop the message.
    pub(super) expires: Option<Instant>,
    /// Whether the payload has been read back from the stream. If so, later checks only verify that its
    /// sequence still exists.
    pub(super) verified: bool,
}

#[derive(Default)]
pub(super) struct Entries {
    /// The messages that the stream must hold, by the number in their payload.
    pub(super) acked: BTreeMap<u64, Acked>,
    /// The payload numbers of the messages that a work queue or interest stream has delivered.
    pub(super) consumed: BTreeSet<u64>,
    /// For the stream and each of its consumers, the time at which the last successful publish or other
    /// request was sent.
    pub(super) worked: BTreeMap<String, Instant>,
}

#[derive(Clone, Default)]
pub(super) struct AckLog(Arc<Mutex<Entries>>);

impl AckLog {
    pub(super) fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("nobody panics here")
    }

    /// Returns the messages that the stream must still have, because they are neither consumed nor expired.
    pub(super) fn owed(&self) -> BTreeMap<u64, Acked> {
        let (now, entries) = (Instant::now(), &mut *self.entries());
        let is_owed = |number: &u64, message: &mut Acked| {
            !entries.consumed.contains(number) && message.expires.is_none_or(|at| at > now)
        };
        entries.acked.retain(is_owed);
        entries.acked.clone()
    }

    /// Returns how many acknowledged messages the stream has lost, or `None` if it cannot be read. Lost
    /// messages are removed from this log, so that they are counted only once.
    pub(super) async fn audit(&self, app: &Application, stream: &str) -> Option<usize> {
        let mut lost = self.missing(app, stream).await?;
        if !lost.is_empty() {
            // Wait and check again, because a new leader may not have applied its log yet.
            sleep(TIMEOUT).await;
            lost = &lost & &self.missing(app, stream).await?;
        }
        self.entries().acked.retain(|number, _| !lost.contains(number));
        Some(lost.len())
    }

    /// Whether any replica is missing messages. Only the leader can be read, so this steps leaders down until
    /// each replica has led.
    pub(super) async fn has_gap(&self, app: &Application, stream: &str) -> io::Result<bool> {
        let mut leaders = BTreeSet::new();
        for _ in 0..30 {
            let info = app.request_with_retry(&format!("$JS.API.STREAM.INFO.{stream}"), &json!({})).await?;
            leaders.extend(info["cluster"]["leader"].as_str().map(str::to_owned));
            if self.audit(app, stream).await.is_some_and(|lost| lost > 0) {
                return Ok(true);
            }
            if leaders.len() == 3 {
                break;
            }
            app.request(&format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}"), String::new(), TIMEOUT)
                .await
                .ok();
            sleep(Duration::from_secs(1)).await;
        }
        Ok(false)
    }

    /// Empties the stream, which makes its replicas equal again.
    pub(super) async fn purge(&self, app: &Application, stream: &str) -> io::Result<()> {
        app.request_with_retry(&format!("$JS.API.STREAM.PURGE.{stream}"), &json!({})).await?;
        sleep(TIMEOUT).await;
        self.entries().acked.clear();
        Ok(())
    }

    async fn missing(&self, app: &Application, stream: &str) -> Option<BTreeSet<u64>> {
        let (owed, subject) = (self.owed(), format!("$JS.API.STREAM.INFO.{stream}"));
        let info = app.request(&subject, json!({"deleted_details": true}).to_string(), TIMEOUT).await.ok()?;
        info["cluster"]["leader"].as_str()?;
        let state = &info["state"];
        let held = state["first_seq"].as_u64()?.max(1)..=state["last_seq"].as_u64()?;
        let mut gone: BTreeSet<u64> =
            state["deleted"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        let (mut missing, mut unread) = (BTreeSet::new(), Vec::new());
        // If a sequence was assigned twice, the first message with that sequence was lost.
        for (&number, message) in owed.iter().rev() {
            if !held.contains(&message.sequence) || !gone.insert(message.sequence) {
                missing.insert(number);
            } else if !message.verified {
                unread.push(async move { (number, holds(app, stream, message.sequence, number).await) });
            }
        }
        for (number, is_there) in join_all(unread).await {
            if is_there? {
                self.entries().acked.entry(number).and_modify(|message| message.verified = true);
            } else {
                missing.insert(number);
            }
        }
        Some(&missing & &self.owed().into_keys().collect())
    }
}

/// Whether the message at this sequence has this number as its payload, or `None` if the request fails.
async fn holds(app: &Application, stream: &str, sequence: u64, number: u64) -> Option<bool> {
    let subject = format!("$JS.API.STREAM.MSG.GET.{stream}");
    match app.request(&subject, json!({"seq": sequence}).to_string(), TIMEOUT).await {
        Ok(reply) => Some(reply["message"]["data"] == BASE64_STANDARD.encode(number.to_string())),
        Err(error) => error.to_string().contains("no message found").then_some(false),
    }
}
