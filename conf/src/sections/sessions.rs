//! The `[sessions]` section.

use quorate_model::cluster::log_layout::default_replication;
use quorate_model::limits::MAX_SHARDS;

use super::declare::section;
use crate::value::byte_size::ByteSize;
use crate::value::consumer_pattern::ConsumerPattern;
use crate::value::human_duration::HumanDuration;
use crate::value::syntax::{duration, integer, list, parsed, size};

/// Leaves room for a few maximum-size entries in each of four shards.
const MIN_LOG_BYTES: u64 = 64_000_000;

section! {
    /// Limits of the message log, in which cores store messages for persistent sessions.
    pub struct SessionsConfig {
        /// Number of shards for sessions in the message log, each a Raft group. Streams, queues and
        /// sinks get as many again, up to 16. More shards let more core nodes
        /// share the load, but each costs CPU time at low rates. By default there is one, or one
        /// per core node if `cluster.bootstrap_expect` exceeds `log_replicas`. Takes effect only on
        /// the node that forms the cluster. Later, use `quorate cluster resize`.
        #[key(integer(1..=MAX_SHARDS as u32).optional(), example = 5)]
        pub log_shards: Option<u8>,

        /// Replication factor of each shard, capped at the number of core nodes. A shard accepts
        /// writes while a majority of its replicas is up. By default it is 3, and becomes 5 once
        /// the cluster has five core nodes. A change takes effect when all core nodes have it.
        #[key(integer(1..=7).optional(), example = 3)]
        pub log_replicas: Option<u8>,

        /// Approximate maximum size of the message log on each core's disk, at least 64000000
        /// bytes. Once backlogs fill 60% of it, an alarm names the user or client that holds the
        /// most. Above 87%, that holder loses its oldest messages. A lower limit applies if the
        /// cores' disks are too small for this one. Use the same value on all cores.
        #[key(size(MIN_LOG_BYTES..=u64::MAX), default = "4GB", live = true)]
        pub max_log_bytes: ByteSize,

        /// Sessions and shared subscriptions that must never lose a message for lack of space. If
        /// one of them holds the most once the log is 70% full, the publishes that match it are
        /// refused instead. Each entry is "client:ID", "user:NAME", "group:NAME" or "*", and a
        /// name may end with `*`. An entry covers only the default tenant, unless its name is written
        /// `TENANT:NAME`. Use the same value on all cores.
        #[key(
            list("consumer", parsed()),
            example = ["user:billing", "group:orders-*"],
            live = true
        )]
        pub refuse_when_full: Vec<ConsumerPattern>,

        /// Age after which messages are dropped from the message log even if sessions have not
        /// received them, or "off" for no limit. Use the same value on all cores.
        #[key(duration().or_off(), default = "off", live = true)]
        pub max_message_age: Option<HumanDuration>,

        /// Maximum number of messages stored for one offline client, or "off" for no limit. Above
        /// it, the oldest are dropped and counted in the metric quorate_message_log_dropped_total.
        /// Use the same value on all cores.
        #[key(integer(1..=u32::MAX).or_off(), default = "off", live = true)]
        pub max_backlog_messages: Option<u32>,

        /// Maximum total size of the messages stored for one offline client, or "off" for no limit.
        /// Above it, the oldest are dropped and counted in the metric
        /// quorate_message_log_dropped_total. Use the same value on all cores.
        #[key(size(1..=u64::MAX).or_off(), default = "off", live = true)]
        pub max_backlog_bytes: Option<ByteSize>,

        /// Free disk space below which a core stops storing messages for persistent sessions and
        /// hands over any leadership. A shard accepts messages only while a majority of its
        /// replicas has this much. At most a quarter of the disk is kept free. Use the same value
        /// on all cores.
        #[key(size(1..=u64::MAX), default = "500MB", live = true)]
        pub min_free_disk: ByteSize,
    }
}

impl SessionsConfig {
    /// The number of shards of a cluster that this node forms. Cores that all store the whole log
    /// gain little from dividing it, and would pay for a Raft entry in each shard.
    pub fn shard_count(&self, expected_cores: Option<u16>) -> u8 {
        let cores = expected_cores.unwrap_or(1).min(MAX_SHARDS as u16) as u8;
        let replicas = self
            .log_replicas
            .unwrap_or(default_replication(cores.into()));
        let automatic = if cores > replicas { cores } else { 1 };
        self.log_shards.unwrap_or(automatic)
    }
}
