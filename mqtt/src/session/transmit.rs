//! Writes a single PUBLISH to a client, applying message expiry, the client's Maximum Packet Size
//! and topic aliases. This is where a topic loses the prefix of its tenant.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_model::session::id_range::IdRange;
use quorate_model::tenant;

use super::connect::NegotiatedLimits;
use super::delivery::{Delivery, DropReason};
use super::output::Outbox;
use super::window_budget::WindowBudget;
use crate::codec::PublishHead;
use crate::limits::Limits;
use crate::packet_id::PacketId;
use crate::time::MonotonicTime;

/// The state needed to send on one connection, borrowed while the session handles an input.
pub(super) struct SendContext<'a, O> {
    pub(super) now: MonotonicTime,
    pub(super) negotiated: &'a NegotiatedLimits,
    pub(super) limits: &'a Limits,
    pub(super) is_fenced: bool,
    pub(super) window_budget: WindowBudget,
    pub(super) is_rolled_back: bool,
    pub(super) id_range: Option<IdRange>,
    pub(super) outbox: &'a mut O,
}

impl<O: Outbox> SendContext<'_, O> {
    /// The send quota, plus the QoS 2 messages whose PUBREL may be held until a checkpoint commits.
    pub(super) fn send_window(&self, qos: QoS) -> usize {
        let held = usize::from(self.limits.max_held_pubrels);
        let window = self.negotiated.send_quota_for(qos) + held;
        window.min(self.negotiated.max_packet_ids())
    }

    /// Whether the message can be sent now without updating the session's state: it has QoS 0, the
    /// connection uses no topic aliases, and the outbox has room.
    pub(super) fn can_send_statelessly(&self, delivery: &Delivery<'_>) -> bool {
        delivery.qos == QoS::AtMostOnce
            && self.negotiated.max_outbound_aliases == 0
            && self.outbox.has_room()
    }

    /// Whether the PUBLISH would be within the client's Maximum Packet Size.
    pub(super) fn fits(&self, delivery: &Delivery<'_>) -> bool {
        let packet_id = (delivery.qos != QoS::AtMostOnce).then_some(PacketId::FIRST);
        let topic = delivery_topic(delivery);
        let head = self.head(delivery, &topic, packet_id);
        self.negotiated.fits_publish(&head)
    }

    #[inline]
    fn head<'h>(
        &self,
        delivery: &Delivery<'h>,
        topic: &'h str,
        packet_id: Option<PacketId>,
    ) -> PublishHead<'h> {
        let message = delivery.message;
        PublishHead {
            version: self.negotiated.version,
            duplicate: delivery.is_redelivery,
            qos: delivery.qos,
            retain: delivery.retain,
            topic,
            packet_id,
            topic_alias: None,
            expiry_s: remaining_expiry_s(message.meta.expires, self.now),
            subscription_ids: delivery.subscription_ids,
            properties: message.properties,
            payload_bytes: message.payload.len(),
        }
    }

    /// Writes one PUBLISH to the outbox, or returns why it was dropped.
    ///
    /// Two kinds of repeat get the DUP flag. `resumes_exchange` means that the message continues
    /// an exchange with the client, so it is sent even if it has expired.
    /// `delivery.is_redelivery` means that the message may have been sent before, possibly by
    /// another node.
    #[inline]
    pub(super) fn transmit(
        &mut self,
        delivery: &Delivery<'_>,
        packet_id: Option<PacketId>,
        resumes_exchange: bool,
        aliases: Option<&mut OutboundAliases>,
    ) -> Result<(), DropReason> {
        let negotiated = self.negotiated;
        let message = delivery.message;
        let expires = message.meta.expires;
        if expires <= self.now && !resumes_exchange {
            return Err(DropReason::Expired);
        }
        let topic = delivery_topic(delivery);
        let mut head = self.head(delivery, &topic, packet_id);
        head.duplicate |= resumes_exchange;
        if !negotiated.fits_publish(&head) {
            return Err(DropReason::TooLarge);
        }
        if let Some(aliases) = aliases
            && negotiated.max_outbound_aliases > 0
        {
            apply_alias(&mut head, negotiated, aliases);
        }
        self.outbox.send_message(&head, message);
        Ok(())
    }
}

#[inline]
fn delivery_topic<'a>(delivery: &Delivery<'a>) -> Cow<'a, str> {
    let topic = delivery.message.topic;
    match delivery.source.lease() {
        Some(lease) => lease.delivery_topic(topic),
        None => Cow::Borrowed(tenant::plain(topic)),
    }
}

/// Adds a topic alias to `head`, and omits the topic if the client already knows the alias. The
/// alias property takes three bytes; if the packet then no longer fits, `head` is left unchanged.
fn apply_alias(
    head: &mut PublishHead<'_>,
    negotiated: &NegotiatedLimits,
    aliases: &mut OutboundAliases,
) {
    let original = *head;
    let Some((alias, is_known)) =
        aliases.get_or_assign(head.topic, negotiated.max_outbound_aliases)
    else {
        return;
    };
    head.topic_alias = Some(alias);
    if is_known {
        head.topic = "";
    }
    if !negotiated.fits_publish(head) {
        if !is_known {
            // The client will not learn the new alias, so it must not be used later.
            aliases.undo_assign(original.topic);
        }
        *head = original;
    }
}

/// The Message Expiry Interval to send: the remaining time in seconds, rounded up and at least 1.
fn remaining_expiry_s(expires: MonotonicTime, now: MonotonicTime) -> Option<u32> {
    if expires == MonotonicTime::NEVER {
        return None;
    }
    let seconds = now.millis_until(expires).div_ceil(1000).max(1);
    Some(u32::try_from(seconds).unwrap_or(u32::MAX))
}

/// One connection's topic aliases. They are assigned first come, first served and never evicted,
/// because most clients receive few distinct topics.
#[derive(Debug, Default)]
pub(super) struct OutboundAliases {
    by_topic: BTreeMap<Box<str>, NonZeroU16>,
}

impl OutboundAliases {
    pub(super) fn bytes(&self) -> usize {
        self.by_topic.keys().map(|topic| topic.len()).sum()
    }

    /// Returns the topic's alias and whether the client already knows it. Returns `None` if the
    /// topic has no alias and all `maximum` aliases are in use.
    pub(super) fn get_or_assign(
        &mut self,
        topic: &str,
        maximum: u16,
    ) -> Option<(NonZeroU16, bool)> {
        if let Some(alias) = self.by_topic.get(topic) {
            return Some((*alias, true));
        }
        let used = u16::try_from(self.by_topic.len()).ok()?;
        if used >= maximum {
            return None;
        }
        let alias = NonZeroU16::new(used + 1)?;
        self.by_topic.insert(topic.into(), alias);
        Some((alias, false))
    }

    /// Removes the most recently assigned alias, which must not have been sent to the client.
    pub(super) fn undo_assign(&mut self, topic: &str) {
        self.by_topic.remove(topic);
    }
}
