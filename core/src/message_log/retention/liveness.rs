//! Decides whether any session or group still needs a message, by looking up its topic's readers.
//!
//! A cursor retains only the messages that match its session's subscriptions. An idle session
//! therefore need not advance its cursor, and is never examined here.

use std::collections::{BTreeMap, HashMap};
use std::task::Poll;

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{BacklogSpan, FetchedMessage};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ReadPosition, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;

/// The number of topics and subscribers to look up before other tasks may run.
const LOOKUPS_PER_YIELD: usize = 1_024;
const MAX_CACHED_TOPIC_BYTES: usize = 1 << 20;

type SubscriberIter<'a> = Box<dyn Iterator<Item = (ReaderId, ReadPosition)> + Send + 'a>;

/// Finds the messages of one shard that the sessions of one snapshot have yet to consume.
pub(super) struct Liveness<'a> {
    sessions: &'a SessionsSnapshot,
    shard: u8,
    filters: Vec<FilterSubscribers<'a>>,
    /// The maps hold indexes into `filters`.
    by_filter: HashMap<&'a TopicFilter, usize>,
    by_topic: HashMap<Box<str>, Vec<usize>>,
    cached_topic_bytes: usize,
    lookups: usize,
}

/// The read positions of the subscribers of one filter, which are loaded on demand.
struct FilterSubscribers<'a> {
    filter: &'a TopicFilter,
    /// The examined subscribers, as the next offset to read and the revision of the subscription.
    /// A subscriber is omitted if another one needs all the messages that it needs, so revisions
    /// decrease as offsets increase.
    positions: BTreeMap<Offset, Revision>,
    /// The other subscribers. They are examined only while none is known to need a message.
    unexamined: Option<SubscriberIter<'a>>,
    /// The messages that [`Liveness::record`] has attributed to this filter.
    backlog: BacklogSpan,
}

impl<'a> Liveness<'a> {
    pub(super) fn new(sessions: &'a SessionsSnapshot, shard: u8) -> Self {
        Self {
            sessions,
            shard,
            filters: Vec::new(),
            by_filter: HashMap::new(),
            by_topic: HashMap::new(),
            cached_topic_bytes: 0,
            lookups: 0,
        }
    }

    /// Whether a session has yet to consume `message`. Returns `Pending` after a bounded amount of
    /// work, without registering a waker: the caller should yield and ask again.
    pub(super) fn is_needed(&mut self, message: &FetchedMessage<'_>) -> Poll<bool> {
        if self.lookups >= LOOKUPS_PER_YIELD {
            self.lookups = 0;
            return Poll::Pending;
        }
        let matching = match self.by_topic.get(message.topic) {
            Some(matching) => matching,
            None => {
                self.match_topic(message.topic);
                &self.by_topic[message.topic]
            }
        };
        let mut is_needed = false;
        for index in matching {
            let filter = &mut self.filters[*index];
            while !filter.is_known_to_need(message) && filter.examine_next() {
                self.lookups += 1;
                if self.lookups >= LOOKUPS_PER_YIELD {
                    self.lookups = 0;
                    return Poll::Pending;
                }
            }
            is_needed |= filter.is_known_to_need(message);
        }
        Poll::Ready(is_needed)
    }

    fn match_topic(&mut self, topic: &str) {
        if self.cached_topic_bytes > MAX_CACHED_TOPIC_BYTES {
            self.by_topic.clear();
            self.cached_topic_bytes = 0;
        }
        let sessions = self.sessions;
        let filters = &mut self.filters;
        let matching = sessions.matching_filters(topic).into_iter().map(|filter| {
            *self.by_filter.entry(filter).or_insert_with(|| {
                let mut subscribers = FilterSubscribers {
                    filter,
                    positions: BTreeMap::new(),
                    unexamined: Some(Box::new(sessions.readers(filter, self.shard))),
                    backlog: BacklogSpan::default(),
                };
                // Most filters have one subscriber, and the second call then frees the iterator.
                subscribers.examine_next();
                subscribers.examine_next();
                filters.push(subscribers);
                filters.len() - 1
            })
        });
        let matching: Vec<usize> = matching.collect();
        self.lookups += 1 + matching.len();
        self.cached_topic_bytes += topic.len() + size_of_val(matching.as_slice());
        self.by_topic.insert(topic.into(), matching);
    }

    /// Adds `message` to the backlog of each filter that needs it. Call this directly after
    /// [`Self::is_needed`] for the same message, which caches the filters that match its topic.
    pub(super) fn record(&mut self, message: &FetchedMessage<'_>, span: BacklogSpan) {
        for index in self.by_topic.get(message.topic).into_iter().flatten() {
            let filter = &mut self.filters[*index];
            if filter.is_known_to_need(message) {
                filter.backlog = filter.backlog.followed_by(span);
            }
        }
    }

    /// The filters with recorded messages.
    pub(super) fn backlogs(&self) -> Vec<(&'a TopicFilter, BacklogSpan)> {
        let filters = self
            .filters
            .iter()
            .filter(|entry| entry.backlog.messages > 0);
        filters.map(|entry| (entry.filter, entry.backlog)).collect()
    }
}

impl FilterSubscribers<'_> {
    fn covers(&self, offset: Offset, revision: Revision) -> bool {
        let nearest = self.positions.range(..=offset).next_back();
        nearest.is_some_and(|(_, since)| *since <= revision)
    }

    fn is_known_to_need(&self, message: &FetchedMessage<'_>) -> bool {
        self.covers(message.offset, message.view_revision)
    }

    /// Returns `false` if all subscribers have been examined.
    fn examine_next(&mut self) -> bool {
        let reader = self.unexamined.as_mut().and_then(Iterator::next);
        let Some((_, ReadPosition { next, since })) = reader else {
            self.unexamined = None;
            return false;
        };
        if !self.covers(next, since) {
            while let Some((&later, &later_since)) = self.positions.range(next..).next()
                && later_since >= since
            {
                self.positions.remove(&later);
            }
            self.positions.insert(next, since);
        }
        true
    }
}
