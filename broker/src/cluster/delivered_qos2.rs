//! Recognises QoS 2 messages that this node has already delivered.
//!
//! If a persistent publisher's node fails, the next owner of the session cannot know which nodes
//! got the messages that the client retransmits. It sends them to all their destinations again, and
//! each node discards the ones that it has seen. A node remembers a message until the publisher
//! releases its packet ID. See ADR 0050.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_model::ids::{Epoch, Revision};
use quorate_model::message_log::{PublishId, UnreleasedId};
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::GroupNumber;

use crate::internode::peers::Transmission;
use crate::util::content_hash;

/// The total `Entry::weight` at which half is evicted. Most entries last for one round trip. The
/// entries of retransmitted messages, and of publishers that failed or moved, stay until eviction.
const CAPACITY: usize = 131_072;
/// A session's entries beyond this many are evicted first, so that a publisher that never releases
/// its messages does not displace the entries of others.
const FAIR_SHARE: usize = 64;
const MAX_EPOCH: Epoch = Epoch::new(Revision::new(u64::MAX));
/// Bounds a search among the entries that a client has left behind under one packet ID.
const MAX_CANDIDATES: usize = 64;

/// The QoS 2 messages that this node remembers. Forgetting one can cause a duplicate, but never a
/// loss.
#[derive(Debug, Default)]
pub(crate) struct DeliveredQos2 {
    entries: BTreeMap<Key, Entry>,
    weight: usize,
    insertions: u64,
}

/// A message, with the span of epochs that covers all of its transmissions seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: UnreleasedId,
    epoch: Epoch,
    earliest_epoch: Epoch,
}

/// Hashes of a message's topic and payload. They tell messages apart if a client that has lost its
/// own state reuses a packet ID without releasing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint([u64; 2]);

#[derive(Debug)]
struct Entry {
    content: Fingerprint,
    /// The shared subscriptions that got the message on this node, in ascending order.
    groups: Vec<GroupNumber>,
    /// The lowest epoch among the transmissions that were taken for this message.
    first_epoch: Epoch,
    /// A retransmission is kept after its release, because the original may still be on its way.
    is_released: bool,
    /// The value of `DeliveredQos2::insertions` at the latest transmission.
    inserted_at: u64,
}

impl DeliveredQos2 {
    /// Records a transmission that is about to be delivered, and returns whether it repeats an
    /// earlier one. `groups` are the shared subscriptions that it is for. The ones that already
    /// have the message are removed.
    pub(crate) fn record(
        &mut self,
        transmission: Transmission,
        content: Fingerprint,
        groups: &mut Vec<GroupNumber>,
    ) -> bool {
        let new = Key {
            id: transmission.id.unreleased,
            epoch: transmission.id.epoch,
            earliest_epoch: transmission.earliest_epoch,
        };
        let known = self.take_same_message(new, content);
        let is_repeat = known.is_some();
        let (key, mut entry) = known.unwrap_or_else(|| {
            let entry = Entry {
                content,
                groups: Vec::new(),
                first_epoch: new.epoch,
                is_released: false,
                inserted_at: 0,
            };
            (new, entry)
        });
        groups.retain(|group| entry.groups.binary_search(group).is_err());
        entry.groups.extend(&*groups);
        entry.groups.sort_unstable();
        entry.first_epoch = entry.first_epoch.min(new.epoch);
        if self.weight >= CAPACITY {
            self.evict_half();
        }
        let key = Key {
            epoch: key.epoch.max(new.epoch),
            earliest_epoch: key.earliest_epoch.min(new.earliest_epoch),
            ..key
        };
        self.insert(key, entry);
        is_repeat
    }

    /// Returns the epoch of a later transmission that was taken for the message that is now being
    /// released as `id`. A client retransmits no PUBLISH after its PUBREL, so that transmission was
    /// a new message, and one of the two has been lost.
    pub(crate) fn mistaken_epoch(&self, id: PublishId) -> Option<Epoch> {
        let candidates = self
            .entries
            .range(keys(id.unreleased, id.epoch..=MAX_EPOCH));
        let (key, _) = candidates
            .take(MAX_CANDIDATES)
            .find(|(key, entry)| (entry.first_epoch..key.epoch).contains(&id.epoch))?;
        Some(key.epoch)
    }

