//! The leader's side of the visibility watermark.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use quorate_transport::aligned_delay;

use crate::metrics::Role;
use crate::peers::client::not_allowed;
use crate::state::core::Core;
use crate::watermark::table::ProgressTable;

/// While the watermark does not advance, a request is held open until a multiple of this in cluster
/// time, when both cores are awake anyway. With a quarter more, it must fit into the agent's timeout.
const WATERMARK_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct WatermarkService {
    core: Core,
    progress: ProgressTable,
}

impl WatermarkService {
    pub(crate) fn new(core: Core) -> Self {
        let progress = ProgressTable::default();
        Self { core, progress }
    }

    /// Serves an agent's request. Fails unless this core is the leader.
    pub(crate) async fn serve(
        &self,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        match request {
            ControlRequest::Progress { applied } => {
                let term = self.leader_term()?;
                let progress = &self.progress;
                self.core
                    .read_local(|state| progress.record_progress(term, &applied, state));
                Ok(ControlResponse::Watermark(*progress.watermark().borrow()))
            }
            ControlRequest::Watermark { known } => {
                self.leader_term()?;
                let mut watermark = self.progress.watermark();
                let advanced = watermark.wait_for(|watermark| *watermark > known);
                let timeout =
                    aligned_delay(self.core.replica().entry_time(), WATERMARK_POLL_INTERVAL);
                // Respond on timeout too: it tells the caller that there is still a leader.
                let _ = tokio::time::timeout(timeout, advanced).await;
                Ok(ControlResponse::Watermark(*watermark.borrow()))
            }
            _ => Err(not_allowed("the request is not about the watermark")),
        }
    }

    /// While this core is the leader, re-evaluates the watermark after each applied entry. The
    /// watermark never passes this core's own revision, and other nodes can report an entry before
    /// this core has applied it.
    pub(crate) async fn advance_watermark(self: Arc<Self>) {
        let mut applied = self.core.watch_applied();
        while applied.changed().await.is_ok() {
            if let Ok(term) = self.leader_term() {
                self.core
                    .read_local(|state| self.progress.record_progress(term, &[], state));
            }
        }
    }

    fn leader_term(&self) -> Result<u64, ControlRefusal> {
        let metrics = self.core.metrics();
        match metrics.role {
            Role::Leader => Ok(metrics.term),
            _ => Err(ControlRefusal::NotLeader {
                leader: metrics.leader,
            }),
        }
    }
}
