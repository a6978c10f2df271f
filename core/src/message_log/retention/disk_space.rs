//! Protects a core whose free space has fallen below `sessions.min_free_disk`.
//!
//! The core raises its disk alarm in the cluster state, and its shards stop accepting messages
//! from their leaders. It keeps following the metadata group, and still installs shard snapshots,
//! which free the space of messages that the others have trimmed.
//!
//! If a shard has no majority without this core, it uses up to half of the reserve after all. The
//! entries that trim the shard could otherwise never commit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::message_log::LogAlarm;
use quorate_model::state::command::Command;

use crate::health::Health;
use crate::local::platform::Platform;
use crate::message_log::shards::Shards;
use crate::peers::client::Peers;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows this core's free space. The local measures do not depend on a quorum.
pub(crate) async fn monitor(
    peers: Peers,
    platform: Arc<dyn Platform>,
    shards: Arc<Shards>,
    health: Arc<Health>,
) {
    let core = peers.core();
    let full_disk = LogAlarm::FullDisk(core.node());
    let mut is_low = false;
    loop {
        core.sleep_aligned(CHECK_INTERVAL).await;
        let Some(free_bytes) = platform.free_disk_bytes() else {
            continue;
        };
        let min_free_bytes = core.config().sessions().min_free_disk.bytes();
        // Hysteresis, so that the flag does not flap around the limit.
        let margin = if is_low { min_free_bytes / 4 } else { 0 };
        let was_low = is_low;
        is_low = free_bytes < min_free_bytes.saturating_add(margin);
        health.set_disk_low(is_low);
        let quarters = if shards.is_reserved_for_sessions() {
            9
        } else {
            8
        };
        let is_short_of_space = free_bytes < (min_free_bytes / 4).saturating_mul(quarters);
        shards.set_reserved_for_sessions(is_short_of_space);
        let is_exhausted = free_bytes < min_free_bytes / 2;
        let refuses = is_exhausted || is_low && !is_needed(&peers, &shards).await;
        shards.set_refuses_messages(refuses);
        match (was_low, is_low) {
            (false, true) => tracing::warn!(
                free_bytes,
                "disk nearly full; leaving messages for persistent sessions to the other cores \
                 until free space is back above sessions.min_free_disk"
            ),
            (true, false) => tracing::info!(free_bytes, "disk space recovered"),
            _ => {}
        }
        if core.read_local(|state| state.view().has_alarm(&full_disk)) == is_low {
            continue;
        }
        let command = if is_low {
            Command::RaiseAlarm(full_disk.clone())
        } else {
            Command::ClearAlarm(full_disk.clone())
        };
        if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            tracing::warn!(%error, free_bytes, "failed to update the full-disk flag; will retry");
        }
    }
}

/// Whether, in any shard, the other voters that are reachable and have room are not a majority.
async fn is_needed(peers: &Peers, shards: &Shards) -> bool {
    let core = peers.core();
    let shard_voters = shards.all().into_iter();
    let shard_voters = shard_voters.map(|shard| shard.replica.metrics().voters);
    let shard_voters: Vec<BTreeSet<NodeId>> = shard_voters.collect();
    let voters: BTreeSet<NodeId> = shard_voters.iter().flatten().copied().collect();
    let mut available = BTreeSet::new();
    for voter in voters {
        let is_full = core.read_local(|state| state.view().has_alarm(&LogAlarm::FullDisk(voter)));
        if voter != core.node() && !is_full && peers.is_reachable(voter).await {
            available.insert(voter);
        }
    }
    shard_voters.iter().any(|voters| {
        voters.contains(&core.node()) && voters.intersection(&available).count() <= voters.len() / 2
    })
}
