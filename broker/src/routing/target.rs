//! A delivery target: one session that receives a message, and the subscription options that apply.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_mqtt::session::{DeliveryLease, GroupNumber};

use super::subscriber::Subscriber;
use crate::session_table::SessionKey;

/// One delivery of a message to a session, combining all of its matching subscriptions.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) session: SessionKey,
    pub(crate) qos: QoS,
    pub(crate) retain_as_published: bool,
    pub(crate) subscription_id: Option<NonZeroU32>,
    /// The identifiers of further matching subscriptions.
    pub(crate) extra_subscription_ids: Vec<NonZeroU32>,
    /// The shared subscription for which the session was chosen, if any.
    pub(crate) group: Option<GroupNumber>,
    /// Whether the session is persistent and reads this message from the replicated message log,
    /// instead of getting it as it is published.
    pub(crate) is_logged: bool,
    /// How many members of the shared subscription have already failed to take the message.
    pub(crate) attempts: u8,
    /// Present if the shared subscription got the message from the message log. The lease reserves
    /// the message for this delivery. Dropping the lease without an ack makes the message due for
    /// redelivery.
    pub(crate) lease: Option<Arc<DeliveryLease>>,
}

impl Target {
    pub(super) const fn from_subscriber(
        subscriber: &Subscriber,
        group: Option<GroupNumber>,
    ) -> Self {
        Self {
            session: subscriber.addr.session,
            qos: subscriber.options.qos,
            retain_as_published: subscriber.options.retain_as_published,
            subscription_id: subscriber.subscription_id,
            extra_subscription_ids: Vec::new(),
            group,
            // `logged_since` says from when a subscription uses the log, and is `LIVE` if it does
            // not.
            is_logged: subscriber.logged_since.get() != Subscriber::LIVE.get(),
            attempts: 0,
            lease: None,
        }
    }

    /// Merges in another matching subscription of the same session.
    pub(super) fn merge(&mut self, subscriber: &Subscriber) {
        self.qos = self.qos.max(subscriber.options.qos);
        self.retain_as_published |= subscriber.options.retain_as_published;
        self.is_logged |= subscriber.is_logged();
        match (self.subscription_id, subscriber.subscription_id) {
            (None, id) => self.subscription_id = id,
            (Some(_), Some(id)) => self.extra_subscription_ids.push(id),
            (Some(_), None) => {}
        }
    }
}
