//! Settings and limits for a core, fixed at startup.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use openraft::SnapshotPolicy;
use quorate_model::cluster::rules::AutocleanPolicy;
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::mutant::ActiveMutant;
use quorate_model::timing::Timing;
use quorate_raft_store::StoreConfig;

/// Allowance for the framing and headers around a peer message's payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64 * 1024;
/// A generous allowance for a batch's framing around its requests.
const BATCH_OVERHEAD_BYTES: usize = 64 * 1024;
/// The largest request that fits into an entry of its own.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_ENTRY_BYTES - BATCH_OVERHEAD_BYTES;

/// Settings of one core. The defaults from `new` suit a local network and a disk that syncs within
/// a few tens of milliseconds.
#[derive(Debug, Clone)]
pub struct CoreConfig {
    pub node: NodeId,
    /// Restart counter. It must be higher than at the previous start, so that the cluster can
    /// reject requests left over from earlier runs.
    pub incarnation: Incarnation,
    /// Staggers election timeouts: a lower slot has a shorter timeout. Slots start at 0 and are
    /// unique to each core; see [`ElectionTiming`].
    pub election_slot: u32,
    /// openraft's heartbeat interval, which is also its AppendEntries timeout. It must exceed a
    /// typical disk sync. Heartbeats are actually sent once per tick, every 1.5 intervals.
    pub heartbeat_interval: Duration,
    /// Default timeout for `Core::propose`.
    pub propose_timeout: Duration,
    /// Default timeout for `Core::read`, which fetches a read index from the leader and waits until
    /// this node has applied it.
    pub read_timeout: Duration,
    /// Timeout for a membership change, including the time that learners need to catch up.
    pub membership_timeout: Duration,
    /// Durations of the leases, which nodes renew with the leader to show that they are alive, and
    /// related cluster-wide timeouts.
    pub timing: Timing,
    pub limits: CoreLimits,
    pub compaction: CompactionConfig,
    /// Raft store settings. The `offload` field, which says where snapshots are encoded and
    /// restored, is overridden according to [`crate::IoMode`].
    pub store: StoreConfig,
    /// Disk budget for the message log, which stores messages for persistent sessions and is
    /// separate from the Raft log. Beyond it, sessions lose their oldest messages. `None` disables
    /// trimming of the message log.
    pub max_log_bytes: Option<u64>,
    /// Age beyond which persistent sessions lose undelivered messages. It has no effect if
    /// `max_log_bytes` is `None`.
    pub max_message_age: Option<Duration>,
    /// Limit on the undelivered messages of each offline session.
    pub backlog_quota: BacklogQuota,
    /// Free disk space, in bytes, below which new messages for persistent sessions are refused.
    pub min_free_disk: Option<u64>,
    /// When members that stay down are removed automatically.
    pub autoclean: AutocleanPolicy,
    /// Whether this node also serves MQTT clients.
    pub serves_clients: bool,
    /// Seed for the hash index of the cluster state. It never affects results, and is random at
    /// every start so that clients cannot craft collisions.
    pub hash_seed: u64,
    /// The deliberate bug, if any, that is enabled to verify that the tests detect it.
    pub mutant: ActiveMutant,
}

/// Limit on one session's undelivered messages. Beyond it, the oldest are dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BacklogQuota {
    pub messages: Option<u64>,
    pub bytes: Option<u64>,
}

/// Upper bounds on a core's queues and on the data that it receives from peers.
///
/// A *command* is one change to the cluster state. A node sends commands to the leader in
/// *requests*, and the leader writes several requests as one Raft entry.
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
    /// Entries and payload bytes in one AppendEntries request.
    pub append_entries: u64,
    pub append_bytes: usize,
    /// Size of one peer message, sent or received.
    pub message_bytes: usize,
    /// Size of a snapshot that this node accepts from a leader.
    pub snapshot_bytes: u64,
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
}

