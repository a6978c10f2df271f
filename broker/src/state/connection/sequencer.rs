//! Decides which of a connection's incoming packets must wait for earlier ones, and queues them in
//! the connection's *packet queue*.
//!
//! | packet | waits for |
//! | --- | --- |
//! | PINGREQ, PUBACK, PUBREC, PUBCOMP | nothing |
//! | PUBLISH | the queue; earlier SUBACKs and UNSUBACKs; above QoS 0 or under rules, the lease |
//! | PUBLISH | also the will of the client's previous connection |
//! | SUBSCRIBE, UNSUBSCRIBE | the queue; in a persistent session, earlier PUBACKs and PUBRECs |
//! | SUBSCRIBE | also earlier SUBACKs, while `MAX_SUBSCRIBE_BYTES` await theirs |
//! | UNSUBSCRIBE | also the delivery of what the session published to itself |
//! | any other | the queue |
//!
//! The waits make packets take effect in the order in which the client sent them, even though
//! subscribing and publishing complete asynchronously. The acknowledgements in the second column
//! are those that the broker has yet to send. No wait depends on further input from the client, so
//! pausing reads cannot deadlock.
//!
//! A *change* is a SUBSCRIBE or UNSUBSCRIBE. On a fenced node, acknowledgements can take
//! indefinitely, so queued changes time out, and a QoS 0 PUBLISH does not wait for an UNSUBACK.

use std::collections::VecDeque;
use std::mem;

use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::time::MonotonicTime;

/// Queue limit per connection. A single packet may exceed it.
const MAX_CONNECTION_BYTES: usize = 256 * 1024;
/// Limit for all packet queues of a reactor (event-loop thread).
const MAX_REACTOR_BYTES: usize = 32 * 1024 * 1024;
/// Charged per packet on top of its size, which bounds the work of draining a queue.
const PACKET_OVERHEAD: usize = 256;
/// Limits the memory of one connection's unanswered SUBSCRIBEs, which pile up while a node is
/// unresponsive. It admits thousands of ordinary filters, and the last packet may exceed it.
const MAX_SUBSCRIBE_BYTES: usize = 1024 * 1024;

/// Bytes charged to all packet queues of a reactor.
#[derive(Debug, Default)]
pub(crate) struct PacketQueueBudget(usize);

/// State outside the connection that packets may have to wait for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Barriers {
    /// This node's lease may have expired, so another node may own the session. A message routed
    /// now could also miss a subscription that has been granted without this node.
    pub(crate) is_fenced: bool,
    /// This node's users and rules may be outdated, so no message can be authorised.
    pub(crate) awaits_policy: bool,
    /// The session is persistent, and some of its publishes are unacknowledged, so they may not be
    /// in the message log yet. That log is the replicated store from which persistent sessions
    /// read. Or one has yet to return from the log to this node's live subscribers. A subscription
    /// change handled now could take effect before those publishes.
    pub(crate) has_unfinished_publishes: bool,
    /// The session has published to its own subscription and not yet read the message back from the
    /// log. An UNSUBSCRIBE handled now would take effect before that PUBLISH.
    pub(crate) expects_echo: bool,
    /// The log has been resized, and some of the session's publishes to its old shard are
    /// unacknowledged. They could still fail after a later one was stored.
    pub(crate) awaits_old_shard: bool,
    pub(crate) retransmissions: Retransmissions,
}

/// The retransmitted QoS 2 messages that can be handled without asking the client's former shards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Retransmissions {
    #[default]
    All,
    Only(PacketId),
    None,
}

impl Barriers {
    fn awaits_probe(self, frame: Frame<'_>) -> bool {
        frame
            .retransmitted_qos2_id()
            .is_some_and(|id| match self.retransmissions {
                Retransmissions::All => false,
                Retransmissions::Only(probed) => id != probed,
                Retransmissions::None => true,
            })
    }

    /// Whether the frame is a PUBLISH that this node must not accept for now.
    pub(crate) const fn refuses(self, frame: Frame<'_>) -> bool {
        self.is_fenced && frame.is_reliable_publish() || self.awaits_policy && frame.is_publish()
    }
}

#[derive(Debug)]
pub(crate) struct QueuedPacket {
    first_byte: u8,
    body: Box<[u8]>,
}

impl QueuedPacket {
    pub(crate) fn frame(&self) -> Frame<'_> {
        Frame {
            first_byte: self.first_byte,
            body: &self.body,
        }
    }
}

