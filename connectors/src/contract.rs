//! What a kind of connector implements. It only talks to its server: the worker reads, retries,
//! reconnects, enforces the timeout and commits.

use std::error::Error;
use std::fmt::Display;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_model::object::ObjectKind;
use quorate_model::retained::QoS;
use quorate_rules::{Template, Value};
use tokio::time::Instant;

use crate::message::Message;
use crate::settings::{
    BATCH_DELAY, COMMON_OPTIONS, InvalidSetting, MAX_RATE, OptionSpec, SKIP_REJECTED, Settings,
};

/// The user property or header that carries a message's stable ID.
pub(crate) const MESSAGE_ID: &str = "message-id";

/// A connection to a sink's target. It is dropped after any error.
pub trait Sink: Send {
    /// Settles the deliveries, each as soon as the target has confirmed or rejected it. Those that
    /// remain unsettled are passed again. Each publisher's messages must reach the target in order.
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()>;

    /// Keeps the connection alive between batches, and returns if it is lost. Cancel safe.
    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// A connection to a source's server. It is dropped after any error.
pub trait Source: Send {
    /// Waits for a batch of bounded size, which may be empty. The previous one has been acknowledged.
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>>;

    /// Acknowledges the next `count` messages of the batch.
    fn acknowledge(&mut self, count: usize);

    /// Sends the acknowledgements and keeps the connection alive, while the worker waits for Quorate.
    /// Cancel safe.
    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// What the next connection needs in order to continue after the acknowledged messages.
    fn position(&self) -> String;

    /// `is_deleted` means that the server need not keep messages for this source any longer.
    fn close(&mut self, _is_deleted: bool) -> Attempt<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub type Attempt<'a, T> = BoxFuture<'a, Result<T, Unavailable>>;

/// Opening validates the settings at once, and connects only when the future is polled.
pub type OpenedSink<'a> = Result<Attempt<'a, Box<dyn Sink + 'a>>, InvalidSetting>;
pub type OpenedSource<'a> = Result<Attempt<'a, Box<dyn Source + 'a>>, InvalidSetting>;

/// Opens the workers' connections to their servers.
pub trait Opener: Send + Sync + 'static {
    fn open_sink<'a>(&self, settings: &'a Settings) -> OpenedSink<'a>;

    /// `position` is empty, or the [`Source::position`] of an earlier connection.
    fn open_source<'a>(&self, settings: &'a Settings, position: String) -> OpenedSource<'a>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Open {
    Sink(fn(&Settings) -> OpenedSink<'_>),
    Source(fn(&Settings, position: String) -> OpenedSource<'_>),
}

/// A kind of sink or source.
#[derive(Debug)]
pub struct Kind {
    pub name: &'static str,
    pub schemes: &'static [&'static str],
    pub example_url: &'static str,
    pub(crate) own_options: &'static [OptionSpec],
    pub(crate) open: Open,
}

impl Kind {
    /// `Sink` or `Source`.
    pub const fn direction(&self) -> ObjectKind {
        match self.open {
            Open::Sink(_) => ObjectKind::Sink,
            Open::Source(_) => ObjectKind::Source,
        }
    }

    pub fn options(&self) -> impl Iterator<Item = OptionSpec> {
        let for_direction: &[OptionSpec] = match self.open {
            Open::Sink(_) => &[BATCH_DELAY, MAX_RATE],
            Open::Source(_) => &[SKIP_REJECTED],
        };
        let declared = self.own_options.iter().chain(COMMON_OPTIONS);
        declared.chain(for_direction).copied()
    }
}

/// A failure that is no message's fault, and is therefore retried for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable {
    pub reason: String,
    /// The server has asked for at least this pause.
    pub(crate) retry_after: Duration,
}

impl Unavailable {
    pub fn new(reason: impl Display) -> Self {
        Self {
            reason: reason.to_string(),
            retry_after: Duration::ZERO,
        }
    }
}

impl<E: Error> From<E> for Unavailable {
    /// Includes the causes, unless the error's own text does.
    fn from(error: E) -> Self {
        let mut reason = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| (*cause).source()) {
            let cause = cause.to_string();
            if !reason.contains(&cause) {
                reason = format!("{reason}: {cause}");
            }
        }
        Self::new(reason)
    }
}

