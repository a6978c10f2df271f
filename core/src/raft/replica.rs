//! This node's replica of one Raft group, independent of the state machine: wires together the
//! store, openraft and the background tasks.
//!
//! Call `ReplicaBuilder::open`, spawn any tasks specific to the state machine on its `supervisor`,
//! then call `run` to get the `Replica`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quorate_model::histogram::Histogram;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::message_log::Urgency;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire::RaftCommand;
use quorate_model::state::command::{Command, Request};
use quorate_raft_store::{
    DamagePolicy, Engine, LogReader, Machine, StoreError, StoreHealth, StoreMeter, StoreScrubber,
};
use quorate_transport::Link;
use tokio::sync::{Mutex, SetOnce, watch};

use crate::clock::TimeSource;
use crate::config::{CoreConfig, millis};
use crate::metrics::{
    CoreMetrics, ProposalCounters, ProposalMetrics, RaftLatencies, ReplicaProgress, role_from_state,
};
use crate::raft::check_quorum::QuorumGate;
use crate::raft::group::Group;
use crate::raft::io_mode::{IoHandle, IoMode};
use crate::raft::network::PeerNetworkFactory;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::propose::entry_writer::EntryWriter;
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::propose::proposer::Proposer;
use crate::raft::propose::queue::ProposalQueue;
use crate::raft::propose::relay;
use crate::raft::quiescence::{self, Quiescence};
use crate::raft::read::reader;
use crate::raft::read::rounds::ReadRounds;
use crate::raft::role_watch::RoleWatch;
use crate::raft::server::PeerServer;
use crate::raft::snapshot::installer::Installer;
use crate::raft::snapshot::receiver::ValidatorFactory;
use crate::raft::supervisor::{CoreFailure, Supervisor};
use crate::raft::tie_break::TieBreak;
use crate::raft::types::{GroupKind, LogId, Outcomes, Raft, TypeConfig, leader_term};
use crate::raft::wire::message::Refusal;

const SNAPSHOT_REPAIR_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The replica can be opened again once the entries have been repaired.
    #[error("log entries that have yet to be applied are damaged")]
    AwaitsRepair(StoreScrubber),
    #[error("invalid core configuration: {0}")]
    Config(String),
    #[error("failed to start the Raft group: {0}")]
    Raft(String),
    #[error("failed to start the store's I/O thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A running replica. Stop it with [`Replica::shutdown`].
pub(crate) struct Replica<C: RaftCommand> {
    group: Arc<Group>,
    /// Keeps the store open, so it is `None` after shutdown.
    log: parking_lot::Mutex<Option<LogReader>>,
    pub(crate) store_health: StoreHealth,
    server: PeerServer<C>,
    /// Read-index requests that wait for this node to confirm its leadership.
    pub(crate) leader_reads: ReadRounds,
    leader_queue: Arc<LeaderQueue<C>>,
    counters: Arc<ProposalCounters>,
    sync_latency: Arc<Histogram>,
    clock: Arc<dyn TimeSource>,
    /// The number of applied entries.
    applied: watch::Receiver<u64>,
    failure: Arc<SetOnce<CoreFailure>>,
    /// `None` after shutdown.
    join_handles: Mutex<Option<JoinHandles>>,
}

/// The task and the I/O worker that shutdown waits for.
struct JoinHandles {
    supervisor: tokio::task::JoinHandle<()>,
    io: IoHandle,
}

/// The state machine that the log is applied to, and the hooks that the replica needs into it.
pub(crate) struct ReplicaState<C, M> {
    pub(crate) machine: Arc<RwLock<M>>,
    pub(crate) batch_cache: Arc<BatchCache<C>>,
    /// The number of applied entries: the last applied index plus one.
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) new_validator: ValidatorFactory,
    pub(crate) kind: GroupKind,
}

/// An opened replica to which more tasks can still be added.
pub(crate) struct ReplicaBuilder<C: RaftCommand> {
    pub(crate) replica: Replica<C>,
    pub(crate) supervisor: Supervisor,
    pub(crate) meter: StoreMeter,
    io: IoHandle,
}

