//! The metadata leader's part in a resize of the session shards. Every step follows from the
//! cluster state and may be repeated, so the next leader carries on. See `docs/design/resize.md`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_model::cluster::shard_map::{ResizePhase, ResizeStep};
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{ShardCommand, ShardReply, Urgency};
use quorate_model::state::command::Command;
use tokio::sync::watch;

use crate::message_log::server::LogServer;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the brokers may take to learn of a switch, which allows one to find another core. All
/// deliveries wait meanwhile.
pub(super) const MAX_SWITCH_TIME: Duration = Duration::from_millis(1_500);
/// The time for them to finish their appends to the old shards. Later ones fail, as in an outage.
pub(super) const DRAIN_TIME: Duration = Duration::from_millis(60);

/// `changed` signals changes to the members and the layout.
pub(crate) async fn run(
    log: Arc<LogServer>,
    mut changed: watch::Receiver<u64>,
    mut watermark: watch::Receiver<Revision>,
) {
    let core = log.peers.core();
    loop {
        changed.borrow_and_update();
        let Some(phase) = core.read_local(|state| state.view().shard_map()?.phase()) else {
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        };
        let timeout = 3 * core.config().timing.with_latency(MAX_SWITCH_TIME);
        if core.replica().leader_term().is_some()
            && let Ok(Some(step)) =
                tokio::time::timeout(timeout, next_step(&log, phase, &mut watermark)).await
        {
            let command = Command::ResizeLog(Box::new(step.clone()));
            if core.propose_with_timeout(command, timeout).await.is_ok() {
                tracing::info!(?step, "resizing the message log");
                continue;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// `None` if the phase cannot end yet.
async fn next_step(
    log: &LogServer,
    phase: ResizePhase,
    watermark: &mut watch::Receiver<Revision>,
) -> Option<ResizeStep> {
    match phase {
        ResizePhase::Preparing(shards) => {
            let first = shards.start;
            let is_ready = are_replicated(log, shards).await;
            is_ready.then_some(ResizeStep::Switch { first })
        }
        ResizePhase::Closing(shards) => {
            let core = log.peers.core();
            let timing = core.config().timing;
            let since = core.read_local(|state| Some(state.view().shard_map()?.current().since))?;
            let is_known = async {
                watermark
                    .wait_for(|visible| *visible >= since)
                    .await
                    .is_ok()
            };
            _ = tokio::time::timeout(timing.with_latency(MAX_SWITCH_TIME), is_known).await;
            tokio::time::sleep(timing.with_latency(DRAIN_TIME)).await;
            let first = shards.start;
            let ends = try_join_all(shards.map(|shard| seal(log, shard))).await;
            Some(ResizeStep::Close {
                first,
                ends: ends.ok()?,
            })
        }
    }
}

/// Whether the new shards survive as many failures as the old ones, and those can all be sealed.
/// Until they are, the new shards' messages are not delivered.
async fn are_replicated(log: &LogServer, shards: Range<u8>) -> bool {
    let settled = log.peers.core().read_local(|state| {
        let view = state.view();
        let layout = view.log_layout()?;
        let current = view.shard_map()?.current().shards.clone();
        let voters = layout.shard(current.start)?.assigned().len();
        let is_settled = |shard| layout.shard(shard).is_some_and(|shard| shard.is_settled());
        shards.clone().all(is_settled).then_some((current, voters))
    });
    let Some((current, voters)) = settled else {
        return false;
    };
    log.shards.have_voters_in(&log.peers, shards, voters).await
        && log.shards.have_voters_in(&log.peers, current, 1).await
}

async fn seal(log: &LogServer, shard: u8) -> Result<Offset, ()> {
    let written = log.write(shard, vec![ShardCommand::Seal], Urgency::Immediate);
    match written.await.as_deref() {
        Ok([ShardReply::Sealed { end }]) => Ok(*end),
        outcome => {
            tracing::debug!(shard, ?outcome, "failed to seal a shard; will retry");
            Err(())
        }
    }
}
