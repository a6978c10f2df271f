//! Connects the lease holder to the rest of a replicant.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse};
use quorate_model::state::command::Command;
use quorate_transport::{ClusterClock, Fitness, LeaseHost, Service};

use crate::proposer::Proposer;
use crate::readiness::Stage;
use crate::settings::ReplicantSettings;
use crate::status::Status;
use crate::upstream::Upstream;
use crate::view::View;

/// A view that has had no update for this long is stalled. That leaves time to switch cores.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);

pub(crate) struct ReplicantLeaseHost {
    pub(crate) settings: Arc<ReplicantSettings>,
    pub(crate) clock: ClusterClock,
    pub(crate) view: Arc<View>,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) status: Arc<Status>,
    pub(crate) proposer: Arc<Proposer>,
}

impl ReplicantLeaseHost {
    /// Runs until the node stops. It needs a task of its own, or it would wait for replication.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.status.wait_for_stage(Stage::is_stopping) => {}
            never = self.status.lease().run(&self) => never,
        }
    }
}

impl LeaseHost for ReplicantLeaseHost {
    fn fitness(&self) -> Fitness {
        if self.settings.observer.is_broker_hung() {
            return Fitness::Hung;
        }
        let threshold = self.settings.timing.with_latency(STALL_THRESHOLD);
        // A node with a lease sets deadlines, so it must know the cluster time.
        if self.view.was_updated_within(threshold) && self.clock.is_synchronized() {
            Fitness::Fit
        } else {
            Fitness::Stalled
        }
    }

    async fn call(
        &self,
        core: NodeId,
        request: LeaseRequest,
        timeout: Duration,
    ) -> Option<LeaseResponse> {
        let (_, transport) = self.upstream.current()?;
        let call = transport.call(core, Service::Lease, request.encode().into(), timeout);
        LeaseResponse::decode(&call.await.ok()?).ok()
    }

    async fn catch_up_and_commit(&self, command: Command) -> bool {
        let commit = async {
            self.proposer.propose(vec![Command::Barrier]).await?;
            self.proposer.propose(vec![command]).await
        };
        // A request that outlived its membership would keep the next one from registering.
        tokio::select! {
            biased;
            () = self.upstream.wait_until_disconnected() => false,
            result = commit => result.is_ok(),
        }
    }
}