/// One message on its way to a sink's target.
#[derive(Debug)]
pub struct Delivery<'a> {
    pub message: &'a Message<'a>,
    pub(crate) fields: Value<'a>,
    /// `None` without a rule.
    pub(crate) selected: Option<Value<'a>>,
    /// The end of its Message Expiry Interval.
    pub(crate) expires: Option<Instant>,
    pub(crate) outcome: OnceLock<Outcome>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Delivered,
    /// The rule or the loop guard has excluded the message.
    Skipped,
    /// No retry can succeed, so the message becomes a dead letter.
    Rejected(String),
}

impl<'a> Delivery<'a> {
    /// The rule's output, or all fields without a rule.
    pub(crate) fn output(&self) -> &Value<'a> {
        self.selected.as_ref().unwrap_or(&self.fields)
    }

    pub fn settle(&self, outcome: Outcome) {
        let result = self.outcome.set(outcome);
        assert!(
            result.is_ok(),
            "message {} was settled twice",
            self.message.id
        );
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.outcome.get().is_some()
    }

    pub(crate) fn render(&self, template: &Template) -> Result<Vec<u8>, Outcome> {
        let rendered = template.render(&[self.output(), &self.fields]);
        rendered.map_err(|error| Outcome::Rejected(format!("template: {error}")))
    }

    pub(crate) fn render_text(&self, template: &Template) -> Result<String, Outcome> {
        let text = String::from_utf8(self.render(template)?);
        text.map_err(|_| Outcome::Rejected("template: the result is not UTF-8".into()))
    }

    pub(crate) fn json(&self) -> Vec<u8> {
        let mut json = Vec::with_capacity(512 + self.message.record.payload.len());
        self.output().write_json(&mut json);
        json
    }
}

/// A delivery in the form that its target takes.
pub(crate) type Encoded<'a, T> = (&'a Delivery<'a>, T);

/// Encodes the deliveries, and settles those for which `encode` returns an outcome instead.
pub(crate) fn encode_all<'a, T>(
    batch: &[&'a Delivery<'a>],
    mut encode: impl FnMut(&'a Delivery<'a>) -> Result<T, Outcome>,
) -> Vec<Encoded<'a, T>> {
    let mut encoded = Vec::with_capacity(batch.len());
    for delivery in batch {
        match encode(delivery) {
            Ok(item) => encoded.push((*delivery, item)),
            Err(outcome) => delivery.settle(outcome),
        }
    }
    encoded
}

/// The requests to make, in order, to a target that accepts or rejects each as a whole. A rejected
/// one is halved until the messages at fault are alone.
pub(crate) struct Requests<'r, 'a, T> {
    /// The next request is the last.
    stack: Vec<&'r [Encoded<'a, T>]>,
}

impl<'r, 'a, T> Requests<'r, 'a, T> {
    pub(crate) fn new(items: &'r [Encoded<'a, T>], max_messages: usize) -> Self {
        let stack = items.chunks(max_messages).rev().collect();
        Self { stack }
    }

    pub(crate) fn pop(&mut self) -> Option<&'r [Encoded<'a, T>]> {
        self.stack.pop()
    }

    /// Records the outcome of the request that was popped last.
    pub(crate) fn settle(&mut self, request: &'r [Encoded<'a, T>], outcome: &Outcome) {
        if matches!(outcome, Outcome::Rejected(_)) && request.len() > 1 {
            return self.halve(request);
        }
        for (delivery, _) in request {
            delivery.settle(outcome.clone());
        }
    }

    /// Replaces the request that was popped last, which must have several messages, with its halves.
    pub(crate) fn halve(&mut self, request: &'r [Encoded<'a, T>]) {
        assert!(request.len() > 1, "a single message cannot be halved");
        let (first, second) = request.split_at(request.len() / 2);
        self.stack.extend([second, first]);
    }
}

/// What a source has received.
#[derive(Debug)]
pub enum Incoming {
    Message(IncomingMessage),
    /// The loop guard has excluded it.
    Skipped,
    /// It cannot be expressed as an MQTT message, for this reason.
    Invalid(String),
}

#[derive(Debug)]
pub struct IncomingMessage {
    pub topic: String,
    pub payload: Vec<u8>,
    pub qos: QoS,
    pub retain: bool,
    /// As encoded by `write_properties`.
    pub properties: Vec<u8>,
    pub expiry_s: Option<u32>,
}
