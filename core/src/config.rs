//! Settings and limits for a core. All but [`StorageLimits`] are fixed at startup.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use parking_lot::RwLock;
use quorate_conf::{ClusterConfig, QuotasConfig, SessionsConfig};
use quorate_model::ids::{Incarnation, NodeId, Revision};
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_raft_store::StoreConfig;

use crate::threads::Threads;

/// Allowance for the framing and headers around a peer message's payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64 * 1024;
/// A generous allowance for a batch's framing around its requests.
const BATCH_OVERHEAD_BYTES: usize = 64 * 1024;
/// The largest request that fits into an entry of its own.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_ENTRY_BYTES - BATCH_OVERHEAD_BYTES;
/// The length of [`CoreConfig::leader_lease`], in heartbeat intervals.
pub(crate) const LEADER_LEASE_HEARTBEATS: u32 = 5;

/// Settings of one core. The defaults from `new` suit a local network and a disk that syncs within
/// a few tens of milliseconds.
#[derive(Debug, Clone)]
pub struct CoreConfig {
    pub node: NodeId,
    /// Must be higher than at the previous start, so that the cluster can reject leftover requests.
    pub incarnation: Incarnation,
    /// Default timeout for `Core::propose`.
    pub propose_timeout: Duration,
    /// Default timeout for `Core::read`.
    pub read_timeout: Duration,
    /// Timeout for a membership change, including the time that learners need to catch up.
    pub membership_timeout: Duration,
    /// The heartbeat interval and related cluster-wide timeouts.
    pub timing: Timing,
    pub limits: CoreLimits,
    pub compaction: CompactionConfig,
    /// Raft store settings. The `offload` field, which says where snapshots are encoded and
    /// restored, is overridden according to [`crate::IoMode`].
    pub store: StoreConfig,
    pub storage: Arc<RwLock<StorageLimits>>,
    /// The name and timing in this section are not used; `NodeSettings` supplies them.
    pub cluster: ClusterConfig,
    /// If false, the message log is never trimmed, even of messages that no session needs.
    pub trims_message_log: bool,
    pub serves_clients: bool,
    /// The node's memory in bytes, if known. The message log's indexes take a part of it.
    pub memory_limit: Option<u64>,
    /// Called after a large part of the state was dropped. The allocator may otherwise keep that
    /// memory for the threads that allocated it.
    pub release_free_memory: fn(),
    /// The threads that load a snapshot of the cluster state, and apply its large entries.
    pub threads: Threads,
    /// Seed for the caches of matched topics. It never affects results, and is random at
    /// every start so that clients cannot craft collisions.
    pub hash_seed: u64,
}

/// The limits on what clients store, which can change while the core runs.
#[derive(Debug, Clone, Default)]
pub struct StorageLimits {
    pub sessions: SessionsConfig,
    /// In force for the whole cluster while this core leads it.
    pub quotas: QuotasConfig,
    /// The revision of the cluster-wide configuration that these values include.
    pub config_revision: Revision,
}

/// Upper bounds on a core's queues and on the data that it receives from peers.
#[derive(Debug, Clone)]
pub struct CoreLimits {
    /// Commands and bytes that this node queues before sending them to the leader.
    pub proposal_commands: usize,
    pub proposal_bytes: usize,
    /// Commands and bytes in one request from this node to the leader.
    pub request_commands: usize,
    pub request_bytes: usize,
    /// Requests and bytes that this node queues as leader before writing them to the log.
    pub leader_queue_requests: usize,
    pub leader_queue_bytes: usize,
    /// Entries that the leader has proposed but not yet applied.
    pub entries_in_flight: usize,
    /// Readers waiting for a read index.
    pub waiting_reads: usize,
    /// Entries in one AppendEntries request. `StoreConfig` limits their size.
    pub append_entries: u64,
    /// Size of one peer message, sent or received.
    pub message_bytes: usize,
}

/// When to take a snapshot and how much of the Raft log to purge.
#[derive(Debug, Clone)]
pub struct CompactionConfig {
    /// A snapshot is taken once the log since the last snapshot is larger than that snapshot and
    /// exceeds either this size or `min_log_entries`. This keeps snapshot writes proportional to
    /// log writes, whatever the size of the state.
    pub min_log_bytes: u64,
    /// Limits the entry count too, because a small entry takes several times its encoded size in
    /// memory until it is purged.
    pub min_log_entries: u64,
    /// Entries and bytes of log retained below a snapshot, so that a core that was briefly offline
    /// can catch up without a snapshot.
    pub tail_entries: u64,
    pub tail_bytes: u64,
    /// A shard of the message log is purged in steps of this size.
    pub shard_purge_bytes: u64,
}

