//! The sending end of a link. This module only buffers; the `send_loop` task in
//! `cluster/peers/driver.rs` writes the frames to the peer, either directly or relayed through a
//! third node. A link outlives its connections.
//!
//! A batch stays buffered until the peer acknowledges it, so that it can be resent after a
//! reconnect, and the buffer's size drives backpressure on publishers. Links are one-way: the peer
//! sends its batches on a link of its own, and this link carries this node's acks for them.
//!
//! A link is *stalled* if the peer has stopped acknowledging one of its lanes. Once the cluster has
//! recorded that, the link *bypasses* the peer: it *confirms* each batch at once, which means that
//! its publishes stop waiting for the peer's ack, and keeps the batch as a hint.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::cluster::hints::HintStatus;
use quorate_model::ids::{Incarnation, Origin, Timestamp};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::time::MonotonicTime;
use quorate_transport::SendMeter;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::{BatchAcks, BatchWriter, Frame, HEADER_BYTES, without_qos0};
use super::hints::{Condition, HintRecord};
use super::member_counts::MemberCounts;
use super::window::LinkWindow;
use crate::internode::batching::Batcher;
use crate::util::ids::{PendingAckId, ReactorNumber};

/// Once this much is unacknowledged, clients that publish to the peer are paused.
const CONGESTION_BYTES: usize = 8 * 1024 * 1024;
/// The hard limit, at which publishes to the peer are refused. Pausing alone does not bound the
/// buffer: a client is paused only after it has added a message, and can reconnect to add another.
const FULL_BYTES: usize = 256 * 1024 * 1024;
/// While the peer is bypassed, new batches are discarded once this much is buffered.
const MAX_HINT_BYTES: usize = 64 * 1024 * 1024;
/// A lane is stalled after this many ticks without an ack. Counting ticks instead of reading the
/// clock keeps a node that was itself paused from blaming its peers.
const STALL_TICKS: u8 = 5;
/// The same for a suspended peer, which has probably failed. A takeover that has waited for an
/// election cannot wait long for its will as well. Two ticks span at least one whole interval.
const SUSPENDED_STALL_TICKS: u8 = 2;
/// A tick in which a busy link has sent this much does not count: its batches are large, and still
/// on their way.
const PROGRESS_BYTES: u64 = 16 * 1024;
/// No further batch is added to a write once it has reached this size.
const MAX_SEND_BYTES: usize = 256 * 1024;

/// The backpressure level of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Normal,
    /// The window is full, so heavy publishers are paused until this period ends.
    Busy {
        period: u64,
    },
    /// All publishers are paused.
    Congested,
    /// Congested, and the peer is stalled or not directly reachable: QoS 0 messages are dropped
    /// instead of pausing their publishers.
    CongestedUnreachable,
    /// Congested, and the peer is bypassed: QoS 0 messages are dropped, and no publisher is paused.
    Bypassed,
    /// The hard limit is reached: nothing more may be published to the peer.
    Full,
}

/// Why a link needs an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// The peer is reachable only through a core.
    Relayed,
    /// The peer is not acknowledging batches.
    Stalled,
}

/// The result of queueing a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    pub(crate) load: Load,
    /// The size at which the next batch should be sent.
    pub(crate) batch_bytes: usize,
    /// The batch's waiters, if the peer is bypassed.
    pub(crate) confirmed: Vec<PendingAckId>,
}

/// What the reactors must be told after an ack or a change in the link's state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerEvents {
    /// The publishes that no longer wait for the peer, by reactor: it has acknowledged them, or a
    /// bypass has begun.
    pub(crate) acked: BTreeMap<ReactorNumber, Vec<PendingAckId>>,
    /// The batches still unacknowledged when the link was closed, by sending reactor.
    pub(crate) unacked: BTreeMap<ReactorNumber, Vec<UnackedBatch>>,
    /// The `Load` has changed, so paused publishers must be checked again.
    pub(crate) load_changed: bool,
}

/// A batch that will never be acknowledged, because its peer is down or has a new incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnackedBatch {
    /// Encoded messages; decode them with [`read_entries`](super::read_entries).
    pub(crate) messages: Bytes,
    /// The publishes that were waiting for this batch to be acknowledged.
    pub(crate) waiters: Vec<PendingAckId>,
}

impl UnackedBatch {
    pub(crate) fn new(batch: BatchWriter, waiters: Vec<PendingAckId>) -> Self {
        Self {
            messages: batch.into_messages(),
            waiters,
        }
    }
}

