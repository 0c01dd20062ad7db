//! Sends further questions to the servers while the epochs go on: a few at once, each with a limit on time,
//! number and size of the replies.
//!
//! A refusal, a missing endpoint and silence are all the same here: no answer. That does no harm. If no route leads
//! to the server that a question is for, it is sent to each known address instead.

use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connect::FailoverHandle;
use super::request::OpenRequest;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::{Question, Replies};
use crate::pipeline::FollowUp;
use crate::shell::clock::Clock;

/// How long to wait for the replies to a question.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most replies to one question.
const REPLIES_MAX: usize = 256;
/// The largest reply, in bytes. A real one has about 1 kB, and 100 bytes per peer.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// The replies to one question.
#[derive(Debug, Default)]
struct RawReplies {
    replies: Vec<Vec<u8>>,
    too_large: u64,
}

/// Takes the replies to follow-up questions. They are written with the next epoch.
#[derive(Debug)]
pub(crate) struct ReplyLog {
    pub(crate) answers: mpsc::Sender<Vec<(Stamp, String, Vec<u8>)>>,
    pub(crate) clock: Clock,
}

impl ReplyLog {
    /// Records the replies to one follow-up, each under the subject of its question.
    fn record(&self, replies: Vec<(String, Vec<u8>)>) {
        let now = self.clock.now();
        // There is at most one follow-up for each epoch, so this fails only when the recording has ended.
        self.answers
            .try_send(replies.into_iter().map(|(subject, reply)| (now, subject, reply)).collect())
            .ok();
    }
}

/// Asks the questions of one follow-up at a time.
#[derive(Debug)]
pub struct FollowUpTask {
    client: Client,
    /// The link of the client, if it is known.
    link: Option<FailoverHandle>,
    follow_up: Option<FollowUp>,
    replies: Replies,
    /// One task per question. Dropping this ends them.
    requesting: JoinSet<(Question, RawReplies)>,
    /// The replies as they came, each under the subject of its question.
    raw: Vec<(String, Vec<u8>)>,
    log: Option<ReplyLog>,
}

impl FollowUpTask {
    /// Creates a task that asks over this connection.
    pub fn new(client: Client) -> Self {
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

    /// Creates a task that asks over this link, and can reach a server without routes at its own address.
    pub(crate) fn on(link: FailoverHandle) -> Self {
        let client = link.client.clone();
        Self { link: Some(link), ..Self::new(client) }
    }

    /// Also gives all replies to a recording.
    pub(crate) fn recorded_in(self, log: Option<ReplyLog>) -> Self {
        Self { log, ..self }
    }

    /// Whether no follow-up is open.
    pub fn is_free(&self) -> bool {
        self.follow_up.is_none()
    }

    /// Sends the questions of a follow-up, without waiting. Cancels the previous one if it is still open.
    pub fn ask(&mut self, follow_up: FollowUp) {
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

    /// Returns the replies to the current follow-up, once all questions are answered or have timed out. Waits
    /// forever if there is none. Dropping the future loses nothing.
    pub async fn answered(&mut self) -> (FollowUp, Replies) {
        while let Some(done) = self.requesting.join_next().await {
            let Ok((question, collected)) = done else { continue };
            tracing::debug!(?question, replies = collected.replies.len(), "asked");
            self.replies.rejected += collected.too_large;
            for payload in &collected.replies {
                self.replies.receive(&question, payload);
            }
            // A replay has to know when a question was given up, too.
            let replies =
                if collected.replies.is_empty() { vec![b"null".to_vec()] } else { collected.replies };
            self.raw.extend(replies.into_iter().map(|reply| (question.subject(), reply)));
        }
        let raw = std::mem::take(&mut self.raw);
        if let Some(log) = self.log.as_ref().filter(|_| !raw.is_empty()) {
            log.record(raw);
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
    let requesting = async {
        tokio::select! {
            biased;
            () = denial(link, question.subject()) => {}
            () = requesting => {}
        }
    };
    // Replies that arrived in time count, even if others are missing.
    if timeout(RESPONSE_TIMEOUT, requesting).await.is_err() {
        tracing::debug!(?question, replies = collected.replies.len(), "some servers did not respond in time");
    }
    collected
}

/// Returns when the server refuses a request on this subject, which would otherwise end by its timeout.
async fn denial(link: Option<&FailoverHandle>, subject: String) {
    if let Some(mut denials) = link.map(FailoverHandle::denials) {
        while let Ok(denied) = denials.recv().await {
            if denied == subject {
                return;
            }
        }
    }
    std::future::pending().await
}

/// Asks the server at each other known address about itself. Its name and its run are in the reply.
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
    // An address at which nothing answers must not cost the replies from the others.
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
    let replies = match OpenRequest::new(question.subject(), payload).send(client).await {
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
