//! What a kind of connector implements. It only encodes, talks to its server and classifies errors.
//! The worker reads, batches, keeps the order, retries, enforces the timeout and commits.

use std::borrow::Cow;
use std::error::Error;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_model::ids::Offset;
use quorate_model::object::ObjectKind;
use quorate_model::retained::QoS;
use quorate_rules::{EvalError, Rule, Template, Value, batch_budget};
use tokio::time::Instant;

use crate::message::Message;
use crate::message_id::MessageId;
use crate::settings::{
    BATCH_DELAY, COMMON_OPTIONS, EditionId, InvalidSetting, MAX_ATTEMPTS, MAX_RATE, OptionSpec,
    SKIP_REJECTED, SPARKPLUG_SEQ, Settings,
};

/// The user property or header that carries a message's stable ID.
pub(crate) const MESSAGE_ID: &str = "message-id";
/// A request takes no further delivery once it has this many encoded bytes.
const MAX_REQUEST_BYTES: usize = 8 << 20;

/// The client of a sink's target. It lasts as long as the worker, and opens or replaces its
/// connections as requests need them.
pub trait Sink: Send + Sync {
    /// Called before each request, so the limits may follow what the sink has learnt.
    fn limits(&self) -> Limits;

    /// Checks that the target can be reached, and sends no message.
    fn connect(&self) -> Attempt<'_, ()>;

    /// Makes one *request*, whose deliveries are all of one edition. Requests run concurrently, but
    /// never two with messages of the same publisher. The worker drops the future at its timeout.
    ///
    /// The result applies to every delivery that this has not settled or postponed: `Ok` means
    /// delivered. The target must not accept a message while an earlier one of its publisher can
    /// still fail temporarily.
    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a>;

    /// Whether a rejection can mean that the target denies access to this node's address.
    fn may_deny_by_rejecting(&self) -> bool {
        false
    }

    /// `None` unless the target keeps the latest event of each client, and can be read.
    fn presence_table(&self) -> Attempt<'_, Option<Box<dyn PresenceTable + '_>>> {
        Box::pin(async { Ok(None) })
    }
}

/// What a target believes about the clients. A roll call compares it with the cluster.
pub trait PresenceTable: Send + Sync {
    /// Up to `limit` rows after that of the client `after`, in the table's own order. It is empty
    /// only at the end.
    fn scan<'a>(&'a self, after: &'a str, limit: usize) -> Attempt<'a, Vec<PresenceRow>>;

    /// May leave out rows that it cannot look up. Their events are then repeated, which is harmless.
    fn find<'a>(&'a self, clients: &'a [&'a str]) -> Attempt<'a, Vec<PresenceRow>>;

    /// Also gives each row the version beside it. Leaves out those whose version has changed.
    fn mark_disconnected<'a>(&'a self, rows: &'a [(&'a PresenceRow, i64)]) -> Attempt<'a, ()>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresenceRow {
    pub client: String,
    pub is_connected: bool,
    /// Twice the epoch, plus one for a `disconnected` event.
    pub version: i64,
}

pub type Sending<'a> = BoxFuture<'a, Result<(), SendError>>;

/// What a sink's requests may be like. Each number is at least 1. Each output of a `FOREACH` rule
/// counts as a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// In one request, which also ends once it has 1 MiB of stored messages.
    pub messages: usize,
    /// In one request.
    pub messages_per_publisher: usize,
    /// In flight. The worker finds out how many of these the target can take.
    pub requests: usize,
    /// Must not change.
    pub order: Order,
    /// How the worker classifies a request that has timed out.
    pub timeout_fault: Fault,
}

/// Which messages must reach the target in the order in which they were stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    PerPublisher,
    /// All count as one publisher's.
    Total,
}

/// What a failed request says about its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The target blames at least one of the messages, as with HTTP 400.
    Rejected,
    /// The target has read the messages, and states what is wrong with the data of at least one.
    /// Unlike a rejection, this is no sign that the target is down, however often it happens.
    Invalid,
    /// Either a message or the target, as with HTTP 500 or a connection that closes mid-request.
    Ambiguous,
    /// Like `Ambiguous`, but there was no response in time, which also suggests overload.
    Stalled,
    /// The target asks for fewer requests, as with HTTP 429.
    Overloaded,
    /// The target has no room for the messages of some publishers, as with a full queue. The sink
    /// has tried every publisher of the request, and settled the messages of the others.
    Full,
    /// No message is at fault, as with a refused connection or login.
    Unavailable,
}

