//! Bounds the size of the message log when messages arrive faster than retention removes them.
//!
//! While the shards of a core exceed the budget by an eighth, appends to the larger ones wait. With
//! one shard, the default, that is all appends. Those that the shard's append credit covers may
//! take another eighth.
//!
//! Retention ends the wait: it frees garbage, and makes the largest holders pay.

use std::time::Duration;

use quorate_model::message_log::ShardCommand;
use quorate_model::protocol::wire;

use crate::message_log::Shard;
use crate::message_log::append_credit::COPIED_BYTES_PER_CREDIT;
use crate::message_log::retention::budget::{Budget, min_garbage_bytes};
use crate::message_log::shards::Shards;
use crate::raft::wire::message::PeerRequest;
use crate::state::core::Core;

/// How often a waiting append checks the shard again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Which appends a shard has room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Room {
    All,
    CoveredByCredit,
    None,
}

/// Whether `commands` for `shard` must wait for retention.
pub(crate) fn must_wait(
    core: &Core,
    shards: &Shards,
    shard: &Shard,
    commands: &[ShardCommand],
) -> bool {
    let is_append = |command: &ShardCommand| matches!(command, ShardCommand::Append { .. });
    if !commands.iter().any(is_append) {
        return false;
    }
    let must_wait = match room(core, shards, shard) {
        Room::All => false,
        Room::CoveredByCredit => !shard.append_credit().covers(commands),
        Room::None => true,
    };
    if must_wait {
        let bytes = shard.retained_bytes();
        tracing::debug!(shard = shard.number, bytes, "append waits for retention");
    }
    must_wait
}

/// Whether this core leads `shard`, and the encoded Raft RPC relays an append that must wait. The
/// follower has checked its own replica, but that may lag.
pub(crate) fn must_refuse_relayed(core: &Core, shards: &Shards, shard: &Shard, rpc: &[u8]) -> bool {
    if shard.replica.leader_term().is_none() || room(core, shards, shard) == Room::All {
        return false;
    }
    let Ok(PeerRequest::Propose { request, .. }) = PeerRequest::decode(rpc, usize::MAX) else {
        return false;
    };
    let request = wire::decode_request::<ShardCommand>(&request);
    request.is_ok_and(|request| must_wait(core, shards, shard, &request.commands))
}

fn room(core: &Core, shards: &Shards, shard: &Shard) -> Room {
    let config = core.config();
    // This much of a shard can be garbage that is not collected yet.
    let uncounted_bytes = min_garbage_bytes(config) + config.compaction.shard_purge_bytes;
    let counted_bytes = |shard: &Shard| shard.retained_bytes().saturating_sub(uncounted_bytes);
    let bytes = counted_bytes(shard);
    if bytes == 0 || shard.stores_objects {
        return Room::All;
    }
    let shards = shards.of_sessions();
    let total_bytes: u64 = shards.iter().map(counted_bytes).sum();
    let shard_count = shards.len().max(1) as u64;
    let exceeds = |limit: u64| total_bytes > limit && bytes > limit / shard_count;

    let is_refusing = core.read_local(|state| state.view().refuses_any_filter());
    let budget = Budget::of_sessions(config);
    let limit = budget.max_stored_bytes(is_refusing);
    let limit_with_credit = limit.saturating_add(budget.bytes / COPIED_BYTES_PER_CREDIT as u64);
    if exceeds(limit_with_credit) {
        Room::None
    } else if exceeds(limit) {
        Room::CoveredByCredit
    } else {
        Room::All
    }
}
