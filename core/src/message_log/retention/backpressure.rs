//! Bounds the size of a shard when messages arrive faster than garbage collection removes them.
//!
//! Appends wait while the shard is more than 25% above its capacity. The garbage collector ends the
//! wait: it either frees the excess, or finds that sessions need it and marks the shard as full.

use std::time::Duration;

use quorate_model::message_log::{LogAlarm, LogLayout, ShardCommand};

use crate::config::CoreConfig;
use crate::message_log::Shard;
use crate::state::core::Core;

/// How often a waiting append checks the shard again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The size limit of one shard: `sessions.max_log_bytes`, divided among the shards on a core.
pub(super) fn shard_capacity(config: &CoreConfig, layout: &LogLayout) -> u64 {
    config.sessions().max_log_bytes.bytes() / layout.max_shards_per_core() as u64
}

/// The least garbage that is worth compacting. The Raft log is purged in steps, so compacting less
/// might free no space.
pub(super) const fn min_garbage_bytes(config: &CoreConfig) -> u64 {
    2 * config.compaction.shard_purge_bytes
}

/// Whether `commands` must wait for garbage collection. Appends to a shard that is marked as full
/// do not wait: brokers then reject new publishes, and those already in flight must complete.
pub(crate) fn must_wait(core: &Core, shard: &Shard, commands: &[ShardCommand]) -> bool {
    let is_append = |command: &ShardCommand| matches!(command, ShardCommand::Append { .. });
    // The allowance ensures that even a very small shard has enough garbage to be compacted.
    let allowance = 2 * min_garbage_bytes(core.config());
    let bytes = shard.retained_bytes().saturating_sub(allowance);
    if bytes == 0 || !commands.iter().any(is_append) {
        return false;
    }
    core.read_local(|state| {
        let layout = state.view().log_layout();
        let capacity = layout.map(|layout| shard_capacity(core.config(), layout));
        capacity.is_some_and(|capacity| bytes.saturating_sub(capacity) > capacity / 4)
            && !state.view().has_alarm(LogAlarm::FullShard(shard.number))
    })
}
