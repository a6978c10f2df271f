//! Commits the reactor cursors in the heartbeats of all replicants of this core with one command.
//!
//! Every heartbeat repeats its node's cursors, so a failed commit needs no retry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::Origin;
use quorate_model::session::ReactorCursor;
use quorate_model::state::command::Command;
use tokio::sync::Notify;

use crate::state::core::Core;

/// How long the first cursor waits for those that other replicants have sent at the same tick.
const GATHER_DELAY: Duration = Duration::from_millis(20);
/// Bounds the size of a command, and the time to apply it.
const MAX_COMMAND_CURSORS: usize = 1_024;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct ReportedCursors {
    /// The cursors that are ahead of the cluster state, by incarnation and reactor.
    pending: Mutex<BTreeMap<(Origin, u8), ReactorCursor>>,
    /// Signalled when `pending` stops being empty.
    arrived: Notify,
}

impl ReportedCursors {
    /// Ignores cursors that are not those of the incarnation `from`.
    pub(super) fn record(&self, core: &Core, from: Origin, mut cursors: Vec<ReactorCursor>) {
        core.read_local(|state| {
            cursors.retain(|cursor| cursor.origin == from && state.needs_reactor_cursor(cursor));
        });
        let mut pending = self.pending.lock();
        for cursor in cursors {
            if pending.is_empty() {
                self.arrived.notify_one();
            }
            pending.insert((from, cursor.reactor), cursor);
        }
    }

    pub(crate) async fn run(self: Arc<Self>, core: Core) {
        loop {
            self.arrived.notified().await;
            tokio::time::sleep(GATHER_DELAY).await;
            let pending = std::mem::take(&mut *self.pending.lock());
            let pending: Vec<ReactorCursor> = pending.into_values().collect();
            for cursors in pending.chunks(MAX_COMMAND_CURSORS) {
                let cursors = cursors.to_vec();
                let command = Command::CommitReportedCursors { cursors };
                if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
                    tracing::debug!(%error, "failed to commit the replicants' cursors");
                }
            }
        }
    }
}
