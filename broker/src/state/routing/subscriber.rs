//! A session's subscription, and a compact sorted set of the subscriptions to one topic filter.

use std::num::NonZeroU32;
use std::slice;

use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_model::session::{Subscription, SubscriptionParams};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::session::DeliverySource;

use crate::state::session::Target;
use crate::util::ids::{ReactorNumber, SessionAddr};

/// Bounds the subscribers that an insertion or removal moves.
const MAX_CHUNK_LEN: usize = 512;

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
    pub(super) fn target(&self, source: DeliverySource) -> Target {
        let qos = self.options.qos;
        let retain_as_published = self.options.retain_as_published;
        let mut target = Target::new(
            self.addr.session,
            qos,
            retain_as_published,
            self.subscription_id,
        );
        target.source = source;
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
    /// Consecutive, non-empty chunks. Fan-out reads each as a slice.
    Many(Vec<Vec<Subscriber>>),
}

impl Subscribers {
    pub(super) const fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Subscriber> {
        self.chunks_from(ReactorNumber(0)).flatten()
    }

    /// Skips the chunks that have only subscribers of reactors before `first`.
    fn chunks_from(&self, first: ReactorNumber) -> impl Iterator<Item = &[Subscriber]> {
        let (one, many) = match self {
            Self::Empty => (None, [].as_slice()),
            Self::One(subscriber) => (Some(subscriber), [].as_slice()),
            Self::Many(chunks) => (None, chunks.as_slice()),
        };
        let skipped = many.partition_point(|chunk| chunk[chunk.len() - 1].addr.reactor < first);
        let many = many[skipped..].iter().map(Vec::as_slice);
        one.map(slice::from_ref).into_iter().chain(many)
    }

    /// Returns the subscribers in runs whose sessions belong to one reactor. A reactor can have
    /// several runs.
    pub(super) fn by_reactor(&self) -> impl Iterator<Item = (ReactorNumber, &[Subscriber])> {
        runs(self.chunks_from(ReactorNumber(0)))
    }

    /// Returns the runs of one reactor.
    pub(super) fn on_reactor(&self, reactor: ReactorNumber) -> impl Iterator<Item = &[Subscriber]> {
        runs(self.chunks_from(reactor))
            .take_while(move |(owner, _)| *owner <= reactor)
            .filter_map(move |(owner, run)| (owner == reactor).then_some(run))
    }

    /// Returns the subscribers of one reactor, from the session at `first` on.
    pub(super) fn starting_at(&self, first: SessionAddr) -> impl Iterator<Item = &Subscriber> {
        let (one, many) = match self {
            Self::Empty => ([].as_slice(), [].as_slice()),
            Self::One(subscriber) => (slice::from_ref(subscriber), [].as_slice()),
            Self::Many(chunks) => {
                let index = chunk_index(chunks, first);
                (chunks[index].as_slice(), &chunks[index + 1..])
            }
        };
        let skipped = one.partition_point(|subscriber| subscriber.addr < first);
        let subscribers = one[skipped..].iter().chain(many.iter().flatten());
        subscribers.take_while(move |subscriber| subscriber.addr.reactor == first.reactor)
    }

    pub(super) fn get(&self, addr: SessionAddr) -> Option<&Subscriber> {
        let chunk = match self {
            Self::Empty => return None,
            Self::One(subscriber) => slice::from_ref(subscriber),
            Self::Many(chunks) => chunks[chunk_index(chunks, addr)].as_slice(),
        };
        chunk.get(chunk.binary_search_by_key(&addr, sort_key).ok()?)
    }

    /// Adds or replaces a session's subscription.
    pub(super) fn insert(&mut self, subscriber: Subscriber) {
        match self {
            Self::One(existing) if existing.addr != subscriber.addr => {
                let mut both = vec![*existing, subscriber];
                both.sort_unstable_by_key(sort_key);
                *self = Self::Many(vec![both]);
            }
            Self::Empty | Self::One(_) => *self = Self::One(subscriber),
            Self::Many(chunks) => {
                let index = chunk_index(chunks, subscriber.addr);
                let chunk = &mut chunks[index];
                match chunk.binary_search_by_key(&subscriber.addr, sort_key) {
                    Ok(position) => chunk[position] = subscriber,
                    Err(position) => chunk.insert(position, subscriber),
                }
                if chunk.len() >= MAX_CHUNK_LEN {
                    let upper = chunk.split_off(MAX_CHUNK_LEN / 2);
                    chunk.shrink_to_fit();
                    chunks.insert(index + 1, upper);
                }
            }
        }
    }

