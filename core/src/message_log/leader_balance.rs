//! Spreads the leadership of the message log's shards over the cores.
//!
//! Every shard has a preferred core, to which its leader hands over once the shard is idle.
//! Otherwise the founder would lead every shard, and a restarted core none.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use tokio::time::Instant;

use crate::message_log::Shard;
use crate::metrics::Role;
use crate::peers::client::Peers;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before another attempt if a transfer had no effect.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Transfers leadership once the preferred core and the shard's Raft log have been unchanged for
/// the `rebalance_quiet` period. Runs until this core stops or rejoins the cluster.
pub(crate) async fn run(peers: Peers, shard: Shard) {
    let core = peers.core();
    let (mut quiet_since, mut previous) = (Instant::now(), None);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // `candidate` includes the last log index, so any write restarts the quiet period.
        let candidate = transfer_target(core, &shard);
        if candidate.is_none() || candidate != previous {
            (quiet_since, previous) = (Instant::now(), candidate);
        } else if let Some((target, _)) = candidate
            && quiet_since.elapsed() >= core.config().timing.rebalance_quiet
            && peers.has_good_disk(target).await
        {
            shard.replica.group().transfer_leadership_to(target).await;
            // Postpones the next attempt. If the transfer worked, `candidate` becomes `None` and
            // the next check resets `quiet_since`.
            quiet_since = Instant::now() + RETRY_DELAY;
        }
    }
}

/// If this core leads the shard and the preferred leader is another core that has replicated the
/// whole log, returns that core and the last log index.
fn transfer_target(core: &Core, shard: &Shard) -> Option<(NodeId, Revision)> {
    let metrics = shard.replica.metrics();
    if metrics.role != Role::Leader || metrics.is_joint || metrics.has_lost_quorum() {
        return None;
    }
    // An outdated member list can at worst delay a transfer or cause a needless one.
    let cores = core.read_local(|state| {
        let staying = state
            .view()
            .members()
            .filter(|member| member.is_staying_core());
        staying.map(|member| member.id).collect::<BTreeSet<_>>()
    });
    let staying_cores: Vec<NodeId> = cores.into_iter().collect();
    // Wait while a core that joined or left has yet to be added to or removed from the shard.
    if staying_cores.is_empty() || !staying_cores.iter().eq(&metrics.voters) {
        return None;
    }
    // Successive shards prefer different cores.
    let index = usize::from(shard.number) % staying_cores.len();
    let (preferred, last_log) = (staying_cores[index], metrics.last_log?);
    let is_caught_up = metrics.matched.get(&preferred).copied().flatten() == Some(last_log);
    (preferred != metrics.node && is_caught_up).then_some((preferred, last_log))
}
