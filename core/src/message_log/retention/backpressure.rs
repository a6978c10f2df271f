//! Bounds the size of the message log when messages arrive faster than retention removes them.
//!
//! Once the shards of a core exceed their budget by a sixteenth, the larger ones are *overfull*,
//! and brokers hold back their heavy publishers. If that is not enough, all appends to them wait
//! from an eighth on. Those that the shard's append credit covers may take another eighth.
//!
//! Retention ends the wait: it frees garbage, and makes the largest holders pay.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::log_limits::LogLimitsUpdate;
use quorate_model::message_log::{LogAlarm, ShardCommand};
use quorate_model::protocol::wire;
use quorate_model::state::view::ClusterView;

use crate::message_log::Shard;
use crate::message_log::append_credit::COPIED_BYTES_PER_CREDIT;
use crate::message_log::retention::budget::{self, Budget, min_garbage_bytes};
use crate::message_log::shards::{DiskLevel, Shards, count_open};
use crate::raft::wire::message::PeerRequest;
use crate::state::core::Core;

/// How often a waiting append checks the shard again.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// What heavy publishers can append before they are held back again.
const BURST_BYTES: u64 = 32 << 20;

/// Which appends a shard has room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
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
    let must_wait = match admission(core, shards, shard) {
        Admission::All => false,
        Admission::CoveredByCredit => !shard.append_credit().covers(commands),
        Admission::None => true,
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
    if shard.replica.leader_term().is_none() || admission(core, shards, shard) == Admission::All {
        return false;
    }
    let Ok(PeerRequest::Propose { request, .. }) = PeerRequest::decode(rpc, usize::MAX) else {
        return false;
    };
    let request = wire::decode_request::<ShardCommand>(&request);
    request.is_ok_and(|request| must_wait(core, shards, shard, &request.commands))
}

/// Tells the brokers whether `shard` is overfull, while this core leads it. Never returns.
pub(crate) async fn announce(core: Core, shards: Arc<Shards>, shard: Shard) {
    let mut applied = shard.replica.watch_applied();
    loop {
        let is_leader = shard.replica.leader_term().is_some();
        if !is_leader || core.read_local(|state| state.view().cluster_version()) < 4 {
            core.sleep_aligned(IDLE_INTERVAL).await;
            continue;
        }
        applied.borrow_and_update();
        let fill = Fill::of(&core, &shards, &shard);
        let headroom = fill.map_or(u64::MAX, |fill| fill.headroom(fill.overfull_limit));
        let has_room_for_burst =
            fill.is_some_and(|fill| fill.headroom(fill.limit_with_credit) > BURST_BYTES);
        let may_use_credit = has_room_for_burst && shard.append_credit().is_ample();
        let is_overfull = headroom == 0 && !may_use_credit;
        let was_overfull = core.read_local(|state| {
            let overfull = &state.view().log_limits().overfull_shards;
            overfull.contains(&shard.number)
        });
        if is_overfull != was_overfull {
            let shard = shard.number;
            let update = LogLimitsUpdate::Overfull { shard, is_overfull };
            if let Err(error) = budget::commit(&core, update).await {
                tracing::debug!(shard, %error, "failed to announce an overfull shard; will retry");
            }
        }
        tokio::select! {
            biased;
            () = core.sleep_aligned(IDLE_INTERVAL) => {}
            Ok(()) = applied.changed() => tokio::time::sleep(budget::time_to_fill(headroom)).await,
        }
    }
}

fn admission(core: &Core, shards: &Shards, shard: &Shard) -> Admission {
    if shards.disk_level() >= DiskLevel::Critical && shard.replica.leader_term().is_some() {
        return Admission::None;
    }
    if counted_bytes(core, shard) == 0 {
        return Admission::All;
    }
    match Fill::of(core, shards, shard) {
        Some(fill) if fill.headroom(fill.limit_with_credit) == 0 => Admission::None,
        Some(fill) if fill.headroom(fill.limit) == 0 => Admission::CoveredByCredit,
        _ => Admission::All,
    }
}

/// This much of a shard can be garbage that is not collected yet.
fn uncounted_bytes(core: &Core) -> u64 {
    min_garbage_bytes(core.config()) + core.config().compaction.shard_purge_bytes
}

fn counted_bytes(core: &Core, shard: &Shard) -> u64 {
    shard.retained_bytes().saturating_sub(uncounted_bytes(core))
}

/// A shard's size, and the limits for all shards that share its budget, in ascending order.
#[derive(Clone, Copy, Debug)]
struct Fill {
    bytes: u64,
    total_bytes: u64,
    shard_count: u64,
    overfull_limit: u64,
    limit: u64,
    limit_with_credit: u64,
}

/// Whether publishes are refused because the log is full. A tenant that has merely reached its
/// quota must not raise the limit of the whole log.
fn refuses_for_full_log(view: &ClusterView) -> bool {
    if !view.refuses_any_filter() {
        return false;
    }
    let tenants = view.policy().tenants();
    // The refused filters sort after the alarms of interest, and can be many.
    let alarms = view.alarms();
    let mut alarms = alarms.take_while(|alarm| !matches!(alarm, LogAlarm::RefusedFilter(_)));
    alarms.any(|alarm| match alarm {
        LogAlarm::LargeBacklog(backlog) => {
            let quotas = tenants.quotas(backlog.consumer.tenant());
            backlog.is_refusing && quotas.max_stored_bytes.is_none()
        }
        other => matches!(other, LogAlarm::NoReserve),
    })
}

impl Fill {
    /// `None` if the shard has no budget.
    fn of(core: &Core, shards: &Shards, shard: &Shard) -> Option<Self> {
        let (budget, is_refusing) = core.read_local(|state| {
            let view = state.view();
            if shard.stores_objects {
                let is_refusing = view.alarms().any(LogAlarm::is_about_objects);
                return Some((Budget::of_objects(view)?, is_refusing));
            }
            let budget = Budget::of_sessions(core.config(), view);
            Some((budget, refuses_for_full_log(view)))
        })?;
        let mut sharing = shards.all();
        sharing.retain(|other| other.stores_objects == shard.stores_objects);
        let limit = budget.max_stored_bytes(is_refusing);
        // Takes the appends that are on their way until the brokers know.
        let sixteenth = budget.bytes / 16;
        let margin = uncounted_bytes(core).clamp(sixteenth, 3 * sixteenth);
        Some(Self {
            bytes: counted_bytes(core, shard),
            total_bytes: sharing.iter().map(|shard| counted_bytes(core, shard)).sum(),
            shard_count: count_open(core, &sharing),
            overfull_limit: limit - margin,
            limit,
            limit_with_credit: limit.saturating_add(budget.bytes / COPIED_BYTES_PER_CREDIT as u64),
        })
    }

    /// How much the shard can grow until all have reached `limit`, and it has its part of that.
    fn headroom(self, limit: u64) -> u64 {
        let own = (limit / self.shard_count).saturating_sub(self.bytes);
        own.max(limit.saturating_sub(self.total_bytes))
    }
}
