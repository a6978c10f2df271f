//! Spreads the leadership of the message log's shards over the cores.
//!
//! The message log stores messages for persistent sessions, and each shard is a Raft group of its
//! own. Every shard has a preferred core, to which the current leader transfers leadership once the
//! shard is idle. Otherwise the core that founded the cluster would lead every shard, and a
//! restarted core none.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use quorate_transport::{Link as _, Service};
use tokio::time::Instant;

use crate::message_log::{Shard, ShardLink};
use crate::metrics::Role;
use crate::peers::client::{Peers, REPORT_TIMEOUT};
use crate::raft::wire::message::PeerRequest;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before another attempt if a transfer had no effect.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Transfers leadership once the preferred core and the shard's Raft log have been unchanged for
/// the `rebalance_quiet` period. Runs until this core stops or rejoins the cluster.
pub(crate) async fn run(peers: Peers, shard: Shard) {
    let (mut quiet_since, mut previous) = (Instant::now(), None);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // `candidate` includes the last log index, so any write restarts the quiet period.
        let candidate = transfer_target(&peers, &shard);
        if candidate.is_none() || candidate != previous {
            (quiet_since, previous) = (Instant::now(), candidate);
        } else if let Some((target, _)) = candidate
            && quiet_since.elapsed() >= peers.core().config().timing.rebalance_quiet
        {
            transfer_leadership(&peers, &shard, target).await;
            // Postpones the next attempt. If the transfer worked, `candidate` becomes `None` and
            // the next check resets `quiet_since`.
            quiet_since = Instant::now() + RETRY_DELAY;
        }
    }
}

/// If this core leads the shard and the preferred leader is another core that has replicated the
/// whole log, returns that core and the last log index.
fn transfer_target(peers: &Peers, shard: &Shard) -> Option<(NodeId, Revision)> {
    // `replica` is this core's member of the shard's Raft group. `is_joint` means that a membership
    // change (joint consensus) is in progress.
    let metrics = shard.replica.metrics();
    if metrics.role != Role::Leader || metrics.is_joint || metrics.has_lost_quorum() {
        return None;
    }
    // The cores that are not leaving, sorted by election slot: a number, unique to each core, that
    // determines its election timeout. `read_stale` reads the local cluster state without
    // contacting the leader. An outdated result can at worst delay a transfer or cause a needless
    // one.
    let cores = peers.core().read_stale(|state| {
        let staying = state
            .view()
            .members()
            .filter(|member| member.is_staying_core());
        let cores = staying.map(|core| (core.election_slot, core.id));
        cores.collect::<BTreeSet<_>>()
    });
    let staying_cores: Vec<NodeId> = cores.value.into_iter().map(|(_, core)| core).collect();
    // Wait while a core that joined or left has yet to be added to or removed from the shard.
    if staying_cores.is_empty() || staying_cores.len() != metrics.voters.len() {
        return None;
    }
    // Successive shards prefer different cores. The order matches `Shard::start`, which rotates the
    // election slots by the shard number: with three cores, the preferred one has slot 0 in this
    // shard, and so the shortest election timeout.
    let index = (staying_cores.len() - usize::from(shard.number) % staying_cores.len())
        % staying_cores.len();
    let (preferred, last_log) = (staying_cores[index], metrics.last_log?);
    let is_caught_up = metrics.matched.get(&preferred).copied().flatten() == Some(last_log);
    (preferred != metrics.node && is_caught_up).then_some((preferred, last_log))
}

/// Asks `target` to take over, and waits up to `TRANSFER_TIMEOUT` for it to become leader.
async fn transfer_leadership(peers: &Peers, shard: &Shard, target: NodeId) {
    // Until the guard is dropped, this core does not try to win the leadership back.
    let _yielding = shard.replica.yield_leadership();
    let link = ShardLink {
        number: shard.number,
        link: peers.transport().link(Service::Shard),
    };
    let request = PeerRequest::TransferLeadership.encode();
    // Reuses the short timeout for fetching a status report from another node.
    if let Err(error) = link.call(target, request, REPORT_TIMEOUT).await {
        tracing::debug!(shard = shard.number, %error, "shard leader transfer failed");
        return;
    }
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    while Instant::now() < deadline && shard.replica.metrics().leader != Some(target) {
        tokio::time::sleep(TRANSFER_TIMEOUT / 80).await;
    }
}
