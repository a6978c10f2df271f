//! Tracks the replicants of this core: the processed revision of each, and how much of this the
//! leader knows. They are unrelated to MQTT subscribers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A subscriber that is idle for this long has switched cores or died, and is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct FeedSubscribers {
    by_node: Mutex<BTreeMap<NodeId, Subscriber>>,
    /// Signalled when the subscribers' progress is to be reported to the leader.
    pub(crate) progressed: Notify,
}

#[derive(Debug)]
struct Subscriber {
    incarnation: Incarnation,
    last_seen: Instant,
    processed: Revision,
    /// The value of `processed` last reported to the leader.
    reported: Option<Revision>,
}

impl FeedSubscribers {
    pub(crate) fn record_progress(&self, from: Origin, processed: Revision) {
        let mut subscribers = self.by_node.lock();
        let subscriber = subscribers
            .entry(from.node)
            .or_insert_with(|| Subscriber::new(from.incarnation));
        if subscriber.incarnation != from.incarnation {
            *subscriber = Subscriber::new(from.incarnation);
        }
        subscriber.last_seen = Instant::now();
        subscriber.processed = processed;
    }

    /// Triggers a report of the progress of `node`, unless it lies within the `unawaited` revisions.
    /// Such progress is reported at the next `review`.
    pub(crate) fn signal_progress(&self, node: NodeId, unawaited: &RangeInclusive<Revision>) {
        let subscribers = self.by_node.lock();
        let Some(subscriber) = subscribers.get(&node) else {
            return;
        };
        let can_wait = subscriber.reported.is_some_and(|reported| {
            let is_unawaited =
                unawaited.contains(&reported) && unawaited.contains(&subscriber.processed);
            is_unawaited || reported == subscriber.processed
        });
        if !can_wait {
            self.progressed.notify_one();
        }
    }

    /// Removes idle subscribers, and triggers a report of all progress.
    pub(crate) fn review(&self) {
        let mut subscribers = self.by_node.lock();
        subscribers.retain(|_, subscriber| subscriber.last_seen.elapsed() < IDLE_TIMEOUT);
        let is_unreported =
            |subscriber: &Subscriber| subscriber.reported != Some(subscriber.processed);
        if subscribers.values().any(is_unreported) {
            self.progressed.notify_one();
        }
    }

    /// Returns the progress not yet reported to the leader, and marks it as reported.
    pub(crate) fn take_progress(&self) -> Vec<(NodeId, Revision)> {
        let mut subscribers = self.by_node.lock();
        let progress = subscribers
            .iter_mut()
            .filter(|(_, subscriber)| subscriber.reported != Some(subscriber.processed))
            .map(|(node, subscriber)| {
                subscriber.reported = Some(subscriber.processed);
                (*node, subscriber.processed)
            });
        progress.collect()
    }

    /// Marks all progress as unreported, after a leader change or a failed report.
    pub(crate) fn reset_reported(&self) {
        for subscriber in self.by_node.lock().values_mut() {
            subscriber.reported = None;
        }
        self.progressed.notify_one();
    }
}

impl Subscriber {
    fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            last_seen: Instant::now(),
            processed: Revision::default(),
            reported: None,
        }
    }
}
