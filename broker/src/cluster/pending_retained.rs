//! Tracks retained messages that this node has received but that its view does not show yet.
//!
//! A retained message reaches a node twice: forwarded directly by the publisher's node, and
//! replicated through the cluster state into the node's view. In between, the view still holds the
//! topic's previous message. An existing subscriber has received the new message and must not get
//! the previous one after it; a new subscriber waits until the view has caught up.
//!
//! A forwarded message is *pending* until it is *resolved*, which means that the view shows it or
//! that the wait for it has timed out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_model::ids::Revision;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::control_plane::ControlPlane;
use crate::util::content_hash;

/// How long to wait for a message to appear in the view. It may never appear, if the cluster
/// rejected or overwrote it. Longer than a leader election.
const MAX_WAIT_MS: u64 = 2_000;
/// The shorter wait for a message that probably exceeds the quota of retained messages, and that
/// the cluster will therefore probably reject.
const OVER_QUOTA_WAIT_MS: u64 = 200;
/// How many pending topics are matched against a filter in one call. If there are more, the
/// subscriber waits for the first topic beyond the limit, whether or not it matches.
const MAX_TOPICS_SCANNED: usize = 64;
/// Beyond this many pending messages, the oldest are no longer tracked or waited for.
const MAX_PENDING: usize = 65_536;

/// The pending retained messages of this node, numbered in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct PendingRetained {
    /// The sequence number of the most recently recorded message.
    last_seq: AtomicU64,
    /// The number of entries in `index`, readable without the lock.
    pending_count: AtomicUsize,
    index: Mutex<PendingIndex>,
}

#[derive(Debug, Default)]
struct PendingIndex {
    /// The latest pending message of each topic.
    by_topic: BTreeMap<TopicName, PendingMessage>,
    /// The same topics in order of arrival.
    by_seq: BTreeMap<u64, TopicName>,
}

#[derive(Clone, Copy, Debug)]
struct PendingMessage {
    seq: u64,
    /// `None` for an empty payload, which deletes the retained message.
    payload_hash: Option<u64>,
    /// The revision of the retained message that the view held for the topic when this message
    /// arrived. It tells this message apart from a previous one with the same payload.
    prev_revision: Option<Revision>,
    /// When to stop waiting for the message to appear in the view.
    deadline: MonotonicTime,
    /// What the view held at the last look. Each packet of a waiting subscriber causes one.
    seen: ViewEntry,
}

/// A topic's retained message in the view. Both fields are `None` if it has none.
#[derive(Clone, Copy, Debug, Default)]
struct ViewEntry {
    revision: Option<Revision>,
    payload_hash: Option<u64>,
}

impl PendingRetained {
    /// Records a retained message that has just arrived. No client may subscribe between the
    /// choice of its recipients and this call.
    pub(crate) fn record(
        &self,
        message: &MessageRef<'_>,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) {
        let Ok(topic) = TopicName::stored(message.topic) else {
            return;
        };
        let payload_hash = (!message.payload.is_empty()).then(|| content_hash(message.payload));
        let mut fits_quota = true;
        control.view(&mut |view| {
            let bytes = topic.as_str().len() + message.properties.len() + message.payload.len();
            let bytes = view.retained_bytes() + bytes as u64;
            let quotas = view.quotas();
            fits_quota = (view.retained_count() as u64) < quotas.retained_messages
                && bytes < quotas.retained_bytes;
        });
        let view_entry = self.view_entry(&topic, control);
        // Called only to remove resolved messages.
        self.oldest_pending_seq(control, now);
        let mut index = self.index.lock();
        let previous = index.by_topic.get(&topic);
        let is_previous_pending =
            previous.is_some_and(|previous| !previous.is_resolved(view_entry, now));
        if view_entry.payload_hash == payload_hash && !is_previous_pending {
            // The view already has this message.
            return;
        }
        // The quota is assumed not to affect a message that replaces an existing one.
        let wait_ms = if fits_quota || view_entry.revision.is_some() {
            MAX_WAIT_MS
        } else {
            OVER_QUOTA_WAIT_MS
        };
        let seq = self.last_seq.fetch_add(1, Ordering::SeqCst) + 1;
        let pending = PendingMessage {
            seq,
            payload_hash,
            prev_revision: view_entry.revision,
            deadline: now.plus_millis(wait_ms),
            seen: view_entry,
        };
        if let Some(previous) = index.by_topic.insert(topic.clone(), pending) {
            index.by_seq.remove(&previous.seq);
        }
        index.by_seq.insert(seq, topic);
        if index.by_seq.len() > MAX_PENDING {
            index.remove_oldest();
        }
        self.pending_count
            .store(index.by_seq.len(), Ordering::SeqCst);
    }

