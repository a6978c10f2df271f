//! Keeps a forwarded message behind the addressed will of its publisher's previous connection.
//!
//! If a node cannot answer a tail query, the will is followed by an empty batch with its offset.
//! The node defers that batch, and so its ack, until the tail has brought the will.

use std::collections::{BTreeMap, VecDeque};

use quorate_model::ids::NodeId;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::peers::{Marker, ReceivedBatch, TailPosition, split_marker};
use crate::shared::Shared;
use crate::state::turn::{Timer, Turn};

/// A batch is deferred for at most `Timing::ordering_timeout`. It is unacknowledged meanwhile, so the
/// sender's limit on unacknowledged batches bounds each queue.
#[derive(Debug, Default)]
pub(crate) struct DeferredBatches {
    /// Each peer's batches in order of arrival, with their deadlines. No queue is empty.
    by_peer: BTreeMap<NodeId, VecDeque<(ReceivedBatch, MonotonicTime)>>,
    has_timer: bool,
}

impl DeferredBatches {
    /// Returns the batch if it can be delivered now, and otherwise queues it.
    pub(crate) fn admit(
        &mut self,
        batch: ReceivedBatch,
        shared: &Shared,
        turn: &mut Turn,
    ) -> Option<ReceivedBatch> {
        let peer = batch.key.receiver.node;
        if !self.by_peer.contains_key(&peer) && is_ready(&batch, shared, turn) {
            return Some(batch);
        }
        self.set_timer(turn);
        let timeout_ms = shared.config.timing.ordering_timeout().as_millis() as u64;
        let queue = self.by_peer.entry(peer).or_default();
        queue.push_back((batch, turn.now().plus_millis(timeout_ms)));
        None
    }

    /// No event signals a deadline or a drain, so a timer runs while any batch is deferred.
    fn set_timer(&mut self, turn: &mut Turn) {
        if !self.has_timer {
            self.has_timer = true;
            turn.set_timer_in(1, Timer::DeferredBatches);
        }
    }

    pub(crate) fn on_timer(&mut self, shared: &Shared, turn: &mut Turn) -> Vec<ReceivedBatch> {
        self.has_timer = false;
        self.take_ready(shared, turn)
    }

    /// Removes the batches that can be delivered now.
    pub(crate) fn take_ready(&mut self, shared: &Shared, turn: &mut Turn) -> Vec<ReceivedBatch> {
        let mut ready = Vec::new();
        self.by_peer.retain(|_, queue| {
            while let Some((batch, deadline)) = queue.front()
                && (*deadline <= turn.now() || is_ready(batch, shared, turn))
            {
                ready.extend(queue.pop_front().map(|(batch, _)| batch));
            }
            !queue.is_empty()
        });
        if !self.by_peer.is_empty() {
            self.set_timer(turn);
        }
        ready
    }
}

fn is_ready(batch: &ReceivedBatch, shared: &Shared, turn: &Turn) -> bool {
    match split_marker(&batch.messages).0 {
        // A draining node has no subscribers left, and its tail stops with its first reactor.
        Some(Marker::Barrier(TailPosition { shard, end })) => {
            turn.is_vacated() || shared.log.poll_delivered(shard, end)
        }
        _ => true,
    }
}
