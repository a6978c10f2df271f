//! Bounds the size of the message log when messages arrive faster than retention removes them.
//!
//! While the shards of a core exceed the budget by an eighth, appends to the larger ones wait. With
//! one shard, the default, that is all appends. Those that the shard's append credit covers may
//! take another eighth.
//!
//! Retention ends the wait: it frees garbage, and makes the largest holders pay.

use std::time::Duration;

use quorate_model::message_log::ShardCommand;

use crate::message_log::Shard;
use crate::message_log::append_credit::COPIED_BYTES_PER_CREDIT;
use crate::message_log::retention::budget::{Budget, min_garbage_bytes};
use crate::message_log::shards::Shards;
use crate::state::core::Core;

/// How often a waiting append checks the shard again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Whether `commands` for `shard` must wait for retention.
pub(crate) fn must_wait(
    core: &Core,
    shards: &Shards,
    shard: &Shard,
    commands: &[ShardCommand],
) -> bool {
    let is_append = |command: &ShardCommand| matches!(command, ShardCommand::Append { .. });
    // This much of a shard can be garbage that is not collected yet.
    let config = core.config();
    let allowance = min_garbage_bytes(config) + config.compaction.shard_purge_bytes;
    let counted_bytes = |shard: &Shard| shard.retained_bytes().saturating_sub(allowance);
    let bytes = counted_bytes(shard);
    if bytes == 0 || !commands.iter().any(is_append) {
        return false;
    }
    let is_refusing = core.read_local(|state| state.view().refuses_any_filter());
    let budget = Budget::of_sessions(config);
    let mut limit = budget.max_stored_bytes(is_refusing);
    if shard.append_credit().covers(commands) {
        limit = limit.saturating_add(budget.bytes / COPIED_BYTES_PER_CREDIT as u64);
    }
    let shards = shards.all();
    let exceeds_its_part = bytes > limit / shards.len().max(1) as u64;
    let must_wait = exceeds_its_part && shards.iter().map(counted_bytes).sum::<u64>() > limit;
    if must_wait {
        tracing::debug!(
            shard = shard.number,
            bytes,
            limit,
            "append waits for retention"
        );
    }
    must_wait
}
