//! A substitute for Raft's CheckQuorum: a leader sends appends only while it hears from a quorum.
//!
//! In openraft a leader that has lost its quorum stays in place although it cannot commit. If only
//! its inbound traffic is lost, the followers still hear from it and never elect a replacement.
//! openraft's own `quorum_loss_probe_interval` acts only once the leader lease has expired, which is
//! too late for a failover within 1.5 s.
//!
//! A leader that has not heard from a quorum lately therefore sends pings instead of appends. A
//! ping does not reset the follower's election timer, and its response does not wait for a disk. If
//! the followers were only slow, appends resume once a quorum has responded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use tokio::time::Instant;

use crate::config::LEADER_LEASE_HEARTBEATS;
use crate::raft::peer::Peer;
use crate::raft::types::{LogId, Raft, RaftMetrics, TypeConfig, Vote};
use crate::raft::wire::message::PeerRequest;
use crate::runtime;

/// For how many heartbeat intervals a response counts towards the quorum. A leader that can send
/// but not receive keeps sending heartbeats for this long, which delays the next election.
const RESPONSE_VALID_HEARTBEATS: u32 = 2;

/// Decides whether this node may send AppendEntries requests. Cheap to clone.
#[derive(Clone)]
pub(crate) struct QuorumGate(Arc<Shared>);

struct Shared {
    heartbeat_interval: Duration,
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics>>,
    /// When each peer last responded, by node ID.
    responded_at: Mutex<BTreeMap<u64, Instant>>,
}

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("no quorum responds; appends are paused so that the followers can elect a new leader")]
pub(crate) struct QuorumLost;

impl QuorumGate {
    pub(crate) fn new(heartbeat_interval: Duration) -> Self {
        Self(Arc::new(Shared {
            heartbeat_interval,
            metrics: OnceLock::new(),
            responded_at: Mutex::default(),
        }))
    }

    /// Until this is called, the gate blocks nothing.
    pub(crate) fn attach(&self, raft: &Raft) {
        self.0.metrics.get_or_init(|| raft.metrics());
    }

    pub(crate) fn record_response(&self, from: NodeId) {
        let mut responded_at = self.0.responded_at.lock();
        responded_at.insert(from.get(), Instant::now());
    }

    /// Succeeds if an append may be sent to `peer`. Pings it first unless a quorum has responded.
    pub(crate) async fn admit(&self, peer: &Peer) -> Result<(), QuorumLost> {
        if self.hears_quorum() {
            return Ok(());
        }
        // openraft sends the next heartbeat only once this call has returned, so wait for at most
        // one interval. The ping gets its own task, because a later response must still count.
        let ping = runtime::spawn(self.clone().ping(peer.clone()));
        match tokio::time::timeout(self.0.heartbeat_interval, ping).await {
            Ok(Ok(())) if self.hears_quorum() => Ok(()),
            _ => Err(QuorumLost),
        }
    }

    async fn ping(self, peer: Peer) {
        // Wait for a whole leader lease, so that a slow quorum can keep its leader.
        let timeout = self.0.heartbeat_interval * LEADER_LEASE_HEARTBEATS;
        if peer.call(&PeerRequest::Ping, timeout).await.is_ok() {
            self.record_response(peer.node);
        }
    }

    fn hears_quorum(&self) -> bool {
        let Some(metrics) = self.0.metrics.get() else {
            return true;
        };
        let metrics = metrics.borrow_watched();
        let validity = self.0.heartbeat_interval * RESPONSE_VALID_HEARTBEATS;
        let mut responded_at = self.0.responded_at.lock();
        responded_at.retain(|_, at| at.elapsed() <= validity);
        let configs = metrics.membership_config.get_joint_config();
        is_quorum(configs, |node| {
            node == metrics.id || responded_at.contains_key(&node)
        })
    }

    /// The last entry that `follower` has acknowledged to this node as the leader with `vote`.
    pub(crate) fn acknowledged_by(&self, follower: NodeId, vote: Vote) -> Option<LogId> {
        let metrics = self.0.metrics.get()?.borrow_watched();
        if metrics.vote.leader_id != vote.leader_id {
            return None;
        }
        let matched = metrics.replication.as_ref()?.get(&follower.get());
        matched.copied().flatten()
    }
}

/// Whether `includes` holds for a majority of each set of voters. There are two sets while the
/// membership changes.
fn is_quorum(configs: &[BTreeSet<u64>], includes: impl Fn(u64) -> bool) -> bool {
    configs.iter().all(|voters| {
        let included = voters.iter().filter(|voter| includes(**voter));
        2 * included.count() > voters.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_membership_needs_both_majorities() {
        let configs = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 3, 4])];
        assert!(is_quorum(&configs[..1], |node| node <= 2));
        assert!(!is_quorum(&configs, |node| node <= 2));
        assert!(!is_quorum(&configs, |node| node >= 3));
        assert!(is_quorum(&configs, |node| node != 3));
    }
}