/// The sending end of one link, shared by the reactors and the task that writes to the peer.
#[derive(Debug)]
pub(crate) struct PeerSender {
    pub(crate) peer: Origin,
    /// Higher than the ID of any earlier link of this node.
    pub(crate) link_id: u64,
    state: Mutex<State>,
    /// Notified when there is something to send or the link is closed.
    pub(crate) changed: Notify,
    /// Notified when the link is no longer settled, or is closed.
    pub(crate) unsettled: Notify,
    /// Set while the link has a stream.
    pub(crate) meter: Mutex<Option<SendMeter>>,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<ReactorNumber, Lane>,
    /// The total size of the unacknowledged batches in all lanes.
    bytes: usize,
    /// Acks for the peer's batches that have not been sent yet.
    outgoing_acks: BatchAcks,
    /// This node's member counts that have not been sent yet; only the latest of each group.
    outgoing_counts: BTreeMap<TopicFilter, u32>,
    /// The peer has sent an ack since the last call to `take_probe_due`.
    made_progress: bool,
    /// The peer cannot reach this node directly, so the reverse route may be broken too. This only
    /// prompts a probe; see `take_probe_due`.
    is_suspect: bool,
    /// This node failed to reach the peer directly, and the peer has sent no ack since. Unlike
    /// `is_suspect`, this affects the `Load`.
    is_unreachable: bool,
    /// The link runs through a core, and the direct route has failed again since.
    is_relayed: bool,
    /// Whether any lane is stalled.
    is_stalled: bool,
    is_peer_suspended: bool,
    hint_record: HintRecord,
    window: LinkWindow,
    /// The incarnation of this node that the buffered batches date from.
    incarnation: Incarnation,
    /// The last lane that `take_frames` served.
    last_served: Option<ReactorNumber>,
    /// Decides when the unsent batches are due.
    batcher: Batcher,
    /// The batches that have been queued since the last `poll`.
    arrivals: u64,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Lane {
    /// The sequence number of the newest batch. The first batch is number 1.
    last_seq: u64,
    /// The unacknowledged batches, oldest first.
    batches: VecDeque<Batch>,
    /// How many of `batches` have been sent on the current connection.
    sent: usize,
    /// Ticks for which the oldest batch has been the oldest.
    idle_ticks: u8,
    /// The sequence number of the newest batch that was confirmed without the peer's ack.
    last_hint: u64,
}

#[derive(Debug)]
struct Batch {
    seq: u64,
    queued_at: Instant,
    bytes: Bytes,
    /// The publishes that wait for this batch to be acknowledged.
    waiters: Vec<PendingAckId>,
}

impl PeerSender {
    pub(crate) fn new(peer: Origin, link_id: u64, incarnation: Incarnation) -> Self {
        let state = State {
            incarnation,
            ..State::default()
        };
        Self {
            peer,
            link_id,
            state: Mutex::new(state),
            changed: Notify::new(),
            unsettled: Notify::new(),
            meter: Mutex::default(),
        }
    }