    pub(super) fn remove(&mut self, addr: SessionAddr) -> Option<Subscriber> {
        let Self::Many(chunks) = self else {
            let removed = *self.get(addr)?;
            *self = Self::Empty;
            return Some(removed);
        };
        let index = chunk_index(chunks, addr);
        let position = chunks[index].binary_search_by_key(&addr, sort_key).ok()?;
        let removed = chunks[index].remove(position);
        let len = chunks[index].len();
        if len == 0 {
            chunks.remove(index);
        } else if index > 0 && chunks[index - 1].len() + len <= MAX_CHUNK_LEN / 2 {
            let upper = chunks.remove(index);
            chunks[index - 1].extend(upper);
        }
        if let [only] = chunks.as_slice()
            && let [last] = only[..]
        {
            *self = Self::One(last);
        }
        Some(removed)
    }
}

/// The index of the chunk in which `addr` belongs.
fn chunk_index(chunks: &[Vec<Subscriber>], addr: SessionAddr) -> usize {
    chunks[1..].partition_point(|chunk| chunk[0].addr <= addr)
}

/// Splits chunks wherever the reactor changes.
fn runs<'a>(
    mut chunks: impl Iterator<Item = &'a [Subscriber]>,
) -> impl Iterator<Item = (ReactorNumber, &'a [Subscriber])> {
    let mut rest: &'a [Subscriber] = &[];
    std::iter::from_fn(move || {
        if rest.is_empty() {
            rest = chunks.next()?;
        }
        let reactor = rest.first()?.addr.reactor;
        let is_only_reactor = rest.last()?.addr.reactor == reactor;
        let count = if is_only_reactor {
            rest.len()
        } else {
            rest.partition_point(|subscriber| subscriber.addr.reactor == reactor)
        };
        let (run, remaining) = rest.split_at(count);
        rest = remaining;
        Some((reactor, run))
    })
}

const fn sort_key(subscriber: &Subscriber) -> SessionAddr {
    subscriber.addr
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::util::ids::SessionKey;

    fn assert_holds(subscribers: &Subscribers, expected: &BTreeSet<SessionAddr>) {
        assert!(
            subscribers
                .iter()
                .map(sort_key)
                .eq(expected.iter().copied())
        );
        for reactor in (0..4).map(ReactorNumber) {
            let actual = subscribers.on_reactor(reactor).flatten().map(sort_key);
            assert!(
                actual.eq(expected
                    .iter()
                    .copied()
                    .filter(|addr| addr.reactor == reactor))
            );
        }
        if let Subscribers::Many(chunks) = subscribers {
            assert!(
                chunks
                    .iter()
                    .all(|chunk| (1..MAX_CHUNK_LEN).contains(&chunk.len()))
            );
        }
    }

    #[test]
    fn subscribers_stay_sorted_while_chunks_split_and_merge() {
        const COUNT: u32 = 5_000;
        // Each stride is coprime to `COUNT`, and so yields every address once.
        let shuffled = |stride: u32| {
            (0..COUNT).map(move |index| {
                let number = index * stride % COUNT;
                SessionAddr {
                    reactor: ReactorNumber((number % 3) as u8),
                    session: SessionKey(number),
                }
            })
        };
        let mut subscribers = Subscribers::default();
        let mut expected = BTreeSet::new();
        for addr in shuffled(1_237).chain(shuffled(1)) {
            subscribers.insert(Subscriber {
                addr,
                subscription_id: None,
                options: SubscriptionOptions::from_qos(QoS::AtMostOnce),
                logged_since: Subscriber::LIVE,
            });
            expected.insert(addr);
        }
        for addr in shuffled(2_003) {
            if expected.len().is_multiple_of(250) || expected.len() < 4 {
                assert_holds(&subscribers, &expected);
            }
            assert_eq!(subscribers.get(addr).map(sort_key), expected.take(&addr));
            assert!(subscribers.remove(addr).is_some());
            assert!(subscribers.remove(addr).is_none());
        }
        assert!(subscribers.is_empty());
    }
}
