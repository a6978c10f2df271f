//! Logs each change of the cluster's Raft leader, and warns once if there is no leader for longer
//! than a normal election takes.

use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::time::Instant;

use crate::state::core::Core;
use crate::state::members::name_or_id;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a normal election, so that a routine failover causes no warning.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(3);

/// Turns periodic observations of the leader into events worth logging.
#[derive(Debug, Default)]
struct LeaderTracker {
    last_logged_leader: Option<NodeId>,
    leaderless_since: Option<Instant>,
    /// Whether the current period without a leader has been logged.
    has_warned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderEvent {
    Established(NodeId),
    NoLeader,
}

impl LeaderTracker {
    fn observe(&mut self, leader: Option<NodeId>, now: Instant) -> Option<LeaderEvent> {
        let Some(leader) = leader else {
            let since = *self.leaderless_since.get_or_insert(now);
            let should_log =
                !self.has_warned && now.duration_since(since) >= NO_LEADER_WARNING_DELAY;
            self.has_warned |= should_log;
            return should_log.then_some(LeaderEvent::NoLeader);
        };
        // After a warning, log the recovery even if the leader has not changed.
        self.leaderless_since = None;
        let should_log =
            std::mem::take(&mut self.has_warned) || self.last_logged_leader != Some(leader);
        self.last_logged_leader = Some(leader);
        should_log.then_some(LeaderEvent::Established(leader))
    }
}

pub(crate) async fn run(core: Core) {
    let mut tracker = LeaderTracker::default();
    loop {
        let metrics = core.metrics();
        // A leader that is cut off from its majority keeps its role but cannot commit.
        let leader = metrics.leader.filter(|_| !metrics.has_lost_quorum());
        match tracker.observe(leader, Instant::now()) {
            Some(LeaderEvent::Established(leader)) => {
                let leader = core.read_local(|state| name_or_id(state, leader));
                tracing::info!(leader, term = metrics.term, "cluster leader established");
            }
            Some(LeaderEvent::NoLeader) => {
                let voters = metrics.voters.len();
                let term = metrics.term;
                tracing::warn!(
                    voters,
                    quorum = voters / 2 + 1,
                    term,
                    "cannot reach a leader; this node cannot commit changes until a majority of \
                     voters is reachable (check `quorate cluster status`)"
                );
            }
            None => {}
        }
        core.sleep_aligned(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_each_leader_change_once_and_ignores_short_elections() {
        let node1 = NodeId::new(1);
        let node2 = NodeId::new(2);
        let mut tracker = LeaderTracker::default();
        let start = Instant::now();
        for (after_ms, leader, expected) in [
            (0, None, None),
            (500, Some(node1), Some(LeaderEvent::Established(node1))),
            (1_000, Some(node1), None),
            (1_500, None, None),
            (2_000, Some(node1), None),
            (2_500, None, None),
            (3_000, Some(node2), Some(LeaderEvent::Established(node2))),
            (3_500, None, None),
            (6_500, None, Some(LeaderEvent::NoLeader)),
            (7_000, None, None),
            (7_500, Some(node2), Some(LeaderEvent::Established(node2))),
        ] {
            let now = start + Duration::from_millis(after_ms);
            assert_eq!(tracker.observe(leader, now), expected, "{after_ms} ms");
        }
    }
}
