//! Tracks the delivery of retained messages to a session's new subscriptions.
//!
//! Retained messages are not copied into the session's queue. Each subscription has a cursor that
//! scans the node's view as fast as the client receives, so even a subscription to `#` needs little
//! memory.
//!
//! A scan must not repeat a message that the client received live (by normal routing), or follow it
//! with an older one. `RetainedCursor::always_send_through` is the exception.

use std::collections::BTreeMap;
use std::mem;
use std::num::NonZeroU32;

use quorate_model::ids::Revision;
use quorate_model::retained::{QoS, Retained};
use quorate_model::session::Subscription;
use quorate_model::session::replay::{ReplayKey, ReplayPosition};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::util::content_hash;

/// The most topics that `DeliveredLive` tracks. On further topics, a client may receive a message
/// both live and from the scan.
const MAX_TRACKED_TOPICS: usize = 1_000;

/// One subscription's options and its progress through the matching retained messages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RetainedCursor {
    pub(crate) qos: QoS,
    pub(crate) subscription_id: Option<NonZeroU32>,
    /// The last topic scanned; the scan resumes after it.
    pub(crate) last_topic: Option<TopicName>,
    /// The node numbers pending messages as they arrive. The scan waits until those that may match
    /// its filter, up to this number, have reached the view. Unrelated to `live_seq_at_start`.
    pub(crate) wait_for_seq: u64,
    /// A persistent session reads QoS 1 and 2 messages from the message log. This is the revision
    /// after which that applies to this subscription, or zero if it does not use the log.
    pub(crate) logged_since: Revision,
    /// Topics that the scan skipped because a newer message was pending. They are sent last, once
    /// the view has caught up.
    pub(crate) deferred_topics: Vec<TopicName>,
    /// The scan has reached its end, and only `deferred_topics` remain to be sent.
    pub(crate) is_scan_done: bool,
    /// The value of `DeliveredLive::last_seq` when this cursor was added. Only later live
    /// deliveries make this scan skip a message.
    pub(crate) live_seq_at_start: u64,
    /// Messages retained up to this revision are sent even if the client has received a live copy.
    /// Zero, unless peers held hints for this node when the subscription was made: a hint can be
    /// older than the subscription, and is delivered without the RETAIN flag.
    pub(crate) always_send_through: Revision,
}

impl RetainedCursor {
    pub(crate) const fn new(
        qos: QoS,
        subscription_id: Option<NonZeroU32>,
        logged_since: Revision,
    ) -> Self {
        Self {
            qos,
            subscription_id,
            last_topic: None,
            wait_for_seq: 0,
            logged_since,
            deferred_topics: Vec::new(),
            is_scan_done: false,
            live_seq_at_start: 0,
            always_send_through: Revision::new(0),
        }
    }

    /// Resumes the replay `key` of a session whose checkpoint has `position`. Deferred topics are
    /// not restored, because a persistent session gets their newer messages from the log.
    pub(super) fn restore(
        key: &ReplayKey,
        subscription: &Subscription,
        position: Option<&ReplayPosition>,
    ) -> Self {
        let params = &subscription.params;
        let logged_since = if subscription.is_logged() {
            key.requested_at
        } else {
            Revision::default()
        };
        let position = position.filter(|position| position.key == *key);
        Self {
            last_topic: position.and_then(|position| position.last_topic.clone()),
            ..Self::new(params.qos, NonZeroU32::new(params.id), logged_since)
        }
    }

    /// Returns whether the session gets this message from the message log, so the scan skips it.
    pub(crate) fn is_delivered_by_log(&self, retained: &Retained) -> bool {
        let is_logged = self.logged_since > Revision::default();
        is_logged
            && retained.revision > self.logged_since
            && retained.message.qos != QoS::AtMostOnce
    }
}

