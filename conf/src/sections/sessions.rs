//! The `[sessions]` section.

use super::declare::section;
use crate::value::byte_size::ByteSize;
use crate::value::human_duration::HumanDuration;
use crate::value::syntax::{duration, integer, size};

/// Leaves room for a few maximum-size entries in each shard of the message log.
const MIN_LOG_BYTES: u64 = 64_000_000;

section! {
    /// Limits of the message log, in which cores store messages for persistent sessions.
    pub struct SessionsConfig {
        /// Approximate maximum size of the message log on each core's disk, at least 64000000
        /// bytes. Above it, the oldest messages are dropped even if sessions have not received
        /// them; `quorate session list --by-backlog` shows which sessions would be affected first.
        /// Use the same value on all cores.
        #[key(size(MIN_LOG_BYTES..=u64::MAX), default = "4GB")]
        pub max_log_bytes: ByteSize,

        /// Age after which messages are dropped from the message log even if sessions have not
        /// received them, or "off" for no limit. Messages may stay longer when little is published.
        /// Use the same value on all cores.
        #[key(duration().or_off(), default = "off")]
        pub max_message_age: Option<HumanDuration>,

        /// Maximum number of messages stored for one offline client, or "off" for no limit. Above
        /// it, the oldest are dropped and counted in the metric quorate_message_log_dropped_total.
        /// Use the same value on all cores.
        #[key(integer(1..=u32::MAX).or_off(), default = "off")]
        pub max_backlog_messages: Option<u32>,

        /// Maximum total size of the messages stored for one offline client, or "off" for no limit.
        /// Above it, the oldest are dropped and counted in the metric
        /// quorate_message_log_dropped_total. Use the same value on all cores.
        #[key(size(1..=u64::MAX).or_off(), default = "off")]
        pub max_backlog_bytes: Option<ByteSize>,

        /// Free disk space that every core must have. Below it, messages that would be stored for
        /// persistent sessions are rejected (their publishers are disconnected, and
        /// retransmit) until space is freed. Use the same value on all cores.
        #[key(size(1..=u64::MAX), default = "500MB")]
        pub min_free_disk: ByteSize,
    }
}
