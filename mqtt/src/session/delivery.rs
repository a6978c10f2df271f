//! Types for delivering a message to one subscriber: the request ([`Delivery`]), its outcome, and
//! the owned form in which the session queues the message or tracks it in flight.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use quorate_model::retained::QoS;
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

/// A message to deliver to one subscriber, with the options of the matching subscriptions.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    pub message: &'a MessageRef<'a>,
    /// The lower of the message's QoS and the subscription's.
    pub qos: QoS,
    pub retain: bool,
    pub subscription_ids: &'a [NonZeroU32],
    pub group: Option<&'a Arc<GroupIdentity>>,
    /// Set if a persistent session read the message from the message log.
    pub log_position: Option<LogPosition>,
    /// Set if a group, queue or stream read the message from the message log.
    pub lease: Option<&'a Arc<DeliveryLease>>,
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
    pub(super) group: Option<Arc<GroupIdentity>>,
    pub(super) log_position: Option<LogPosition>,
    pub(super) lease: Option<Arc<DeliveryLease>>,
    pub(super) is_redelivery: bool,
    /// Set for a queued QoS 2 message whose packet ID the client may hold. It must not expire: the
    /// client would take the next message with that ID for a duplicate.
    pub(super) resumes_exchange: bool,
}

/// A shared subscription message whose recipient has left, and which must go to another member of
/// the group.
#[derive(Clone, Debug)]
pub struct Redispatch {
    pub group: Arc<GroupIdentity>,
    pub message: Arc<Message>,
}

impl OutboundMessage {
    /// Copies the delivery's options. The message itself is stored only if `store_message` is set.
    pub(super) fn new(delivery: &Delivery<'_>, store_message: bool) -> Self {
        let mut outbound = Self {
            message: None,
            qos: delivery.qos,
            retain: delivery.retain,
            subscription_ids: SubscriptionIdList::None,
            group: delivery.group.cloned(),
            log_position: delivery.log_position,
            lease: delivery.lease.cloned(),
            is_redelivery: delivery.is_redelivery,
            resumes_exchange: false,
        };
        if store_message {
            outbound.message = Some(delivery.message.to_shared());
            outbound.subscription_ids = delivery.subscription_ids.into();
        }
        outbound
    }

    /// Placeholder for a QoS 2 log message that the client has received, so that only PUBREL and
    /// PUBCOMP remain. Without a position, it only releases a packet ID before that is used.
    pub(super) const fn awaiting_release(log_position: Option<LogPosition>) -> Self {
        Self {
            message: None,
            qos: QoS::ExactlyOnce,
            retain: false,
            subscription_ids: SubscriptionIdList::None,
            group: None,
            log_position,
            lease: None,
            is_redelivery: true,
            resumes_exchange: false,
        }
    }

    pub(super) fn to_delivery<'a>(&'a self, message: &'a MessageRef<'a>) -> Delivery<'a> {
        Delivery {
            message,
            qos: self.qos,
            retain: self.retain,
            subscription_ids: self.subscription_ids.as_slice(),
            group: self.group.as_ref(),
            log_position: self.log_position,
            lease: self.lease.as_ref(),
            is_redelivery: self.is_redelivery,
        }
    }

    /// Whether the message must not be evicted from a full queue: it has QoS 1 or 2, or comes from
    /// the message log.
    pub(super) const fn is_reliable(&self) -> bool {
        !matches!(self.qos, QoS::AtMostOnce) || self.log_position.is_some() || self.is_from_object()
    }

    /// Whether the message is from a stream or queue.
    pub(super) const fn is_from_object(&self) -> bool {
        self.lease.is_some() && self.group.is_none()
    }

    pub(super) fn job_lease(&self) -> Option<&DeliveryLease> {
        self.lease.as_deref().filter(|lease| lease.is_job())
    }

    pub(super) fn reject_lease(&self, reason: ReasonCode) {
        if let Some(lease) = &self.lease {
            lease.reject(reason);
        }
    }

    pub(super) fn qos2_log_position(&self) -> Option<LogPosition> {
        self.log_position.filter(|_| self.qos == QoS::ExactlyOnce)
    }

    /// Acks the lease, if any, because the message was delivered or is undeliverable.
    pub(super) fn ack_lease(&self) {
        if let Some(lease) = &self.lease {
            lease.ack();
        }
    }

    /// Acks the lease and frees the message once it no longer needs to be retransmitted.
    pub(super) fn discard_message(&mut self) {
        self.ack_lease();
        self.lease = None;
        self.message = None;
        self.subscription_ids = SubscriptionIdList::None;
    }

    /// Drops the lease without acking it, so that another member of the group gets the message.
    pub(super) fn return_to_group(&mut self) {
        self.lease = None;
        self.discard_message();
    }

    /// A group's QoS 1 message is stored until it is acknowledged, unless it has been returned.
    pub(super) fn is_returned_to_group(&self) -> bool {
        self.group.is_some() && self.qos == QoS::AtLeastOnce && self.message.is_none()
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
        if self.lease.is_some() {
            return None;
        }
        Some(Redispatch {
            group: self.group?,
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
