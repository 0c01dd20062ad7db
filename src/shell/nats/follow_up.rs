//! Sends follow-up requests to the servers while polling continues. Each request has a timeout, and limits on
//! the number and size of its replies.
//!
//! A permission denial, a missing endpoint and a timeout all just mean that there is no reply, which is
//! harmless. If a health request has no route to its server, each known address is queried directly instead.
//!
//! A *follow-up* is a batch of `HEALTHZ` and `RAFTZ` requests that diagnose a problem found by a poll.

use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connect::FailoverHandle;
use super::request;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::{Question, Replies};
use crate::pipeline::FollowUp;
use crate::shell::clock::Clock;

/// How long to wait for the replies to a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of replies to one request.
const REPLIES_MAX: usize = 256;
/// The largest reply, in bytes. A real one has about 1 kB, and 100 bytes per peer.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// The undecoded replies to one request.
#[derive(Debug, Default)]
struct RawReplies {
    replies: Vec<Vec<u8>>,
    too_large: u64,
}

/// Passes the replies to follow-up requests to the recorder, which writes them with the next epoch.
#[derive(Debug)]
pub(crate) struct ReplyLog {
    pub(crate) answers: mpsc::Sender<Vec<(Stamp, String, Vec<u8>)>>,
    pub(crate) clock: Clock,
}

/// Sends the `HEALTHZ` and `RAFTZ` requests that diagnose a problem, one batch at a time, and collects the
/// replies.
#[derive(Debug)]
pub(crate) struct FollowUpTask {
    client: Client,
    /// The connection's handle, if available, for detecting denials and reaching other servers directly.
    link: Option<FailoverHandle>,
    follow_up: Option<FollowUp>,
    replies: Replies,
    /// One task per request. Dropping the set aborts them.
    requesting: JoinSet<(Question, RawReplies)>,
    /// The raw replies for the recording, each with the subject of its request.
    raw: Vec<(String, Vec<u8>)>,
    log: Option<ReplyLog>,
}

impl FollowUpTask {
    /// Creates a task that sends its requests over this connection.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            link: None,
            follow_up: None,
            replies: Replies::default(),
            requesting: JoinSet::new(),
            raw: Vec::new(),
            log: None,
        }
    }

    /// Like [`Self::new`], but the task can also connect directly to a server that has no routes.
    pub(crate) fn on(link: FailoverHandle) -> Self {
        let client = link.client.clone();
        Self { link: Some(link), ..Self::new(client) }
    }

    /// Makes the task pass all replies to a recording.
    pub(crate) fn recorded_in(self, log: Option<ReplyLog>) -> Self {
        Self { log, ..self }
    }

    /// Whether no follow-up is in progress.
    pub(crate) fn is_free(&self) -> bool {
        self.follow_up.is_none()
    }

    /// Sends the requests of a follow-up without waiting. Cancels any follow-up that is still in progress.
    pub(crate) fn ask(&mut self, follow_up: FollowUp) {
        self.requesting = JoinSet::new();
        self.replies = Replies::default();
        self.raw.clear();
        for question in &follow_up.questions {
            let (client, question, answering) = (self.client.clone(), question.clone(), follow_up.answering);
            let link = self.link.clone();
            self.requesting.spawn(async move {
                let replies = collect_replies(&client, link.as_ref(), &question, answering).await;
                (question, replies)
            });
        }
        self.follow_up = Some(follow_up);
    }

    /// Returns the replies to the current follow-up once all its requests have completed or timed out. Waits
    /// forever if there is no follow-up. Cancel safe.
    pub(crate) async fn answered(&mut self) -> (FollowUp, Replies) {
        while let Some(done) = self.requesting.join_next().await {
            let Ok((question, collected)) = done else { continue };
            tracing::debug!(?question, replies = collected.replies.len(), "asked");
            self.replies.rejected += collected.too_large;
            for payload in &collected.replies {
                self.replies.receive(&question, payload);
            }
            // Record `null` for a request without replies, so that a replay knows when it ended.
            let replies =
                if collected.replies.is_empty() { vec![b"null".to_vec()] } else { collected.replies };
            self.raw.extend(replies.into_iter().map(|reply| (question.subject(), reply)));
        }
        let raw = std::mem::take(&mut self.raw);
        if let Some(log) = self.log.as_ref().filter(|_| !raw.is_empty()) {
            let now = log.clock.now();
            // Ignore send errors. The recorder reads one entry after every poll, and a poll causes at most one
            // follow-up, so sending fails only when the recording has ended.
            log.answers
                .try_send(raw.into_iter().map(|(subject, reply)| (now, subject, reply)).collect())
                .ok();
        }
        match self.follow_up.take() {
            Some(follow_up) => (follow_up, std::mem::take(&mut self.replies)),
            None => std::future::pending().await,
        }
    }
}

async fn collect_replies(
    client: &Client,
    link: Option<&FailoverHandle>,
    question: &Question,
    answering: usize,
) -> RawReplies {
    let wanted = match question {
        Question::Health(_) => 1,
        Question::Raft => answering.clamp(1, REPLIES_MAX),
    };
    let mut collected = RawReplies::default();
    let requesting = async {
        exchange(client, question, question.payload(), wanted, &mut collected).await;
        if let Some(payload) = collected.replies.first().and_then(|reply| question.second_payload(reply)) {
            collected.replies.clear();
            exchange(client, question, payload, wanted, &mut collected).await;
        } else if let (Some(link), Question::Health(_), []) = (link, question, &collected.replies[..]) {
            request_directly(link, &mut collected).await;
        }
    };
    let denial = OptionFuture::from(link.map(|link| link.denial(question.subject())));
    let requesting = async {
        tokio::select! {
            biased;
            Some(()) = denial => {}
            () = requesting => {}
        }
    };
    // Replies that arrived in time count, even if others are missing.
    if timeout(RESPONSE_TIMEOUT, requesting).await.is_err() {
        tracing::debug!(?question, replies = collected.replies.len(), "some servers did not respond in time");
    }
    collected
}

/// Connects to each other known server and requests its own health. The reply identifies the server by name
/// and ID.
async fn request_directly(link: &FailoverHandle, collected: &mut RawReplies) {
    let (sender, mut received) = mpsc::channel(REPLIES_MAX);
    let visiting = link.visit_others(move |there| {
        let sender = sender.clone();
        async move {
            let question = Question::Health(Name::new(&there.server_info().server_id));
            let mut collected = RawReplies::default();
            exchange(&there, &question, question.payload(), 1, &mut collected).await;
            sender.try_send(collected).ok();
        }
    });
    // Collect replies as they arrive, so that they are kept if an unresponsive address causes a timeout.
    let collecting = async {
        while let Some(RawReplies { replies, too_large }) = received.recv().await {
            collected.replies.extend(replies);
            collected.too_large += too_large;
        }
    };
    tokio::join!(visiting, collecting);
}

async fn exchange(
    client: &Client,
    question: &Question,
    payload: &'static str,
    wanted: usize,
    collected: &mut RawReplies,
) {
    let replies = match request::send(client, &question.subject(), payload).await {
        Ok(replies) => replies,
        Err(error) => return tracing::debug!(error, ?question, "cannot send the follow-up request"),
    };
    let mut replies = replies.take(wanted);
    while let Some(message) = replies.next().await {
        if message.payload.len() <= REPLY_BYTES_MAX {
            collected.replies.push(message.payload.to_vec());
        } else {
            collected.too_large += 1;
        }
    }
}
