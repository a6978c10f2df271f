//! What a broker counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use quorate_mqtt::session::DropReason;

#[derive(Debug, Default)]
pub struct Metrics {
    pub connections: AtomicUsize,
    /// Connections that have been let in.
    pub clients: AtomicUsize,
    pub sessions: AtomicUsize,
    /// No client is let in any more, and those that are there are sent away.
    pub is_draining: AtomicBool,
    pub(crate) reactors: AtomicUsize,
    /// Clients that did not show who they are.
    pub unauthenticated: AtomicU64,
    pub published: AtomicU64,
    pub delivered: AtomicU64,
    pub dropped_queue_full: AtomicU64,
    pub dropped_expired: AtomicU64,
    pub dropped_too_large: AtomicU64,
    /// Messages that were handed out and could not be kept for later subscribers.
    pub not_retained: AtomicU64,
    /// Messages of other nodes' clients.
    pub received: AtomicU64,
    /// Copies of messages for other nodes.
    pub forwarded: AtomicU64,
    /// Nodes that are reached only by way of a core.
    pub detours: AtomicUsize,
    /// What other nodes sent against the rules.
    pub refused_frames: AtomicU64,
    /// Messages of QoS 0 that were not kept for a node that could not be reached.
    pub not_forwarded: AtomicU64,
    /// Proposals whose clients were answered before all nodes knew what they may rely on.
    pub answered_early: AtomicU64,
}

/// A detour that is counted while this lives.
#[derive(Debug)]
pub(crate) struct RelayGuard(Arc<Metrics>);

impl RelayGuard {
    pub(crate) fn begin(metrics: &Arc<Metrics>) -> Self {
        metrics.detours.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(metrics))
    }
}

impl Drop for RelayGuard {
    fn drop(&mut self) {
        self.0.detours.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What one reactor has counted in a turn: many messages, and one look at what all
/// reactors count together.
#[derive(Debug, Default)]
pub(crate) struct LocalCounters {
    pub(crate) published: u64,
    pub(crate) delivered: u64,
    pub(crate) received: u64,
    pub(crate) forwarded: u64,
}

impl LocalCounters {
    pub(crate) fn add_to(&mut self, metrics: &Metrics) {
        let Self {
            published,
            delivered,
            received,
            forwarded,
        } = std::mem::take(self);
        for (counter, count) in [
            (&metrics.published, published),
            (&metrics.delivered, delivered),
            (&metrics.received, received),
            (&metrics.forwarded, forwarded),
        ] {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }
}

impl Metrics {
    pub(crate) fn count_dropped(&self, reason: DropReason, messages: u64) {
        let counter = match reason {
            DropReason::QueueFull => &self.dropped_queue_full,
            DropReason::Expired => &self.dropped_expired,
            DropReason::TooLarge => &self.dropped_too_large,
            // A subscriber that is away does not want them.
            DropReason::Offline => return,
        };
        counter.fetch_add(messages, Ordering::Relaxed);
    }
}
