//! The leader's part in what clients have left whose node has died: it has another one publish
//! their wills, and ends their sessions in time.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::api::control::ControlService;
use crate::metrics::Role;

const LOOK: Duration = Duration::from_millis(500);
/// Between two offers: each may be some megabyte for the node that gets it.
const PAUSE: Duration = Duration::from_millis(50);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Tells one node after the other of what is due, so that the work is spread. Who does not
/// act on it in time is passed over.
pub(crate) async fn offer(control: Arc<ControlService>) {
    let mut turn = 0;
    loop {
        tokio::time::sleep(LOOK).await;
        if has_ended_sessions(&control)
            && let Err(error) = control
                .core
                .propose_within(Command::EndSessions, COMMIT_TIMEOUT)
                .await
        {
            tracing::warn!(%error, "sessions whose time is over are kept for now");
        }
        while let Some(to) = next_heir(&control, turn) {
            turn += 1;
            tokio::time::sleep(PAUSE).await;
            let command = Command::OfferWills { to };
            match control.core.propose_within(command, COMMIT_TIMEOUT).await {
                Ok(committed) => {
                    if let Reply::Rejected(rejection) = committed.reply {
                        tracing::debug!(%to, %rejection, "a node takes no wills");
                        break;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "the wills of a dead node's clients are not published yet");
                    break;
                }
            }
        }
    }
}

fn has_ended_sessions(control: &ControlService) -> bool {
    let now = control.core.entry_time();
    let leads = control.core.metrics().role == Role::Leader;
    leads
        && control
            .core
            .read_stale(|state| state.has_ended_sessions(now))
            .value
}

/// Who is to publish wills now; none if there is nothing to publish, or nobody to do it.
fn next_heir(control: &ControlService, turn: usize) -> Option<NodeId> {
    if control.core.metrics().role != Role::Leader {
        return None;
    }
    let now = control.core.entry_time();
    let heir = control.core.read_stale(|state| {
        if !state.has_due_wills(now) {
            return None;
        }
        let members = state.view().members();
        let serving = members.filter(|member| member.is_up() && member.roles.is_replicant());
        let serving: Vec<NodeId> = serving.map(|member| member.id).collect();
        serving.get(turn % serving.len().max(1)).copied()
    });
    heir.value
}