impl<C: RaftCommand> ReplicaBuilder<C> {
    /// Opens the store in `engine`, restores the state machine and rejoins the Raft group recorded
    /// in the store, if any.
    pub(crate) async fn open<M: Machine<Reply = Outcomes>>(
        config: CoreConfig,
        state: ReplicaState<C, M>,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn TimeSource>,
    ) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let raft_config = config.raft_config().validate();
        let raft_config = raft_config.map_err(|error| StartError::Config(error.to_string()))?;
        let store_config = io.store_config(&config);
        let offload = store_config.offload;
        let machine = state.machine;
        let open = move || quorate_raft_store::open::<TypeConfig, M>(engine, machine, store_config);
        let (log, state_store, worker) = offload.run(open).await?;
        if config.store.on_damage == DamagePolicy::Mark {
            let store = StoreScrubber::new(log.reader());
            store.run(StoreScrubber::verify_unapplied).await?;
            if store.has_unapplied_damage() {
                return Err(StartError::AwaitsRepair(store));
            }
        }
        let snapshots = state_store.snapshots();
        let health = log.health();
        let meter = log.meter();
        let log_reader = log.reader();
        let sync_latency = log.sync_latency();
        let io = io.start_worker(worker)?;
        let quorum_gate = QuorumGate::new(config.timing.heartbeat_interval);
        let tie_break = TieBreak::default();
        let quiescence = Arc::new(Quiescence::new(config.leader_lease()));
        let network_factory = PeerNetworkFactory {
            link: Arc::clone(&link),
            max_message_bytes: config.limits.message_bytes,
            heartbeat_interval: config.timing.heartbeat_interval,
            quorum_gate: quorum_gate.clone(),
            tie_break: tie_break.clone(),
            quiescence: Arc::clone(&quiescence),
            kind: state.kind,
            store_health: health.clone(),
        };
        let id = config.node.get();
        let raft = Raft::new(id, Arc::new(raft_config), network_factory, log, state_store).await;
        let raft = raft.map_err(|error| match health.error() {
            Some(error) => StartError::Store(error),
            None => StartError::Raft(error.to_string()),
        })?;
        quorum_gate.attach(&raft);
        let (role, role_notifier) = RoleWatch::new(raft.server_metrics());
        let group = Arc::new(Group::new(config, raft, role, link, tie_break, quiescence));
        let limits = &group.config.limits;
        let leader_queue = Arc::new(LeaderQueue::new(Arc::clone(&group)));
        let (leader_reads, round_runner) = ReadRounds::new(limits.waiting_reads);
        let counters = Arc::<ProposalCounters>::default();

        let mut supervisor = Supervisor::new(Arc::clone(&group), health.clone());
        let stop = group.stop.clone();
        supervisor.spawn("role notifier", async move {
            role_notifier.run().await;
            // The supervisor reports why openraft has stopped.
            stop.cancelled().await;
        });
        let snapshot_repair = replace_damaged_snapshots(Arc::clone(&group), health.clone());
        supervisor.spawn("snapshot repair", snapshot_repair);
        let writer = EntryWriter::new(
            Arc::clone(&group),
            Arc::clone(&leader_queue),
            state.batch_cache,
            Arc::clone(&clock),
            Arc::clone(&counters),
        );
        supervisor.spawn("entry writer", writer.run());
        let timers = quiescence::run(Arc::clone(&group), state.kind, Arc::clone(&clock));
        supervisor.spawn("quiescence", timers);
        let read_group = Arc::clone(&group);
        let confirm = move || reader::confirm_leadership(Arc::clone(&read_group));
        let rounds = round_runner.run(group.stop.clone(), confirm);
        supervisor.spawn("leader read rounds", rounds);
        let (installer_handle, installer) =
            Installer::new(Arc::clone(&group), snapshots, state.new_validator);
        supervisor.spawn("snapshot installer", installer.run());

        let replica = Replica {
            server: PeerServer::new(
                Arc::clone(&group),
                Arc::clone(&leader_queue),
                leader_reads.clone(),
                installer_handle,
            ),
            group,
            log: parking_lot::Mutex::new(Some(log_reader)),
            store_health: health,
            leader_reads,
            leader_queue,
            counters,
            sync_latency,
            clock,
            applied: state.applied,
            failure: supervisor.failure(),
            join_handles: Mutex::default(),
        };
        Ok(Self {
            replica,
            supervisor,
            meter,
            io,
        })
    }

    pub(crate) fn run(mut self) -> Arc<Replica<C>> {
        *self.replica.join_handles.get_mut() = Some(JoinHandles {
            supervisor: crate::spawn(self.supervisor.run()),
            io: self.io,
        });
        Arc::new(self.replica)
    }
}

/// The state in memory is intact, so a damaged snapshot is simply taken again.
async fn replace_damaged_snapshots(group: Arc<Group>, health: StoreHealth) {
    let mut damage = health.watch_damage();
    let replace = async {
        while damage.wait_for(|damage| damage.snapshot).await.is_ok() {
            tracing::warn!("a snapshot is damaged; taking another");
            // A trigger fails only if openraft has stopped.
            let _ = group.raft.trigger().snapshot().await;
            tokio::time::sleep(SNAPSHOT_REPAIR_INTERVAL).await;
        }
    };
    group.stop.run_until_cancelled(replace).await;
}

impl ReplicaBuilder<Command> {
    /// Spawns the task that commits this node's own commands, and returns its queue.
    pub(crate) fn spawn_proposer(&mut self) -> Arc<ProposalQueue> {
        let replica = &self.replica;
        let queue = Arc::new(ProposalQueue::new(replica.group.config.limits.clone()));
        let proposer = Proposer::new(
            Arc::clone(&replica.group),
            Arc::clone(&queue),
            Arc::clone(&replica.leader_queue),
            Arc::clone(&replica.counters),
        );
        self.supervisor.spawn("proposer", proposer.run());
        queue
    }
}

