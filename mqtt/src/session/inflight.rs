//! Outbound QoS 1 and 2 messages that the client has not fully acknowledged, in the order in which
//! they were first sent. Also allocates their packet IDs.
//!
//! A QoS 2 message from the message log has an extra step: its PUBREC is checkpointed before the
//! PUBREL is sent, so that no other node resends the PUBLISH.
//!
//! ```text
//! QoS 1: push --> PubAck --PUBACK---------------------------------> removed
//! QoS 2: push --> PubRec --PUBREC--> PubComp --PUBCOMP------------> removed
//!                  |  |                 ^ committed
//!                  |  `----PUBREC--> Checkpoint   (log messages only)
//!                  `-------PUBREC with an error code--------------> removed
//!
//! entries: [ sent on this connection | awaiting retransmission ]
//!                                    ^ sent_count
//! ```
//!
//! The *send quota* limits the unacknowledged PUBLISH packets on a connection; it does not exceed
//! the client's Receive Maximum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_model::session::id_range::IdRange;

use super::delivery::{DeliverySource, OutboundMessage, topic_hash};
use super::log_progress::LogPosition;
use crate::packet_id::PacketId;

/// This many of the oldest entries are searched linearly, so most sessions need no index.
const SCANNED_ENTRIES: usize = 32;
/// The approximate memory of an indexed entry, with its lease or log position but not its message.
const INDEXED_ENTRY_BYTES: usize = 256;
/// With this many sequential IDs in flight, allocation leaves the connection's range, in which the
/// search for a free ID would become long.
const MAX_IDS_IN_RANGE: usize = 3_072;
const _: () = assert!(MAX_IDS_IN_RANGE < PacketId::RANGE_LEN as usize);

/// The event that an in-flight message is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaiting {
    PubAck,
    PubRec,
    PubComp,
    /// The checkpoint with this sequence number must commit before the PUBREL is sent.
    Checkpoint(u32),
}

#[derive(Debug)]
pub(super) struct Entry {
    /// Increases along `Inflight::entries`.
    seq: u64,
    pub(super) packet_id: PacketId,
    pub(super) awaiting: Awaiting,
    /// Whether the PUBLISH was sent on the current connection and so counts against the send quota.
    uses_quota: bool,
    pub(super) outbound: OutboundMessage,
}

impl Entry {
    /// The derived ID and the substitute, if this is a log message that was sent under one.
    fn substitution(&self) -> Option<(PacketId, PacketId)> {
        let derived = self.outbound.log_position()?.packet_id;
        (derived != self.packet_id).then_some((derived, self.packet_id))
    }
}

#[derive(Debug)]
pub(super) struct Inflight {
    entries: VecDeque<Entry>,
    /// The `seq` of each entry that was added behind `SCANNED_ENTRIES` others.
    index: BTreeMap<PacketId, u64>,
    /// Number of entries, always at the front, that have been sent on the current connection.
    sent_count: usize,
    quota_used: usize,
    /// Number of entries that await a checkpoint.
    held_count: usize,
    /// Total `memory_size` of the entries' messages.
    bytes: usize,
    next_id: PacketId,
    /// Number of entries with a sequential ID.
    sequential_count: usize,
    /// Each entry's [`Entry::substitution`].
    substitutions: BTreeSet<(PacketId, PacketId)>,
    /// By topic hash, the `seq` of the last message to be retransmitted on this connection. Built
    /// on demand.
    retransmitted_topics: Option<BTreeMap<u64, u64>>,
}

impl Inflight {
    pub(super) const fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            index: BTreeMap::new(),
            sent_count: 0,
            quota_used: 0,
            held_count: 0,
            bytes: 0,
            next_id: PacketId::FIRST,
            sequential_count: 0,
            substitutions: BTreeSet::new(),
            retransmitted_topics: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Number of entries that await a packet from the client rather than a checkpoint.
    pub(super) fn awaiting_client(&self) -> usize {
        self.entries.len() - self.held_count
    }

    /// Includes the bookkeeping of a large window, which takes memory even if no message is kept.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.index.len() * INDEXED_ENTRY_BYTES
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The messages whose receipt the client has not confirmed.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = &OutboundMessage> {
        let entries = self.entries.iter();
        entries
            .filter(|entry| matches!(entry.awaiting, Awaiting::PubAck | Awaiting::PubRec))
            .map(|entry| &entry.outbound)
    }

