//! Who wants a topic, and how.

use std::num::NonZeroU32;

use quorate_model::ids::Revision;
use quorate_mqtt::packet::SubscriptionOptions;

use crate::seat::{ReactorNumber, SessionAddr};

/// One session's subscription to one filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subscriber {
    pub(crate) seat: SessionAddr,
    pub(crate) subscription_id: Option<NonZeroU32>,
    pub(crate) options: SubscriptionOptions,
    /// After which entry its messages come out of the message log, those of QoS 0 excepted.
    /// [`Self::LIVE`] if they do not. It may be a little earlier than the cluster has it.
    pub(crate) logged_since: Revision,
}

impl Subscriber {
    pub(crate) const LIVE: Revision = Revision::new(0);

    pub(crate) fn is_logged(&self) -> bool {
        self.logged_since != Self::LIVE
    }

    /// Whether a message of the log is for it, whose publisher's node was so far.
    pub(super) fn is_meant(&self, view: Revision) -> bool {
        self.is_logged() && self.logged_since <= view
    }
}

/// The plain subscribers of one pattern, in the order of their seats. Most patterns have
/// one.
#[derive(Debug, Default)]
pub(super) enum Subscribers {
    #[default]
    Nobody,
    One(Subscriber),
    Many(Vec<Subscriber>),
}

impl Subscribers {
    pub(super) fn as_slice(&self) -> &[Subscriber] {
        match self {
            Self::Nobody => &[],
            Self::One(subscriber) => std::slice::from_ref(subscriber),
            Self::Many(subscribers) => subscribers,
        }
    }

    /// Those of each reactor, together.
    pub(super) fn by_reactor(&self) -> impl Iterator<Item = (ReactorNumber, &[Subscriber])> {
        let mut rest = self.as_slice();
        std::iter::from_fn(move || {
            let reactor = rest.first()?.seat.reactor;
            let is_alone = rest.last()?.seat.reactor == reactor;
            let count = match is_alone {
                true => rest.len(),
                false => rest.partition_point(|each| each.seat.reactor == reactor),
            };
            let (of_reactor, others) = rest.split_at(count);
            rest = others;
            Some((reactor, of_reactor))
        })
    }

    pub(super) fn get_mut(&mut self, seat: SessionAddr) -> Option<&mut Subscriber> {
        match self {
            Self::One(present) if present.seat == seat => Some(present),
            Self::Nobody | Self::One(_) => None,
            Self::Many(all) => {
                let at = all.binary_search_by_key(&seat, key).ok()?;
                Some(&mut all[at])
            }
        }
    }

    pub(super) fn get(&self, seat: SessionAddr) -> Option<&Subscriber> {
        let all = self.as_slice();
        all.get(all.binary_search_by_key(&seat, key).ok()?)
    }

    /// Returns the subscription that the session had before.
    pub(super) fn set(&mut self, subscriber: Subscriber) -> Option<Subscriber> {
        if let Some(present) = self.get_mut(subscriber.seat) {
            return Some(std::mem::replace(present, subscriber));
        }
        match self {
            Self::Nobody => *self = Self::One(subscriber),
            Self::One(present) => {
                let mut both = vec![*present, subscriber];
                both.sort_unstable_by_key(|each| each.seat);
                *self = Self::Many(both);
            }
            Self::Many(all) => {
                let at = all.partition_point(|each| each.seat < subscriber.seat);
                all.insert(at, subscriber);
            }
        }
        None
    }

    pub(super) fn remove(&mut self, seat: SessionAddr) -> Option<Subscriber> {
        let removed = *self.get(seat)?;
        match self {
            Self::Nobody | Self::One(_) => *self = Self::Nobody,
            Self::Many(all) => {
                if let Ok(at) = all.binary_search_by_key(&seat, key) {
                    all.remove(at);
                }
                if let [last] = all[..] {
                    *self = Self::One(last);
                }
            }
        }
        Some(removed)
    }
}

const fn key(subscriber: &Subscriber) -> SessionAddr {
    subscriber.seat
}
