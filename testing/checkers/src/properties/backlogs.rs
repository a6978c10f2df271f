//! Decides which messages the limit of the message log may have dropped.
//!
//! A *consumer* is a persistent session or a group. A *holder* is a principal with all of its
//! consumers, or all anonymous consumers together. When the log is nearly full, the cluster cuts
//! the largest holders down to a common *level*, oldest messages first, until the log holds its
//! target size. Within a holder, it does the same to the largest consumers.
//!
//! Clients see neither the level nor the backlogs, so this module bounds both. Take any set of
//! holders: they keep at most all messages that the run ever sent to them, and each of the `n`
//! others keeps at most the level. Therefore `level >= (target - bytes sent to the set) / n`. A
//! message may be dropped only if it and the consumer's later messages could have reached that.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Micros;
use crate::indexed::{IndexedHistory, MessagesByTopic, SentMessage, Session};
use crate::topics;

/// The part of the limit that remains in use after a drop.
const TARGET_PERCENT: u64 = 81;
/// The cluster estimates sizes and ages, and may cut below the level. Half of it must remain.
const LEVEL_DIVISOR: u64 = 2;
/// An upper bound on what a stored message takes besides its topic, ID and padding.
const RECORD_OVERHEAD_BYTES: u64 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Consumer<'a> {
    /// Identified by its first connection.
    Session(u32),
    /// Identified by its `$share/` filter.
    Group(&'a str),
}

impl Consumer<'_> {
    pub(super) fn session(session: &Session) -> Self {
        Self::Session(session.connections[0])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder<'a> {
    Principal(&'a str),
    Anonymous,
    /// Without principals, the anonymous consumers compete only with each other, which gives a
    /// tighter bound.
    Consumer(Consumer<'a>),
}

/// Messages by sequence number.
type Messages<'a> = BTreeMap<usize, &'a SentMessage>;

/// The backlog of each consumer. Empty if the history records no limit, so nothing may be dropped.
#[derive(Default)]
pub(super) struct Backlogs<'a>(BTreeMap<Consumer<'a>, Backlog>);

struct Backlog {
    sent: RunningTotal,
    acknowledged: RunningTotal,
    /// The cluster cannot have cut the backlog below this size.
    protected_bytes: u64,
}

/// The sizes that decide whether one message may have been dropped.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exposure {
    /// An upper bound on the size of the message and the consumer's later ones.
    pub(super) backlog_bytes: u64,
    /// `u64::MAX` if the log cannot have filled up.
    pub(super) protected_bytes: u64,
}

impl Exposure {
    pub(super) const fn allows_drop(self) -> bool {
        self.backlog_bytes >= self.protected_bytes
    }
}

impl<'a> Backlogs<'a> {
    pub(super) fn new(history: &'a IndexedHistory) -> Self {
        let Some(limit) = history.log_limit else {
            return Self::default();
        };
        let holders = holders(history);
        let held = holders.values().map(|consumers| {
            let messages = consumers.values().flatten();
            messages
                .map(|(&sequence, &sent)| (sequence, sent))
                .collect()
        });
        let level = min_level(held.collect(), limit / 100 * TARGET_PERCENT);
        let mut backlogs = BTreeMap::new();
        for consumers in holders.values() {
            let divisor = LEVEL_DIVISOR * consumers.len() as u64;
            let protected_bytes = level.map_or(u64::MAX, |level| level / divisor);
            for (consumer, messages) in consumers {
                backlogs.insert(*consumer, Backlog::new(messages, protected_bytes));
            }
        }
        Self(backlogs)
    }

    /// For a message that was gone by `gone_at`. Returns `None` if the consumer has no backlog in a
    /// limited log.
    pub(super) fn exposure(
        &self,
        consumer: Consumer<'a>,
        sent: &SentMessage,
        gone_at: Micros,
    ) -> Option<Exposure> {
        let backlog = self.0.get(&consumer)?;
        // Only a message that was acknowledged before this one was sent is certainly older.
        let older_bytes = backlog.acknowledged.before(sent.sent_at);
        Some(Exposure {
            backlog_bytes: backlog.sent.before(gone_at).saturating_sub(older_bytes),
            protected_bytes: backlog.protected_bytes,
        })
    }