    /// Records a retained message from a local client, but only if its topic already has a pending
    /// message. The pending message may now never appear in the view, so subscribers must wait for
    /// the new one instead.
    pub(crate) fn record_local(
        &self,
        message: &MessageRef<'_>,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) {
        let any_pending = self.pending_count.load(Ordering::SeqCst) > 0;
        if any_pending
            && TopicName::stored(message.topic).is_ok_and(|topic| self.contains_topic(&topic))
        {
            self.record(message, control, now);
        }
    }

    /// Returns the newest sequence number. A new subscriber waits only for messages up to this one.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq.load(Ordering::SeqCst)
    }

    /// Returns the sequence number of the oldest message that is still pending, or `u64::MAX` if
    /// there is none. Removes the resolved messages before it.
    pub(crate) fn oldest_pending_seq(&self, control: &dyn ControlPlane, now: MonotonicTime) -> u64 {
        while self.pending_count.load(Ordering::SeqCst) > 0 {
            // Release the index lock before reading the view. Other threads take the index lock
            // while they hold the view's lock, so holding both here could deadlock.
            let oldest = self.index.lock().oldest();
            let Some((topic, pending)) = oldest else {
                break;
            };
            if now < pending.deadline && !pending.is_resolved(self.view_entry(&topic, control), now)
            {
                return pending.seq;
            }
            let mut index = self.index.lock();
            // Another thread may have removed or replaced the message while the index was unlocked.
            if index.by_seq.contains_key(&pending.seq) {
                index.remove_oldest();
                self.pending_count
                    .store(index.by_seq.len(), Ordering::SeqCst);
            }
        }
        u64::MAX
    }

    /// Looks among the messages numbered up to `up_to_seq` for a pending one that may match
    /// `filter`, and returns its sequence number. Before it sends the retained messages for
    /// `filter`, the caller must wait until that message is resolved, then call this again.
    pub(crate) fn find_blocking(
        &self,
        filter: &TopicFilter,
        up_to_seq: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> Option<u64> {
        if up_to_seq < self.oldest_pending_seq(control, now) {
            return None;
        }
        let index = self.index.lock();
        let mut candidates = index.by_seq.range(..=up_to_seq);
        let scanned = candidates.by_ref().take(MAX_TOPICS_SCANNED);
        let matching = scanned.filter(|(_, topic)| filter.matches(topic));
        let matching = matching.filter_map(|(_, topic)| index.by_topic.get_key_value(topic));
        let matching: Vec<_> = matching
            .map(|(topic, pending)| (topic.clone(), *pending))
            .collect();
        let first_unscanned = candidates.next().map(|(seq, _)| *seq);
        drop(index);
        let mut matching = matching.into_iter();
        let first_match = matching
            .find(|(topic, pending)| !pending.is_resolved(self.view_entry(topic, control), now));
        first_match
            .map(|(_, pending)| pending.seq)
            .or(first_unscanned)
    }

    /// Returns whether the message with this sequence number is still pending.
    pub(crate) fn is_seq_pending(
        &self,
        seq: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> bool {
        let index = self.index.lock();
        let entry = index.by_seq.get(&seq);
        let entry = entry.and_then(|topic| index.by_topic.get_key_value(topic));
        let entry = entry.map(|(topic, pending)| (topic.clone(), *pending));
        drop(index);
        entry.is_some_and(|(topic, pending)| {
            !pending.is_resolved(self.view_entry(&topic, control), now)
        })
    }

    /// Returns whether `topic` has a pending message that arrived after message `after_seq`.
    pub(crate) fn has_newer_pending(
        &self,
        topic: &TopicName,
        after_seq: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> bool {
        let pending = self.index.lock().by_topic.get(topic).copied();
        pending.is_some_and(|pending| {
            pending.seq > after_seq && !pending.is_resolved(self.view_entry(topic, control), now)
        })
    }

    /// Like [`Self::contains_topic`], but first removes the oldest messages if they are resolved.
    pub(crate) fn may_be_pending(
        &self,
        topic: &TopicName,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> bool {
        self.contains_topic(topic)
            && self.oldest_pending_seq(control, now) != u64::MAX
            && self.contains_topic(topic)
    }

    /// Returns whether a message is recorded for `topic`. Does not read the view, so the message
    /// may already be resolved.
    pub(crate) fn contains_topic(&self, topic: &TopicName) -> bool {
        self.pending_count.load(Ordering::SeqCst) > 0
            && self.index.lock().by_topic.contains_key(topic)
    }

    /// The index must not be locked.
    fn view_entry(&self, topic: &TopicName, control: &dyn ControlPlane) -> ViewEntry {
        let pending = self.index.lock().by_topic.get(topic).copied();
        let seen = pending.map(|pending| pending.seen).unwrap_or_default();
        let mut entry = ViewEntry::default();
        control.view(&mut |view| {
            if let Some(retained) = view.retained(topic) {
                entry = seen.updated(retained.revision, &retained.message.payload);
            }
        });
        if pending.is_some()
            && entry.revision != seen.revision
            && let Some(pending) = self.index.lock().by_topic.get_mut(topic)
        {
            pending.seen = entry;
        }
        entry
    }
}

impl PendingIndex {
    fn oldest(&self) -> Option<(TopicName, PendingMessage)> {
        let (_, topic) = self.by_seq.first_key_value()?;
        Some((topic.clone(), *self.by_topic.get(topic)?))
    }

    fn remove_oldest(&mut self) {
        if let Some((_, topic)) = self.by_seq.pop_first() {
            self.by_topic.remove(&topic);
        }
    }
}

impl PendingMessage {
    /// Returns whether the wait is over: the view has this message, or the deadline has passed.
    fn is_resolved(&self, view_entry: ViewEntry, now: MonotonicTime) -> bool {
        (view_entry.revision != self.prev_revision && view_entry.payload_hash == self.payload_hash)
            || now >= self.deadline
    }
}

impl ViewEntry {
    /// Hashes the payload only if this entry is of another revision.
    fn updated(self, revision: Revision, payload: &[u8]) -> Self {
        if self.revision == Some(revision) {
            return self;
        }
        Self {
            revision: Some(revision),
            payload_hash: Some(content_hash(payload)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_is_hashed_once_for_each_revision() {
        let seen = ViewEntry::default().updated(Revision::new(1), b"a");
        for (revision, hashed) in [(1, b"a"), (2, b"b")] {
            let entry = seen.updated(Revision::new(revision), b"b");
            assert_eq!(entry.payload_hash, Some(content_hash(hashed)));
        }
    }

    #[test]
    fn message_resolves_when_view_has_it_or_wait_expires() {
        let at = MonotonicTime::from_millis;
        let pending = |payload_hash| PendingMessage {
            seq: 1,
            payload_hash,
            prev_revision: Some(Revision::new(1)),
            deadline: at(10),
            seen: ViewEntry::default(),
        };
        let view_entry = |revision, payload_hash| ViewEntry {
            revision: Some(Revision::new(revision)),
            payload_hash: Some(payload_hash),
        };
        let message = pending(Some(7));
        // Same payload but unchanged revision: this is still the previous message.
        assert!(!message.is_resolved(view_entry(1, 7), at(0)));
        // A different message was retained in between.
        assert!(!message.is_resolved(view_entry(2, 6), at(9)));
        assert!(message.is_resolved(view_entry(2, 6), at(10)));
        assert!(message.is_resolved(view_entry(3, 7), at(9)));
        assert!(!pending(None).is_resolved(view_entry(2, 6), at(9)));
        assert!(pending(None).is_resolved(ViewEntry::default(), at(9)));
    }
}