    /// Queues a batch, or hands it back if the link is closed.
    ///
    /// If the peer is bypassed and `MAX_HINT_BYTES` are buffered, the batch is confirmed but
    /// discarded. The loss is reported when the stall ends.
    pub(crate) fn send(
        &self,
        reactor: ReactorNumber,
        batch: BatchWriter,
        mut waiters: Vec<PendingAckId>,
    ) -> Result<Queued, UnackedBatch> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(UnackedBatch::new(batch, waiters));
        }
        let is_bypassed = state.is_bypassed();
        let batch_bytes = state.window.batch_bytes();
        let was_empty = state.bytes == 0;
        if is_bypassed && state.bytes >= MAX_HINT_BYTES {
            state.hint_record.on_overflow();
            let load = state.load();
            let confirmed = waiters;
            return Ok(Queued {
                load,
                batch_bytes,
                confirmed,
            });
        }
        let lane = state.lanes.entry(reactor).or_default();
        lane.last_seq += 1;
        let mut confirmed = Vec::new();
        if is_bypassed {
            lane.last_hint = lane.last_seq;
            confirmed = mem::take(&mut waiters);
        }
        let patience = batch.patience;
        let bytes = batch.into_frame(reactor.0, lane.last_seq);
        let size = bytes.len();
        lane.batches.push_back(Batch {
            seq: lane.last_seq,
            queued_at: Instant::now(),
            bytes,
            waiters,
        });
        state.bytes += size;
        state.update_window();
        state.batcher.add(patience, size);
        state.arrivals += 1;
        let load = state.load();
        let is_due = state.are_batches_due();
        drop(state);
        if is_due {
            self.changed.notify_one();
        }
        if was_empty {
            self.unsettled.notify_one();
        }
        Ok(Queued {
            load,
            batch_bytes,
            confirmed,
        })
    }

    /// Queues an ack for a batch that the peer sent on its own link. `link_id` identifies that
    /// link, not this one.
    pub(crate) fn queue_ack(&self, link_id: u64, lane: u8, seq: u64) {
        self.state.lock().outgoing_acks.record(link_id, lane, seq);
        self.changed.notify_one();
    }

    /// Requeues acks that may have been lost when a connection failed.
    pub(crate) fn queue_acks(&self, acks: &BatchAcks) {
        for (lane, seq) in &acks.lanes {
            self.queue_ack(acks.link_id, *lane, *seq);
        }
    }

    pub(crate) fn queue_member_count(&self, group: &TopicFilter, count: u32) {
        self.state
            .lock()
            .outgoing_counts
            .insert(group.clone(), count);
        self.changed.notify_one();
    }

    /// Replaces the queued counts before a new stream, at whose start the peer forgets all counts.
    pub(crate) fn reset_member_counts(&self, counts: &MemberCounts) {
        self.state.lock().outgoing_counts = counts.to_map();
    }

    /// Makes the next `take_probe_due` return true. Called when the peer cannot reach this node
    /// directly.
    pub(crate) fn mark_suspect(&self) {
        self.state.lock().is_suspect = true;
    }

    /// Returns whether to *probe* the peer, that is, to send it a request to check that it is
    /// alive. A probe is due if the peer was marked suspect, or if batches are in flight and no ack
    /// has arrived since the previous call. Called periodically; each call clears `is_suspect` and
    /// `made_progress`.
    pub(crate) fn take_probe_due(&self) -> bool {
        let mut state = self.state.lock();
        let made_progress = mem::take(&mut state.made_progress);
        let mut lanes = state.lanes.values();
        let awaits_ack = lanes.any(|lane| lane.sent > 0);
        mem::take(&mut state.is_suspect) || (awaits_ack && !made_progress)
    }

    /// Marks all unacknowledged batches as unsent, to resend them on a new connection.
    pub(crate) fn rewind(&self) {
        let mut state = self.state.lock();
        state.batcher.hurry();
        for lane in state.lanes.values_mut() {
            lane.sent = 0;
        }
    }

    /// Called before sending on a new stream, and before this node serves again after a rejoin. If
    /// its incarnation has changed, it was marked down. A local subscriber may have received a QoS 0
    /// message and then reconnected to the peer, where the buffered copy would reach it again. QoS 0
    /// must not be duplicated, so those messages are removed from the batches.
    pub(crate) fn set_own_incarnation(&self, incarnation: Incarnation) -> PeerEvents {
        self.state.lock().update(|state| {
            if mem::replace(&mut state.incarnation, incarnation) == incarnation {
                return;
            }
            for batch in state.lanes.values_mut().flat_map(|lane| &mut lane.batches) {
                let kept = without_qos0(&batch.bytes);
                state.bytes -= batch.bytes.len() - kept.len();
                batch.bytes = kept;
            }
        })
    }

    /// Returns whether any ack, member count or batch is waiting to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        let state = self.state.lock();
        let mut lanes = state.lanes.values();
        !state.outgoing_acks.lanes.is_empty()
            || !state.outgoing_counts.is_empty()
            || lanes.any(|lane| lane.sent < lane.batches.len())
    }

    /// Has the lingering batches sent if they are due. Otherwise returns when to call this again.
    pub(crate) fn poll(&self, now: MonotonicTime, interval_ms: u64) -> MonotonicTime {
        let mut state = self.state.lock();
        let arrivals = mem::take(&mut state.arrivals);
        state.batcher.record_arrivals(arrivals, now);
        // No other node shares this link's packets, so its ticks need not be in cluster time.
        let local_time = || Timestamp::new(now.millis());
        let lingers_until = state.batcher.poll(now, interval_ms, local_time);
        let is_due = state.are_batches_due();
        drop(state);
        if is_due {
            self.changed.notify_one();
        }
        lingers_until
    }

    /// Appends the next frames to send, if any, to `frames`.
    pub(crate) fn take_frames(&self, frames: &mut Vec<Bytes>) {
        let mut state = self.state.lock();
        let acks = mem::take(&mut state.outgoing_acks);
        if !acks.lanes.is_empty() {
            frames.push(Frame::encode_acks(&acks));
        }
        if !state.outgoing_counts.is_empty() {
            frames.push(Frame::encode_members(
                &mut state.outgoing_counts,
                MAX_SEND_BYTES,
            ));
        }
        if !state.are_batches_due() {
            return;
        }
        let mut taken_bytes = 0;
        while taken_bytes < MAX_SEND_BYTES
            && let Some(bytes) = state.take_batch()
        {
            taken_bytes += bytes.len();
            frames.push(bytes);
        }
        if taken_bytes < MAX_SEND_BYTES {
            state.batcher.clear();
        }
    }

    /// Handles the peer's cumulative acks: frees the batches and returns their waiters.
    pub(crate) fn handle_acks(&self, acks: &BatchAcks) -> PeerEvents {
        let mut events = PeerEvents::default();
        if acks.link_id != self.link_id {
            // The acks are for an earlier link.
            return events;
        }
        let state = &mut *self.state.lock();
        let now = Instant::now();
        state.made_progress = true;
        let previous_load = state.load();
        state.is_unreachable = false;
        let mut freed_bytes = 0;
        for (lane, seq) in &acks.lanes {
            let reactor = ReactorNumber(*lane);
            let Some(lane) = state.lanes.get_mut(&reactor) else {
                continue;
            };
            while lane
                .batches
                .front()
                .is_some_and(|oldest| oldest.seq <= *seq)
                && let Some(batch) = lane.batches.pop_front()
            {
                lane.idle_ticks = 0;
                // `sent` may be 0 if the ack is for a batch that was sent before a `rewind`.
                lane.sent = lane.sent.saturating_sub(1);
                state
                    .window
                    .on_ack(batch.bytes.len(), now - batch.queued_at);
                freed_bytes += batch.bytes.len();
                if !batch.waiters.is_empty() {
                    let acked = events.acked.entry(reactor).or_default();
                    acked.extend(batch.waiters);
                }
            }
        }
        state.bytes -= freed_bytes;
        state.update_window();
        state.is_stalled = state.is_stalled && state.has_stalled_lane();
        events.load_changed = state.load() != previous_load;
        events
    }

    /// Records that the peer could not be reached directly.
    pub(crate) fn mark_unreachable(&self) -> PeerEvents {
        let mut state = self.state.lock();
        state.update(|state| state.is_unreachable = true)
    }

    /// Returns whether the link is *settled*: no batch is buffered, and the cluster state is known
    /// to hold no record of its hints. A settled link needs no `tick`.
    pub(crate) fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.bytes == 0 && state.hint_record.is_absent()
    }

    /// Checks for a stall. Must be called once per heartbeat interval while the link is not settled.
    /// If a report is returned, the caller must propose it and then call `on_reported`.
    pub(crate) fn tick(&self, sent_bytes: u64) -> (PeerEvents, Option<HintStatus>) {
        let mut state = self.state.lock();
        let events = state.update(|state| {
            let is_in_transit = state.busy_period().is_some() && sent_bytes >= PROGRESS_BYTES;
            for lane in state.lanes.values_mut() {
                let is_waiting = !lane.batches.is_empty() && !is_in_transit;
                lane.idle_ticks = lane.idle_ticks.saturating_add(u8::from(is_waiting));
            }
            state.is_stalled = state.has_stalled_lane();
        });
        let condition = state.condition();
        (events, state.hint_record.take_report(condition))
    }

    pub(crate) fn on_reported(&self, is_committed: bool) -> PeerEvents {
        let mut state = self.state.lock();
        state.update(|state| state.hint_record.on_reported(is_committed))
    }

    /// Stops bypassing the peer until the cluster has recorded this link's hints again.
    pub(crate) fn invalidate_hint_record(&self) -> PeerEvents {
        let mut state = self.state.lock();
        state.update(|state| state.hint_record.invalidate())
    }

    /// Closes the link, because the peer is down or has a new incarnation, and returns the
    /// unacknowledged batches.
    pub(crate) fn close(&self) -> PeerEvents {
        let mut events = PeerEvents::default();
        {
            let mut state = self.state.lock();
            state.is_closed = true;
            events.load_changed = state.load() != Load::Normal;
            state.bytes = 0;
            state.update_window();
            for (reactor, lane) in mem::take(&mut state.lanes) {
                let unacked = lane.batches.into_iter().map(|batch| UnackedBatch {
                    messages: batch.bytes.slice(HEADER_BYTES..),
                    waiters: batch.waiters,
                });
                events.unacked.insert(reactor, unacked.collect());
            }
        }
        self.changed.notify_one();
        self.unsettled.notify_one();
        events
    }

    /// Returns whether the peer has acknowledged all batches.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().bytes == 0
    }

    pub(crate) fn busy_period(&self) -> Option<u64> {
        self.state.lock().busy_period()
    }

    pub(crate) fn set_peer_suspended(&self, is_suspended: bool) {
        self.state.lock().is_peer_suspended = is_suspended;
    }

    pub(crate) fn set_relayed(&self, is_relayed: bool) {
        self.state.lock().is_relayed = is_relayed;
    }

    pub(crate) fn fault(&self) -> Option<LinkFault> {
        let state = self.state.lock();
        if state.is_stalled {
            Some(LinkFault::Stalled)
        } else {
            state.is_relayed.then_some(LinkFault::Relayed)
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }
}

