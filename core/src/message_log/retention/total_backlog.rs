//! Counts the messages that wait for any session or group, for the cluster's statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{Digest, ShardIndex, TenantId, Timestamp};
use quorate_model::message_log::BacklogSize;
use quorate_model::message_log::objects::ObjectTables;

use crate::message_log::Shard;
use crate::message_log::index::Period;
use crate::message_log::retention::budget::{self, SETTLING_MS};
use crate::message_log::retention::liveness::Liveness;
use crate::message_log::server::LogServer;

/// An unchanged shard is measured again after this time, because messages may have expired.
const MAX_AGE_MS: u64 = 30_000;

/// The messages of one shard that some consumer has yet to consume.
#[derive(Clone, Debug)]
pub struct ShardBacklog {
    pub shard: u8,
    pub size: BacklogSize,
    /// The stored bytes of each tenant that has any.
    pub by_tenant: Arc<BTreeMap<TenantId, u64>>,
    /// `size` holds until these change. `None` if some messages were too new to count.
    inputs: Option<(ShardIndex, Digest)>,
    measured_at: Timestamp,
}

/// Measures the shards that this core leads. Reuses the `previous` results that are still valid.
pub(crate) async fn measure(log: &LogServer, previous: &[ShardBacklog]) -> Vec<ShardBacklog> {
    let mut backlogs = Vec::new();
    for shard in log.shards.of_sessions() {
        if shard.replica.leader_term().is_some() {
            let previous = previous.iter().find(|known| known.shard == shard.number);
            backlogs.extend(measure_shard(log, &shard, previous).await);
        }
    }
    backlogs
}

/// Returns `None` while the shard or the cluster state cannot be read.
async fn measure_shard(
    log: &LogServer,
    shard: &Shard,
    previous: Option<&ShardBacklog>,
) -> Option<ShardBacklog> {
    let core = log.peers.core();
    let last_applied = shard.state().last_applied();
    let read = core.read_complete(|state| (state.sessions_digest(), state.sessions_snapshot()));
    let (digest, sessions) = read.ok()?.value;
    let inputs = (last_applied, digest);
    let now = shard.replica.entry_time();
    if let Some(previous) = previous
        && previous.inputs == Some(inputs)
        && now.millis_since(previous.measured_at) < MAX_AGE_MS
    {
        return Some(previous.clone());
    }
    let index = shard.index().ok()?;
    let period = Period {
        expiry: core.read_local(|state| budget::expiry(core.config(), state.view(), now)),
        until: now.minus_millis(SETTLING_MS),
    };
    let is_settled = index
        .extents()
        .all(|extent| extent.block.bounds.max_time <= period.until);
    let number = shard.number;
    let count = move || {
        let no_objects = ObjectTables::default();
        Liveness::new(&sessions, &no_objects, number).needed_size(&index, period)
    };
    let needed = shard.offload(count).await.ok()?;
    Some(ShardBacklog {
        shard: number,
        size: needed.total,
        by_tenant: Arc::new(needed.by_tenant),
        inputs: is_settled.then_some(inputs),
        measured_at: now,
    })
}