/// Per-connection queue of packets that were read but cannot be processed yet.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    /// `None` while empty, to keep idle connections small.
    queue: Option<Box<PacketQueue>>,
    /// Number of SUBSCRIBE and UNSUBSCRIBE packets that are being processed and have not been
    /// answered yet. Those still in the queue are counted in `PacketQueue::changes`.
    pending_changes: u32,
    /// The memory of the unanswered SUBSCRIBEs.
    subscribe_bytes: usize,
    /// How many of `pending_changes` are UNSUBSCRIBEs. These have already taken effect on this
    /// node, and wait only for their commit.
    pending_removals: u32,
    /// The will of the client's previous connection has yet to be published and removed.
    pub(super) awaits_will: bool,
    /// A `Timer::QueuedChanges` is set. One per connection bounds the number of timers.
    has_timer: bool,
    /// The client has disconnected. The connection ends once the queue has drained.
    is_closed: bool,
    /// The connection is ending and its queue is being *flushed*: queued packets are released in
    /// order, without waiting for acknowledgements or `Barriers`. They still wait for a will.
    is_flushing: bool,
}

#[derive(Debug, Default)]
struct PacketQueue {
    packets: VecDeque<QueuedPacket>,
    /// Total `cost` of `packets`, which is also charged to the `PacketQueueBudget`.
    bytes: usize,
    /// Number of SUBSCRIBE and UNSUBSCRIBE packets in `packets`.
    changes: usize,
    /// When the queued changes time out. Set by the first of them.
    deadline: Option<MonotonicTime>,
    /// A PUBLISH that may be entitled to overtake has been queued since the last `promote`.
    needs_promotion: bool,
}

impl Sequencer {
    /// A cheap first check: if it returns false, so would [`Self::must_wait`].
    #[inline]
    pub(crate) const fn may_delay(&self, frame: Frame<'_>, is_fenced: bool) -> bool {
        self.has_queued_packets()
            || self.pending_changes > 0
            || self.awaits_will
            || is_fenced
            || frame.is_subscription_change()
    }

    /// Whether a packet that was just read has to be queued.
    pub(crate) fn must_wait(&self, frame: Frame<'_>, barriers: Barriers) -> bool {
        let is_unordered = frame.is_acknowledgement() || frame.is_pingreq();
        !is_unordered && (self.has_queued_packets() || self.is_blocked(frame, barriers))
    }

    /// Whether the packet would have to wait even at the front of the queue.
    fn is_blocked(&self, frame: Frame<'_>, barriers: Barriers) -> bool {
        if frame.is_publish() {
            // A message that is not stored can reach this session only through the local router.
            let ignored = if barriers.is_fenced && is_unstored_publish(frame) {
                self.pending_removals
            } else {
                0
            };
            let follows_change = self.pending_changes > ignored && !self.is_flushing;
            // A QoS 0 message flows in an outage too, which the acks would wait for.
            let follows_old_shard =
                barriers.awaits_old_shard && frame.is_reliable_publish() && !self.is_flushing;
            follows_change
                || follows_old_shard
                || self.awaits_will
                || barriers.refuses(frame)
                || barriers.awaits_probe(frame)
        } else {
            let follows_publish = (frame.is_subscription_change()
                && barriers.has_unfinished_publishes)
                || (frame.is_unsubscribe() && barriers.expects_echo);
            let is_subscribe = frame.is_subscription_change() && !frame.is_unsubscribe();
            let is_over_limit = is_subscribe && self.subscribe_bytes >= MAX_SUBSCRIBE_BYTES;
            (follows_publish || is_over_limit) && !self.is_flushing
        }
    }