impl State {
    const fn are_batches_due(&self) -> bool {
        self.batcher.due().is_some()
    }

    const fn update_window(&mut self) {
        self.window.set_unacknowledged(self.bytes);
    }

    /// A failed peer is no reason to pace publishers.
    fn busy_period(&self) -> Option<u64> {
        self.window
            .busy_period()
            .filter(|_| !self.is_stalled && !self.is_unreachable)
    }

    fn load(&self) -> Load {
        match self.bytes {
            ..CONGESTION_BYTES => match self.busy_period() {
                Some(period) => Load::Busy { period },
                None => Load::Normal,
            },
            _ if self.is_bypassed() => Load::Bypassed,
            FULL_BYTES.. => Load::Full,
            _ if self.is_unreachable || self.is_stalled => Load::CongestedUnreachable,
            _ => Load::Congested,
        }
    }

    fn is_bypassed(&self) -> bool {
        self.is_stalled && self.hint_record.allows_hints()
    }

    fn has_stalled_lane(&self) -> bool {
        let stall_ticks = if self.is_peer_suspended {
            SUSPENDED_STALL_TICKS
        } else {
            STALL_TICKS
        };
        let mut lanes = self.lanes.values();
        lanes.any(|lane| lane.idle_ticks >= stall_ticks)
    }