impl<C: RaftCommand> Replica<C> {
    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.group
    }

    pub(crate) fn log(&self) -> Result<LogReader, StoreError> {
        self.log.lock().clone().ok_or(StoreError::Stopped)
    }

    pub(crate) fn scrubber(&self) -> Result<StoreScrubber, StoreError> {
        self.log().map(StoreScrubber::new)
    }

    pub(crate) async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.server.handle(from, &request).await
    }

    /// Waits until this node has applied `count` entries. Fails if the state machine is gone.
    pub(crate) async fn wait_applied(&self, count: u64) -> bool {
        let mut applied = self.watch_applied();
        applied.wait_for(|applied| *applied >= count).await.is_ok()
    }

    /// Forwards a request, received as `encoded`, to the leader and returns the encoded outcome.
    pub(crate) async fn relay(
        &self,
        request: Request<C>,
        encoded: &[u8],
        urgency: Urgency,
    ) -> Result<Vec<u8>, FeedRefusal> {
        let relayed = relay::relay(&self.group, &self.leader_queue, request, encoded, urgency);
        let result = tokio::time::timeout(self.group.config.propose_timeout, relayed).await;
        result.map_err(|_| FeedRefusal::unavailable("timed out waiting for a leader to respond"))?
    }

    /// The time that an entry would get if this replica wrote one now.
    pub(crate) fn entry_time(&self) -> Timestamp {
        self.clock.now()
    }

    /// Watches the number of applied entries: the last applied index plus one.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.clone()
    }

    /// The current term, if this node believes that it is the leader.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        leader_term(&self.group.raft.server_metrics().borrow_watched())
    }

    /// Confirms leadership with a quorum, then waits until this node has applied every entry that
    /// an earlier leader may have committed.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), Refusal> {
        let read_index = self.leader_reads.join().await?;
        let is_applied = self.wait_applied(read_index).await;
        is_applied.then_some(()).ok_or(Refusal::Stopped)
    }

    /// Waits until this replica has applied every entry that was committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), Refusal> {
        let group = Arc::clone(&self.group);
        let rounds = self.leader_reads.clone();
        let read_index = reader::fetch_read_index(group, rounds).await?;
        let is_applied = self.wait_applied(read_index).await;
        is_applied.then_some(()).ok_or(Refusal::Stopped)
    }

    /// The replica has caught up if [`Self::catch_up`] succeeds within `limit`.
    pub(crate) async fn progress(&self, limit: Duration) -> ReplicaProgress {
        let caught_up = tokio::time::timeout(limit, self.catch_up()).await;
        let metrics = self.group.raft.server_metrics();
        let config = Arc::clone(&metrics.borrow_watched().membership_config);
        ReplicaProgress {
            voter_sets: config.membership().get_joint_config().clone(),
            membership_index: config.log_id().as_ref().map(|id| id.index),
            has_caught_up: matches!(caught_up, Ok(Ok(()))),
        }
    }

    pub(crate) fn latencies(&self) -> RaftLatencies {
        RaftLatencies {
            commit: self.counters.commit_latency.distribution(),
            fsync: self.sync_latency.distribution(),
        }
    }

    pub(crate) fn metrics(&self) -> CoreMetrics {
        let raft = self.group.raft.metrics().borrow_watched().clone();
        let index = |id: LogId| id.index;
        let membership = raft.membership_config.membership();
        let matched = raft.replication.iter().flatten();
        CoreMetrics {
            node: self.group.node(),
            role: role_from_state(raft.state),
            term: raft.current_term,
            leader: self.group.leader(),
            last_log: raft.last_log_index,
            applied: raft.last_applied.map(index),
            snapshot: raft.snapshot.map(index),
            purged: raft.purged.map(index),
            voters: membership.voter_ids().map(NodeId::new).collect(),
            learners: membership.non_write_voter_ids().map(NodeId::new).collect(),
            is_joint: membership.get_joint_config().len() > 1,
            millis_since_quorum: self.group.since_quorum_ack().map(millis),
            matched: matched
                .map(|(node, id)| (NodeId::new(*node), id.map(index)))
                .collect(),
            proposals: ProposalMetrics {
                // Only the metadata group has a proposal queue, and `Core::metrics` reports it.
                waiting_commands: 0,
                commands: self.counters.commands.load(Relaxed),
                retries: self.counters.retries.load(Relaxed),
                entries: self.counters.entries.load(Relaxed),
            },
        }
    }

    pub(crate) async fn failed(&self) -> CoreFailure {
        self.failure.wait().await.clone()
    }

    /// Stops the replica and waits until all tasks have exited and the store is closed. Pending
    /// operations fail with `Stopped`. A concurrent call waits for the first to finish.
    pub(crate) async fn shutdown(&self) {
        let mut join_handles = self.join_handles.lock().await;
        let Some(join_handles) = join_handles.take() else {
            return;
        };
        let log = self.log.lock().take();
        self.group.stop.cancel();
        if let Some(log) = log {
            StoreScrubber::new(log).close().await;
        }
        // openraft logs its own exit status; it only has to have stopped.
        let _ = self.group.raft.shutdown().await;
        let _ = join_handles.supervisor.await;
        join_handles.io.join().await;
    }
}