impl Fault {
    pub(crate) const fn blames_messages(self) -> bool {
        matches!(self, Self::Rejected | Self::Invalid)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendError {
    pub fault: Fault,
    pub reason: String,
    /// The server has asked for at least this pause.
    pub retry_after: Duration,
    /// The server may limit the rate of requests, and has not said how long to wait.
    pub needs_pacing: bool,
    /// The server or a proxy denies access, perhaps only to this node's address.
    pub is_denial: bool,
    /// The cause may concern only some publishers, as with a locked row, so the others should not
    /// wait with them.
    pub may_be_partial: bool,
}

impl SendError {
    pub fn new(fault: Fault, reason: impl Display) -> Self {
        Self {
            fault,
            reason: reason.to_string(),
            retry_after: Duration::ZERO,
            needs_pacing: false,
            is_denial: false,
            may_be_partial: false,
        }
    }
}

impl From<Unavailable> for SendError {
    fn from(error: Unavailable) -> Self {
        Self::new(Fault::Unavailable, error.reason)
    }
}

/// A connection to a source's server. It is dropped after any error.
pub trait Source: Send {
    /// Precedes the first `receive`, once the initial position has been saved. A connection test
    /// omits it.
    fn start(&mut self) -> Attempt<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Waits for a batch of bounded size, which may be empty. The previous one has been acknowledged.
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>>;

    /// Acknowledges the next `count` messages of the batch.
    fn acknowledge(&mut self, count: usize);

    /// Sends the acknowledgements and keeps the connection alive, while the worker waits for Quorate.
    /// Cancel safe.
    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Why some of the server's messages cannot be received, although the connection has not
    /// failed. It changes only in `start`, and in `receive`, which then returns.
    fn partial_outage(&self) -> Option<&Unavailable> {
        None
    }

    /// What the next connection needs in order to continue after the acknowledged messages.
    fn position(&self) -> String;

    /// `is_deleted` means that the server need not keep messages for this source any longer.
    fn close(&mut self, _is_deleted: bool) -> Attempt<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub type Attempt<'a, T> = BoxFuture<'a, Result<T, Unavailable>>;

/// Opening a sink only validates the settings, and needs no runtime.
pub type OpenedSink<'a> = Result<Box<dyn Sink + 'a>, InvalidSetting>;
/// Opening a source validates the settings at once, and connects only when the future is polled.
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
            Open::Sink(_) => &[BATCH_DELAY, MAX_ATTEMPTS, MAX_RATE, SPARKPLUG_SEQ],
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
}

impl Unavailable {
    pub fn new(reason: impl Display) -> Self {
        Self {
            reason: reason.to_string(),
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

/// One message on its way to a sink's target, or one of its outputs under a `FOREACH` rule.
#[derive(Debug)]
pub struct Delivery<'a> {
    pub message: &'a Message<'a>,
    /// Ascends in the order in which the messages were stored.
    pub(crate) offset: Offset,
    /// The output's index in the array of a `FOREACH` rule. `None` with any other rule.
    pub(crate) element: Option<u32>,
    /// Selects the rule and templates that apply to the message.
    pub(crate) edition: EditionId,
    pub(crate) rule: Option<&'a Rule>,
    pub(crate) fields: Arc<Value<'a>>,
    /// `None` without a rule.
    pub(crate) selected: Option<Value<'a>>,
    /// It clears a retained message at the target, so its payload stays empty.
    pub(crate) is_clear: bool,
    /// The end of its Message Expiry Interval.
    pub(crate) expires: Option<Instant>,
    pub(crate) outcome: OnceLock<Outcome>,
    /// Set by the sink, and cleared when the request has ended.
    pub(crate) postponement: OnceLock<Postponement>,
}

/// Why a sink has left a delivery to a later request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Postponement {
    /// The request has reached its size.
    NoRoom,
    /// This delivery, or an earlier one of its publisher, has to be the last of a request.
    EndsRequest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Delivered,
    /// The rule or the loop guard has excluded the message.
    Skipped,
    /// The rule cannot be applied, so the message becomes a dead letter without being sent.
    RuleFailed(EvalError),
    /// The message cannot be encoded, or has met [`Fault::Invalid`]. It becomes a dead letter.
    Invalid(String),
    /// The target blames this message. It becomes a dead letter, unless the target rejects all.
    Rejected(String),
}

impl<'a> Delivery<'a> {
    /// The same in every attempt, and different for each output of a message.
    pub fn id(&self) -> Cow<'a, str> {
        match self.element {
            Some(index) => self.message.element_id(index).into(),
            None => self.message.id.as_str().into(),
        }
    }

    /// The ID that a bridge passes on, which also differs for each output.
    pub(crate) fn bridged_id(&self) -> MessageId {
        let id = self.message.bridged_id;
        self.element.map_or(id, |index| id.of_element(index))
    }

    /// The rule's output, or all fields without a rule.
    pub fn output(&self) -> &Value<'a> {
        self.selected.as_ref().unwrap_or(&*self.fields)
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

    /// Never for the first delivery of a request. The publisher's later ones must be postponed too.
    pub(crate) fn postpone(&self, reason: Postponement) {
        let result = self.postponement.set(reason);
        assert!(
            result.is_ok(),
            "message {} was postponed twice",
            self.message.id
        );
    }

    pub(crate) fn is_postponed(&self) -> bool {
        self.postponement.get().is_some()
    }

    /// `bytes` is the size of all that has been encoded for this delivery. It may exceed that of a
    /// request only within the message's budget.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Outcome> {
        if bytes > MAX_REQUEST_BYTES && bytes > batch_budget(&self.fields) {
            return Err(Outcome::Invalid(format!(
                "the encoded output has at least {bytes} bytes, which exceeds the message's budget; \
                 select or insert less"
            )));
        }
        Ok(())
    }

    pub(crate) fn render(&self, template: &Template) -> Result<Vec<u8>, Outcome> {
        let message = self.message;
        let output = self.output();
        let rendered = message.render(template, self.rule, self.element, output, &self.fields);
        rendered.map_err(|error| Outcome::Invalid(format!("template: {error}")))
    }

    pub(crate) fn render_text(&self, template: &Template) -> Result<String, Outcome> {
        let text = String::from_utf8(self.render(template)?);
        text.map_err(|_| Outcome::Invalid("template: the result is not UTF-8".into()))
    }

    pub(crate) fn json(&self) -> Vec<u8> {
        let mut json = Vec::with_capacity(512);
        if self.element.is_none() {
            json.reserve(512 + self.message.record.payload.len());
        }
        self.output().write_json(&mut json);
        json
    }
}

/// A delivery in the form that its target takes.
pub(crate) type Encoded<'a, T> = (&'a Delivery<'a>, T);

/// Encodes the deliveries, and settles those for which `encode` returns an outcome instead.
/// Postpones those for which the request has no room.
pub(crate) fn encode_all<'a, T>(
    batch: &[&'a Delivery<'a>],
    mut encode: impl FnMut(&'a Delivery<'a>) -> Result<T, Outcome>,
    size: impl Fn(&T) -> usize,
) -> Vec<Encoded<'a, T>> {
    encode_some(batch, |delivery| encode(delivery).map(Some), size)
}

