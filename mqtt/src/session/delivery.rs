//! Types for delivering a message to one subscriber: the request ([`Delivery`]), its outcome, and
//! the owned form in which the session queues the message or tracks it in flight.

use std::mem;
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use quorate_model::retained::QoS;
use quorate_model::stable_hash::stable_hash;
use quorate_model::topic::filter::TopicFilter;

use super::lease::DeliveryLease;
use super::log_progress::LogPosition;
use crate::message::{Message, MessageRef};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::time::MonotonicTime;

/// The number of a shared subscription group on this node. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupNumber(pub NonZeroU64);

/// Identifies a shared subscription group, on this node and in the cluster. A message carries it so
/// that, if the chosen member leaves before delivery, the message can go to another member.
#[derive(Debug)]
pub struct GroupIdentity {
    pub number: GroupNumber,
    /// The full `$share/GROUP/FILTER`. Unlike `number`, it is valid on every node, and stays
    /// valid after the last local member has left.
    pub filter: TopicFilter,
    /// The number of messages that have been delivered to the members on this node.
    pub delivered: AtomicU64,
}

impl GroupIdentity {
    pub const fn new(number: GroupNumber, filter: TopicFilter) -> Self {
        Self {
            number,
            filter,
            delivered: AtomicU64::new(0),
        }
    }
}

/// Where a message comes from, which decides what becomes of it if the session cannot deliver it.
#[derive(Clone, Debug)]
pub enum DeliverySource {
    /// Nothing else keeps the message for this session.
    Live,
    /// A persistent session has read it from the message log, or from its replay of retained
    /// messages, and can read it again.
    SessionLog(LogPosition),
    /// A shared subscription that keeps no copy: the session hands it back as a [`Redispatch`].
    Group(Arc<GroupIdentity>),
    /// A shared subscription that reassigns it if the lease is dropped without an ack.
    LoggedGroup(Arc<GroupIdentity>, Arc<DeliveryLease>),
    /// A work queue, whose messages are called *jobs*.
    Queue(Arc<DeliveryLease>),
    Stream(Arc<DeliveryLease>),
}

impl DeliverySource {
    #[inline]
    pub const fn group(&self) -> Option<&Arc<GroupIdentity>> {
        match self {
            Self::Group(group) | Self::LoggedGroup(group, _) => Some(group),
            Self::Live | Self::SessionLog(_) | Self::Queue(_) | Self::Stream(_) => None,
        }
    }

    #[inline]
    pub const fn lease(&self) -> Option<&Arc<DeliveryLease>> {
        match self {
            Self::LoggedGroup(_, lease) | Self::Queue(lease) | Self::Stream(lease) => Some(lease),
            Self::Live | Self::SessionLog(_) | Self::Group(_) => None,
        }
    }

    /// Removes the lease, if any. The source then no longer keeps the message for this delivery.
    pub fn take_lease(&mut self) -> Option<Arc<DeliveryLease>> {
        match mem::replace(self, Self::Live) {
            Self::LoggedGroup(group, lease) => {
                *self = Self::Group(group);
                Some(lease)
            }
            Self::Queue(lease) | Self::Stream(lease) => Some(lease),
            unleased @ (Self::Live | Self::SessionLog(_) | Self::Group(_)) => {
                *self = unleased;
                None
            }
        }
    }

    /// Whether the message has matched an ordinary subscription: no group, queue or stream.
    #[inline]
    pub const fn is_ordinary(&self) -> bool {
        matches!(self, Self::Live | Self::SessionLog(_))
    }

    #[inline]
    pub(super) const fn log_position(&self) -> Option<LogPosition> {
        match self {
            Self::SessionLog(position) => Some(*position),
            _ => None,
        }
    }

    pub(super) const fn is_object(&self) -> bool {
        matches!(self, Self::Queue(_) | Self::Stream(_))
    }

    /// Whether the message is lost with the session's memory.
    pub(super) const fn is_volatile(&self) -> bool {
        matches!(self, Self::Live | Self::Group(_))
    }

    /// Whether even a QoS 0 message keeps its place among the others, and is never evicted.
    #[inline]
    pub(super) const fn is_reliable(&self) -> bool {
        matches!(self, Self::SessionLog(_) | Self::Queue(_) | Self::Stream(_))
    }
}

/// A message to deliver to one subscriber, with the options of the matching subscriptions.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    pub message: &'a MessageRef<'a>,
    /// The lower of the message's QoS and the subscription's.
    pub qos: QoS,
    pub retain: bool,
    pub subscription_ids: &'a [NonZeroU32],
    pub source: &'a DeliverySource,
    /// The message may have been sent before, possibly by another node, so DUP must be set.
    pub is_redelivery: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    Sent,
    Queued,
    /// The session already has the message at this log position.
    Duplicate,
    /// The client is offline or its queue is full. The message stays in the message log, to be read
    /// again later.
    Deferred,
    Dropped(DropReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// The client is not connected, and the message is QoS 0 or the session ends with the
    /// connection.
    Offline,
    /// The queue is full of messages that cannot be evicted.
    QueueFull,
    Expired,
    /// The PUBLISH would exceed the client's Maximum Packet Size.
    TooLarge,
    /// The client may not receive messages on the topic. The caller decides this.
    NotAuthorized,
}

