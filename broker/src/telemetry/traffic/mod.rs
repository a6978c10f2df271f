//! Live traffic by client and by topic. See `docs/design/monitoring.md`.
//!
//! Every session has meters. Topics are measured only during a *watch*, which starts with a poll
//! and ends when it is no longer polled. While there is none, a publish costs one relaxed load.
//! A watch sees the topics of one tenant, by their plain names.

mod meter;
mod ranking;
mod tree;

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

pub use meter::Rate;
pub(crate) use meter::{Meter, SharedMeter};
use parking_lot::Mutex;
use quorate_model::tenant::{self, TenantId};
use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;
use ranking::Ranking;
use tree::Tree;
pub use tree::{BranchReport, MAX_REPORTED_BRANCHES, MessagePreview, TreeReport};

use super::slots::has_free_slot;

const MAX_RANKINGS: usize = 16;
const MAX_TREES: usize = 8;
const MAX_TREES_PER_ACTOR: usize = 5;
const IDLE_TIMEOUT_MS: u64 = 10_000;

/// The watches of one node. They see the messages that are published on it.
#[derive(Debug, Default)]
pub(crate) struct TopicWatches {
    /// Has the [`tenant_bit`] of each tenant with a watch, so that the publishers of most other
    /// tenants do not wait for the lock.
    watched: AtomicU64,
    watches: Mutex<Watches>,
}

#[derive(Debug, Default)]
struct Watches {
    rankings: BTreeMap<TenantId, Watch<Ranking>>,
    trees: BTreeMap<TreeKey, Watch<Tree>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreeKey {
    pub tenant: TenantId,
    /// Admins do not share a tree, so that the start of each one's watch can be audited.
    pub actor: String,
    /// Plain.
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
        let watched = self.watched.load(Ordering::Relaxed);
        if watched != 0 {
            self.record_active(watched, message, now);
        }
    }

    #[cold]
    fn record_active(&self, watched: u64, message: &MessageRef<'_>, now: MonotonicTime) {
        let tenant = TenantId::of(message.topic);
        if watched & tenant_bit(tenant) == 0 {
            return;
        }
        let topic = tenant::plain(message.topic);
        let mut watches = self.watches.lock();
        if let Some(watch) = watches.rankings.get_mut(&tenant) {
            watch.topics.record(topic, message.payload, now);
        }
        for (key, watch) in &mut watches.trees {
            if key.tenant == tenant && pattern_matches(key.filter.pattern(), topic) {
                watch.topics.record(message, now);
            }
        }
    }

    /// The rates of the tenant's busiest topics, in any order. Returns `None` if too many other
    /// tenants have a ranking.
    pub(crate) fn poll_ranking(
        &self,
        tenant: TenantId,
        now: MonotonicTime,
    ) -> Option<Watched<Vec<(String, Rate)>>> {
        let mut watches = self.watches.lock();
        let rankings = &mut watches.rankings;
        let has_room = has_free_slot(tenant, rankings.keys().copied(), MAX_RANKINGS);
        if !has_room && !rankings.contains_key(&tenant) {
            return None;
        }
        self.watched.fetch_or(tenant_bit(tenant), Ordering::Relaxed);
        let watch = rankings.entry(tenant).or_insert_with(|| Watch::new(now));
        let age_ms = watch.renew(now);
        let report = watch.topics.rates(age_ms, now);
        Some(Watched { age_ms, report })
    }

    /// Returns `None` if there are too many trees.
    pub(crate) fn poll_tree(
        &self,
        key: TreeKey,
        expanded: &[String],
        now: MonotonicTime,
    ) -> Option<Watched<TreeReport>> {
        let mut watches = self.watches.lock();
        let tenant = key.tenant;
        let is_own = |other: &&TreeKey| other.tenant == tenant && other.actor == key.actor;
        let own = watches.trees.keys().filter(is_own).count();
        let holders = watches.trees.keys().map(|other| other.tenant);
        let is_full = own >= MAX_TREES_PER_ACTOR || !has_free_slot(tenant, holders, MAX_TREES);
        if is_full && !watches.trees.contains_key(&key) {
            return None;
        }
        self.watched.fetch_or(tenant_bit(tenant), Ordering::Relaxed);
        let watch = watches.trees.entry(key).or_insert_with(|| Watch::new(now));
        let age_ms = watch.renew(now);
        let report = watch.topics.report(expanded, age_ms, now);
        Some(Watched { age_ms, report })
    }