    fn condition(&self) -> Condition {
        let mut batches = self.lanes.values().flat_map(|lane| &lane.batches);
        let has_hints = |lane: &Lane| {
            let oldest = lane.batches.front();
            oldest.is_some_and(|oldest| oldest.seq <= lane.last_hint)
        };
        Condition {
            is_stalled: self.is_stalled,
            has_waiters: !self.is_bypassed() && batches.any(|batch| !batch.waiters.is_empty()),
            has_hints: self.lanes.values().any(has_hints),
        }
    }

    /// Makes a change that can affect the load, or start a bypass, which confirms all batches.
    fn update(&mut self, change: impl FnOnce(&mut Self)) -> PeerEvents {
        let previous_load = self.load();
        let was_bypassed = self.is_bypassed();
        change(self);
        let mut events = PeerEvents {
            load_changed: self.load() != previous_load,
            ..PeerEvents::default()
        };
        if self.is_bypassed() && !was_bypassed {
            for (reactor, lane) in &mut self.lanes {
                lane.last_hint = lane.last_seq;
                let batches = lane.batches.iter_mut();
                let waiters = batches.flat_map(|batch| mem::take(&mut batch.waiters));
                events.acked.insert(*reactor, waiters.collect());
            }
        }
        events
    }

    /// Takes the next unsent batch. The lanes take turns, so that a busy one cannot starve another.
    fn take_batch(&mut self) -> Option<Bytes> {
        let after = self.last_served.map_or(Bound::Unbounded, Bound::Excluded);
        let mut lanes = self
            .lanes
            .range((after, Bound::Unbounded))
            .chain(&self.lanes);
        let (&reactor, _) = lanes.find(|(_, lane)| lane.sent < lane.batches.len())?;
        self.last_served = Some(reactor);
        let lane = self.lanes.get_mut(&reactor)?;
        lane.sent += 1;
        Some(lane.batches[lane.sent - 1].bytes.clone())
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::NodeId;
    use quorate_model::retained::QoS;
    use quorate_mqtt::time::MonotonicTime;

    use super::*;
    use crate::internode::batching::Patience;
    use crate::internode::peers::read_entries;
    use crate::runtime::fixture::message;

    const REACTOR_0: ReactorNumber = ReactorNumber(0);
    const REACTOR_1: ReactorNumber = ReactorNumber(1);

    #[test]
    fn batches_linger_only_on_a_busy_link_and_only_if_they_may() {
        let sender = new_sender();
        // Returns how many batches are sent.
        let send = |(now_ms, patience)| {
            let mut batch = batch(1);
            batch.patience = patience;
            sender.send(REACTOR_0, batch, Vec::new()).unwrap();
            sender.poll(MonotonicTime::from_millis(now_ms), 10);
            let mut frames = Vec::new();
            sender.take_frames(&mut frames);
            frames.len()
        };
        assert!((0..100).all(|now_ms| send((now_ms, Patience::Packet)) == 1));
        let batches = [
            (100, Patience::Packet),
            (101, Patience::Packet),
            (102, Patience::Packet),
            (103, Patience::Packet),
            (104, Patience::None),
        ];
        assert_eq!(batches.map(send), [0, 0, 3, 0, 2]);
    }

    #[test]
    fn load_depends_on_buffered_bytes_and_reachability() {
        let load = |bytes, is_unreachable| {
            let state = State {
                bytes,
                is_unreachable,
                ..State::default()
            };
            state.load()
        };
        assert_eq!(load(CONGESTION_BYTES - 1, true), Load::Normal);
        assert_eq!(load(CONGESTION_BYTES, false), Load::Congested);
        assert_eq!(load(FULL_BYTES - 1, true), Load::CongestedUnreachable);
        assert_eq!(load(FULL_BYTES, false), Load::Full);
    }

    fn new_sender() -> PeerSender {
        let peer = Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(1),
        };
        PeerSender::new(peer, 8, Incarnation::new(1))
    }