/// Counts of the messages that a session dropped after it had queued or sent them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LateDrops {
    pub expired: u32,
    pub too_large: u32,
}

/// A message that a session holds, as shown to operators.
#[derive(Clone, Debug)]
pub struct PendingMessage {
    /// The packet ID and the name of the awaited packet. `None` if the message is queued.
    pub awaiting: Option<(PacketId, &'static str)>,
    pub qos: QoS,
    /// `None` if the message will never be retransmitted.
    pub message: Option<Arc<Message>>,
}

/// The owned form of a `Delivery`, while it is queued or awaiting acknowledgement.
#[derive(Clone, Debug)]
pub(super) struct OutboundMessage {
    /// `None` if the PUBLISH will never be retransmitted, because the session ends with the
    /// connection, the client has sent PUBREC, or the message has been returned to its group.
    pub(super) message: Option<Arc<Message>>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) subscription_ids: SubscriptionIdList,
    pub(super) source: DeliverySource,
    pub(super) is_redelivery: bool,
    /// Set for a queued QoS 2 message whose packet ID the client may hold. It must not expire: the
    /// client would take the next message with that ID for a duplicate.
    pub(super) resumes_exchange: bool,
    /// The queue numbers its reliable messages from 1. An unreliable one has the number of the
    /// message that it must follow, or 0.
    pub(super) turn: u64,
}

/// A shared subscription message whose recipient has left, and which must go to another member of
/// the group.
#[derive(Clone, Debug)]
pub struct Redispatch {
    pub group: Arc<GroupIdentity>,
    pub message: Arc<Message>,
}

/// A collision only makes a message wait.
pub(super) fn topic_hash(topic: &str) -> u64 {
    stable_hash(0, topic.as_bytes())
}

impl OutboundMessage {
    /// Copies the delivery's options. The message itself is stored only if `store_message` is set.
    pub(super) fn new(delivery: &Delivery<'_>, store_message: bool) -> Self {
        let mut outbound = Self {
            message: None,
            qos: delivery.qos,
            retain: delivery.retain,
            subscription_ids: SubscriptionIdList::None,
            source: delivery.source.clone(),
            is_redelivery: delivery.is_redelivery,
            resumes_exchange: false,
            turn: 0,
        };
        if store_message {
            outbound.message = Some(delivery.message.to_shared());
            outbound.subscription_ids = delivery.subscription_ids.into();
        }
        outbound
    }

    /// Placeholder for a QoS 2 log message that the client has received, so that only PUBREL and
    /// PUBCOMP remain. Without a position, it only releases a packet ID before that is used.
    pub(super) fn awaiting_release(log_position: Option<LogPosition>) -> Self {
        Self {
            message: None,
            qos: QoS::ExactlyOnce,
            retain: false,
            subscription_ids: SubscriptionIdList::None,
            source: log_position.map_or(DeliverySource::Live, DeliverySource::SessionLog),
            is_redelivery: true,
            resumes_exchange: false,
            turn: 0,
        }
    }

    pub(super) fn to_delivery<'a>(&'a self, message: &'a MessageRef<'a>) -> Delivery<'a> {
        Delivery {
            message,
            qos: self.qos,
            retain: self.retain,
            subscription_ids: self.subscription_ids.as_slice(),
            source: &self.source,
            is_redelivery: self.is_redelivery,
        }
    }

    /// Whether the message must not be evicted from a full queue: it has QoS 1 or 2, or comes from
    /// the message log.
    pub(super) const fn is_reliable(&self) -> bool {
        !matches!(self.qos, QoS::AtMostOnce) || self.source.is_reliable()
    }

    pub(super) const fn log_position(&self) -> Option<LogPosition> {
        self.source.log_position()
    }

    /// The hash of the topic on which unreliable messages must not overtake this one. `None` for a
    /// message of a stream or work queue, which has no order with live ones.
    pub(super) fn leading_topic(&self) -> Option<u64> {
        let message = self.message.as_ref()?;
        (!self.source.is_object()).then(|| topic_hash(message.topic()))
    }

    pub(super) fn job_lease(&self) -> Option<&DeliveryLease> {
        match &self.source {
            DeliverySource::Queue(lease) => Some(lease.as_ref()),
            _ => None,
        }
    }

    pub(super) fn reject_lease(&self, reason: ReasonCode) {
        if let Some(lease) = self.source.lease() {
            lease.reject(reason);
        }
    }

    pub(super) fn qos2_log_position(&self) -> Option<LogPosition> {
        self.log_position().filter(|_| self.qos == QoS::ExactlyOnce)
    }

    /// Acks the lease, if any, because the message was delivered or is undeliverable.
    pub(super) fn ack_lease(&self) {
        if let Some(lease) = self.source.lease() {
            lease.ack();
        }
    }

    /// Acks the lease and frees the message once it no longer needs to be retransmitted.
    pub(super) fn discard_message(&mut self) {
        self.ack_lease();
        drop(self.source.take_lease());
        self.message = None;
        self.subscription_ids = SubscriptionIdList::None;
    }

    /// Drops the lease without acking it, so that another member of the group gets the message.
    pub(super) fn return_to_group(&mut self) {
        drop(self.source.take_lease());
        self.discard_message();
    }

    /// A group's QoS 1 message is stored until it is acknowledged, unless it has been returned.
    pub(super) fn is_returned_to_group(&self) -> bool {
        matches!(self.source, DeliverySource::Group(_))
            && self.qos == QoS::AtLeastOnce
            && self.message.is_none()
    }

    /// Approximate memory use, counted against the queue's byte limit.
    pub(super) fn memory_size(&self) -> usize {
        let message = self.message.as_ref();
        message.map_or(0, |message| message.memory_size()) + self.subscription_ids.heap_size()
    }

    pub(super) fn expires(&self) -> MonotonicTime {
        let message = self.message.as_ref();
        let message = message.filter(|_| !self.resumes_exchange);
        message.map_or(MonotonicTime::NEVER, |message| message.meta().expires)
    }

    /// Converts a shared subscription message for redispatch. Returns `None` for a leased message,
    /// because dropping the lease already causes redelivery.
    pub(super) fn into_redispatch(self) -> Option<Redispatch> {
        let DeliverySource::Group(group) = self.source else {
            return None;
        };
        Some(Redispatch {
            group,
            message: self.message?,
        })
    }
}

