//! A substitute for Raft's CheckQuorum: a leader that has lost its quorum stops sending appends.
//!
//! In openraft such a leader stays in place although it cannot commit. If only its inbound traffic
//! is lost, the followers still hear from it and never elect a replacement. openraft's own
//! `quorum_loss_probe_interval` does not help while an entry is uncommitted, because it suppresses
//! heartbeats but not the retries of that entry.
//!
//! The leader therefore *pauses* all appends for longer than an election takes. The followers may
//! be unable to elect another, so between pauses it *probes*: it sends appends for a short time.

use std::sync::{Arc, OnceLock};

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use quorate_model::ids::NodeId;

use crate::config::millis;
use crate::metrics::QUORUM_TIMEOUT_MS;
use crate::raft::types::{LogId, Raft, RaftMetrics, TypeConfig, Vote};

const PAUSE_DURATION_MS: u64 = 4_000;
/// Long enough for several heartbeats to be acknowledged.
const PROBE_DURATION_MS: u64 = 500;

/// Decides whether this node may send AppendEntries requests. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct QuorumGate(Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics>>>);

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("leader lost its quorum; appends are paused so that the followers can elect a new one")]
pub(crate) struct QuorumLost;

impl QuorumGate {
    /// Until this is called, the gate blocks nothing.
    pub(crate) fn attach(&self, raft: &Raft) {
        self.0.get_or_init(|| raft.metrics());
    }

    pub(crate) fn check(&self) -> Result<(), QuorumLost> {
        let metrics = self.0.get();
        match metrics.and_then(|metrics| metrics.borrow_watched().last_quorum_acked) {
            Some(acked_at) if is_paused(millis(acked_at.elapsed())) => Err(QuorumLost),
            _ => Ok(()),
        }
    }

    /// The last entry that `follower` has acknowledged to this node as the leader with `vote`.
    pub(crate) fn acknowledged_by(&self, follower: NodeId, vote: Vote) -> Option<LogId> {
        let metrics = self.0.get()?.borrow_watched();
        if metrics.vote.leader_id != vote.leader_id {
            return None;
        }
        let matched = metrics.replication.as_ref()?.get(&follower.get());
        matched.copied().flatten()
    }
}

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
        assert!([2_000, 5_999, 6_500, 10_499].into_iter().all(is_paused));
        assert!(![0, 1_999, 6_000, 6_499, 10_500].into_iter().any(is_paused));
    }
}
