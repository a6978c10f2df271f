//! Bounds the size of a shard when messages arrive faster than its collector removes them.
//!
//! Appends wait while the shard is well above its capacity. The wait ends, because the collector
//! then either frees the excess, or finds that it is needed and raises the shard's alarm.

use std::time::Duration;

use quorate_model::message_log::{LogAlarm, LogLayout};
use quorate_model::state::command::Command;

use crate::config::CoreConfig;
use crate::message_log::Shard;
use crate::state::core::Core;

/// How often a waiting append checks the shard again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A shard's part of `sessions.max_log_bytes`.
pub(super) fn shard_capacity(config: &CoreConfig, layout: &LogLayout) -> u64 {
    config.sessions.max_log_bytes.bytes() / layout.max_shards_per_core() as u64
}

/// The Raft log is purged in steps, so a compaction may not free less garbage than this.
pub(super) const fn min_garbage_bytes(config: &CoreConfig) -> u64 {
    2 * config.compaction.shard_purge_bytes
}

/// Whether `commands` must wait for the collector. Under the alarm they do not: brokers already
/// refuse publishes, and must be able to complete those that they had accepted.
pub(crate) fn must_wait(core: &Core, shard: &Shard, commands: &[Command]) -> bool {
    let is_append = |command: &Command| matches!(command, Command::Append { .. });
    let allowance = 2 * min_garbage_bytes(core.config());
    let bytes = shard.retained_bytes().saturating_sub(allowance);
    if bytes == 0 || !commands.iter().any(is_append) {
        return false;
    }
    core.read_local(|state| {
        let is_overfull = |layout| bytes / 5 > shard_capacity(core.config(), layout) / 4;
        state.view().log_layout().is_some_and(is_overfull)
            && !LogAlarm::full_shard(shard.number).is_raised(state.view())
    })
}