/// Subscription identifiers. The common cases, none and one, need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SubscriptionIdList {
    None,
    One(NonZeroU32),
    Many(Box<[NonZeroU32]>),
}

impl SubscriptionIdList {
    pub(super) fn as_slice(&self) -> &[NonZeroU32] {
        match self {
            Self::None => &[],
            Self::One(id) => std::slice::from_ref(id),
            Self::Many(ids) => ids,
        }
    }

    /// Bytes allocated on the heap.
    pub(super) fn heap_size(&self) -> usize {
        match self {
            Self::None | Self::One(_) => 0,
            Self::Many(ids) => size_of_val::<[_]>(ids),
        }
    }
}

impl From<&[NonZeroU32]> for SubscriptionIdList {
    fn from(ids: &[NonZeroU32]) -> Self {
        match ids {
            [] => Self::None,
            [id] => Self::One(*id),
            ids => Self::Many(ids.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Offset;

    use super::*;
    use crate::session::lease::AckLedger;
    use crate::session::tests::harness::test_message;

    /// One message from each source, in the order of their declaration.
    fn from_each_source(ledger: &Arc<AckLedger>, qos: usize) -> [OutboundMessage; 6] {
        let filter = TopicFilter::new("$share/g/#").unwrap();
        let lease = || ledger.new_lease(&filter, Offset::default(), false);
        let group = Arc::new(GroupIdentity::new(
            GroupNumber(NonZeroU64::MIN),
            filter.clone(),
        ));
        let sources = [
            DeliverySource::Live,
            DeliverySource::SessionLog(LogPosition::replayed(Offset::default())),
            DeliverySource::Group(Arc::clone(&group)),
            DeliverySource::LoggedGroup(group, lease()),
            DeliverySource::Queue(lease()),
            DeliverySource::Stream(lease()),
        ];
        sources.map(|source| OutboundMessage {
            source,
            ..test_message("t", qos).to_outbound()
        })
    }

    #[test]
    fn qos_0_message_is_reliable_only_from_a_session_log_or_an_object() {
        let messages = from_each_source(&AckLedger::new(|| {}), 0);
        let reliable = messages.map(|message| message.is_reliable());
        assert_eq!(reliable, [false, true, false, false, true, true]);
    }

    #[test]
    fn message_goes_back_by_redispatch_or_by_its_lease_but_never_both() {
        let ledger = AckLedger::new(|| {});
        let messages = from_each_source(&ledger, 1);
        let redispatched = messages.map(|message| message.into_redispatch().is_some());
        assert_eq!(redispatched, [false, false, true, false, false, false]);
        let outcomes = ledger.take_outcomes();
        assert_eq!(outcomes.len(), 3);
        assert!(outcomes.iter().all(|outcome| !outcome.is_acked));
    }

    #[test]
    fn discarded_message_acks_its_lease_at_once_and_keeps_its_log_position() {
        let ledger = AckLedger::new(|| {});
        let mut messages = from_each_source(&ledger, 2);
        messages
            .iter_mut()
            .for_each(OutboundMessage::discard_message);
        let outcomes = ledger.take_outcomes();
        assert_eq!(outcomes.len(), 3);
        assert!(outcomes.iter().all(|outcome| outcome.is_acked));
        assert!(messages[1].log_position().is_some());
    }

    #[test]
    fn message_returned_to_its_group_is_neither_acked_nor_redispatched() {
        let ledger = AckLedger::new(|| {});
        let [_, _, _, mut message, _job, _streamed] = from_each_source(&ledger, 1);
        assert!(!message.is_returned_to_group());
        message.return_to_group();
        assert!(message.is_returned_to_group());
        assert!(!ledger.take_outcomes()[0].is_acked);
        assert!(message.into_redispatch().is_none());
    }
}
