//! Creates, opens and deletes this core's replicas of the message log's shards, as the layout in
//! the cluster state directs, and runs the background tasks of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use quorate_model::ids::Revision;
use quorate_model::message_log::{PlacementEvent, ReplicaState};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_transport::TaskGroup;
use tokio::sync::watch;

use crate::clock::TimeSource;
use crate::health::Health;
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::membership::reconciler::{ReconciledGroup, Reconciler};
use crate::message_log::retention::{backpressure, collector};
use crate::message_log::server::LogServer;
use crate::message_log::shared::fetch;
use crate::message_log::{Shard, leader_balance, objects, tail};
use crate::raft::membership::{FormError, form};
use crate::raft::replica::StartError;
use crate::raft::supervisor::CoreFailure;
use crate::scrub::cross_check;
use crate::scrub::repair::ShardRepair;
use crate::scrub::status::Scrub;
use crate::state::core::Core;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// The discovery that a store has lost data.
#[derive(Debug, Clone)]
pub(crate) struct Damage {
    pub(crate) reason: String,
    /// Whether opening the store might not reveal the damage again, so that it must be recorded.
    /// Other damage may be temporary, like a missing mount, so it is recorded only once the cluster
    /// can do without this core.
    pub(crate) is_latent: bool,
}

impl Damage {
    pub(crate) const fn latent(reason: String) -> Self {
        Self {
            reason,
            is_latent: true,
        }
    }
}

/// Why this core cannot go on storing its shards.
enum Failure {
    Damaged(Damage),
    Fatal(String),
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        let reason = error.to_string();
        if error.is_damage() {
            Self::Damaged(Damage {
                reason,
                is_latent: false,
            })
        } else {
            Self::Fatal(reason)
        }
    }
}

pub(crate) struct ShardHost {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) log: Arc<LogServer>,
    pub(crate) health: Arc<Health>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) clock: Arc<dyn TimeSource>,
    pub(crate) reconciler: Arc<Reconciler>,
    /// Signals changes to the members and the layout.
    pub(crate) changed: watch::Receiver<u64>,
    pub(crate) watermark: watch::Receiver<Revision>,
    pub(crate) tasks: TaskGroup,
    /// Whether this incarnation has started on the stores of a cluster's only core, which no other
    /// replica brings up to date.
    pub(crate) is_only_core: bool,
}

/// Each open shard with the sender whose drop ends its tasks.
type Running = BTreeMap<u8, (Shard, watch::Sender<()>)>;

impl ShardHost {
    /// Returns the damage if a shard has lost data. Any other failure is fatal to the whole node.
    pub(crate) async fn run(mut self) -> Option<Damage> {
        let mut running = Running::new();
        let failure = loop {
            self.changed.borrow_and_update();
            let is_settled = match self.converge(&mut running).await {
                Ok(is_settled) => is_settled,
                Err(failure) => break failure,
            };
            let failures = running
                .values()
                .map(|(shard, _)| Box::pin(shard.replica.failed()));
            tokio::select! {
                biased;
                (failure, ..) = async { select_all(failures).await }, if !running.is_empty() => {
                    break match failure {
                        CoreFailure::Damaged(reason) => Failure::Damaged(Damage::latent(reason)),
                        failure => Failure::Fatal(failure.to_string()),
                    };
                }
                changed = self.changed.changed() => changed.ok()?,
                () = tokio::time::sleep(RETRY_INTERVAL), if !is_settled => {}
            }
        };
        match failure {
            Failure::Damaged(damage) => return Some(damage),
            Failure::Fatal(reason) => self.context.fail(reason),
        }
        None
    }

    fn core(&self) -> &Core {
        self.log.peers.core()
    }

    fn own_replicas(&self, state: &ClusterState) -> Vec<(u8, ReplicaState)> {
        let shards = state
            .view()
            .log_layout()
            .into_iter()
            .flat_map(|layout| layout.shards());
        shards
            .filter_map(|(number, shard)| Some((number, shard.state(self.core().node())?)))
            .collect()
    }

    /// Takes the steps that the layout requires of this core. Returns whether there were none.
    async fn converge(&self, running: &mut Running) -> Result<bool, Failure> {
        // The local state may be an old one that is being replayed. It is good enough to open an
        // existing store, but not to create one, delete one or declare one lost.
        let mut is_settled = true;
        for (number, state) in self.core().read_local(|state| self.own_replicas(state)) {
            is_settled &= state.has_data() && self.open(number, false, running).await?.is_some();
        }
        if is_settled {
            return Ok(true);
        }
        let read = self
            .core()
            .read_with_timeout(QUORUM_TIMEOUT, |state| self.own_replicas(state));
        let mut reports = Vec::new();
        for (shard, state) in read.await.map_or_else(|_| Vec::new(), |read| read.value) {
            if let Some(event) = self.carry_out(shard, state, running).await? {
                reports.push(Command::UpdatePlacement { shard, event });
            }
        }
        if !reports.is_empty() {
            // The next round repeats whatever has not taken effect.
            let _ = tokio::time::timeout(QUORUM_TIMEOUT, self.core().propose_many(reports)).await;
        }
        Ok(false)
    }

