//! State shared by all tasks of one Raft replica: the openraft handle, calls to the leader and the
//! shutdown signal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use quorate_model::ids::{NodeId, Origin};
use quorate_transport::Link;
use tokio_util::sync::CancellationToken;

use crate::config::CoreConfig;
use crate::metrics::VoterHealth;
use crate::raft::peer::{Peer, PeerError};
use crate::raft::quiescence::Quiescence;
use crate::raft::role_watch::RoleWatch;
use crate::raft::tie_break::TieBreak;
use crate::raft::types::{
    Raft, RaftMetrics, ServerMetrics, ServerMetricsWatch, current_leader, leader_term,
};
use crate::raft::wire::message::{PeerResponse, Refusal};

/// This node's handle to one Raft group.
pub(crate) struct Group {
    pub(crate) config: CoreConfig,
    pub(crate) raft: Raft,
    role: RoleWatch,
    link: Arc<dyn Link>,
    pub(crate) tie_break: TieBreak,
    pub(crate) quiescence: Arc<Quiescence>,
    /// Cancelled when the replica shuts down.
    pub(crate) stop: CancellationToken,
    /// Cancelled when the leader reports that this replica has lost entries that it acknowledged.
    pub(crate) reverted: CancellationToken,
}

/// Log indexes that show how far a replica trails its group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogPosition {
    /// The last entry that the leader has reported as committed.
    pub(crate) committed: Option<u64>,
    /// The last committed entry that this replica has received.
    pub(crate) received: Option<u64>,
    /// The last entry that this replica has synced for the current leader.
    pub(crate) synced: Option<u64>,
    /// On a follower, the time since it last heard from a leader or voted.
    pub(crate) leader_silence: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderCallError {
    #[error("the leader is unreachable")]
    Unreachable,
    #[error(transparent)]
    Refused(Refusal),
    #[error("the leader sent an unexpected response")]
    UnexpectedResponse,
}

/// Picks the node to try next when calling the leader, with exponential backoff after failures.
pub(crate) struct LeaderSearch {
    metrics: ServerMetricsWatch,
    /// The leader named by the last `NotLeader` response.
    hint: Option<NodeId>,
    /// Failed calls so far, plus the attempts in which no leader was known.
    failures: u32,
}

const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(160);

impl Group {
    pub(crate) fn new(
        config: CoreConfig,
        raft: Raft,
        role: RoleWatch,
        link: Arc<dyn Link>,
        tie_break: TieBreak,
        quiescence: Arc<Quiescence>,
    ) -> Self {
        Self {
            config,
            raft,
            role,
            link,
            tie_break,
            quiescence,
            stop: CancellationToken::new(),
            reverted: CancellationToken::new(),
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin {
            node: self.config.node,
            incarnation: self.config.incarnation,
        }
    }

    pub(super) fn watch_role(&self) -> RoleWatch {
        self.role.clone()
    }

    /// The current leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        current_leader(&self.raft.server_metrics().borrow_watched()).map(NodeId::new)
    }

    /// The other voters in the latest membership that this replica has.
    pub(super) fn other_voters(&self) -> Vec<Peer> {
        let max_message_bytes = self.config.limits.message_bytes;
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.voter_ids().map(NodeId::new);
        voters
            .filter(|voter| *voter != self.node())
            .map(|voter| Peer::new(voter, Arc::clone(&self.link), max_message_bytes))
            .collect()
    }

    /// The voters in the latest membership that this replica has, unless that is joint.
    pub(crate) fn stored_voters(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        match metrics.membership_config.get_joint_config().as_slice() {
            [voters] => Some(voters.iter().copied().map(NodeId::new).collect()),
            _ => None,
        }
    }

    /// Waits until this node leads, which is never if openraft has stopped.
    pub(crate) async fn wait_for_leadership(&self) {
        let leads = |metrics: &ServerMetrics| leader_term(metrics).is_some();
        if self.watch_role().wait_until(leads).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether this replica is a voter in the latest membership that it has.
    pub(crate) fn is_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .voter_ids()
            .any(|voter| voter == self.node().get())
    }