    /// Ends the watches that are no longer polled. Call it periodically.
    pub(crate) fn expire(&self, now: MonotonicTime) {
        let mut watches = self.watches.lock();
        let expired_rankings = take_expired(&mut watches.rankings, now);
        let expired_trees = take_expired(&mut watches.trees, now);
        let tree_holders = watches.trees.keys().map(|key| key.tenant);
        let holders = watches.rankings.keys().copied().chain(tree_holders);
        let watched = holders.fold(0, |bits, tenant| bits | tenant_bit(tenant));
        self.watched.store(watched, Ordering::Relaxed);
        // Freeing a large tree must not hold up the reactors.
        drop(watches);
        drop(expired_rankings);
        drop(expired_trees);
    }
}

const fn tenant_bit(tenant: TenantId) -> u64 {
    1 << (tenant.get() % u64::BITS)
}

fn take_expired<K: Ord, T: Default>(
    watches: &mut BTreeMap<K, Watch<T>>,
    now: MonotonicTime,
) -> BTreeMap<K, Watch<T>> {
    let all = mem::take(watches).into_iter();
    let (expired, kept) = all.partition(|(_, watch)| watch.has_expired(now));
    *watches = kept;
    expired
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
                tenant: TenantId::DEFAULT,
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
        watches.poll_ranking(TenantId::DEFAULT, now);
        watches.record(&message("0/a"), now);
        assert_eq!([0, 1, MAX_TREES].map(poll), [Some(1), Some(0), None]);

        watches.expire(now.plus_millis(IDLE_TIMEOUT_MS));
        assert_eq!(watches.watched.load(Ordering::Relaxed), 0);
        assert_eq!(poll(0), Some(0));
    }

    fn key_in(tenant: TenantId, actor: usize) -> TreeKey {
        TreeKey {
            tenant,
            actor: actor.to_string(),
            filter: TopicFilter::new("#").unwrap(),
        }
    }

    #[test]
    fn watches_see_the_plain_topics_of_their_own_tenant() {
        let now = MonotonicTime::from_millis(0);
        let watches = TopicWatches::default();
        // The last two have the same bit.
        let tenants = [0, 1, 65].map(TenantId::new);
        for tenant in tenants {
            watches.poll_ranking(tenant, now);
            watches.poll_tree(key_in(tenant, 0), &[], now);
        }
        for tenant in tenants {
            let topic = format!("of/{tenant}");
            watches.record(&message(&tenant.qualify_topic(&topic)), now);
        }
        for tenant in tenants {
            let topic = format!("of/{tenant}");
            let rates = watches.poll_ranking(tenant, now).unwrap().report;
            let ranked: Vec<_> = rates.iter().map(|(topic, _)| topic.as_str()).collect();
            assert_eq!(ranked, [topic.as_str()]);
            let tree = watches.poll_tree(key_in(tenant, 0), &["of".to_owned()], now);
            let branches = tree.unwrap().report.branches;
            let paths: Vec<_> = branches.iter().map(|branch| branch.path.as_str()).collect();
            assert_eq!(paths, ["of", topic.as_str()]);
        }
    }

    #[test]
    fn tenant_with_many_admins_cannot_take_all_trees() {
        let now = MonotonicTime::from_millis(0);
        let watches = TopicWatches::default();
        let start_all = |tenant| {
            let keys = (0..20).map(|actor| key_in(TenantId::new(tenant), actor));
            let started = keys.filter_map(|key| watches.poll_tree(key, &[], now));
            started.count()
        };
        assert_eq!([1, 2, 0].map(start_all), [4, 2, MAX_TREES]);
    }
}
