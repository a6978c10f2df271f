//! A substitute for Raft's CheckQuorum: a leader that has lost its quorum stops sending appends.
//!
//! In openraft 0.9 such a leader stays in place although it cannot commit. If only its inbound
//! traffic is lost, the followers still receive heartbeats and never elect a replacement. The
//! leader therefore *pauses* its appends for longer than an election takes. The followers may be
//! unable to elect anyone, so between pauses it *probes*: it sends appends again for a short time.
//! Normal operation resumes once a quorum responds.

use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use crate::metrics::QUORUM_TIMEOUT_MS;
use crate::raft::types::RaftMetrics;

/// Longer than an election takes in a group of seven nodes.
const PAUSE_DURATION_MS: u64 = 4_000;
/// Long enough for several heartbeats to be acknowledged.
const PROBE_DURATION_MS: u64 = 500;

/// Decides whether this node may send AppendEntries requests. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuorumGate(Arc<OnceLock<watch::Receiver<RaftMetrics>>>);

/// The error that openraft receives for an append that the gate blocked.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("leader lost its quorum; appends are paused so that the followers can elect a new one")]
pub(crate) struct QuorumLost;

impl QuorumGate {
    /// Connects the gate to openraft's metrics. Until then it blocks nothing.
    pub(crate) fn attach(&self, metrics: watch::Receiver<RaftMetrics>) {
        // Called only once per replica, so the cell is empty.
        let _ = self.0.set(metrics);
    }

    pub(crate) fn check(&self) -> Result<(), QuorumLost> {
        let metrics = self.0.get();
        let since_quorum_ms = metrics.and_then(|metrics| metrics.borrow().millis_since_quorum_ack);
        match since_quorum_ms.is_some_and(is_paused) {
            true => Err(QuorumLost),
            false => Ok(()),
        }
    }
}

/// After `QUORUM_TIMEOUT_MS` (2 s) without a quorum, pauses and probes alternate.
fn is_paused(since_quorum_ms: u64) -> bool {
    let since_loss_ms = since_quorum_ms.checked_sub(QUORUM_TIMEOUT_MS);
    since_loss_ms
        .is_some_and(|millis| millis % (PAUSE_DURATION_MS + PROBE_DURATION_MS) < PAUSE_DURATION_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_alternate_with_probes() {
        let sample = |millis| (millis, is_paused(millis));
        assert_eq!(
            [0, 1_999, 2_000, 5_999, 6_000, 6_499, 6_500, 10_499, 10_500].map(sample),
            [
                (0, false),
                (1_999, false),
                (2_000, true),
                (5_999, true),
                (6_000, false),
                (6_499, false),
                (6_500, true),
                (10_499, true),
                (10_500, false),
            ]
        );
    }
}
