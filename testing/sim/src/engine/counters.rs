//! Counts the work of a simulated machine. Unlike times, the counts do not depend on the host.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Totals since the start of the run, across the machine's restarts.
#[derive(Debug, Default)]
pub struct Counters {
    /// Requests sent to other nodes.
    pub rpcs: Arc<AtomicU64>,
    /// UDP datagrams sent.
    pub packets: AtomicU64,
    /// Polls of async tasks.
    pub wake_ups: AtomicU64,
    /// Those of the `wake_ups` that step the simulated broker, which has no threads. They happen
    /// whether or not it has work.
    pub broker_steps: AtomicU64,
    pub syncs: AtomicU64,
}