/// Messages with the RETAIN flag that the client received live while a scan was in progress. The
/// scan skips them to avoid duplicates.
#[derive(Debug, Default)]
pub(crate) struct DeliveredLive {
    /// The sequence number of the latest delivery recorded here.
    last_seq: u64,
    /// Maps a topic's hash to the sequence number and payload hash of its latest delivery. Hashed
    /// because topics can be long.
    by_topic_hash: BTreeMap<u64, (u64, u64)>,
}

impl DeliveredLive {
    pub(crate) fn record(&mut self, topic: &str, payload: &[u8]) {
        let topic_hash = content_hash(topic.as_bytes());
        if self.by_topic_hash.len() < MAX_TRACKED_TOPICS
            || self.by_topic_hash.contains_key(&topic_hash)
        {
            self.last_seq += 1;
            self.by_topic_hash
                .insert(topic_hash, (self.last_seq, content_hash(payload)));
        }
    }

    /// Records that a newer message on `topic` may not reach the client. Forgets the earlier
    /// delivery, so that the scan does not skip the topic.
    pub(crate) fn record_dropped(&mut self, topic: &str) {
        self.by_topic_hash.remove(&content_hash(topic.as_bytes()));
    }

    /// Forgets all deliveries, because they may have been lost with the connection.
    pub(crate) fn clear(&mut self) {
        self.by_topic_hash.clear();
    }

    /// Returns whether a live copy has made it needless to send `retained` to the client.
    pub(crate) fn covers(
        &self,
        topic: &TopicName,
        retained: &Retained,
        cursor: &RetainedCursor,
    ) -> bool {
        retained.revision > cursor.always_send_through
            && self.contains(topic, &retained.message.payload, cursor)
    }

    /// Returns whether the client has received this message since `cursor` was added.
    fn contains(&self, topic: &TopicName, payload: &[u8], cursor: &RetainedCursor) -> bool {
        let delivered_hash = self.hash_delivered_since(topic, cursor);
        delivered_hash.is_some_and(|payload_hash| payload_hash == content_hash(payload))
    }

    /// Returns whether the client has received any message on `topic` since `cursor` was added.
    pub(crate) fn contains_topic(&self, topic: &TopicName, cursor: &RetainedCursor) -> bool {
        self.hash_delivered_since(topic, cursor).is_some()
    }

    /// Returns the payload hash of the latest live delivery on `topic`, if it happened after
    /// `cursor` was added.
    fn hash_delivered_since(&self, topic: &TopicName, cursor: &RetainedCursor) -> Option<u64> {
        let entry = self
            .by_topic_hash
            .get(&content_hash(topic.as_str().as_bytes()));
        let entry = entry.filter(|(seq, _)| *seq > cursor.live_seq_at_start);
        entry.map(|(_, payload_hash)| *payload_hash)
    }
}

/// All unfinished scans of one session, which run in the order of their keys. Subscribing again
/// restarts a filter's scan, so there is at most one cursor per filter.
#[derive(Debug, Default)]
pub(crate) struct RetainedCursors {
    /// The scan with the lowest key. Kept outside the map because most sessions have only one, for
    /// which a B-tree node would take many times the memory.
    current: Option<(ReplayKey, RetainedCursor)>,
    /// The other scans. Empty whenever `current` is `None`.
    queued: BTreeMap<ReplayKey, RetainedCursor>,
    /// The `requested_at` of each key in `queued`, by its filter.
    queued_filters: BTreeMap<TopicFilter, Revision>,
    pub(crate) delivered_live: DeliveredLive,
    /// The event loop has already queued this session to continue its scan.
    pub(crate) is_scheduled: bool,
}

impl RetainedCursors {
    /// Adds a scan, replacing any unfinished one for its filter.
    pub(crate) fn insert(&mut self, key: ReplayKey, mut cursor: RetainedCursor) {
        self.remove(&key.filter);
        cursor.live_seq_at_start = self.delivered_live.last_seq;
        let mut scan = (key, cursor);
        let Some(current) = &mut self.current else {
            self.current = Some(scan);
            return;
        };
        if scan.0 < current.0 {
            mem::swap(current, &mut scan);
        }
        let (key, cursor) = scan;
        self.queued_filters
            .insert(key.filter.clone(), key.requested_at);
        self.queued.insert(key, cursor);
    }