/// The range of a core's election timeout.
///
/// openraft 0.9 picks its election timeout once, at startup, and checks it only on ticks, which
/// occur every 1.5 heartbeat intervals. Two cores whose timeouts fell into the same tick would
/// split the vote repeatedly. Each election slot therefore owns one tick: slot `s` has a timeout
/// between `s + 2 1/3` and `s + 2 2/3` ticks.
///
/// After the last message from a leader, a core waits for openraft's leader lease, which lasts
/// `max`, and then for its own timeout. With a 100 ms heartbeat interval, and including one tick,
/// that is at most 950 ms in slot 0, 1.25 s in slot 1 and 1.55 s in slot 2. The live core with the
/// lowest slot usually wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTiming {
    pub min: Duration,
    pub max: Duration,
}

impl CoreConfig {
    pub fn new(node: NodeId, incarnation: Incarnation, election_slot: u32) -> Self {
        Self {
            node,
            incarnation,
            election_slot,
            heartbeat_interval: Duration::from_millis(100),
            propose_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(10),
            membership_timeout: Duration::from_secs(30),
            timing: Timing::DEFAULT,
            limits: CoreLimits::default(),
            compaction: CompactionConfig::default(),
            store: StoreConfig::default(),
            max_log_bytes: Some(4 << 30),
            max_message_age: None,
            backlog_quota: BacklogQuota::default(),
            min_free_disk: None,
            autoclean: AutocleanPolicy::NEVER,
            serves_clients: true,
            hash_seed: RandomState::new().hash_one(node.get()),
            mutant: ActiveMutant::NONE,
        }
    }

    pub fn election_timing(&self) -> ElectionTiming {
        let third_of_tick = self.heartbeat_interval / 2;
        // `s + 2 1/3` ticks is `3s + 7` thirds of a tick.
        let min_thirds = self.election_slot * 3 + 7;
        ElectionTiming {
            min: third_of_tick * min_thirds,
            max: third_of_tick * (min_thirds + 1),
        }
    }

    /// Checks that the settings are consistent. In particular, every request or entry that a core
    /// may create must fit into a peer message.
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.timing.validate().map_err(|error| error.to_string())?;
        let limits = &self.limits;
        let payload_limits = [
            ("request_bytes", limits.request_bytes),
            ("append_bytes", limits.append_bytes),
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
        let timing = self.election_timing();
        openraft::Config {
            cluster_name: String::from("quorate"),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min: millis(timing.min),
            election_timeout_max: millis(timing.max),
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
            append_bytes: 8 * MIB,
            message_bytes: 24 * MIB,
            snapshot_bytes: 4 * 1024 * MIB as u64,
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
        }
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn inconsistent_limits_are_rejected() {
        let config = CoreConfig::new(NodeId::new(1), Incarnation::new(1), 0);
        assert_eq!(config.validate(), Ok(()));
        let assert_rejected = |change: fn(&mut CoreLimits), expected: &str| {
            let mut config = config.clone();
            change(&mut config.limits);
            let error = config.validate().unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        assert_rejected(
            |limits| limits.message_bytes = 1024,
            "message_bytes is 1024",
        );
        assert_rejected(|limits| limits.append_bytes = usize::MAX, "append_bytes");
        assert_rejected(|limits| limits.request_bytes = 16 << 20, "request_bytes");
        assert_rejected(|limits| limits.waiting_reads = 0, "waiting_reads is 0");
    }

    #[test]
    fn election_slots_never_share_a_tick() {
        let tick = Duration::from_millis(150);
        for slot in 0..7 {
            let config = CoreConfig::new(NodeId::new(1), Incarnation::new(1), slot);
            let timing = config.election_timing();
            let tick_index = |time: Duration| time.as_nanos() / tick.as_nanos();
            assert_eq!(tick_index(timing.min), u128::from(slot) + 2);
            assert_eq!(tick_index(timing.max), u128::from(slot) + 2);
            assert!(config.raft_config().validate().is_ok());
        }
    }
}
