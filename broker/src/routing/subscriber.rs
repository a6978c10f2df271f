//! A session's subscription, and a compact sorted set of the subscriptions to one topic filter.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_model::session::{Subscription, SubscriptionParams};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::session::GroupIdentity;

use crate::ids::{ReactorNumber, SessionAddr};
use crate::session::Target;

/// One session's subscription to one filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subscriber {
    /// The broker thread that owns the session, and the session's key there. Sorts by thread first.
    pub(crate) addr: SessionAddr,
    pub(crate) subscription_id: Option<NonZeroU32>,
    pub(crate) options: SubscriptionOptions,
    /// The revision (version number) of the cluster state from which the subscription is logged, or
    /// [`Self::LIVE`] if it is live. For a new subscription this is the earliest revision at which
    /// it could commit, so it may be slightly earlier than the one that the cluster recorded. By
    /// default, QoS 0 messages bypass the log even for a logged subscription.
    pub(crate) logged_since: Revision,
}

impl Subscriber {
    /// The `logged_since` of a subscription that gets messages as they are published.
    pub(crate) const LIVE: Revision = Revision::new(0);

    pub(crate) fn is_logged(&self) -> bool {
        self.logged_since != Self::LIVE
    }

    /// Returns whether the subscription is served from the log and existed at `revision`. Callers
    /// pass the revision that a node had applied when it published a message.
    pub(super) fn was_subscribed_at(&self, revision: Revision) -> bool {
        self.is_logged() && self.logged_since <= revision
    }

    pub(crate) fn to_subscription(self, filter: &TopicFilter) -> Subscription {
        Subscription {
            filter: filter.clone(),
            since: self.logged_since,
            params: SubscriptionParams {
                qos: self.options.qos,
                no_local: self.options.no_local,
                retain_as_published: self.options.retain_as_published,
                // A subscription downgraded to QoS 0 stays on the message log, which may still hold
                // messages for it.
                was_logged: self.is_logged() && self.options.qos == QoS::AtMostOnce,
                id: self.subscription_id.map_or(0, NonZeroU32::get),
            },
        }
    }

    #[inline]
    pub(super) fn target(&self, group: Option<Arc<GroupIdentity>>) -> Target {
        let (qos, retain_as_published) = (self.options.qos, self.options.retain_as_published);
        let mut target = Target::new(
            self.addr.session,
            qos,
            retain_as_published,
            self.subscription_id,
        );
        target.group = group;
        target.is_logged = self.is_logged();
        target
    }

    /// Adds this subscription to the target of another matching one of the same session.
    pub(super) fn merge_into(&self, target: &mut Target) {
        target.qos = target.qos.max(self.options.qos);
        target.retain_as_published |= self.options.retain_as_published;
        target.is_logged |= self.is_logged();
        match (target.subscription_id, self.subscription_id) {
            (None, id) => target.subscription_id = id,
            (Some(_), Some(id)) => target.extra_subscription_ids.push(id),
            (Some(_), None) => {}
        }
    }
}

/// The non-shared subscribers of one filter, sorted by session address. Most filters have just one,
/// which needs no allocation.
#[derive(Debug, Default)]
pub(super) enum Subscribers {
    #[default]
    Empty,
    One(Subscriber),
    Many(Vec<Subscriber>),
}

impl Subscribers {
    pub(super) fn as_slice(&self) -> &[Subscriber] {
        match self {
            Self::Empty => &[],
            Self::One(subscriber) => std::slice::from_ref(subscriber),
            Self::Many(subscribers) => subscribers,
        }
    }

    /// Returns the subscribers grouped by the reactor that owns their session.
    pub(super) fn by_reactor(&self) -> impl Iterator<Item = (ReactorNumber, &[Subscriber])> {
        let mut rest = self.as_slice();
        std::iter::from_fn(move || {
            let reactor = rest.first()?.addr.reactor;
            let is_only_reactor = rest.last()?.addr.reactor == reactor;
            let count = match is_only_reactor {
                true => rest.len(),
                false => rest.partition_point(|subscriber| subscriber.addr.reactor == reactor),
            };
            let (chunk, remaining) = rest.split_at(count);
            rest = remaining;
            Some((reactor, chunk))
        })
    }

    pub(super) fn get(&self, addr: SessionAddr) -> Option<&Subscriber> {
        let subscribers = self.as_slice();
        subscribers.get(subscribers.binary_search_by_key(&addr, sort_key).ok()?)
    }

    /// Adds or replaces a session's subscription.
    pub(super) fn insert(&mut self, subscriber: Subscriber) {
        match self {
            Self::One(existing) if existing.addr != subscriber.addr => {
                let mut both = vec![*existing, subscriber];
                both.sort_unstable_by_key(sort_key);
                *self = Self::Many(both);
            }
            Self::Empty | Self::One(_) => *self = Self::One(subscriber),
            Self::Many(all) => match all.binary_search_by_key(&subscriber.addr, sort_key) {
                Ok(index) => all[index] = subscriber,
                Err(index) => all.insert(index, subscriber),
            },
        }
    }

    pub(super) fn remove(&mut self, addr: SessionAddr) -> Option<Subscriber> {
        let removed = *self.get(addr)?;
        match self {
            Self::Empty | Self::One(_) => *self = Self::Empty,
            Self::Many(subscribers) => {
                if let Ok(index) = subscribers.binary_search_by_key(&addr, sort_key) {
                    subscribers.remove(index);
                }
                if let [last] = subscribers[..] {
                    *self = Self::One(last);
                }
            }
        }
        Some(removed)
    }
}

const fn sort_key(subscriber: &Subscriber) -> SessionAddr {
    subscriber.addr
}
