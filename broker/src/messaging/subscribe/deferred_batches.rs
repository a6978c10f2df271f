//! Keeps a forwarded message behind its publisher's earlier SUBSCRIBE.
//!
//! A client may publish a request while the SUBACK for the response topic still waits for a node
//! that lags behind. The request's batch then names the revision of the subscription, and a node
//! defers it until its view has that revision. A response from that node thus finds the route.

use std::collections::{BTreeMap, VecDeque};

use quorate_model::ids::NodeId;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::peers::{ReceivedBatch, split_revision};
use crate::shared::Shared;
use crate::state::turn::{Timer, Turn};

/// A batch is deferred for at most one lease. It is unacknowledged meanwhile, so the sender's limit
/// on unacknowledged batches bounds each queue.
#[derive(Debug, Default)]
pub(crate) struct DeferredBatches {
    /// Each peer's batches in order of arrival, with their deadlines. No queue is empty.
    by_peer: BTreeMap<NodeId, VecDeque<(ReceivedBatch, MonotonicTime)>>,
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
        if self.by_peer.is_empty() {
            turn.set_timer_in(1, Timer::DeferredBatches);
        }
        let lease_ms = shared.config.timing.lease.as_millis() as u64;
        let queue = self.by_peer.entry(peer).or_default();
        queue.push_back((batch, turn.now().plus_millis(lease_ms)));
        None
    }

    /// Removes the batches that can be delivered now. No event signals that the view has advanced,
    /// so the timer is set again while any remain.
    pub(crate) fn on_timer(&mut self, shared: &Shared, turn: &mut Turn) -> Vec<ReceivedBatch> {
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
            turn.set_timer_in(1, Timer::DeferredBatches);
        }
        ready
    }
}

/// A fenced node does not wait: its view may never catch up, and QoS 0 messages must still flow.
fn is_ready(batch: &ReceivedBatch, shared: &Shared, turn: &Turn) -> bool {
    let mut is_ready = true;
    if let (Some(revision), _) = split_revision(&batch.messages)
        && !turn.is_fenced()
    {
        let control = &shared.control;
        control.view(&mut |view| is_ready = view.revision() >= revision);
    }
    is_ready
}
