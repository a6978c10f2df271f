//! The leader's task that expires persistent sessions and arranges the publication of due will
//! messages, such as those of a failed node's clients. For the wills it commits *offers*, each of
//! which assigns some of them to one live node for publishing. A failed node's clients are
//! released a bounded number per entry, and dropped sessions are deleted likewise, so the task also
//! keeps entries coming until none is left.
//!
//! Stale reads are safe here, because each command works out what is due when it is applied.

use std::time::Duration;

use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::metrics::Role;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two offers to one node, each of which can have megabytes of wills.
const OFFER_INTERVAL: Duration = Duration::from_millis(25);
/// Paces the entries that delete sessions, each of which can disconnect thousands of clients.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Offers due wills to the serving nodes in round-robin order, to spread the work. A will is
/// offered again until a node has published and removed it.
pub(crate) async fn run(core: Core) {
    leader_task(core.replica(), CHECK_INTERVAL, |round| check(&core, round)).await;
}

/// `round` counts the offers made so far. Returns the new count.
async fn check(core: &Core, mut round: usize) -> usize {
    let mut next_offer = Instant::now();
    let mut next_delete = Instant::now();
    while core.metrics().role == Role::Leader {
        let time = core.entry_time();
        let work = core.read_local(|state| PendingWork::find(state, time));
        let now = Instant::now();
        let offer_at = (!work.publishers.is_empty()).then_some(next_offer);
        let delete_at = work.deletion.as_ref().map(|_| next_delete);
        let command = if let Some(deletion) = work.deletion.filter(|_| next_delete <= now) {
            deletion
        } else if offer_at.is_some_and(|at| at <= now) {
            next_offer = now + OFFER_INTERVAL / work.publishers.len() as u32;
            let to = work.publishers[round % work.publishers.len()];
            round += 1;
            Command::OfferWills { to }
        } else if let Some(at) = offer_at.into_iter().chain(delete_at).min() {
            tokio::time::sleep_until(at).await;
            continue;
        } else if work.has_orphans {
            Command::Barrier
        } else {
            break;
        };
        if !commit(core, command).await {
            break;
        }
        if delete_at.is_some_and(|at| at <= now) {
            next_delete = Instant::now() + DELETE_INTERVAL;
        }
    }
    round
}

/// Returns whether the command was accepted. If not, the next check tries again.
async fn commit(core: &Core, command: Command) -> bool {
    let result = core.propose_with_timeout(command, COMMIT_TIMEOUT).await;
    match result.map(|committed| committed.reply) {
        // The node has gone down or left since it was chosen.
        Ok(Reply::Rejected(rejection)) => tracing::debug!(%rejection, "will offer rejected"),
        Ok(_) => return true,
        Err(error) => tracing::warn!(%error, "failed to offer wills or end sessions; will retry"),
    }
    false
}

struct PendingWork {
    /// The nodes that can publish wills. Empty unless some are due.
    publishers: Vec<NodeId>,
    /// The command that deletes more of the expired or dropped sessions, if there are any.
    deletion: Option<Command>,
    has_orphans: bool,
}

impl PendingWork {
    fn find(state: &ClusterState, time: Timestamp) -> Self {
        let mut publishers = Vec::new();
        if state.has_due_wills(time) {
            let serving = state.view().members().filter(|member| member.is_serving());
            publishers.extend(serving.map(|member| member.id));
        }
        let deletion = if state.has_expired_sessions(time) {
            Some(Command::ExpireSessions)
        } else {
            state.has_dropped_sessions().then_some(Command::Barrier)
        };
        Self {
            publishers,
            deletion,
            has_orphans: state.has_orphans(),
        }
    }
}
