//! Periodic work that only the leader of a Raft group does.

use std::time::Duration;

use quorate_model::protocol::wire::RaftCommand;
use quorate_transport::sleep_aligned;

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
        sleep_aligned(replica.entry_time(), interval).await;
        if replica.leader_term().is_some() {
            state = step(state).await;
        } else {
            state = S::default();
            replica.group().wait_for_leadership().await;
        }
    }
}
