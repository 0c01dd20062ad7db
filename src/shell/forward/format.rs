//! The request body format of each kind of receiver.

use std::sync::Arc;

use crate::forward::message::Message;
use crate::forward::template::BodyTemplate;
use crate::forward::{Post, ReceiverAudience, ReceiverKind};
use crate::shell::nats::config::Secret;

#[derive(Clone)]
pub(super) enum BodyFormat {
    Alertmanager,
    Webhook(Option<Arc<BodyTemplate>>),
    Slack,
    /// The PagerDuty Events API format, with the integration's routing key.
    PagerDuty(Secret),
}

impl BodyFormat {
    pub(super) fn kind(&self) -> ReceiverKind {
        if matches!(self, Self::Alertmanager) { ReceiverKind::Alertmanager } else { ReceiverKind::Webhook }
    }

    pub(super) fn audience(&self) -> ReceiverAudience {
        match self {
            Self::Alertmanager | Self::Webhook(None) => ReceiverAudience::Program,
            Self::Slack | Self::Webhook(Some(_)) => ReceiverAudience::Chat,
            Self::PagerDuty(_) => ReceiverAudience::Pager,
        }
    }

    /// Returns the flag that sets this receiver's URL, and the receiver's name in log messages.
    pub(super) fn flag_and_name(&self) -> (&'static str, &'static str) {
        match self {
            Self::Alertmanager => ("--alertmanager", "alertmanager"),
            Self::Webhook(_) => ("--webhook", "webhook"),
            Self::Slack => ("--slack", "slack"),
            Self::PagerDuty(_) => ("--pagerduty-url", "pagerduty"),
        }
    }

    pub(super) fn routing_key(&self) -> Option<&str> {
        if let Self::PagerDuty(key) = self { Some(key.expose()) } else { None }
    }

    /// Returns this receiver's request body for a post, or `None` if a webhook template renders nothing.
    /// `is_over` means that the incident has since resolved or fired again.
    pub(super) fn body(&self, post: &Post, is_over: bool) -> Option<String> {
        let Some(document) = &post.document else { return Some(post.body.to_string()) };
        let message = || Message::new(document, is_over).with_link(post.runbook_url.as_ref());
        match self {
            Self::Alertmanager | Self::Webhook(None) => Some(post.body.to_string()),
            Self::Slack => Some(message().for_slack()),
            Self::PagerDuty(key) => Some(message().for_pagerduty(key.expose())),
            Self::Webhook(Some(template)) => template.render(&message()).unwrap_or_else(|why| {
                tracing::error!(
                    hint = "correct the template",
                    "sending the plain event because the template failed: {why}"
                );
                Some(post.body.to_string())
            }),
        }
    }
}