    /// Ends the deduplication of the message that was last transmitted as `id`.
    pub(crate) fn release(&mut self, id: PublishId) {
        let same_epoch = keys(id.unreleased, id.epoch..=id.epoch);
        for (_, entry) in self.entries.range_mut(same_epoch.clone()) {
            entry.is_released = true;
        }
        // A message that was first sent in this epoch has no earlier transmission to wait for.
        self.remove(*same_epoch.end());
    }

    fn insert(&mut self, key: Key, mut entry: Entry) {
        self.remove(key);
        self.insertions += 1;
        entry.inserted_at = self.insertions;
        self.weight += entry.weight();
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: Key) -> Option<Entry> {
        let entry = self.entries.remove(&key)?;
        self.weight -= entry.weight();
        Some(entry)
    }

    /// Removes the entry for another transmission of the same message. That is one whose epoch lies
    /// within the span of `new`, or whose span includes the epoch of `new`.
    fn take_same_message(&mut self, new: Key, content: Fingerprint) -> Option<(Key, Entry)> {
        let candidates = self
            .entries
            .range(keys(new.id, new.earliest_epoch..=MAX_EPOCH));
        let (&key, _) = candidates.take(MAX_CANDIDATES).find(|(known, entry)| {
            let is_retransmission = known.epoch < new.epoch && !entry.is_released;
            let is_late = (known.earliest_epoch..known.epoch).contains(&new.epoch);
            entry.content == content && (is_retransmission || is_late)
        })?;
        Some((key, self.remove(key)?))
    }

    fn evict_half(&mut self) {
        let entries = self.entries.iter();
        let mut entries: Vec<_> = entries
            .map(|(key, entry)| (true, entry.inserted_at, *key))
            .collect();
        for session in entries.chunk_by_mut(|(.., a), (.., b)| a.id.session == b.id.session) {
            session.sort_unstable_by_key(|(_, inserted_at, _)| Reverse(*inserted_at));
            for (is_within_share, ..) in session.iter_mut().skip(FAIR_SHARE) {
                *is_within_share = false;
            }
        }
        entries.sort_unstable();
        for (.., key) in entries {
            if self.weight <= CAPACITY / 2 {
                return;
            }
            self.remove(key);
        }
    }
}

/// The keys of the transmissions of `id` in `epochs`.
fn keys(id: UnreleasedId, epochs: RangeInclusive<Epoch>) -> RangeInclusive<Key> {
    let (first, last) = epochs.into_inner();
    let key = |epoch, earliest_epoch| Key {
        id,
        epoch,
        earliest_epoch,
    };
    key(first, Epoch::default())..=key(last, last)
}

impl Fingerprint {
    pub(crate) fn new(message: &MessageRef<'_>) -> Self {
        Self([message.topic.as_bytes(), message.payload].map(content_hash))
    }
}