    pub(super) fn may_have_dropped(
        &self,
        consumer: Consumer<'a>,
        sent: &SentMessage,
        gone_at: Micros,
    ) -> bool {
        let exposure = self.exposure(consumer, sent, gone_at);
        exposure.is_some_and(Exposure::allows_drop)
    }
}

impl Backlog {
    fn new(messages: &Messages<'_>, protected_bytes: u64) -> Self {
        let sent = messages
            .values()
            .map(|sent| (sent.sent_at, max_stored_bytes(sent)));
        let acknowledged = messages
            .values()
            .filter_map(|sent| Some((sent.acknowledged_at?, max_stored_bytes(sent))));
        Self {
            sent: RunningTotal::new(sent),
            acknowledged: RunningTotal::new(acknowledged),
            protected_bytes,
        }
    }
}

/// Every message that each consumer may have had to consume. A group counts for the principal of
/// its first member.
fn holders(history: &IndexedHistory) -> BTreeMap<Holder<'_>, BTreeMap<Consumer<'_>, Messages<'_>>> {
    let mut consumers = BTreeMap::<Consumer<'_>, (Option<&str>, BTreeSet<&str>)>::new();
    for session in &history.sessions {
        for requested in &session.requested_filters {
            let consumer = if topics::split_shared(&requested.filter).is_some() {
                Consumer::Group(&requested.filter)
            } else if session.is_persistent && requested.qos > 0 {
                Consumer::session(session)
            } else {
                continue;
            };
            let entry = consumers.entry(consumer);
            let (_, filters) = entry.or_insert((session.user.as_deref(), BTreeSet::new()));
            filters.insert(&requested.filter);
        }
    }
    let has_principals = consumers.values().any(|(user, _)| user.is_some());
    let by_topic = MessagesByTopic::new(history.messages.values());
    let mut holders = BTreeMap::<Holder<'_>, BTreeMap<_, _>>::new();
    for (consumer, (user, filters)) in consumers {
        let topics = filters.iter().flat_map(|filter| by_topic.matching(filter));
        let messages = topics.flat_map(|(_, messages)| messages);
        let messages: Messages<'_> = messages.map(|&sent| (sent.sequence, sent)).collect();
        let holder = match user {
            Some(user) => Holder::Principal(user),
            None if has_principals => Holder::Anonymous,
            None => Holder::Consumer(consumer),
        };
        holders
            .entry(holder)
            .or_default()
            .insert(consumer, messages);
    }
    holders
}

/// A lower bound on the level, given the messages of each holder. Returns `None` if all of them
/// together fit into `target_bytes`.
fn min_level(mut holders: Vec<Messages<'_>>, target_bytes: u64) -> Option<u64> {
    holders.sort_by_cached_key(|messages| {
        let sizes = messages.values().map(|sent| max_stored_bytes(sent));
        sizes.sum::<u64>()
    });
    let mut level = 0;
    // The messages of the smaller holders. The log stores a message once, however many need it.
    let mut counted = BTreeSet::new();
    let mut counted_bytes = 0;
    for (index, messages) in holders.iter().enumerate() {
        let remaining_holders = (holders.len() - index) as u64;
        level = level.max(target_bytes.saturating_sub(counted_bytes) / remaining_holders);
        for sent in messages.values() {
            if counted.insert(sent.sequence) {
                counted_bytes += max_stored_bytes(sent);
            }
        }
    }
    (counted_bytes > target_bytes).then_some(level)
}

fn max_stored_bytes(sent: &SentMessage) -> u64 {
    let message = &sent.message;
    let text_bytes = (message.topic.len() + message.id.len()) as u64;
    RECORD_OVERHEAD_BYTES + text_bytes + u64::from(message.padding)
}

/// Times in ascending order, each with the total of the bytes up to and including it.
pub(super) struct RunningTotal(Vec<(Micros, u64)>);

impl RunningTotal {
    pub(super) fn new(sizes: impl Iterator<Item = (Micros, u64)>) -> Self {
        let mut totals: Vec<(Micros, u64)> = sizes.collect();
        totals.sort_unstable();
        let mut total = 0;
        for (_, bytes) in &mut totals {
            total += *bytes;
            *bytes = total;
        }
        Self(totals)
    }

    pub(super) fn before(&self, at: Micros) -> u64 {
        let count = self.0.partition_point(|(time, _)| *time < at);
        self.0[..count].last().map_or(0, |(_, total)| *total)
    }
}
