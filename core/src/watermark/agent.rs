//! The background tasks with which a core reports progress to the leader, for itself and for its
//! replicants, and learns the watermark.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Revision;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_transport::{Backoff, TaskGroup};
use tokio::sync::watch;

use crate::feed::FeedSubscribers;
use crate::peers::client::Peers;
use crate::watermark::service::WatermarkService;
use crate::watermark::table::raise_watermark;

/// Progress that no subscription waits for is reported at this interval.
const QUIET_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The leader holds a poll for up to 1.25 s.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_750);
/// Retries of progress reports and watermark polls are frequent, because their delay adds to that
/// of a SUBACK after an election.
const WATERMARK_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(50));

pub(crate) struct WatermarkAgent {
    peers: Peers,
    /// Serves the requests while this core is the leader.
    service: Arc<WatermarkService>,
    subscribers: Arc<FeedSubscribers>,
    /// The last revision for whose visibility something may wait.
    awaited: watch::Receiver<Revision>,
    watermark: watch::Sender<Revision>,
    /// Never sends; the channel closes with the agent.
    running: watch::Sender<()>,
}

impl WatermarkAgent {
    pub(crate) fn new(
        peers: Peers,
        service: Arc<WatermarkService>,
        subscribers: Arc<FeedSubscribers>,
        awaited: watch::Receiver<Revision>,
    ) -> Self {
        Self {
            peers,
            service,
            subscribers,
            awaited,
            watermark: watch::Sender::default(),
            running: watch::Sender::default(),
        }
    }

    /// The channel closes when the agent's tasks have stopped.
    pub(crate) fn watch_watermark(&self) -> watch::Receiver<Revision> {
        self.watermark.subscribe()
    }

    /// The channel closes when the agent's tasks have stopped, and never changes before.
    pub(crate) fn watch_running(&self) -> watch::Receiver<()> {
        self.running.subscribe()
    }

    pub(crate) fn spawn(self, tasks: &TaskGroup) {
        let agent = Arc::new(self);
        tasks.spawn(Arc::clone(&agent).review_progress());
        tasks.spawn(Arc::clone(&agent).report_progress());
        tasks.spawn(Arc::clone(&agent.service).advance_watermark());
        tasks.spawn(agent.poll_watermark());
    }

    async fn review_progress(self: Arc<Self>) {
        let core = self.peers.core();
        let mut applied = core.watch_applied();
        loop {
            core.sleep_aligned(QUIET_PROGRESS_INTERVAL).await;
            self.subscribers.review();
            if applied.borrow_and_update().has_changed() {
                self.subscribers.progressed.notify_one();
            }
        }
    }

    /// Reports the processed revisions of this node and its replicants to the leader, at once if
    /// something may wait for them.
    async fn report_progress(self: Arc<Self>) {
        let core = self.peers.core();
        let serves_clients = core.config().serves_clients;
        let mut applied = core.watch_applied();
        let mut awaited = self.awaited.clone();
        let mut backoff = WATERMARK_BACKOFF;
        loop {
            // Revisions start at 0, so the last one is the entry count minus one.
            let processed = Revision::new(applied.borrow_and_update().saturating_sub(1));
            let mut progress = self.subscribers.take_progress();
            if serves_clients {
                progress.push((core.node(), processed));
            }
            if !progress.is_empty() {
                let response = self
                    .call_leader(ControlRequest::Progress { applied: progress })
                    .await;
                let Some(ControlResponse::Watermark(revision)) = response else {
                    backoff.wait().await;
                    // `take_progress` marked the replicants' progress as reported. Undo that, so
                    // that the next report includes it again.
                    self.subscribers.reset_reported();
                    continue;
                };
                backoff.reset();
                raise_watermark(&self.watermark, revision);
            }
            // The feed learns of an entry before that counts as applied.
            let has_processed_awaited = async {
                awaited.wait_for(|awaited| *awaited > processed).await?;
                applied.changed().await
            };
            tokio::select! {
                () = self.subscribers.progressed.notified() => {}
                result = has_processed_awaited, if serves_clients => if result.is_err() { return },
            }
        }
    }

    async fn poll_watermark(self: Arc<Self>) {
        let mut backoff = WATERMARK_BACKOFF;
        loop {
            let known = *self.watermark.borrow();
            match self.call_leader(ControlRequest::Watermark { known }).await {
                Some(ControlResponse::Watermark(revision)) => {
                    backoff.reset();
                    raise_watermark(&self.watermark, revision);
                }
                _ => {
                    backoff.wait().await;
                    // The leader may have changed. A new leader knows nothing of the replicants'
                    // progress, so report all of it again.
                    self.subscribers.reset_reported();
                }
            }
        }
    }

    /// Returns `None` if there is no leader, the call fails or another leader is elected meanwhile.
    async fn call_leader(&self, request: ControlRequest) -> Option<ControlResponse> {
        let core = self.peers.core();
        let leader = core.metrics().leader?;
        let call = async {
            if leader == core.node() {
                self.service.serve(request).await.ok()
            } else {
                self.peers
                    .call(leader, &request, REQUEST_TIMEOUT)
                    .await
                    .ok()
            }
        };
        tokio::select! {
            biased;
            response = call => response,
            () = core.replica().group().wait_for_other_leader(leader) => None,
        }
    }
}
