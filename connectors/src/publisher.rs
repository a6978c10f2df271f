//! Publishes a connector's messages into this cluster in order, and finds those that Quorate rejects.

use quorate_model::tenant::{TenantId, is_qualified, plain};
use quorate_mqtt::codec::parse_properties;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;

use crate::contract::{Fault, Incoming, IncomingMessage, SendError, Unavailable};
use crate::local_broker::LocalBroker;

pub(crate) struct Publisher<'a> {
    broker: &'a dyn LocalBroker,
    /// A stored name, and also the client ID. The messages are published in its tenant.
    principal: String,
    /// The most messages in one call. The broker refuses all that follow a rejected one, so without
    /// a limit, a batch of rejected messages would take quadratic time.
    window: usize,
}

/// What has happened to the first of some messages.
pub(crate) enum Step {
    /// This many, and at least one.
    Published(usize),
    Skipped,
    /// Only a change of the settings, limits or ACL rules can help.
    Rejected(String),
}

impl<'a> Publisher<'a> {
    pub(crate) const fn new(broker: &'a dyn LocalBroker, principal: String) -> Self {
        Self {
            broker,
            principal,
            window: usize::MAX,
        }
    }

    /// The most messages that the next step looks at. At least 1.
    pub(crate) const fn window(&self) -> usize {
        self.window
    }

    pub(crate) async fn step(&mut self, batch: &[&Incoming]) -> Result<Step, Unavailable> {
        let step = self.step_for(batch, &[]).await;
        step.map_err(|error| Unavailable::new(error.reason))
    }

    /// `attributions` is as in [`LocalBroker::publish`]. An error is about the first message.
    pub(crate) async fn step_for(
        &mut self,
        batch: &[&Incoming],
        attributions: &[Attribution],
    ) -> Result<Step, SendError> {
        assert!(!batch.is_empty(), "there is nothing to publish");
        let mut messages = Vec::new();
        for incoming in batch.iter().take(self.window) {
            match incoming {
                Incoming::Message(message) if is_plain(&message.topic) => messages.push(message),
                _ if !messages.is_empty() => break,
                Incoming::Message(message) => {
                    return self.classify(ReasonCode::TopicNameInvalid, &message.topic);
                }
                Incoming::Invalid { reason, .. } | Incoming::Lost { reason, .. } => {
                    return Ok(Step::Rejected(reason.clone()));
                }
                Incoming::Skipped => return Ok(Step::Skipped),
            }
        }
        let tenant = TenantId::of(&self.principal);
        let mut topics = Vec::with_capacity(messages.len());
        for message in &messages {
            topics.push(tenant.qualify_topic(&message.topic));
        }
        let mut buffers = vec![Vec::new(); messages.len()];
        let mut publications = Vec::with_capacity(messages.len());
        for ((message, topic), buffer) in messages.iter().zip(&topics).zip(&mut buffers) {
            publications.push(publication(message, topic, buffer));
        }
        let attributions = &attributions[..attributions.len().min(publications.len())];
        match self
            .broker
            .publish(&self.principal, &publications, attributions)
            .await
        {
            Ok(()) => {
                self.window = self.window.saturating_mul(4);
                Ok(Step::Published(messages.len()))
            }
            Err((0, reason)) => {
                self.window = messages.len().div_ceil(2);
                self.classify(reason, &messages[0].topic)
            }
            Err((published, _)) => Ok(Step::Published(published)),
        }
    }

    fn classify(&self, reason: ReasonCode, topic: &str) -> Result<Step, SendError> {
        let temporary = |fault| {
            let text = format!("Quorate cannot take the messages now: {reason}");
            SendError::new(fault, text)
        };
        match reason {
            ReasonCode::ServerBusy | ReasonCode::ServerUnavailable => {
                Err(temporary(Fault::Unavailable))
            }
            ReasonCode::QuotaExceeded => Err(temporary(Fault::Full)),
            ReasonCode::NotAuthorized => Ok(Step::Rejected(format!(
                "the user `{}` may not publish to {topic:?}",
                plain(&self.principal)
            ))),
            ReasonCode::ImplementationSpecificError => Ok(Step::Rejected(format!(
                "the message to {topic:?} has U+FEFF in its topic or a property, and \
                 `mqtt.allow_byte_order_mark` is false"
            ))),
            ReasonCode::RetainNotSupported => Ok(Step::Rejected(format!(
                "the message to {topic:?} cannot be retained: a limit on retained messages is \
                 reached, or they are turned off"
            ))),
            _ => Ok(Step::Rejected(format!(
                "{reason}: Quorate rejects the message to {topic:?}"
            ))),
        }
    }
}

/// Any other topic could name another tenant, or would be valid only with its prefix.
fn is_plain(topic: &str) -> bool {
    !topic.is_empty() && !is_qualified(topic)
}

fn publication<'m>(
    message: &'m IncomingMessage,
    stored_topic: &'m str,
    buffer: &'m mut Vec<u8>,
) -> Publication<'m> {
    let mut properties = parse_properties(&message.properties, buffer).unwrap_or_default();
    properties.expiry_s = message.expiry_s;
    Publication {
        topic: stored_topic,
        payload: &message.payload,
        qos: message.qos,
        retain: message.retain,
        properties,
    }
}