impl CoreConfig {
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            node,
            incarnation,
            propose_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(10),
            membership_timeout: Duration::from_secs(30),
            timing: Timing::DEFAULT,
            limits: CoreLimits::default(),
            compaction: CompactionConfig::default(),
            store: StoreConfig::default(),
            storage: Arc::default(),
            cluster: ClusterConfig {
                autoclean: None,
                ..ClusterConfig::default()
            },
            trims_message_log: true,
            serves_clients: true,
            memory_limit: None,
            release_free_memory: || {},
            threads: Threads::ONE,
            hash_seed: RandomState::new().hash_one(node.get()),
        }
    }

    pub(crate) fn sessions(&self) -> SessionsConfig {
        self.storage.read().sessions.clone()
    }

    /// Whether the storage limits include the cluster-wide configuration in `view`. Until they do,
    /// enforcing them might drop data that the operator has made room for.
    pub(crate) fn has_current_limits(&self, view: &ClusterView) -> bool {
        self.storage.read().config_revision >= view.config().revision
    }

    /// openraft's leader lease. For this long after hearing from the leader, a follower grants no
    /// votes; it then waits for a random time of four to five heartbeat intervals before it
    /// campaigns. A leader that no quorum has acknowledged for this long accepts no writes.
    ///
    /// Failover must fit into 1.5 s. It takes up to two leases, two more heartbeat intervals if the
    /// old leader can still send, and the time to vote and to retry the waiting requests.
    pub fn leader_lease(&self) -> Duration {
        self.timing.heartbeat_interval * LEADER_LEASE_HEARTBEATS
    }

    /// Checks that the settings are consistent. In particular, every request or entry that a core
    /// may create must fit into a peer message.
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.timing.validate().map_err(|error| error.to_string())?;
        let limits = &self.limits;
        let payload_limits = [
            ("request_bytes", limits.request_bytes),
            ("replication_read_bytes", self.store.replication_read_bytes),
            ("the largest entry", MAX_ENTRY_BYTES),
        ];
        for (name, bytes) in payload_limits {
            let required = bytes.saturating_add(MESSAGE_OVERHEAD_BYTES);
            let message_bytes = limits.message_bytes;
            if message_bytes < required {
                return Err(format!(
                    "message_bytes is {message_bytes}, but {name} of {bytes} bytes needs {required}"
                ));
            }
        }
        if limits.request_bytes > MAX_REQUEST_BYTES {
            let request_bytes = limits.request_bytes;
            return Err(format!(
                "request_bytes is {request_bytes}, but the maximum is {MAX_REQUEST_BYTES}"
            ));
        }
        let count_limits = [
            ("proposal_commands", limits.proposal_commands),
            ("request_commands", limits.request_commands),
            ("leader_queue_requests", limits.leader_queue_requests),
            ("entries_in_flight", limits.entries_in_flight),
            ("waiting_reads", limits.waiting_reads),
        ];
        match count_limits.into_iter().find(|(_, count)| *count == 0) {
            Some((name, _)) => Err(format!("{name} is 0, but must be at least 1")),
            None => Ok(()),
        }
    }

    /// Builds the openraft configuration. Automatic snapshots and purges are disabled because
    /// `Compactor` triggers them.
    pub(crate) fn raft_config(&self) -> openraft::Config {
        let lease = millis(self.leader_lease());
        openraft::Config {
            cluster_name: String::from("quorate"),
            heartbeat_interval: millis(self.timing.heartbeat_interval),
            // An append counts as a heartbeat.
            heartbeat_min_interval: Some(millis(self.timing.heartbeat_interval / 2)),
            election_timeout_min: lease - millis(self.timing.heartbeat_interval),
            election_timeout_max: lease,
            enable_pre_vote: Some(true),
            // A restarted leader would campaign at once and without a pre-vote, which could depose
            // its successor.
            enable_leader_restore: Some(false),
            max_payload_entries: self.limits.append_entries,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..openraft::Config::default()
        }
    }
}

impl Default for CoreLimits {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            proposal_commands: 65_536,
            proposal_bytes: 64 * MIB,
            request_commands: 16_384,
            request_bytes: 5 * MIB,
            leader_queue_requests: 4_096,
            leader_queue_bytes: 64 * MIB,
            entries_in_flight: 1,
            waiting_reads: 65_536,
            append_entries: 64,
            message_bytes: 24 * MIB,
        }
    }
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            min_log_bytes: 4 * 1024 * 1024,
            min_log_entries: 512,
            tail_entries: 256,
            tail_bytes: 4 * 1024 * 1024,
            shard_purge_bytes: 4 * 1024 * 1024,
        }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader that can only send is heard for two more heartbeats. The rest of the 1.5 s that a
    /// failover may take is needed to vote and to retry the waiting requests.
    #[test]
    fn longest_election_timeout_leaves_time_for_a_failover() {
        let config = CoreConfig::new(NodeId::new(1), Incarnation::new(1));
        let timeout = Duration::from_millis(config.raft_config().election_timeout_max);
        let until_campaign = 2 * config.timing.heartbeat_interval + config.leader_lease() + timeout;
        assert!(until_campaign <= Duration::from_millis(1_200));
    }

    #[test]
    fn inconsistent_limits_are_rejected() {
        let config = CoreConfig::new(NodeId::new(1), Incarnation::new(1));
        assert_eq!(config.validate(), Ok(()));
        let assert_rejected = |change: fn(&mut CoreConfig), expected: &str| {
            let mut config = config.clone();
            change(&mut config);
            let error = config.validate().unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        assert_rejected(
            |config| config.limits.message_bytes = 1024,
            "message_bytes is 1024",
        );
        assert_rejected(
            |config| config.store.replication_read_bytes = usize::MAX,
            "replication_read_bytes",
        );
        assert_rejected(
            |config| config.limits.request_bytes = 16 << 20,
            "request_bytes",
        );
        assert_rejected(
            |config| config.limits.waiting_reads = 0,
            "waiting_reads is 0",
        );
    }
}