    /// Number of unacknowledged PUBLISH packets sent on the current connection.
    pub(super) const fn quota_used(&self) -> usize {
        self.quota_used
    }

    /// Whether every entry has been sent on the current connection.
    pub(super) fn is_fully_retransmitted(&self) -> bool {
        self.sent_count == self.entries.len()
    }

    /// Allocates a packet ID that is not in flight, from the *sequential* (lower) half of the ID
    /// space. One always exists, because new messages are sent only below the send window, which
    /// does not exceed the number of such IDs.
    pub(super) fn allocate_id(&mut self, range: Option<IdRange>) -> PacketId {
        assert!(self.entries.len() < usize::from(PacketId::SEQUENTIAL_COUNT));
        let range = range.filter(|_| self.sequential_count < MAX_IDS_IN_RANGE);
        let ids = range.map(PacketId::all_in);
        loop {
            let id = match &ids {
                Some(ids) if !ids.contains(&self.next_id) => ids.start,
                _ => self.next_id,
            };
            self.next_id = id.next();
            if self.find(id).is_none() {
                return id;
            }
        }
    }

    /// Whether a message with this derived ID is in flight under a substitute.
    pub(super) fn is_substituted(&self, derived: PacketId) -> bool {
        let first = self
            .substitutions
            .range((derived, PacketId::FIRST)..)
            .next();
        first.is_some_and(|(id, _)| *id == derived)
    }

    /// Adds an entry that has not been sent.
    fn append(&mut self, packet_id: PacketId, awaiting: Awaiting, outbound: OutboundMessage) {
        let seq = self.entries.back().map_or(0, |last| last.seq + 1);
        if self.entries.len() >= SCANNED_ENTRIES {
            self.index.insert(packet_id, seq);
        }
        self.bytes += outbound.memory_size();
        let entry = Entry {
            seq,
            packet_id,
            awaiting,
            uses_quota: false,
            outbound,
        };
        self.sequential_count += usize::from(packet_id.is_sequential());
        self.substitutions.extend(entry.substitution());
        self.entries.push_back(entry);
    }

    /// Must be called for each entry that has been taken out of `entries`.
    fn on_removed(&mut self, entry: &Entry) {
        self.bytes -= entry.outbound.memory_size();
        self.index.remove(&entry.packet_id);
        self.sequential_count -= usize::from(entry.packet_id.is_sequential());
        if let Some(substitution) = entry.substitution() {
            self.substitutions.remove(&substitution);
        }
        let needed = self.entries.len().max(SCANNED_ENTRIES / 2);
        if self.entries.capacity() >= 4 * needed {
            self.entries.shrink_to(2 * needed);
        }
    }

    /// Adds a message that has just been sent for the first time.
    pub(super) fn push(
        &mut self,
        packet_id: PacketId,
        awaiting: Awaiting,
        outbound: OutboundMessage,
    ) {
        assert!(
            self.is_fully_retransmitted(),
            "new message sent before all retransmissions"
        );
        self.append(packet_id, awaiting, outbound);
        self.mark_sent();
    }

    /// The next entry to retransmit on the current connection.
    pub(super) fn next_unsent(&self) -> Option<&Entry> {
        self.entries.get(self.sent_count)
    }

    /// Whether a message on `topic` may still await retransmission.
    #[inline]
    pub(super) fn has_unsent_on(&mut self, topic: &str) -> bool {
        let Some(next_seq) = self.next_unsent().map(|next| next.seq) else {
            self.retransmitted_topics = None;
            return false;
        };
        let topics = self.retransmitted_topics.get_or_insert_with(|| {
            let mut topics = BTreeMap::new();
            for entry in self.entries.iter().skip(self.sent_count) {
                topics.extend(entry.outbound.leading_topic().map(|hash| (hash, entry.seq)));
            }
            topics
        });
        let last_seq = topics.get(&topic_hash(topic));
        last_seq.is_some_and(|last_seq| *last_seq >= next_seq)
    }

    /// Marks the entry returned by `next_unsent` as retransmitted.
    pub(super) fn mark_sent(&mut self) {
        let entry = &mut self.entries[self.sent_count];
        // After PUBREC only the PUBREL is retransmitted, which needs no quota.
        entry.uses_quota = !matches!(entry.awaiting, Awaiting::PubComp | Awaiting::Checkpoint(_));
        self.quota_used += usize::from(entry.uses_quota);
        self.sent_count += 1;
    }

