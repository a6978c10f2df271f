//! Who gets a message, and how.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_mqtt::session::{DeliveryLease, GroupNumber};

use super::subscriber::Subscriber;
use crate::session_table::SessionKey;

/// What a session gets of one message, whatever number of its subscriptions match.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) session: SessionKey,
    pub(crate) qos: QoS,
    pub(crate) retain_as_published: bool,
    pub(crate) subscription_id: Option<NonZeroU32>,
    /// Of further subscriptions.
    pub(crate) more_ids: Vec<NonZeroU32>,
    pub(crate) group: Option<GroupNumber>,
    /// Whether it gets the message out of the message log.
    pub(crate) is_logged: bool,
    /// How many members of the group could not take it.
    pub(crate) tried: u8,
    /// Present if the group has the message out of the message log.
    pub(crate) loan: Option<Arc<DeliveryLease>>,
}

impl Target {
    pub(super) const fn of(subscriber: &Subscriber, group: Option<GroupNumber>) -> Self {
        Self {
            session: subscriber.seat.session,
            qos: subscriber.options.qos,
            retain_as_published: subscriber.options.retain_as_published,
            subscription_id: subscriber.subscription_id,
            more_ids: Vec::new(),
            group,
            is_logged: subscriber.logged_since.get() != Subscriber::LIVE.get(),
            tried: 0,
            loan: None,
        }
    }

    /// The same session has another subscription that matches.
    pub(super) fn merge(&mut self, subscriber: &Subscriber) {
        self.qos = self.qos.max(subscriber.options.qos);
        self.retain_as_published |= subscriber.options.retain_as_published;
        self.is_logged |= subscriber.is_logged();
        match (self.subscription_id, subscriber.subscription_id) {
            (None, id) => self.subscription_id = id,
            (Some(_), Some(id)) => self.more_ids.push(id),
            (Some(_), None) => {}
        }
    }
}