impl Entry {
    fn weight(&self) -> usize {
        1 + self.groups.len()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use quorate_model::ids::SessionId;
    use quorate_model::retained::QoS;
    use quorate_mqtt::message::MessageMeta;
    use quorate_mqtt::time::MonotonicTime;

    use super::*;

    fn id(session: u64, epoch: u64) -> PublishId {
        PublishId {
            unreleased: UnreleasedId {
                session: SessionId::new(session),
                packet_id: 1,
            },
            epoch: Epoch::new(Revision::new(epoch)),
        }
    }

    impl DeliveredQos2 {
        /// Returns whether the message is a repeat, and the groups that still need it.
        fn receive(
            &mut self,
            id: PublishId,
            earliest_epoch: u64,
            payload: &str,
            groups: &[u64],
        ) -> (bool, Vec<u64>) {
            let meta = MessageMeta {
                qos: QoS::ExactlyOnce,
                retain: false,
                expires: MonotonicTime::NEVER,
                publisher: None,
            };
            let message = MessageRef::new(meta, "t", &[], payload.as_bytes());
            let earliest_epoch = Epoch::new(Revision::new(earliest_epoch));
            let mut groups = groups
                .iter()
                .map(|group| GroupNumber(NonZeroU64::new(*group).unwrap()))
                .collect();
            let is_repeat = self.record(
                Transmission { id, earliest_epoch },
                Fingerprint::new(&message),
                &mut groups,
            );
            (
                is_repeat,
                groups.iter().map(|group| group.0.get()).collect(),
            )
        }

        fn is_repeat(&mut self, earliest_epoch: u64, epoch: u64) -> bool {
            self.receive(id(1, epoch), earliest_epoch, "m", &[]).0
        }
    }

    #[test]
    fn retransmissions_are_repeats_until_the_release() {
        let mut delivered = DeliveredQos2::default();
        assert!(!delivered.is_repeat(10, 10));
        assert!(delivered.is_repeat(0, 20));
        assert!(delivered.is_repeat(0, 30));
        delivered.release(id(1, 30));
        assert!(!delivered.is_repeat(0, 40));
    }

    #[test]
    fn released_original_leaves_nothing_behind() {
        let mut delivered = DeliveredQos2::default();
        delivered.receive(id(1, 10), 10, "m", &[1, 2]);
        delivered.release(id(1, 10));
        assert!(delivered.entries.is_empty());
        assert_eq!(delivered.weight, 0);
    }

    #[test]
    fn late_original_is_a_repeat_after_the_packet_id_was_reused() {
        let mut delivered = DeliveredQos2::default();
        assert!(!delivered.is_repeat(0, 20));
        delivered.release(id(1, 20));
        assert!(!delivered.is_repeat(20, 20));
        delivered.release(id(1, 20));
        assert!(delivered.is_repeat(10, 10));
    }

    #[test]
    fn new_message_with_an_unreleased_packet_id_is_not_a_repeat() {
        let mut delivered = DeliveredQos2::default();
        assert!(!delivered.is_repeat(10, 10));
        // Without the DUP flag, with other content, and after another owner completed the exchange.
        assert!(!delivered.is_repeat(20, 20));
        assert!(!delivered.receive(id(1, 30), 0, "other", &[]).0);
        assert!(!delivered.is_repeat(40, 50));
        // From a client that sets the DUP flag on every message.
        assert!(!delivered.is_repeat(40, 50));
    }

    #[test]
    fn late_release_reveals_a_message_that_was_taken_for_a_retransmission() {
        let original = (10, 10);
        let reuse = (0, 20);
        for transmissions in [[original, reuse], [reuse, original]] {
            let mut delivered = DeliveredQos2::default();
            for (earliest_epoch, epoch) in transmissions {
                // This release could belong to an earlier message with the same packet ID.
                assert_eq!(delivered.mistaken_epoch(id(1, 10)), None);
                delivered.is_repeat(earliest_epoch, epoch);
            }
            assert_eq!(delivered.mistaken_epoch(id(1, 20)), None);
            assert_eq!(delivered.mistaken_epoch(id(1, 10)), Some(id(1, 20).epoch));
        }
    }

    #[test]
    fn repeat_still_goes_to_the_groups_that_lack_it() {
        let mut delivered = DeliveredQos2::default();
        let mut receive = |epoch, groups| delivered.receive(id(1, epoch), 0, "m", groups);
        assert_eq!(receive(10, &[3, 1]), (false, vec![3, 1]));
        assert_eq!(receive(20, &[1, 2]), (true, vec![2]));
        assert_eq!(receive(30, &[1, 2, 3]), (true, vec![]));
    }

    #[test]
    fn publisher_that_never_releases_does_not_displace_others() {
        let mut delivered = DeliveredQos2::default();
        assert!(!delivered.is_repeat(10, 10));
        let groups: Vec<u64> = (1..64).collect();
        for packet_id in 1..=10_000 {
            let mut id = id(2, 10);
            id.unreleased.packet_id = packet_id;
            delivered.receive(id, 10, "m", &groups);
        }
        assert!(delivered.is_repeat(0, 20));
    }

    #[test]
    fn oldest_entries_are_forgotten() {
        let mut delivered = DeliveredQos2::default();
        let groups: Vec<u64> = (1..1_024).collect();
        let sessions = 3 * CAPACITY as u64 / 2_048;
        for session in 0..sessions {
            delivered.receive(id(session, 10), 10, "m", &groups);
        }
        assert_eq!(delivered.weight, CAPACITY);
        assert!(delivered.receive(id(sessions / 2, 20), 0, "m", &[]).0);
        assert!(!delivered.receive(id(0, 20), 0, "m", &[]).0);
    }
}