    fn batch(payload_len: usize) -> BatchWriter {
        let payload = vec![0; payload_len];
        let message = message(QoS::AtLeastOnce, &payload);
        let mut batch = BatchWriter::default();
        let groups = std::iter::empty::<&str>();
        batch.add(&message, groups, 0, MonotonicTime::NEVER);
        batch
    }

    #[test]
    fn only_the_latest_member_count_is_sent() {
        let sender = new_sender();
        let group = TopicFilter::new("$share/g/t").unwrap();
        for count in [2, 3] {
            sender.queue_member_count(&group, count);
        }
        assert!(sender.has_unsent());
        let mut frames = Vec::new();
        sender.take_frames(&mut frames);
        assert_eq!(
            Frame::decode(&frames[0]),
            Ok(Frame::Members(vec![(group, 3)]))
        );
        assert!(!sender.has_unsent());
    }

    #[test]
    fn acked_empty_batch_leaves_sender_empty() {
        let sender = new_sender();
        let sent = sender.send(REACTOR_0, BatchWriter::default(), vec![waiter(1)]);
        assert_eq!(sent.unwrap().load, Load::Normal);
        assert!(!sender.is_empty());
        let events = receive_ack(&sender, 0, 1);
        assert_eq!(events.acked[&REACTOR_0], [waiter(1)]);
        assert!(sender.is_empty());
    }

    /// Simulates an ack from the peer for all batches of `lane` up to and including `seq`.
    fn receive_ack(sender: &PeerSender, lane: u8, seq: u64) -> PeerEvents {
        let mut acks = BatchAcks::default();
        acks.record(sender.link_id, lane, seq);
        sender.handle_acks(&acks)
    }

    fn waiter(index: u32) -> PendingAckId {
        PendingAckId {
            index,
            generation: 0,
        }
    }

    /// Takes the next frames and returns the lane and sequence number of each batch.
    fn take_batches(sender: &PeerSender) -> Vec<(u8, u64)> {
        let mut frames = Vec::new();
        sender.take_frames(&mut frames);
        let frames = frames.iter().map(|frame| Frame::decode(frame).unwrap());
        frames
            .filter_map(|frame| match frame {
                Frame::Batch { lane, seq, .. } => Some((lane, seq)),
                _ => None,
            })
            .collect()
    }