    async fn carry_out(
        &self,
        number: u8,
        state: ReplicaState,
        running: &mut Running,
    ) -> Result<Option<PlacementEvent>, Failure> {
        let node = self.core().node();
        if state == ReplicaState::Released {
            running.remove(&number);
            let platform = Arc::clone(&self.context.platform);
            to_completion(Arc::clone(&self.log.shards).delete(number, node, platform)).await?;
            tracing::info!(
                shard = number,
                "deleted a message log shard that has moved away"
            );
            return Ok(Some(PlacementEvent::StoreDeleted));
        }
        let Some(shard) = self.open(number, !state.has_data(), running).await? else {
            if self.log.shards.awaits_repair(number) {
                return Ok(None);
            }
            let reason = format!("the store of message log shard {number} is missing");
            return Err(Failure::Damaged(Damage {
                reason,
                is_latent: false,
            }));
        };
        if state == ReplicaState::Founding {
            match form(shard.replica.group(), &[node].into()).await {
                Ok(()) | Err(FormError::AlreadyFormed) => {}
                Err(FormError::Stopped) => return Ok(None),
                Err(error) => return Err(Failure::Fatal(error.to_string())),
            }
        }
        Ok((!state.has_data()).then_some(PlacementEvent::StoreCreated))
    }

    /// Starts a shard unless it is running. Returns `None` if it has no store, or awaits a repair.
    async fn open(
        &self,
        number: u8,
        may_create: bool,
        running: &mut Running,
    ) -> Result<Option<Shard>, Failure> {
        if let Some((shard, _)) = running.get(&number) {
            return Ok(Some(shard.clone()));
        }
        let peers = self.log.peers.clone();
        let platform = Arc::clone(&self.context.platform);
        let shards = Arc::clone(&self.log.shards);
        let open = shards.open(number, may_create, peers, platform, Arc::clone(&self.clock));
        let shard = match to_completion(open.map(Ok)).await? {
            Err(NodeError::Start(StartError::AwaitsRepair(store))) => {
                self.tasks
                    .spawn(self.repair(number).run_before_start(store));
                None
            }
            opened => opened?,
        };
        if let Some(shard) = &shard {
            running.insert(number, (shard.clone(), self.spawn_tasks(shard)));
        }
        Ok(shard)
    }

    fn repair(&self, number: u8) -> ShardRepair {
        ShardRepair::new(Arc::clone(&self.scrub), Arc::clone(&self.log), number)
    }

    fn spawn_tasks(&self, shard: &Shard) -> watch::Sender<()> {
        let peers = &self.log.peers;
        let stop = watch::Sender::new(());
        let group = ReconciledGroup::Shard(shard.clone());
        let mut tasks = vec![
            Arc::clone(&self.reconciler)
                .run(group, self.changed.clone())
                .boxed(),
            collector::run(Arc::clone(&self.log), shard.clone()).boxed(),
            backpressure::announce(
                self.core().clone(),
                Arc::clone(&self.log.shards),
                shard.clone(),
            )
            .boxed(),
            self.repair(shard.number)
                .run(shard.replica.store_health.clone())
                .boxed(),
            fetch::scan(self.core().clone(), shard.clone()).boxed(),
            leader_balance::run(peers.clone(), shard.clone()).boxed(),
            Arc::clone(&self.health)
                .watch(peers.clone(), Arc::clone(shard.replica.group()))
                .boxed(),
        ];
        if shard.stores_objects {
            tasks.push(
                objects::leader::run(Arc::clone(&self.log), shard.clone(), self.watermark.clone())
                    .boxed(),
            );
        } else {
            tasks.push(fetch::commit_cursors(self.core().clone(), shard.clone()).boxed());
            tasks.push(tail::wake_readers(self.core().clone(), shard.clone()).boxed());
        }
        if self.is_only_core {
            let scrub = Arc::clone(&self.scrub);
            tasks.push(cross_check::run(scrub, self.core().clone(), shard.clone()).boxed());
        }
        for task in tasks {
            let mut stopped = stop.subscribe();
            self.tasks.spawn(async move {
                tokio::select! {
                    biased;
                    _ = stopped.changed() => {}
                    () = task => {}
                }
            });
        }
        stop
    }
}

/// Spawns `operation`, so that it cannot be cancelled halfway.
async fn to_completion<T: Send + 'static>(
    operation: impl Future<Output = Result<T, NodeError>> + Send + 'static,
) -> Result<T, Failure> {
    match crate::spawn(operation).await {
        Ok(result) => Ok(result?),
        Err(error) => Err(Failure::Fatal(format!("message log task failed: {error}"))),
    }
}
