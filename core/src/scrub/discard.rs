//! Gives up entries of which no replica has a copy, on the shard's leader.

use std::time::Duration;

use quorate_raft_store::types::LogId;

use crate::message_log::retention::lost::{self, LostMessages};
use crate::message_log::server::LogServer;
use crate::scrub::copies::{Replicas, Search};
use crate::state::members::member_name;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardMode {
    /// Makes all checks, and changes nothing.
    Count,
    Discard,
}

#[derive(Debug, thiserror::Error)]
pub enum DiscardError {
    #[error("this core does not lead the shard")]
    NotLeader,
    #[error("this needs cluster version 4; run `quorate cluster upgrade finalize`")]
    NotFinalized,
    #[error("entry {0} has an intact copy, so its messages are not lost")]
    HasCopy(u64),
    #[error(
        "{0} does not respond, and may have an intact copy; start it, or remove it with `quorate \
         cluster force-leave`"
    )]
    Silent(String),
    #[error("the shard's leader has not applied entry {0}")]
    NotApplied(u64),
    #[error("{0}")]
    Failed(String),
}

/// Returns the messages in `entries` that a consumer still needed.
pub(crate) async fn run(
    log: &LogServer,
    number: u8,
    entries: &[LogId],
    mode: DiscardMode,
) -> Result<LostMessages, DiscardError> {
    let core = log.peers.core();
    let shard = log
        .shards
        .get(number)
        .filter(|shard| shard.replica.leader_term().is_some());
    let shard = shard.ok_or(DiscardError::NotLeader)?;
    // After this read, the local state names every replica.
    let version = core.read_with_timeout(QUORUM_TIMEOUT, |state| state.view().cluster_version());
    if version.await.map_err(failed)?.value < 4 {
        return Err(DiscardError::NotFinalized);
    }
    let store = shard.replica.scrubber().map_err(failed)?;
    let mut replicas = Replicas::of(log, number);
    let mut last_point = 0;
    let mut own = Vec::new();
    for &id in entries {
        if id.index >= *shard.replica.watch_applied().borrow() {
            return Err(DiscardError::NotApplied(id.index));
        }
        let Search::NotFound { point, .. } = replicas.search(id).await else {
            return Err(DiscardError::HasCopy(id.index));
        };
        if let Some(&node) = replicas.silent.first() {
            let name = core.read_local(|state| member_name(state, node));
            return Err(DiscardError::Silent(
                name.unwrap_or_else(|| node.to_string()),
            ));
        }
        last_point = last_point.max(point);
        // Otherwise, this replica has purged the entry or has another at its index.
        if store.health().damage().entries.get(&id.index) == Some(&id.leader_id.term) {
            own.push(id);
        }
    }
    let messages = lost::describe(log, &shard, &own).await.map_err(failed)?;
    if mode == DiscardMode::Discard {
        let discarded = lost::discard(log, &shard, &own, last_point).await;
        discarded.map_err(failed)?;
        let count = messages.count;
        tracing::warn!(shard = number, count, "discarding lost messages");
    }
    Ok(messages)
}

fn failed(error: impl std::fmt::Display) -> DiscardError {
    DiscardError::Failed(error.to_string())
}