/// Like [`encode_all`], but `encode` returns `None` for a delivery that it has postponed.
pub(crate) fn encode_some<'a, T>(
    batch: &[&'a Delivery<'a>],
    mut encode: impl FnMut(&'a Delivery<'a>) -> Result<Option<T>, Outcome>,
    size: impl Fn(&T) -> usize,
) -> Vec<Encoded<'a, T>> {
    let mut encoded = Vec::with_capacity(batch.len());
    let mut request_bytes = 0;
    for delivery in batch {
        if request_bytes >= MAX_REQUEST_BYTES {
            delivery.postpone(Postponement::NoRoom);
            continue;
        }
        let item = match encode(delivery) {
            Ok(Some(item)) => item,
            Ok(None) => continue,
            Err(outcome) => {
                delivery.settle(outcome);
                continue;
            }
        };
        let bytes = size(&item);
        if let Err(outcome) = delivery.check_size(bytes) {
            delivery.settle(outcome);
            continue;
        }
        request_bytes += bytes;
        encoded.push((*delivery, item));
    }
    encoded
}

/// What a source has received.
#[derive(Debug)]
pub enum Incoming {
    Message(IncomingMessage),
    /// The loop guard has excluded it.
    Skipped,
    /// It cannot be expressed as an MQTT message, and becomes a dead letter.
    Invalid {
        reason: String,
        /// As much of it as MQTT allows. A retry publishes this, unless its topic is empty or
        /// invalid, as it must be if the payload is incomplete.
        message: IncomingMessage,
    },
    /// Stands for messages that the server deleted before they were read, and becomes a dead letter.
    Lost {
        reason: String,
        /// Its topic is empty, so that no retry publishes it.
        message: IncomingMessage,
    },
}

#[derive(Debug)]
pub struct IncomingMessage {
    pub topic: String,
    /// A Kafka record's key, which tells the server's publishers apart better than the topic does.
    pub key: Option<String>,
    pub payload: Vec<u8>,
    pub qos: QoS,
    pub retain: bool,
    /// As encoded by `write_properties`.
    pub properties: Vec<u8>,
    pub expiry_s: Option<u32>,
}