    /// Whether this node leads, and every voter has stored the latest membership.
    pub(crate) fn is_membership_replicated(&self) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = &metrics.membership_config;
        let matched = &metrics.replication;
        membership.voter_ids().all(|voter| {
            let matched = matched.as_ref().and_then(|matched| matched.get(&voter));
            matched.is_some_and(|matched| matched >= membership.log_id())
        })
    }

    /// Timeout for one call to the leader, after which the caller retries.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.config.timing.heartbeat_interval * 10
    }

    /// Sends an encoded `PeerRequest` to `leader`. Fails early if another leader is elected.
    pub(crate) async fn call_leader(
        &self,
        leader: NodeId,
        request: Bytes,
    ) -> Result<PeerResponse, LeaderCallError> {
        let max_message_bytes = self.config.limits.message_bytes;
        let peer = Peer::new(leader, Arc::clone(&self.link), max_message_bytes);
        let result = tokio::select! {
            biased;
            result = peer.call_encoded(request, self.call_timeout()) => result,
            // Retry with the new leader instead of waiting for a dead one to time out.
            () = self.wait_for_other_leader(leader) => return Err(LeaderCallError::Unreachable),
        };
        match result {
            Ok(response) => Ok(response),
            Err(PeerError::Link(_)) => Err(LeaderCallError::Unreachable),
            Err(PeerError::Refused { refusal, .. }) => Err(LeaderCallError::Refused(refusal)),
            Err(PeerError::UnexpectedResponse { .. }) => Err(LeaderCallError::UnexpectedResponse),
        }
    }

    /// Waits until this node learns of a leader other than `leader`.
    pub(crate) async fn wait_for_other_leader(&self, leader: NodeId) {
        let is_other_leader = |metrics: &ServerMetrics| {
            current_leader(metrics).is_some_and(|current| current != leader.get())
        };
        if self.watch_role().wait_until(is_other_leader).await.is_err() {
            // openraft has stopped, so there will be no new leader; let the call finish or time
            // out.
            std::future::pending::<()>().await;
        }
    }

    /// Time since a quorum last acknowledged this node as leader, apart from a pause in its
    /// heartbeats.
    pub(crate) fn since_quorum_ack(&self) -> Option<Duration> {
        let acked_at = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked_at.map(|acked_at| self.quiescence.without_pause(acked_at.elapsed()))
    }

    /// Whether this node leads, and a quorum has acknowledged one of its last heartbeats. That
    /// takes no round trip, but is not enough for a linearizable read.
    pub(crate) fn is_recently_acknowledged(&self) -> bool {
        let limit = 2 * self.config.timing.heartbeat_interval;
        let is_recent = self
            .since_quorum_ack()
            .is_some_and(|silence| silence < limit);
        is_recent && !self.quiescence.is_quiescent()
    }

    /// Wakes this replica for a request. A leader that was quiescent accepts writes only once a
    /// quorum has acknowledged it again, so this briefly waits for that.
    pub(crate) async fn wake(&self) {
        if !self.quiescence.record_request() {
            return;
        }
        let limit = self.config.leader_lease() / 2;
        let is_acknowledged = |metrics: &RaftMetrics| {
            let acked_at = metrics.last_quorum_acked;
            acked_at.is_none_or(|acked_at| acked_at.elapsed() < limit)
        };
        let mut metrics = self.raft.metrics();
        let _ = tokio::time::timeout(limit, metrics.wait_until(is_acknowledged)).await;
    }

    /// Returns `None` if openraft has stopped. Waits while openraft is blocked on the disk.
    pub(crate) async fn log_position(&self) -> Option<LogPosition> {
        let indexes = self.raft.with_raft_state(|state| {
            let committed = state.cluster_committed().map(|id| id.index);
            let received = state.local_committed().map(|id| id.index);
            let silence = state.vote_last_modified().map(|at| at.elapsed());
            (committed, received, silence)
        });
        let (committed, received, silence) = indexes.await.ok()?;
        let synced = self.raft.watch_log_progress().get();
        let synced = synced.and_then(|synced| synced.last_log_id);
        Some(LogPosition {
            committed,
            received,
            synced: synced.map(|id| id.index),
            leader_silence: silence.unwrap_or(Duration::MAX),
        })
    }

    /// Waits until this replica's log reaches `index`. Returns false if openraft has stopped.
    pub(crate) async fn wait_for_entry(&self, index: u64) -> bool {
        let mut metrics = self.raft.metrics();
        let reached = metrics.wait_until(|metrics| metrics.last_log_index >= Some(index));
        reached.await.is_ok()
    }

    /// Waits until this replica's log, or what it knows to be committed, no longer ends at `index`.
    /// Also returns if openraft has stopped.
    pub(crate) async fn wait_for_entry_after(&self, index: Option<u64>) {
        let mut metrics = self.raft.data_metrics();
        let has_moved = metrics.wait_until(|metrics| {
            let last = metrics.last_log.map(|id| id.index);
            let committed = metrics.cluster_committed.map(|id| id.index);
            last != index || committed != index
        });
        let _ = has_moved.await;
    }

    /// Hands the leadership to `successor`, and waits for at most a leader lease until another node
    /// leads. Writes are refused meanwhile. If the transfer fails, an ordinary election follows.
    pub(crate) async fn transfer_leadership_to(&self, successor: NodeId) {
        self.wake().await;
        let trigger = self.raft.trigger();
        if trigger.transfer_leader(successor.get()).await.is_ok() {
            let replaced = self.wait_for_other_leader(self.node());
            let _ = tokio::time::timeout(self.config.leader_lease(), replaced).await;
        }
    }

    /// If this node leads, hands the leadership to the responsive voter with the longest log.
    /// Returns whether there was such a voter.
    pub(crate) async fn transfer_leadership(&self) -> bool {
        self.wake().await;
        let Some((successor, _)) = self.successors().into_iter().next() else {
            return false;
        };
        self.transfer_leadership_to(successor).await;
        true
    }

    /// The responsive voters, longest log first, each with the number of entries that it lacks.
    /// Empty unless this node leads.
    pub(crate) fn successors(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (Some(matched), Some(heartbeats)) = (&metrics.replication, &metrics.heartbeat) else {
            return Vec::new();
        };
        let last_index = metrics.last_log_index.unwrap_or(0);
        let voters = metrics.membership_config.voter_ids();
        let mut responsive: Vec<_> = voters
            .filter(|voter| *voter != metrics.id)
            .filter_map(|voter| {
                let responded_at = heartbeats.get(&voter).copied().flatten()?;
                let silence = self.quiescence.without_pause(responded_at.elapsed());
                let matched = matched.get(&voter).copied().flatten();
                let lag = last_index.saturating_sub(matched.map_or(0, |id| id.index));
                (silence < self.config.leader_lease()).then_some((lag, silence, voter))
            })
            .collect();
        responsive.sort_unstable();
        let successors = responsive.into_iter();
        successors
            .map(|(lag, _, voter)| (NodeId::new(voter), lag))
            .collect()
    }

    /// `None` unless this node leads. Sends nothing, so a quiescent group stays so.
    pub(crate) fn voter_health(&self) -> Option<VoterHealth> {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let term = leader_term(&metrics)?;
        let followers = self.successors().into_iter();
        let in_sync = followers.filter(|(_, lag)| *lag <= VoterHealth::MAX_LAG_ENTRIES);
        let in_sync = in_sync.map(|(node, _)| node).chain([self.node()]);
        Some(VoterHealth {
            term,
            voter_sets: metrics
                .membership_config
                .membership()
                .get_joint_config()
                .clone(),
            in_sync: in_sync.map(NodeId::get).collect(),
        })
    }

    pub(crate) fn search_leader(&self) -> LeaderSearch {
        LeaderSearch {
            metrics: self.raft.server_metrics(),
            hint: None,
            failures: 0,
        }
    }
}

