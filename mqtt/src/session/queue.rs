//! The per-client queue of messages that cannot be sent yet, bounded by count and by bytes.
//!
//! When it is full, the oldest *unreliable* messages (ordinary QoS 0 ones) are evicted. If that
//! cannot make room, the new message is rejected.

use std::collections::{BTreeMap, VecDeque};

use super::delivery::{OutboundMessage, topic_hash};
use super::lease::DeliveryLease;
use crate::limits::Limits;
use crate::time::MonotonicTime;

/// Two FIFO queues with a common limit.
///
/// Unreliable messages wait only for space in the connection's send buffer, whereas reliable ones
/// also wait for send quota (the client's Receive Maximum). Unreliable messages may therefore
/// overtake reliable ones, but each class stays in order. They do not overtake one on their own
/// topic, their *leader*, because that may be the will of their publisher's previous connection.
///
/// The jobs of work queues take turns with the other reliable messages, so that a replay or a
/// backlog does not hold them back.
#[derive(Debug)]
pub(super) struct Queue {
    /// QoS 0 messages, which may be evicted.
    unreliable: SubQueue,
    /// Messages that are never evicted: those with QoS 1 or 2, and any from the message log.
    reliable: SubQueue,
    /// Lower bound on the expiry times of all queued messages.
    earliest_expiry: MonotonicTime,
    /// Whether the latest reliable message to be popped was a job.
    was_job_last: bool,
    last_turn: u64,
    /// The value of `last_turn` at the latest [`Self::mark_end`].
    marked_turn: u64,
    /// By topic hash, the turn of the last reliable message. Built on demand, because few queues
    /// mix the two classes.
    leaders: Option<BTreeMap<u64, u64>>,
}

#[derive(Debug, Default)]
struct SubQueue {
    messages: VecDeque<OutboundMessage>,
    bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PushOutcome {
    /// The message was queued after evicting `dropped` unreliable messages.
    Queued {
        dropped: usize,
    },
    Full,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            unreliable: SubQueue::default(),
            reliable: SubQueue::default(),
            earliest_expiry: MonotonicTime::NEVER,
            was_job_last: false,
            last_turn: 0,
            marked_turn: 0,
            leaders: None,
        }
    }

    /// If a message of `size` bytes does not fit, removes and returns the expired messages.
    pub(super) fn evict_expired_if_full(
        &mut self,
        size: usize,
        now: MonotonicTime,
        limits: &Limits,
    ) -> Vec<OutboundMessage> {
        if !self.has_room(size, limits) && self.earliest_expiry <= now {
            self.take_expired(now)
        } else {
            Vec::new()
        }
    }

    pub(super) fn push(&mut self, mut message: OutboundMessage, limits: &Limits) -> PushOutcome {
        let size = message.memory_size();
        if !self.reliable.has_room(size, limits) {
            // Evicting every unreliable message would still not make room.
            return PushOutcome::Full;
        }
        let mut dropped = 0;
        while !self.has_room(size, limits) {
            self.unreliable.pop();
            dropped += 1;
        }
        self.earliest_expiry = self.earliest_expiry.min(message.expires());
        if let Some(lease) = message.job_lease() {
            lease.set_waiting_job(true);
            let position = self.next_job_position();
            self.reliable.bytes += size;
            self.reliable.messages.insert(position, message);
        } else if message.is_reliable() {
            self.last_turn += 1;
            message.turn = self.last_turn;
            if let Some(leaders) = &mut self.leaders {
                leaders.extend(leader_entry(&message));
            }
            self.reliable.push(message);
        } else {
            let stored = message.message.as_ref();
            let leader = stored.and_then(|stored| self.leader(stored.topic()));
            message.turn = leader.unwrap_or_default();
            self.unreliable.push(message);
        }
        PushOutcome::Queued { dropped }
    }

    /// The turn of the message that an unreliable one on `topic` must follow.
    pub(super) fn leader(&mut self, topic: &str) -> Option<u64> {
        if !self.has_reliable() {
            return None;
        }
        let leaders = self.leaders.get_or_insert_with(|| {
            let mut leaders = BTreeMap::new();
            leaders.extend(self.reliable.messages.iter().filter_map(leader_entry));
            leaders
        });
        leaders.get(&topic_hash(topic)).copied()
    }

    pub(super) fn next_unreliable_topic(&self) -> Option<&str> {
        let next = self.unreliable.messages.front()?;
        Some(next.message.as_ref()?.topic())
    }

    /// Whether the next unreliable message must wait for a reliable one.
    pub(super) fn awaits_leader(&self) -> bool {
        let next = self.unreliable.messages.front();
        next.is_some_and(|next| self.has_reliable_through(next.turn))
    }

    pub(super) const fn mark_end(&mut self) {
        self.marked_turn = self.last_turn;
    }

    pub(super) fn has_marked(&self) -> bool {
        self.has_reliable_through(self.marked_turn)
    }

    /// Whether a reliable message with this turn or an earlier one is queued. Jobs have no turns.
    fn has_reliable_through(&self, turn: u64) -> bool {
        let mut numbered = self
            .reliable()
            .filter(|message| message.job_lease().is_none());
        turn > 0 && numbered.next().is_some_and(|first| first.turn <= turn)
    }

    /// Behind the jobs that are waiting, and behind one other message if a job was sent last.
    fn next_job_position(&self) -> usize {
        let messages = self.reliable().enumerate();
        let mut others = messages.filter(|(_, message)| message.job_lease().is_none());
        let successor = others.nth(usize::from(self.was_job_last));
        successor.map_or(self.reliable.messages.len(), |(position, _)| position)
    }

    pub(super) fn remove_job(&mut self, lease: &DeliveryLease) {
        let is_match = |own: &DeliveryLease| std::ptr::eq(own, lease);
        let position = self
            .reliable()
            .position(|message| message.job_lease().is_some_and(is_match));
        if let Some(job) = position.and_then(|position| self.reliable.messages.remove(position)) {
            self.reliable.bytes -= job.memory_size();
        }
    }

    fn has_room(&self, size: usize, limits: &Limits) -> bool {
        has_room(self.len(), self.bytes(), size, limits)
    }

    fn take_expired(&mut self, now: MonotonicTime) -> Vec<OutboundMessage> {
        let expired = self.take_unless(|message| message.expires() > now);
        let messages = self.unreliable.messages.iter();
        let messages = messages.chain(&self.reliable.messages);
        let earliest = messages.map(OutboundMessage::expires).min();
        self.earliest_expiry = earliest.unwrap_or(MonotonicTime::NEVER);
        expired
    }

    pub(super) fn pop_unreliable(&mut self) -> Option<OutboundMessage> {
        self.unreliable.pop()
    }

    pub(super) fn pop_reliable(&mut self) -> Option<OutboundMessage> {
        let message = self.reliable.pop()?;
        if !self.has_reliable() {
            self.leaders = None;
        } else if let Some(leaders) = &mut self.leaders
            && let Some((hash, turn)) = leader_entry(&message)
            && leaders.get(&hash) == Some(&turn)
        {
            leaders.remove(&hash);
        }
        let job_lease = message.job_lease();
        self.was_job_last = job_lease.is_some();
        if let Some(lease) = job_lease {
            lease.set_waiting_job(false);
        }
        Some(message)
    }

    /// The message that [`pop_reliable`](Self::pop_reliable) returns next.
    pub(super) fn next_reliable(&self) -> Option<&OutboundMessage> {
        self.reliable.messages.front()
    }

    pub(super) fn reliable(&self) -> impl Iterator<Item = &OutboundMessage> {
        self.reliable.messages.iter()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &OutboundMessage> {
        self.unreliable
            .messages
            .iter()
            .chain(&self.reliable.messages)
    }

    pub(super) fn unreliable_len(&self) -> usize {
        self.unreliable.messages.len()
    }

    pub(super) fn has_unreliable(&self) -> bool {
        !self.unreliable.messages.is_empty()
    }

    pub(super) fn has_reliable(&self) -> bool {
        !self.reliable.messages.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.unreliable.messages.len() + self.reliable.messages.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.unreliable.bytes + self.reliable.bytes
    }

    /// Removes and returns the messages for which `keep` is false: reliable ones first, each class
    /// in order.
    pub(super) fn take_unless(
        &mut self,
        keep: impl Fn(&OutboundMessage) -> bool,
    ) -> Vec<OutboundMessage> {
        self.leaders = None;
        let mut removed = self.reliable.take_unless(&keep);
        removed.extend(self.unreliable.take_unless(&keep));
        removed
    }

    pub(super) fn validate(&self) {
        self.unreliable.validate();
        self.reliable.validate();
        let is_unreliable = |message: &OutboundMessage| !message.is_reliable();
        assert!(self.unreliable.messages.iter().all(is_unreliable));
        assert!(!self.reliable.messages.iter().any(is_unreliable));
        for sub_queue in [&self.unreliable, &self.reliable] {
            let mut expiries = sub_queue.messages.iter().map(OutboundMessage::expires);
            assert!(expiries.all(|expiry| expiry >= self.earliest_expiry));
        }
    }
}

