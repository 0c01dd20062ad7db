//! A client for a pull consumer. It sends pull requests at a fixed rate, so that a request lost in a server
//! failure doesn't stall it.

use std::time::Duration;

use async_nats::{Client, Message, Subscriber};
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::cluster::application::Application;

pub(super) struct Pulls {
    client: Client,
    subject: String,
    request: String,
    inbox: String,
    messages: Subscriber,
    pace: Interval,
}

impl Pulls {
    /// Creates a client for `consumer`, given as `STREAM.name`. Returns `None` if the connection is closed.
    pub(super) async fn start(
        app: &Application,
        consumer: &str,
        request: &Value,
        every: Duration,
    ) -> Option<Self> {
        let (client, mut pace) = (app.0.clone(), interval(every));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (subject, inbox) = (format!("$JS.API.CONSUMER.MSG.NEXT.{consumer}"), client.new_inbox());
        let messages = client.subscribe(inbox.clone()).await.ok()?;
        Some(Self { client, subject, request: request.to_string(), inbox, messages, pace })
    }

    pub(super) async fn next(&mut self) -> Message {
        loop {
            tokio::select! {
                _ = self.pace.tick() => {
                    let request = self.request.clone().into();
                    self.client.publish_with_reply(self.subject.clone(), self.inbox.clone(), request).await.ok();
                }
                Some(message) = self.messages.next() => return message,
            }
        }
    }
}
