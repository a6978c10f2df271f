//! Connects the lease holder of a core that serves clients to the rest of that core.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse};
use quorate_model::state::command::Command;
use quorate_transport::{Fitness, LeaseHolder, LeaseHost};

use crate::health::Health;
use crate::lease::service::LeaseService;
use crate::peers::cluster_time::ClusterTime;
use crate::state::observer::ApplyObserver;

pub(crate) struct CoreLeaseHost {
    pub(crate) holder: Arc<LeaseHolder>,
    pub(crate) service: Arc<LeaseService>,
    pub(crate) health: Arc<Health>,
    pub(crate) time: Arc<ClusterTime>,
    pub(crate) observer: Arc<dyn ApplyObserver>,
}

impl CoreLeaseHost {
    pub(crate) async fn run(self) {
        self.holder.run(&self).await;
    }
}

impl LeaseHost for CoreLeaseHost {
    fn fitness(&self) -> Fitness {
        let is_hung = self.observer.is_broker_hung() || self.health.is_hung();
        // An incarnation that has had no lease has no clients, and marking it down would only restart
        // its Raft groups.
        if is_hung && self.holder.deadline().is_some() {
            return Fitness::Hung;
        }
        // A node with a lease sets deadlines, so it must know the cluster time.
        if is_hung || self.health.is_stalled() || self.time.get().is_none() {
            return Fitness::Stalled;
        }
        Fitness::Fit
    }

    async fn call(
        &self,
        core: NodeId,
        request: LeaseRequest,
        timeout: Duration,
    ) -> Option<LeaseResponse> {
        self.service.call(core, request, timeout).await
    }

    async fn catch_up_and_commit(&self, command: Command) -> bool {
        let core = self.service.peers.core();
        if core.read(|_| ()).await.is_err() || self.fitness() != Fitness::Fit {
            return false;
        }
        core.propose_many(vec![command]).await.is_ok()
    }
}
