//! A delivery target: one session that receives a message, and the subscription options that apply.

use std::num::NonZeroU32;

use quorate_model::retained::QoS;
use quorate_mqtt::session::{DeliverySource, GroupNumber};

use crate::util::ids::SessionKey;

/// One delivery of a message to a session, combining all of its matching subscriptions.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) session: SessionKey,
    pub(crate) qos: QoS,
    pub(crate) retain_as_published: bool,
    pub(crate) subscription_id: Option<NonZeroU32>,
    /// The identifiers of further matching subscriptions.
    pub(crate) extra_subscription_ids: Vec<NonZeroU32>,
    /// Routing knows no log positions: a `Live` target becomes `SessionLog` when it is delivered
    /// with one.
    pub(crate) source: DeliverySource,
    /// Whether the session is persistent and reads this message from the replicated message log,
    /// instead of getting it as it is published.
    pub(crate) is_logged: bool,
    /// How many members of the shared subscription have already failed to take the message.
    pub(crate) attempts: u8,
    /// The Maximum Packet Size that a member needs, once one has found the message too large.
    pub(crate) min_packet_bytes: Option<NonZeroU32>,
}

impl Target {
    /// A delivery for one non-shared, live subscription.
    pub(crate) const fn new(
        session: SessionKey,
        qos: QoS,
        retain_as_published: bool,
        subscription_id: Option<NonZeroU32>,
    ) -> Self {
        Self {
            session,
            qos,
            retain_as_published,
            subscription_id,
            extra_subscription_ids: Vec::new(),
            source: DeliverySource::Live,
            is_logged: false,
            attempts: 0,
            min_packet_bytes: None,
        }
    }

    pub(crate) fn group_number(&self) -> Option<GroupNumber> {
        self.source.group().map(|group| group.number)
    }
}