impl LeaderSearch {
    /// Returns the node to try next. After a failure it backs off first, but wakes early if the
    /// Raft state changes.
    pub(crate) async fn next(&mut self) -> NodeId {
        loop {
            let known_leader = current_leader(&self.metrics.borrow_and_update());
            if self.failures == 0 {
                if let Some(leader) = known_leader {
                    return NodeId::new(leader);
                }
            } else {
                self.back_off().await;
            }
            if let Some(hint) = self.hint.take() {
                return hint;
            }
            let known_leader = current_leader(&self.metrics.borrow_watched());
            if let Some(leader) = known_leader {
                return NodeId::new(leader);
            }
            self.failures = self.failures.saturating_add(1);
        }
    }

    pub(crate) fn record_failure(&mut self, error: &LeaderCallError) {
        self.failures = self.failures.saturating_add(1);
        self.hint = match error {
            LeaderCallError::Refused(Refusal::NotLeader { leader }) => leader.map(NodeId::new),
            _ => None,
        };
    }

    async fn back_off(&mut self) {
        let doublings = self.failures.saturating_sub(1).min(5);
        let delay = (INITIAL_BACKOFF * 2_u32.pow(doublings)).min(MAX_BACKOFF);
        tokio::select! {
            biased;
            changed = self.metrics.changed() => match changed {
                // A new leader refuses writes until a quorum has acknowledged it, so retry soon.
                Ok(()) => self.failures = 1,
                // openraft has stopped. Avoid spinning until the caller sees the stop signal.
                Err(_) => tokio::time::sleep(MAX_BACKOFF).await,
            },
            () = tokio::time::sleep(delay) => {}
        }
    }
}