    #[test]
    fn only_unacked_batches_are_resent() {
        let sender = new_sender();
        for index in 0..3 {
            let queued = sender.send(REACTOR_0, batch(1), vec![waiter(index)]);
            assert_eq!(queued.unwrap().load, Load::Normal);
        }
        sender.send(REACTOR_1, batch(1), Vec::new()).unwrap();
        assert_eq!(take_batches(&sender), [(0, 1), (1, 1), (0, 2), (0, 3)]);
        assert_eq!(take_batches(&sender), []);
        let events = receive_ack(&sender, 0, 2);
        assert_eq!(events.acked[&REACTOR_0], [waiter(0), waiter(1)]);
        sender.rewind();
        assert_eq!(take_batches(&sender), [(1, 1), (0, 3)]);
        // A late duplicate ack from the previous connection.
        assert_eq!(receive_ack(&sender, 0, 2), PeerEvents::default());
        assert_eq!(receive_ack(&sender, 0, 3).acked[&REACTOR_0], [waiter(2)]);
        assert_eq!(receive_ack(&sender, 1, 1), PeerEvents::default());
        sender.rewind();
        assert_eq!(take_batches(&sender), []);
    }

    #[test]
    fn acks_for_another_link_are_ignored() {
        let sender = new_sender();
        sender.send(REACTOR_0, batch(1), vec![waiter(0)]).unwrap();
        let mut old_link_acks = BatchAcks::default();
        old_link_acks.record(sender.link_id - 1, 0, 9);
        assert_eq!(sender.handle_acks(&old_link_acks), PeerEvents::default());
        assert_eq!(receive_ack(&sender, 0, 1).acked[&REACTOR_0], [waiter(0)]);
    }

    #[test]
    fn peer_is_probed_when_acks_stall() {
        let sender = new_sender();
        assert!(!sender.take_probe_due());
        for _ in 0..2 {
            sender.send(REACTOR_0, batch(1), Vec::new()).unwrap();
        }
        assert!(!sender.take_probe_due());
        take_batches(&sender);
        assert!(sender.take_probe_due());
        receive_ack(&sender, 0, 1);
        assert!(!sender.take_probe_due());
        assert!(sender.take_probe_due());
        receive_ack(&sender, 0, 2);
        sender.mark_suspect();
        assert!(sender.take_probe_due());
        assert!(!sender.take_probe_due());
    }

    #[test]
    fn closing_returns_unacked_batches() {
        let sender = new_sender();
        sender.send(REACTOR_1, batch(1), vec![waiter(5)]).unwrap();
        let unacked = &sender.close().unacked[&REACTOR_1];
        assert_eq!((unacked.len(), &unacked[0].waiters), (1, &vec![waiter(5)]));
        let mut topics = Vec::new();
        let result = read_entries(&unacked[0].messages, MonotonicTime::NEVER, |received| {
            topics.push(received.message.topic.to_owned());
        });
        assert_eq!((result, topics), (Ok(()), vec!["t".to_owned()]));
        let returned = sender
            .send(REACTOR_1, batch(1), vec![waiter(6)])
            .unwrap_err();
        assert_eq!(returned.messages, unacked[0].messages);
        assert_eq!(returned.waiters, [waiter(6)]);
        assert_eq!(take_batches(&sender), []);
    }

    #[test]
    fn qos_0_messages_are_discarded_after_a_rejoin() {
        let sender = new_sender();
        let mut mixed = batch(1);
        let groups = std::iter::empty::<&str>();
        mixed.add(
            &message(QoS::AtMostOnce, b"0"),
            groups,
            0,
            MonotonicTime::NEVER,
        );
        sender.send(REACTOR_0, mixed, Vec::new()).unwrap();
        let [same, next] = [1, 2].map(|incarnation| {
            let mut frames = Vec::new();
            sender.rewind();
            sender.set_own_incarnation(Incarnation::new(incarnation));
            sender.take_frames(&mut frames);
            frames
        });
        assert_eq!(next, [batch(1).into_frame(0, 1)]);
        assert_ne!(same, next);
        receive_ack(&sender, 0, 1);
        assert!(sender.is_empty());
    }

    #[test]
    fn busy_lane_does_not_starve_another() {
        let sender = new_sender();
        for reactor in [REACTOR_0, REACTOR_0, REACTOR_1] {
            sender
                .send(reactor, batch(MAX_SEND_BYTES), Vec::new())
                .unwrap();
        }
        let writes = [(); 3].map(|()| take_batches(&sender));
        assert_eq!(writes, [[(0, 1)], [(1, 1)], [(0, 2)]]);
    }

    /// Ticks until the link counts as stalled, and returns the report that is due then.
    fn stall(sender: &PeerSender) -> Option<HintStatus> {
        for _ in 1..STALL_TICKS {
            assert_eq!(sender.tick(0), (PeerEvents::default(), None));
        }
        sender.tick(0).1
    }

