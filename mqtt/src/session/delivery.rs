//! A message for a subscriber, and what becomes of it.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use quorate_model::retained::QoS;

use super::loan::DeliveryLease;
use super::log_progress::LogPosition;
use super::subscription_ids::SubscriptionIdList;
use crate::message::{Message, MessageRef};
use crate::moment::MonotonicTime;

/// A group of subscribers that share messages: whoever goes leaves its messages to
/// the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupNumber(pub NonZeroU64);

/// A message, and how a subscriber gets it.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    pub message: &'a MessageRef<'a>,
    /// The lower of the message's and the subscription's.
    pub qos: QoS,
    pub retain: bool,
    pub subscription_ids: &'a [NonZeroU32],
    pub group: Option<GroupNumber>,
    /// Where it is in the message log, if it comes out of there.
    pub place: Option<LogPosition>,
    /// The same for one that a group shares.
    pub loan: Option<&'a Arc<DeliveryLease>>,
    /// Another node may have sent it before.
    pub is_repeated: bool,
}

impl Delivery<'_> {
    pub(super) fn expires(&self) -> MonotonicTime {
        match may_have_begun(self.qos, self.is_repeated) {
            true => MonotonicTime::NEVER,
            false => self.message.traits.expires,
        }
    }
}

/// Whether the receiver may have the message, and wait for its release. It would take the next one under
/// that id for the same.
fn may_have_begun(qos: QoS, is_repeated: bool) -> bool {
    is_repeated && qos == QoS::ExactlyOnce
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    Sent,
    Queued,
    /// The session has it already.
    Known,
    /// There is no room for it. It stays in the message log.
    Deferred,
    Dropped(DropReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// QoS 0, and nobody is there.
    Offline,
    /// The queue is full of what must not be dropped.
    QueueFull,
    Expired,
    /// The client does not take packets of that size.
    TooLarge,
}

/// A message that waits for its receiver or for its receiver's answer.
#[derive(Clone, Debug)]
pub(super) struct OutboundMessage {
    /// None where it can never be sent again: the session ends with the connection.
    pub(super) message: Option<Arc<Message>>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) subscription_ids: SubscriptionIdList,
    pub(super) group: Option<GroupNumber>,
    pub(super) place: Option<LogPosition>,
    pub(super) loan: Option<Arc<DeliveryLease>>,
    pub(super) is_repeated: bool,
}

/// A message of a shared subscription whose receiver is gone.
#[derive(Clone, Debug)]
pub struct Redispatch {
    pub group: GroupNumber,
    pub message: Arc<Message>,
}

impl OutboundMessage {
    pub(super) fn new(delivery: &Delivery<'_>, keep_message: bool) -> Self {
        let mut kept = Self {
            message: None,
            qos: delivery.qos,
            retain: delivery.retain,
            subscription_ids: SubscriptionIdList::None,
            group: delivery.group,
            place: delivery.place,
            loan: delivery.loan.cloned(),
            is_repeated: delivery.is_repeated,
        };
        if keep_message {
            kept.message = Some(delivery.message.keep());
            kept.subscription_ids = delivery.subscription_ids.into();
        }
        kept
    }

    /// What is left of a message of the log that its receiver has.
    pub(super) const fn released(place: LogPosition) -> Self {
        Self {
            message: None,
            qos: QoS::ExactlyOnce,
            retain: false,
            subscription_ids: SubscriptionIdList::None,
            group: None,
            place: Some(place),
            loan: None,
            is_repeated: true,
        }
    }

    /// Whether it waits for its turn, however many come after it.
    pub(super) const fn is_reliable(&self) -> bool {
        !matches!(self.qos, QoS::AtMostOnce) || self.place.is_some()
    }

    /// Its receiver has it, or nobody can get it.
    pub(super) fn settle(&self) {
        if let Some(loan) = &self.loan {
            loan.settle();
        }
    }

    /// It will never be sent again.
    pub(super) fn forget_message(&mut self) {
        self.settle();
        self.loan = None;
        self.message = None;
        self.subscription_ids = SubscriptionIdList::None;
    }

    /// What it counts in a bounded queue.
    pub(super) fn weight(&self) -> usize {
        let message = self.message.as_ref();
        message.map_or(0, |message| message.weight()) + self.subscription_ids.weight()
    }

    pub(super) fn expires(&self) -> MonotonicTime {
        let message = self.message.as_ref();
        let message = message.filter(|_| !may_have_begun(self.qos, self.is_repeated));
        message.map_or(MonotonicTime::NEVER, |message| message.traits().expires)
    }

    /// What was lent comes back by itself.
    pub(super) fn into_orphan(self) -> Option<Redispatch> {
        if self.loan.is_some() {
            return None;
        }
        Some(Redispatch {
            group: self.group?,
            message: self.message?,
        })
    }
}
