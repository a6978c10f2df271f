//! The leader's task that expires persistent sessions and arranges the publication of due will
//! messages, such as those of a failed node's clients. For the wills it commits *offers*, each of
//! which assigns some of them to one live node for publishing. A failed node's clients are
//! released a bounded number per entry, and dropped sessions are deleted likewise, so the task also
//! keeps entries coming until none is left.
//!
//! Stale reads are safe here, because each command works out what is due when it is applied.

use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::leader_task::leader_task;
use crate::metrics::Role;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Paces the offers, each of which can send megabytes of wills to a node.
const OFFER_INTERVAL: Duration = Duration::from_millis(50);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Offers due wills to the serving nodes in round-robin order, to spread the work. A will is
/// offered again until a node has published and removed it.
pub(crate) async fn run(core: Core) {
    leader_task(core.replica(), CHECK_INTERVAL, |round| check(&core, round)).await;
}

/// `round` counts the offers made so far. Returns the new count.
async fn check(core: &Core, mut round: usize) -> usize {
    let now = core.entry_time();
    if core.read_local(|state| state.has_expired_sessions(now))
        && let Err(error) = core
            .propose_with_timeout(Command::ExpireSessions, COMMIT_TIMEOUT)
            .await
    {
        tracing::warn!(%error, "failed to expire sessions; will retry");
    }
    while core.metrics().role == Role::Leader {
        let command = if let Some(node) = next_publisher(core, round) {
            round += 1;
            tokio::time::sleep(OFFER_INTERVAL).await;
            Command::OfferWills { to: node }
        } else if core.read_local(|state| state.has_orphans()) {
            Command::Barrier
        } else if core.read_local(|state| state.has_dropped_sessions()) {
            // Each of these entries can make the nodes disconnect thousands of clients.
            tokio::time::sleep(OFFER_INTERVAL).await;
            Command::Barrier
        } else {
            break;
        };
        match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            Ok(committed) => {
                // The node has gone down or left since it was chosen. The next check picks
                // another.
                if let Reply::Rejected(rejection) = committed.reply {
                    tracing::debug!(%rejection, "will offer rejected");
                    break;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to offer wills or release clients; will retry");
                break;
            }
        }
    }
    round
}

/// The node to offer wills to. `None` if no wills are due, or no node serves clients.
fn next_publisher(core: &Core, round: usize) -> Option<NodeId> {
    let now = core.entry_time();
    core.read_local(|state| {
        if !state.has_due_wills(now) {
            return None;
        }
        let members = state.view().members();
        let serving = members.filter(|member| member.is_serving());
        let serving: Vec<NodeId> = serving.map(|member| member.id).collect();
        serving.get(round % serving.len().max(1)).copied()
    })
}
