//! Has each shard led by the core whose turn it is, so that all have a part of the work. A cluster
//! begins with one core, which leads all of them; and whoever was started again leads none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use quorate_transport::{Link as _, Service};
use tokio::time::Instant;

use crate::api::control::{ControlService, REPORT_TIMEOUT};
use crate::message_log::{Shard, ShardLink};
use crate::metrics::Role;
use crate::raft::wire::message::PeerRequest;

const LOOK: Duration = Duration::from_secs(1);
const HANDOVER: Duration = Duration::from_secs(4);
/// If nothing has come of it.
const AGAIN: Duration = Duration::from_secs(600);

/// Runs as long as the life does.
pub(crate) async fn run(control: Arc<ControlService>, shard: Shard) {
    let (mut since, mut last) = (Instant::now(), None);
    loop {
        tokio::time::sleep(LOOK).await;
        let found = successor(&control, &shard);
        if found.is_none() || found != last {
            (since, last) = (Instant::now(), found);
        } else if let Some((successor, _)) = found
            && since.elapsed() >= control.core.config().timing.rebalance_quiet
        {
            hand_over(&control, &shard, successor).await;
            since = Instant::now() + AGAIN;
        }
    }
}

/// Who should lead in place of this core, and has all entries, up to that one.
fn successor(control: &ControlService, shard: &Shard) -> Option<(NodeId, Revision)> {
    let metrics = shard.replica.metrics();
    if metrics.role != Role::Leader || metrics.is_joint || metrics.has_lost_majority() {
        return None;
    }
    let cores = control.core.read_stale(|state| {
        let staying = state.view().members().filter(|it| it.is_staying_core());
        let cores = staying.map(|core| (core.election_slot, core.id));
        cores.collect::<BTreeSet<_>>()
    });
    let voters: Vec<NodeId> = cores.value.into_iter().map(|(_, core)| core).collect();
    if voters.is_empty() || voters.len() != metrics.voters.len() {
        return None;
    }
    // As elections go among three.
    let turn = (voters.len() - usize::from(shard.number) % voters.len()) % voters.len();
    let (first, last) = (voters[turn], metrics.last_log?);
    let has_all = metrics.matched.get(&first).copied().flatten() == Some(last);
    (first != metrics.node && has_all).then_some((first, last))
}

async fn hand_over(control: &ControlService, shard: &Shard, successor: NodeId) {
    let Some(transport) = control.transport.get() else {
        return;
    };
    let _yielding = shard.replica.yield_lead();
    let link = ShardLink {
        number: shard.number,
        link: transport.link(Service::Shard),
    };
    let request = PeerRequest::TakeOver.encode();
    if let Err(error) = link.call(successor, request, REPORT_TIMEOUT).await {
        tracing::debug!(shard = shard.number, %error, "the lead of a shard was not handed over");
        return;
    }
    let until = Instant::now() + HANDOVER;
    while Instant::now() < until && shard.replica.metrics().leader != Some(successor) {
        tokio::time::sleep(HANDOVER / 80).await;
    }
}
