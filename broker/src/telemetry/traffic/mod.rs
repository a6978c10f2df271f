//! Live traffic by client and by topic. See `docs/design/monitoring.md`.
//!
//! Every session has meters. Topics are measured only during a *watch*, which starts with a poll
//! and ends when it is no longer polled. While there is none, a publish costs one relaxed load.

mod meter;
mod ranking;
mod tree;

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use meter::Meter;
pub use meter::Rate;
use parking_lot::Mutex;
use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;
use ranking::Ranking;
use tree::Tree;
pub use tree::{BranchReport, MAX_REPORTED_BRANCHES, MessagePreview, TreeReport};

const MAX_TREES: usize = 8;
const MAX_TREES_PER_ACTOR: usize = 5;
const IDLE_TIMEOUT_MS: u64 = 10_000;

/// The watches of one node. They see the messages that are published on it.
#[derive(Debug, Default)]
pub(crate) struct TopicWatches {
    /// Whether there is any watch, readable without the lock.
    is_active: AtomicBool,
    watches: Mutex<Watches>,
}

#[derive(Debug, Default)]
struct Watches {
    ranking: Option<Watch<Ranking>>,
    trees: BTreeMap<TreeKey, Watch<Tree>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreeKey {
    /// Admins do not share a tree, so that the start of each one's watch can be audited.
    pub actor: String,
    pub filter: TopicFilter,
}

#[derive(Debug)]
struct Watch<T> {
    started_at: MonotonicTime,
    polled_at: MonotonicTime,
    topics: T,
}

/// The result of a poll.
#[derive(Debug)]
pub struct Watched<T> {
    /// 0 if this poll has started the watch.
    pub age_ms: u64,
    pub report: T,
}

impl TopicWatches {
    #[inline]
    pub(crate) fn record(&self, message: &MessageRef<'_>, now: MonotonicTime) {
        if self.is_active.load(Ordering::Relaxed) {
            self.record_active(message, now);
        }
    }

    #[cold]
    fn record_active(&self, message: &MessageRef<'_>, now: MonotonicTime) {
        let mut watches = self.watches.lock();
        if let Some(watch) = &mut watches.ranking {
            watch.topics.record(message.topic, message.payload, now);
        }
        for (key, watch) in &mut watches.trees {
            if pattern_matches(key.filter.pattern(), message.topic) {
                watch.topics.record(message, now);
            }
        }
    }

    /// The rates of the busiest topics, in any order.
    pub(crate) fn poll_ranking(&self, now: MonotonicTime) -> Watched<Vec<(String, Rate)>> {
        let mut watches = self.watches.lock();
        self.is_active.store(true, Ordering::Relaxed);
        let watch = watches.ranking.get_or_insert_with(|| Watch::new(now));
        let age_ms = watch.renew(now);
        let report = watch.topics.rates(age_ms, now);
        Watched { age_ms, report }
    }

    /// Returns `None` if there are too many trees.
    pub(crate) fn poll_tree(
        &self,
        key: TreeKey,
        expanded: &[String],
        now: MonotonicTime,
    ) -> Option<Watched<TreeReport>> {
        let mut watches = self.watches.lock();
        let own = watches.trees.keys().filter(|own| own.actor == key.actor);
        let is_full = watches.trees.len() >= MAX_TREES || own.count() >= MAX_TREES_PER_ACTOR;
        if is_full && !watches.trees.contains_key(&key) {
            return None;
        }
        self.is_active.store(true, Ordering::Relaxed);
        let watch = watches.trees.entry(key).or_insert_with(|| Watch::new(now));
        let age_ms = watch.renew(now);
        let report = watch.topics.report(expanded, age_ms, now);
        Some(Watched { age_ms, report })
    }

    /// Ends the watches that are no longer polled. Call it periodically.
    pub(crate) fn expire(&self, now: MonotonicTime) {
        let mut watches = self.watches.lock();
        watches.ranking.take_if(|watch| watch.has_expired(now));
        let trees = mem::take(&mut watches.trees).into_iter();
        let (expired, kept) = trees.partition(|(_, watch)| watch.has_expired(now));
        watches.trees = kept;
        let is_active = watches.ranking.is_some() || !watches.trees.is_empty();
        self.is_active.store(is_active, Ordering::Relaxed);
        // Freeing a large tree must not hold up the reactors.
        drop(watches);
        drop(expired);
    }
}

impl<T: Default> Watch<T> {
    fn new(now: MonotonicTime) -> Self {
        Self {
            started_at: now,
            polled_at: now,
            topics: T::default(),
        }
    }

    /// Returns the watch's age in milliseconds.
    const fn renew(&mut self, now: MonotonicTime) -> u64 {
        self.polled_at = now;
        self.started_at.millis_until(now)
    }

    const fn has_expired(&self, now: MonotonicTime) -> bool {
        self.polled_at.millis_until(now) >= IDLE_TIMEOUT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::tree::tests::message;
    use super::*;

    #[test]
    fn watches_are_limited_and_end_when_they_are_no_longer_polled() {
        let now = MonotonicTime::from_millis(0);
        let watches = TopicWatches::default();
        let poll = |number: usize| {
            let key = TreeKey {
                actor: number.to_string(),
                filter: TopicFilter::new(format!("{number}/#")).unwrap(),
            };
            let watched = watches.poll_tree(key, &[], now)?;
            Some(watched.report.branches.len())
        };
        watches.record(&message("1/early"), now);
        for number in 0..MAX_TREES {
            assert_eq!(poll(number), Some(0));
        }
        watches.poll_ranking(now);
        watches.record(&message("0/a"), now);
        assert_eq!([0, 1, MAX_TREES].map(poll), [Some(1), Some(0), None]);

        watches.expire(now.plus_millis(IDLE_TIMEOUT_MS));
        assert!(!watches.is_active.load(Ordering::Relaxed));
        assert_eq!(poll(0), Some(0));
    }
}