    #[test]
    fn stalled_peer_is_bypassed_once_the_cluster_has_recorded_it() {
        let sender = new_sender();
        let send = |index| {
            sender
                .send(REACTOR_0, batch(1), vec![waiter(index)])
                .unwrap()
        };
        send(1);
        assert_eq!(stall(&sender), Some(HintStatus::Held));
        assert_eq!(send(2).confirmed, []);
        assert_eq!(
            sender.on_reported(true).acked[&REACTOR_0],
            [waiter(1), waiter(2)]
        );
        assert_eq!(send(3).confirmed, [waiter(3)]);
        // The peer resumes. It gets the hints, and later publishes wait for it again.
        assert_eq!(take_batches(&sender), [(0, 1), (0, 2), (0, 3)]);
        assert_eq!(receive_ack(&sender, 0, 2), PeerEvents::default());
        assert_eq!(send(4).confirmed, []);
        assert_eq!(sender.tick(0).1, None);
        receive_ack(&sender, 0, 3);
        assert_eq!(sender.tick(0).1, Some(HintStatus::Delivered));
        sender.on_reported(true);
        assert_eq!(receive_ack(&sender, 0, 4).acked[&REACTOR_0], [waiter(4)]);
        assert!(sender.is_settled());
    }

    #[test]
    fn link_to_a_suspended_peer_stalls_after_one_interval_without_an_ack() {
        let sender = new_sender();
        sender.set_peer_suspended(true);
        for index in [1, 2] {
            sender
                .send(REACTOR_0, batch(1), vec![waiter(index)])
                .unwrap();
        }
        take_batches(&sender);
        assert_eq!(sender.tick(0).1, None);
        receive_ack(&sender, 0, 1);
        assert_eq!(sender.tick(0).1, None);
        assert_eq!(sender.tick(0).1, Some(HintStatus::Held));
    }

    #[test]
    fn large_batch_on_a_slow_link_is_no_stall() {
        let sender = new_sender();
        sender
            .send(REACTOR_0, batch(1 << 20), vec![waiter(1)])
            .unwrap();
        for _ in 0..2 * STALL_TICKS {
            assert_eq!(sender.tick(PROGRESS_BYTES).1, None);
        }
        assert!(sender.busy_period().is_some());
        assert_eq!(stall(&sender), Some(HintStatus::Held));
    }

    #[test]
    fn stall_without_waiters_needs_no_record_and_drops_qos_0() {
        let sender = new_sender();
        let send = || {
            sender
                .send(REACTOR_0, batch(CONGESTION_BYTES), Vec::new())
                .unwrap()
        };
        assert_eq!(send().load, Load::Congested);
        assert_eq!(stall(&sender), None);
        assert_eq!(send().load, Load::CongestedUnreachable);
    }

    #[test]
    fn hints_beyond_the_limit_are_discarded_and_reported() {
        let sender = new_sender();
        sender
            .send(REACTOR_0, batch(MAX_HINT_BYTES), vec![waiter(1)])
            .unwrap();
        stall(&sender);
        assert!(sender.on_reported(true).load_changed);
        let queued = sender.send(REACTOR_0, batch(1), vec![waiter(2)]).unwrap();
        assert_eq!(
            (queued.load, queued.confirmed),
            (Load::Bypassed, vec![waiter(2)])
        );
        receive_ack(&sender, 0, 1);
        assert!(sender.is_empty() && !sender.is_settled());
        assert_eq!(sender.tick(0).1, Some(HintStatus::Overflowed));
    }

    #[test]
    fn load_changes_are_reported() {
        let sender = new_sender();
        let half = CONGESTION_BYTES / 2;
        let send = || {
            sender
                .send(REACTOR_0, batch(half), Vec::new())
                .map(|queued| queued.load)
        };
        assert!(!sender.mark_unreachable().load_changed);
        assert_eq!(
            [send(), send()],
            [Ok(Load::Normal), Ok(Load::CongestedUnreachable)]
        );
        // A large batch is sent on its own.
        assert_eq!(take_batches(&sender), [(0, 1)]);
        assert!(receive_ack(&sender, 0, 1).load_changed);
        // The second batch has kept the link busy.
        assert!(receive_ack(&sender, 0, 2).load_changed);
        assert_eq!([send(), send()], [Ok(Load::Normal), Ok(Load::Congested)]);
        assert!(sender.mark_unreachable().load_changed);
        assert!(!sender.mark_unreachable().load_changed);
        assert!(receive_ack(&sender, 0, 2).load_changed);
        assert_eq!(send(), Ok(Load::Congested));
    }
}