impl SubQueue {
    /// An emptied queue frees its buffer if the capacity exceeds this number of messages.
    const MAX_IDLE_CAPACITY: usize = 64;

    fn push(&mut self, message: OutboundMessage) {
        self.bytes += message.memory_size();
        self.messages.push_back(message);
    }

    fn pop(&mut self) -> Option<OutboundMessage> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.memory_size();
        if self.messages.is_empty() && self.messages.capacity() > Self::MAX_IDLE_CAPACITY {
            self.messages = VecDeque::new();
        }
        Some(message)
    }

    fn has_room(&self, size: usize, limits: &Limits) -> bool {
        has_room(self.messages.len(), self.bytes, size, limits)
    }

    fn take_unless(&mut self, keep: impl Fn(&OutboundMessage) -> bool) -> Vec<OutboundMessage> {
        let messages = std::mem::take(&mut self.messages);
        let (retained, removed): (Vec<_>, Vec<_>) = messages.into_iter().partition(keep);
        self.messages = retained.into();
        self.bytes -= removed
            .iter()
            .map(OutboundMessage::memory_size)
            .sum::<usize>();
        removed
    }

    fn validate(&self) {
        let bytes: usize = self.messages.iter().map(OutboundMessage::memory_size).sum();
        assert_eq!(bytes, self.bytes);
    }
}

fn leader_entry(outbound: &OutboundMessage) -> Option<(u64, u64)> {
    Some((outbound.leading_topic()?, outbound.turn))
}

/// Whether a message of `size` bytes fits into a queue with the given contents. An empty queue
/// accepts a message of any size.
const fn has_room(count: usize, bytes: usize, size: usize, limits: &Limits) -> bool {
    count == 0 || (bytes + size <= limits.max_queue_bytes && count < limits.max_queue_messages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::harness::test_message;

    #[test]
    fn drained_queue_frees_large_buffer() {
        for (count, keeps_buffer) in [(SubQueue::MAX_IDLE_CAPACITY / 2, true), (1_000, false)] {
            let mut queue = Queue::new();
            for _ in 0..count {
                queue.push(test_message("a", 0).to_outbound(), &Limits::default());
            }
            while queue.pop_unreliable().is_some() {}
            assert_eq!(queue.unreliable.messages.capacity() > 0, keeps_buffer);
        }
    }
}