    /// Whether the queue starts with a QoS 1 or 2 PUBLISH, and no change has yet to take effect.
    /// While the node is fenced, a QoS 0 PUBLISH may overtake such a queue, because MQTT orders
    /// messages only within a QoS level.
    pub(crate) fn waits_only_for_lease(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| {
            let front = queue.packets.front().map(QueuedPacket::frame);
            self.pending_changes == self.pending_removals
                && !self.awaits_will
                && queue.changes == 0
                && front.is_some_and(|frame| frame.is_reliable_publish())
        })
    }

    /// The packet ID of the next queued packet, if that is a retransmitted QoS 2 message.
    pub(crate) fn next_retransmission(&self) -> Option<PacketId> {
        self.queue
            .as_ref()?
            .packets
            .front()?
            .frame()
            .retransmitted_qos2_id()
    }

    /// Whether a new QoS 0 PUBLISH could overtake an earlier one unless `promote` is called first.
    pub(crate) fn needs_promotion(&self) -> bool {
        self.queue
            .as_ref()
            .is_some_and(|queue| queue.needs_promotion)
    }

    /// Moves the packets for which `may_overtake` returns true to the front, keeping their order.
    pub(crate) fn promote(&mut self, may_overtake: impl Fn(Frame<'_>) -> bool) {
        if let Some(queue) = &mut self.queue
            && mem::take(&mut queue.needs_promotion)
        {
            let packets = queue.packets.make_contiguous();
            packets.sort_by_cached_key(|packet| !may_overtake(packet.frame()));
        }
    }

    /// Must follow the `push` of a change. Returns whether to set a timer for `deadline`.
    pub(crate) fn start_timeout(&mut self, deadline: MonotonicTime) -> bool {
        if let Some(queue) = self.queue.as_mut().filter(|queue| queue.changes == 1) {
            queue.deadline = Some(deadline);
        }
        !mem::replace(&mut self.has_timer, true)
    }

    /// Returns when the queued changes time out, if there are any. The caller must then set the
    /// timer again.
    pub(crate) fn on_timer(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        let queue = self.queue.as_ref().filter(|queue| queue.changes > 0);
        self.has_timer = queue.is_some();
        queue.map(|queue| queue.deadline.unwrap_or(now))
    }

    pub(crate) fn has_queued_qos2(&self) -> bool {
        let mut packets = self.queue.iter().flat_map(|queue| &queue.packets);
        packets.any(|packet| packet.frame().is_qos2_publish())
    }

    /// The number of QoS 0 messages that wait for a will.
    pub(super) fn qos0_behind_will(&self) -> usize {
        let queue = self.queue.iter().filter(|_| self.awaits_will);
        let frames = queue
            .flat_map(|queue| &queue.packets)
            .map(QueuedPacket::frame);
        frames
            .filter(|frame| frame.is_publish() && !frame.is_reliable_publish())
            .count()
    }

    pub(crate) const fn has_queued_packets(&self) -> bool {
        self.queue.is_some()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    pub(crate) const fn pending_changes(&self) -> u32 {
        self.pending_changes
    }

    /// Records that a SUBSCRIBE or UNSUBSCRIBE has started and awaits its acknowledgement.
    pub(crate) const fn begin_change(&mut self) {
        self.pending_changes += 1;
    }

    pub(crate) const fn end_change(&mut self) {
        self.pending_changes -= 1;
    }

    pub(crate) const fn subscribe_bytes(&self) -> usize {
        self.subscribe_bytes
    }

    pub(crate) const fn charge_subscribe(&mut self, bytes: usize) {
        self.subscribe_bytes += bytes;
    }

    pub(crate) const fn release_subscribe(&mut self, bytes: usize) {
        self.subscribe_bytes -= bytes;
    }

    /// Like `begin_change`, for an UNSUBSCRIBE.
    pub(crate) const fn begin_removal(&mut self) {
        self.begin_change();
        self.pending_removals += 1;
    }

    pub(crate) const fn end_removal(&mut self) {
        self.end_change();
        self.pending_removals -= 1;
    }

    /// Queues a packet. Returns false if there is no room. A DISCONNECT does not count against the
    /// connection's limit, because nothing follows it.
    pub(crate) fn push(&mut self, frame: Frame<'_>, budget: &mut PacketQueueBudget) -> bool {
        let bytes = cost(frame);
        let queue = self.queue.as_ref();
        let is_full = queue.is_some_and(|queue| queue.bytes + bytes > MAX_CONNECTION_BYTES);
        if (is_full && !frame.is_disconnect()) || budget.0 + bytes > MAX_REACTOR_BYTES {
            return false;
        }
        budget.0 += bytes;
        let queue = self.queue.get_or_insert_default();
        queue.bytes += bytes;
        queue.changes += usize::from(frame.is_subscription_change());
        queue.needs_promotion |= is_unstored_publish(frame);
        queue.packets.push_back(QueuedPacket {
            first_byte: frame.first_byte,
            body: frame.body.into(),
        });
        true
    }

    /// The packet that `pop` would return.
    pub(crate) fn peek(&self, barriers: Barriers) -> Option<Frame<'_>> {
        let front = self.queue.as_ref()?.packets.front()?.frame();
        let is_released = self.is_flushing && !self.awaits_will;
        (is_released || !self.is_blocked(front, barriers)).then_some(front)
    }

    /// Removes the oldest packet, unless it still has to wait. A flush waits only for a will: the
    /// caller must drop a PUBLISH that the barriers refuse.
    pub(crate) fn pop(
        &mut self,
        barriers: Barriers,
        budget: &mut PacketQueueBudget,
    ) -> Option<QueuedPacket> {
        self.peek(barriers)?;
        let queue = self.queue.as_mut()?;
        let packet = queue.packets.pop_front()?;
        let frame = packet.frame();
        budget.0 -= cost(frame);
        queue.bytes -= cost(frame);
        queue.changes -= usize::from(frame.is_subscription_change());
        if queue.packets.is_empty() {
            self.queue = None;
        }
        Some(packet)
    }

    /// Drops the queued packets for which `keep` returns false.
    pub(crate) fn retain(
        &mut self,
        budget: &mut PacketQueueBudget,
        mut keep: impl FnMut(Frame<'_>) -> bool,
    ) {
        let Some(queue) = self.queue.take() else {
            return;
        };
        budget.0 -= queue.bytes;
        for packet in &queue.packets {
            if keep(packet.frame()) {
                // Cannot fail, because the packet was within the limits before.
                self.push(packet.frame(), budget);
            }
        }
    }

    pub(crate) fn clear(&mut self, budget: &mut PacketQueueBudget) {
        self.retain(budget, |_| false);
    }

    pub(crate) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Records that the client has disconnected. The queue is kept, so that it can still drain.
    pub(crate) const fn close(&mut self) {
        self.is_closed = true;
    }

    pub(crate) const fn set_flushing(&mut self, is_flushing: bool) {
        self.is_flushing = is_flushing;
    }
}

const fn is_unstored_publish(frame: Frame<'_>) -> bool {
    frame.is_publish() && !frame.is_reliable_publish() && !frame.is_retained_publish()
}

/// The bytes that a queued packet counts against the queue limits.
const fn cost(frame: Frame<'_>) -> usize {
    frame.body.len() + PACKET_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: Frame<'_> = frame(0x30);
    const SUBSCRIBE: Frame<'_> = frame(0x82);
    const DISCONNECT: Frame<'_> = frame(0xe0);

    const fn frame(first_byte: u8) -> Frame<'static> {
        Frame {
            first_byte,
            body: &[],
        }
    }

    #[test]
    fn only_acks_and_pings_overtake_a_waiting_publish() {
        let mut sequencer = Sequencer::default();
        let mut budget = PacketQueueBudget::default();
        let no_barriers = Barriers::default();
        sequencer.begin_change();
        assert!(!sequencer.must_wait(SUBSCRIBE, no_barriers));
        assert!(sequencer.must_wait(PUBLISH, no_barriers));
        assert!(sequencer.push(PUBLISH, &mut budget));
        // PUBACK, PUBREC, PUBCOMP and PINGREQ.
        for first_byte in [0x40, 0x50, 0x70, 0xc0] {
            assert!(!sequencer.must_wait(frame(first_byte), no_barriers));
        }
        // PUBLISH, PUBREL, SUBSCRIBE, UNSUBSCRIBE, DISCONNECT and AUTH.
        for first_byte in [0x30, 0x62, 0x82, 0xa2, 0xe0, 0xf0] {
            assert!(sequencer.must_wait(frame(first_byte), no_barriers));
        }
        assert!(sequencer.pop(no_barriers, &mut budget).is_none());
        sequencer.end_change();
        assert_eq!(
            sequencer.pop(no_barriers, &mut budget).unwrap().frame(),
            PUBLISH
        );
        assert!(!sequencer.may_delay(PUBLISH, false));
        assert_eq!(budget.0, 0);
    }

    #[test]
    fn queued_changes_share_one_timer_and_the_deadline_of_the_first() {
        let mut sequencer = Sequencer::default();
        let mut budget = PacketQueueBudget::default();
        let at = MonotonicTime::from_millis;
        assert!(sequencer.push(SUBSCRIBE, &mut budget) && sequencer.start_timeout(at(10)));
        assert!(sequencer.pop(Barriers::default(), &mut budget).is_some());
        for deadline in [at(20), at(30)] {
            assert!(sequencer.push(SUBSCRIBE, &mut budget) && !sequencer.start_timeout(deadline));
        }
        assert_eq!(sequencer.on_timer(at(10)), Some(at(20)));
        sequencer.clear(&mut budget);
        assert_eq!(sequencer.on_timer(at(20)), None);
        assert!(sequencer.push(SUBSCRIBE, &mut budget) && sequencer.start_timeout(at(40)));
    }

    #[test]
    fn queue_is_bounded_per_connection_and_per_reactor() {
        let mut sequencer = Sequencer::default();
        let mut budget = PacketQueueBudget::default();
        for _ in 0..MAX_CONNECTION_BYTES / PACKET_OVERHEAD {
            assert!(sequencer.push(PUBLISH, &mut budget));
        }
        assert!(!sequencer.push(PUBLISH, &mut budget));
        assert!(sequencer.push(DISCONNECT, &mut budget));
        sequencer.clear(&mut budget);
        assert_eq!(budget.0, 0);
        assert!(!sequencer.push(PUBLISH, &mut PacketQueueBudget(MAX_REACTOR_BYTES)));
        assert!(!sequencer.has_queued_packets());
    }
}