    pub(crate) fn current(&mut self) -> Option<(&ReplayKey, &mut RetainedCursor, &DeliveredLive)> {
        let (key, cursor) = self.current.as_mut()?;
        Some((key, cursor, &self.delivered_live))
    }

    /// The position of the first scan that has not reached its end.
    pub(super) fn position(&self) -> Option<ReplayPosition> {
        let current = self.current.iter().map(|(key, cursor)| (key, cursor));
        let mut scans = current.chain(&self.queued);
        let (key, cursor) = scans.find(|(_, cursor)| !cursor.is_scan_done)?;
        Some(ReplayPosition {
            key: key.clone(),
            last_topic: cursor.last_topic.clone(),
        })
    }

    pub(crate) fn finish_current(&mut self) {
        self.current = self.queued.pop_first();
        if let Some((key, _)) = &self.current {
            self.queued_filters.remove(&key.filter);
        }
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        if let Some((filter, requested_at)) = self.queued_filters.remove_entry(filter) {
            self.queued.remove(&ReplayKey {
                requested_at,
                filter,
            });
        } else if let Some((key, _)) = &self.current
            && key.filter == *filter
        {
            self.finish_current();
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.current.is_none()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filter(number: u8) -> TopicFilter {
        TopicFilter::new(number.to_string()).unwrap()
    }

    fn key(number: u8, requested_at: u32) -> ReplayKey {
        ReplayKey {
            requested_at: Revision::new(requested_at.into()),
            filter: filter(number),
        }
    }

    fn cursor(id: u32) -> RetainedCursor {
        RetainedCursor::new(QoS::AtMostOnce, NonZeroU32::new(id), Revision::default())
    }

    #[test]
    fn live_delivery_counts_only_for_scans_already_started() {
        let mut cursors = RetainedCursors::default();
        cursors.insert(key(1, 0), cursor(1));
        let [topic, other] = ["t", "u"].map(|name| TopicName::new(name).unwrap());
        cursors.delivered_live.record("t", b"1");
        cursors.insert(key(2, 0), cursor(2));
        let was_delivered = |cursors: &mut RetainedCursors, topic, payload| {
            let (_, cursor, delivered_live) = cursors.current().unwrap();
            delivered_live.contains(topic, payload, cursor)
        };
        assert!(was_delivered(&mut cursors, &topic, b"1"));
        assert!(
            !was_delivered(&mut cursors, &topic, b"2")
                && !was_delivered(&mut cursors, &other, b"1")
        );
        cursors.finish_current();
        // A later subscription gets the message again.
        assert!(!was_delivered(&mut cursors, &topic, b"1"));
        cursors.delivered_live.record("t", b"1");
        assert!(was_delivered(&mut cursors, &topic, b"1"));
    }

    proptest! {
        #[test]
        fn each_filter_keeps_only_its_latest_cursor(
            steps in prop::collection::vec((0_u8..8, 0_u32..3), 0..40),
        ) {
            let mut cursors = RetainedCursors::default();
            let mut expected = BTreeMap::new();
            // A step of 0 removes the filter's cursor; any other value inserts a cursor with that
            // ID.
            for (number, step) in steps {
                match step {
                    0 => {
                        cursors.remove(&filter(number));
                        expected.remove(&filter(number));
                    }
                    id => {
                        cursors.insert(key(number, id), cursor(id));
                        expected.insert(filter(number), cursor(id));
                    }
                }
                prop_assert_eq!(cursors.is_empty(), expected.is_empty());
            }
            let mut drained = BTreeMap::new();
            let mut previous = None;
            while let Some((key, cursor)) = cursors.current.take() {
                prop_assert!(previous.replace(key.clone()) < Some(key.clone()));
                prop_assert!(drained.insert(key.filter, cursor).is_none());
                cursors.finish_current();
            }
            prop_assert_eq!(drained, expected);
        }
    }
}
