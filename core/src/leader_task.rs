//! Periodic work that only the leader of a Raft group does.

use std::time::Duration;

use quorate_model::protocol::wire::RaftCommand;

use crate::metrics::Role;
use crate::raft::replica::Replica;

/// Runs `step` every `interval` while `replica` is the leader. Never returns.
///
/// Each step receives the state that the previous one returned. The state is reset when the
/// replica is not the leader, because it describes what this leader has observed.
pub(crate) async fn leader_task<S: Default, F: Future<Output = S>>(
    replica: &Replica<impl RaftCommand>,
    interval: Duration,
    mut step: impl FnMut(S) -> F,
) {
    let mut state = S::default();
    loop {
        tokio::time::sleep(interval).await;
        state = if replica.metrics().role == Role::Leader {
            step(state).await
        } else {
            S::default()
        };
    }
}