    /// Removes the entry returned by `next_unsent`, because it cannot be sent to this client.
    pub(super) fn drop_unsent(&mut self) {
        if let Some(entry) = self.entries.remove(self.sent_count) {
            self.on_removed(&entry);
        }
    }

    pub(super) fn log_position(&self, id: PacketId) -> Option<LogPosition> {
        self.entries[self.find(id)?].outbound.log_position()
    }

    pub(super) fn awaiting(&self, id: PacketId) -> Option<Awaiting> {
        self.find(id).map(|index| self.entries[index].awaiting)
    }

    /// Records a successful PUBREC. Frees the message, because only PUBREL and PUBCOMP remain.
    pub(super) fn mark_received(&mut self, id: PacketId, next: Awaiting) {
        if let Some(index) = self.find(id) {
            let entry = &mut self.entries[index];
            self.held_count += usize::from(matches!(next, Awaiting::Checkpoint(_)));
            entry.awaiting = next;
            self.bytes -= entry.outbound.memory_size();
            entry.outbound.discard_message();
        }
    }

    /// Advances the entries that were waiting for checkpoint `seq` or an earlier one. Returns the
    /// IDs that need a PUBREL now. An entry that still awaits retransmission is left out, because
    /// its PUBREL is sent when it is retransmitted.
    pub(super) fn on_checkpoint_committed(&mut self, seq: u32) -> Vec<PacketId> {
        let mut releasable = Vec::new();
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if let Awaiting::Checkpoint(required_seq) = entry.awaiting
                && required_seq <= seq
            {
                entry.awaiting = Awaiting::PubComp;
                self.held_count -= 1;
                releasable.extend((index < self.sent_count).then_some(entry.packet_id));
            }
        }
        releasable
    }

    /// Restores from a checkpoint a QoS 2 message that the client has received, so that its PUBREL
    /// is retransmitted.
    pub(super) fn restore(&mut self, packet_id: PacketId, outbound: OutboundMessage) {
        self.append(packet_id, Awaiting::PubComp, outbound);
    }

    /// Schedules a PUBREL for an ID that belongs to no message.
    pub(super) fn release(&mut self, packet_id: PacketId) {
        self.restore(packet_id, OutboundMessage::awaiting_release(None));
    }

    pub(super) fn remove(&mut self, id: PacketId) -> Option<Entry> {
        let index = self.find(id)?;
        let entry = self.entries.remove(index)?;
        self.on_removed(&entry);
        if index < self.sent_count {
            self.sent_count -= 1;
            self.quota_used -= usize::from(entry.uses_quota);
        }
        Some(entry)
    }

    /// Marks the entries for retransmission on the next connection, and forgets those that have
    /// been returned to their groups.
    pub(super) fn disconnect(&mut self) {
        self.sent_count = 0;
        self.retransmitted_topics = None;
        self.take_unless(|entry| !entry.outbound.is_returned_to_group());
        self.quota_used = 0;
        for entry in &mut self.entries {
            entry.uses_quota = false;
            entry.outbound.is_redelivery = true;
        }
    }

    /// Removes and returns, in order, the messages for which `keep` is false. The client must be
    /// disconnected.
    pub(super) fn take_unless(&mut self, keep: impl Fn(&Entry) -> bool) -> Vec<OutboundMessage> {
        assert_eq!(self.sent_count, 0, "client is still connected");
        let entries = std::mem::take(&mut self.entries);
        let (retained, removed): (Vec<_>, Vec<_>) = entries.into_iter().partition(keep);
        self.entries = retained.into();
        for entry in &removed {
            self.on_removed(entry);
        }
        removed.into_iter().map(|entry| entry.outbound).collect()
    }

    /// The entries that have not been sent on the current connection.
    pub(super) fn unsent(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().skip(self.sent_count)
    }

    /// Returns the selected QoS 1 messages that hold a lease and were sent on this connection to
    /// their groups. Their packet IDs stay in use, because the client may yet send a PUBACK.
    pub(super) fn return_to_groups(&mut self, is_selected: impl Fn(&OutboundMessage) -> bool) {
        for entry in self.entries.iter_mut().take(self.sent_count) {
            let is_leased = matches!(entry.outbound.source, DeliverySource::LoggedGroup(..));
            if is_leased && entry.awaiting == Awaiting::PubAck && is_selected(&entry.outbound) {
                self.bytes -= entry.outbound.memory_size();
                entry.outbound.return_to_group();
            }
        }
    }

    pub(super) fn ack_all_leases(&self) {
        self.entries
            .iter()
            .for_each(|entry| entry.outbound.ack_lease());
    }

    /// Clients acknowledge in order, so the first entry almost always matches.
    fn find(&self, id: PacketId) -> Option<usize> {
        let mut oldest = self.entries.iter().take(SCANNED_ENTRIES);
        if let Some(position) = oldest.position(|entry| entry.packet_id == id) {
            return Some(position);
        }
        let seq = self.index.get(&id)?;
        self.entries
            .binary_search_by_key(seq, |entry| entry.seq)
            .ok()
    }

    pub(super) fn validate(&self) {
        assert!(self.sent_count <= self.entries.len());
        let sizes = self
            .entries
            .iter()
            .map(|entry| entry.outbound.memory_size());
        assert_eq!(sizes.sum::<usize>(), self.bytes);
        let using_quota = self.entries.iter().filter(|entry| entry.uses_quota);
        assert_eq!(using_quota.count(), self.quota_used);
        let is_held = |entry: &&Entry| matches!(entry.awaiting, Awaiting::Checkpoint(_));
        assert_eq!(self.entries.iter().filter(is_held).count(), self.held_count);
        let unsent = self.entries.iter().skip(self.sent_count);
        assert_eq!(unsent.filter(|entry| entry.uses_quota).count(), 0);
        let mut ids: Vec<_> = self.entries.iter().map(|entry| entry.packet_id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(
            ids.len(),
            self.entries.len(),
            "duplicate packet ID in flight"
        );
        let sequential = ids.iter().filter(|id| id.is_sequential());
        assert_eq!(sequential.count(), self.sequential_count);
        let substitutions = self.entries.iter().filter_map(Entry::substitution);
        assert_eq!(substitutions.count(), self.substitutions.len());
        assert!(self.index.keys().all(|id| ids.binary_search(id).is_ok()));
        for (position, entry) in self.entries.iter().enumerate() {
            assert_eq!(self.find(entry.packet_id), Some(position));
            if matches!(entry.awaiting, Awaiting::PubComp | Awaiting::Checkpoint(_)) {
                assert!(
                    entry.outbound.message.is_none(),
                    "message still stored after PUBREC"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::harness::test_message;

    fn send(inflight: &mut Inflight) -> PacketId {
        let id = inflight.allocate_id(None);
        inflight.push(id, Awaiting::PubAck, test_message("a", 1).to_outbound());
        id
    }

    #[test]
    fn large_window_is_acknowledged_in_any_order_and_frees_its_memory() {
        let mut inflight = Inflight::new();
        let mut ids: Vec<_> = (0..200).map(|_| send(&mut inflight)).collect();
        assert!(inflight.bytes() > inflight.bytes);
        for step in 0..300 {
            let id = ids.remove(step * 37 % ids.len());
            assert_eq!(inflight.remove(id).unwrap().packet_id, id);
            assert!(inflight.remove(id).is_none());
            if step < 100 {
                ids.push(send(&mut inflight));
            }
            inflight.validate();
        }
        assert_eq!(inflight.bytes(), 0);
        assert!(inflight.entries.capacity() <= SCANNED_ENTRIES);
    }

    #[test]
    fn allocation_leaves_its_range_only_for_a_window_that_would_fill_it() {
        let range = IdRange::new(IdRange::COUNT - 1);
        let mut inflight = Inflight::new();
        for _ in 0..2 * PacketId::RANGE_LEN {
            let id = inflight.allocate_id(Some(range));
            assert!(id.is_sequential() && PacketId::all_in(range).contains(&id));
        }
        for _ in 0..2 * PacketId::RANGE_LEN {
            let id = inflight.allocate_id(Some(range));
            inflight.push(id, Awaiting::PubAck, test_message("a", 1).to_outbound());
        }
        inflight.validate();
    }

    #[test]
    fn allocation_skips_ids_in_use_after_wraparound() {
        let mut inflight = Inflight::new();
        let never_acknowledged: Vec<_> = (0..3).map(|_| send(&mut inflight)).collect();
        let mut previous = send(&mut inflight);
        for _ in 0..3 * usize::from(u16::MAX) {
            let id = send(&mut inflight);
            assert!(
                id != previous && !never_acknowledged.contains(&id),
                "{id:?}"
            );
            assert!(inflight.remove(previous).is_some());
            previous = id;
        }
        inflight.validate();
    }
}
