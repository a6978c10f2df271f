//! A leader that hears no majority falls silent.
//!
//! openraft 0.9 has it lead on, though it can decide nothing. If the others still hear it,
//! since only what is sent to it gets lost, they elect nobody else. So it sends them
//! nothing for longer than an election takes. They may be unable to hold one: it speaks up
//! now and then, and leads on once it is answered.

use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use crate::metrics::MAJORITY_SILENT_MS;
use crate::raft::types::RaftMetrics;

/// Seven cores elect a leader in less.
const SILENT_MS: u64 = 4_000;
/// Enough for some heartbeats to be answered.
const SPEAKING_MS: u64 = 500;

/// Whether this core sends others what a leader sends. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuorumGate(Arc<OnceLock<watch::Receiver<RaftMetrics>>>);

/// What openraft is told instead of an answer.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("no majority answers this leader: it is silent, so that the others elect another")]
pub(crate) struct QuorumLost;

impl QuorumGate {
    /// From now on the core keeps silent whenever it has to.
    pub(crate) fn follow(&self, metrics: watch::Receiver<RaftMetrics>) {
        // Its core is assembled once.
        let _ = self.0.set(metrics);
    }

    pub(crate) fn check(&self) -> Result<(), QuorumLost> {
        let metrics = self.0.get();
        let since_majority = metrics.and_then(|it| it.borrow().millis_since_quorum_ack);
        match since_majority.is_some_and(is_time_for_silence) {
            true => Err(QuorumLost),
            false => Ok(()),
        }
    }
}

fn is_time_for_silence(millis_since_majority: u64) -> bool {
    let silent_for = millis_since_majority.checked_sub(MAJORITY_SILENT_MS);
    silent_for.is_some_and(|millis| millis % (SILENT_MS + SPEAKING_MS) < SILENT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speaks_up_now_and_then() {
        let at = |millis| (millis, is_time_for_silence(millis));
        assert_eq!(
            [0, 1_999, 2_000, 5_999, 6_000, 6_499, 6_500, 10_499, 10_500].map(at),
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
