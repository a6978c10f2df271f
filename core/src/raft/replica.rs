//! This node's replica of one Raft group, independent of the state machine: wires together the
//! store, openraft and the background tasks.
//!
//! Call `ReplicaBuilder::open`, add tasks specific to the state machine with `spawn`, then call
//! `run` to get the `Replica`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quorate_model::ids::{NodeId, Revision, Timestamp};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::Replies;
use quorate_raft_store::{Engine, LogReader, Machine, StoreError, StoreMeter};
use quorate_transport::Link;
use tokio::sync::{Mutex, watch};

use crate::clock::WallClock;
use crate::config::{CoreConfig, millis};
use crate::metrics;
use crate::metrics::{CoreMetrics, ProposalMetrics, StoreMetrics};
use crate::raft::group::Group;
use crate::raft::io_mode::{IoHandle, IoMode};
use crate::raft::membership;
use crate::raft::network::PeerNetworkFactory;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::propose::entry_time::EntryTime;
use crate::raft::propose::entry_writer::{EntryCounters, EntryWriter};
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::propose::proposer::{ProposeError, Proposer, ProposerCounters};
use crate::raft::propose::queue::ProposalQueue;
use crate::raft::propose::{proposer, relay};
use crate::raft::read::reader;
use crate::raft::read::rounds::ReadRounds;
use crate::raft::server::PeerServer;
use crate::raft::snapshot::receiver::ValidatorFactory;
use crate::raft::supervisor::{CoreFailure, Supervisor};
use crate::raft::types::{Outcomes, Raft};
use crate::raft::wire::message::Refusal;

/// Why a core failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("invalid core configuration: {0}")]
    Config(String),
    #[error("failed to start the Raft group: {0}")]
    Raft(String),
    #[error("failed to start the store's I/O thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A cloneable handle to a running replica. Stop it with [`Replica::shutdown`].
pub(crate) struct Replica {
    inner: Arc<Inner>,
}

struct Inner {
    group: Arc<Group>,
    /// Serves the requests of other nodes.
    server: PeerServer,
    /// Read-index requests that wait for this node to confirm its leadership.
    leader_reads: ReadRounds,
    /// Commands from this node's callers that have yet to be sent to the leader.
    proposal_queue: Arc<ProposalQueue>,
    /// Requests from all nodes that this node, as leader, has yet to write to the log.
    leader_queue: Arc<LeaderQueue>,
    proposer_counters: Arc<ProposerCounters>,
    entry_counters: Arc<EntryCounters>,
    /// Supplies the timestamps of new entries.
    entry_time: Arc<EntryTime>,
    /// The sizes of the stored log and snapshot.
    meter: StoreMeter,
    /// The number of applied entries.
    applied: watch::Receiver<u64>,
    failure: Arc<watch::Sender<Option<CoreFailure>>>,
    /// `None` after shutdown.
    join_handles: Mutex<Option<JoinHandles>>,
}

/// The task and the I/O worker that shutdown waits for.
struct JoinHandles {
    supervisor: tokio::task::JoinHandle<()>,
    io: IoHandle,
}

/// The state machine that the log is applied to, and the hooks that the replica needs into it.
pub(crate) struct ReplicaState<M> {
    pub(crate) machine: Arc<RwLock<M>>,
    /// Entries that this node has written, kept in decoded form so that `machine` need not decode
    /// them again.
    pub(crate) batch_cache: Arc<BatchCache>,
    /// The number of applied entries: the last applied index plus one.
    pub(crate) applied: watch::Receiver<u64>,
    /// Returns the latest timestamp of any applied entry.
    pub(crate) state_time: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// Creates a validator for a snapshot received from the leader.
    pub(crate) new_validator: ValidatorFactory,
}

/// An opened replica to which more tasks can still be added.
pub(crate) struct ReplicaBuilder {
    inner: Inner,
    log: LogReader,
    supervisor: Supervisor,
    io: IoHandle,
}

impl ReplicaBuilder {
    /// Opens the store in `engine`, restores the state machine and rejoins the Raft group recorded
    /// in the store, if any.
    pub(crate) async fn open<M: Machine<Reply = Outcomes>>(
        config: CoreConfig,
        state: ReplicaState<M>,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn WallClock>,
    ) -> Result<Self, StartError> {
        config.validate().map_err(StartError::Config)?;
        let raft_config = config.raft_config().validate();
        let raft_config = raft_config.map_err(|error| StartError::Config(error.to_string()))?;
        let store_config = io.store_config(&config);
        let (log, state_store, worker) =
            quorate_raft_store::open(engine, state.machine, store_config)?;
        let (health, meter, log_reader) = (log.health(), log.meter(), log.reader());
        let io = io.start_worker(worker)?;
        let network_factory = PeerNetworkFactory {
            link: Arc::clone(&link),
            max_message_bytes: config.limits.message_bytes,
            heartbeat_interval: config.heartbeat_interval,
        };
        let id = config.node.get();
        let raft = Raft::new(id, Arc::new(raft_config), network_factory, log, state_store).await;
        let raft = raft.map_err(|error| match health.error() {
            Some(error) => StartError::Store(error),
            None => StartError::Raft(error.to_string()),
        })?;
        let group = Arc::new(Group::new(config, raft, link));
        let mut supervisor = Supervisor::new(Arc::clone(&group), health);
        let entry_time = Arc::new(EntryTime::new(clock, state.state_time));
        let inner = start_tasks(
            group,
            &mut supervisor,
            (state.batch_cache, state.new_validator),
            (entry_time, meter, state.applied),
        );
        Ok(Self {
            inner,
            log: log_reader,
            supervisor,
            io,
        })
    }

    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.inner.group
    }

    pub(crate) fn meter(&self) -> StoreMeter {
        self.inner.meter.clone()
    }

    /// Returns a log reader, which keeps the store open until it is dropped.
    pub(crate) fn log(&self) -> LogReader {
        self.log.clone()
    }

    /// Returns the queue of read-index requests that this node serves as leader.
    pub(crate) fn leader_reads(&self) -> ReadRounds {
        self.inner.leader_reads.clone()
    }

    /// Spawns a task that must run until shutdown. If it exits earlier, the replica fails.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.supervisor.spawn(name, task);
    }

    /// Starts supervising the tasks and returns the replica.
    pub(crate) fn run(self) -> Replica {
        let join_handles = JoinHandles {
            supervisor: crate::spawn(self.supervisor.run()),
            io: self.io,
        };
        let inner = Inner {
            join_handles: Mutex::new(Some(join_handles)),
            ..self.inner
        };
        Replica {
            inner: Arc::new(inner),
        }
    }
}

/// The cache of decoded entries, and the factory of snapshot validators.
type MachineHooks = (Arc<BatchCache>, ValidatorFactory);
/// The source of entry timestamps, the store's sizes and the number of applied entries.
type StoreHandles = (Arc<EntryTime>, StoreMeter, watch::Receiver<u64>);

/// Spawns the proposal and read tasks that every replica needs.
fn start_tasks(
    group: Arc<Group>,
    supervisor: &mut Supervisor,
    (batch_cache, new_validator): MachineHooks,
    (entry_time, meter, applied): StoreHandles,
) -> Inner {
    let limits = group.config.limits.clone();
    let proposal_queue = Arc::new(ProposalQueue::new(limits.clone()));
    let server_metrics = group.raft.server_metrics();
    let leader_queue = Arc::new(LeaderQueue::new(
        limits.clone(),
        group.node().get(),
        server_metrics,
    ));
    let (proposer_counters, entry_counters) =
        <(Arc<ProposerCounters>, Arc<EntryCounters>)>::default();
    // Reads are served in rounds, each of which confirms leadership once for all waiting reads.
    let (leader_reads, round_runner) = ReadRounds::new(limits.waiting_reads);
    let writer = EntryWriter::new(
        Arc::clone(&group),
        Arc::clone(&leader_queue),
        batch_cache,
        Arc::clone(&entry_time),
        Arc::clone(&entry_counters),
    );
    let proposer = Proposer::new(
        Arc::clone(&group),
        Arc::clone(&proposal_queue),
        Arc::clone(&leader_queue),
        Arc::clone(&proposer_counters),
    );
    supervisor.spawn("entry writer", writer.run());
    supervisor.spawn("proposer", proposer.run());
    let read_group = Arc::clone(&group);
    supervisor.spawn(
        "leader read rounds",
        round_runner.run(group.watch_stop(), move || {
            reader::confirm_leadership(Arc::clone(&read_group))
        }),
    );
    Inner {
        server: PeerServer::new(
            Arc::clone(&group),
            Arc::clone(&leader_queue),
            leader_reads.clone(),
            new_validator,
        ),
        leader_reads,
        group,
        proposal_queue,
        leader_queue,
        proposer_counters,
        entry_counters,
        entry_time,
        meter,
        applied,
        failure: supervisor.failure(),
        join_handles: Mutex::new(None),
    }
}

impl Replica {
    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.inner.group
    }

    /// Handles a request that a peer sent over a [`Link`]. Malformed input gets an error response.
    pub(crate) async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.inner.server.handle(from, &request).await
    }

    pub(crate) async fn propose_with_timeout(
        &self,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> Result<Replies, ProposeError> {
        proposer::propose(&self.inner.proposal_queue, commands, timeout).await
    }

    /// Waits, without a timeout, until the leader has applied the commands.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        proposer::propose_without_timeout(&self.inner.proposal_queue, commands).await
    }

    /// Like `propose`, but also waits until this node has applied the commands.
    pub(crate) async fn propose_and_wait_applied(
        &self,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        proposer::propose_and_wait_applied(
            &self.inner.proposal_queue,
            commands,
            self.watch_applied(),
        )
        .await
    }

    /// Forwards the request of a replicant (a node outside the Raft group) to the leader and
    /// returns the encoded outcome. `encoded` is the request as received.
    pub(crate) async fn relay(
        &self,
        request: Request,
        encoded: &[u8],
    ) -> Result<Vec<u8>, FeedRefusal> {
        let timeout = self.inner.group.config.propose_timeout;
        let relayed = relay::relay(
            &self.inner.group,
            &self.inner.leader_queue,
            request,
            encoded,
        );
        match tokio::time::timeout(timeout, relayed).await {
            Ok(result) => result,
            Err(_) => Err(FeedRefusal::Unavailable {
                detail: String::from("timed out waiting for a leader to respond"),
            }),
        }
    }

    /// The timestamp that an entry would get if it were written now. The state machine uses entry
    /// timestamps as its clock.
    pub(crate) fn entry_time(&self) -> Timestamp {
        self.inner.entry_time.now()
    }

    /// Watches the number of applied entries: the last applied index plus one.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.clone()
    }

    /// The current term, if this node believes that it is the leader.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        let group = &self.inner.group;
        let term = group
            .raft
            .server_metrics()
            .borrow_watched()
            .vote
            .leader_id
            .term;
        (group.leader() == Some(group.node())).then_some(term)
    }

    /// Confirms leadership with a quorum, then waits until this node has applied every entry that
    /// an earlier leader may have committed.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), Refusal> {
        // Joins the next round of confirmation. The read index is a count of entries, like
        // `applied`.
        let read_index = self.inner.leader_reads.join().await?;
        let mut applied = self.inner.applied.clone();
        let is_applied = applied.wait_for(|applied| *applied >= read_index).await;
        is_applied.map(|_| ()).map_err(|_| Refusal::Stopped)
    }

    pub(crate) fn metrics(&self) -> CoreMetrics {
        let inner = &self.inner;
        let raft_metrics = inner.group.raft.metrics().borrow_watched().clone();
        let revision = |id: crate::raft::types::LogId| Revision::new(id.index);
        let voters: BTreeSet<_> = raft_metrics
            .membership_config
            .voter_ids()
            .map(NodeId::new)
            .collect();
        CoreMetrics {
            node: inner.group.node(),
            role: metrics::role_from_state(raft_metrics.state),
            term: raft_metrics.current_term,
            leader: inner.group.leader(),
            last_log: raft_metrics.last_log_index.map(Revision::new),
            applied: raft_metrics.last_applied.map(revision),
            snapshot: raft_metrics.snapshot.map(revision),
            purged: raft_metrics.purged.map(revision),
            learners: membership::all_nodes(&raft_metrics)
                .difference(&voters)
                .copied()
                .collect(),
            voters,
            is_joint: raft_metrics
                .membership_config
                .membership()
                .get_joint_config()
                .len()
                > 1,
            millis_since_quorum: inner.group.since_quorum_ack().map(millis),
            matched: raft_metrics
                .replication
                .iter()
                .flatten()
                .map(|(node, id)| (NodeId::new(*node), id.map(revision)))
                .collect(),
            proposals: ProposalMetrics {
                waiting_commands: inner.proposal_queue.command_count() as u64,
                waiting_requests: inner.leader_queue.len() as u64,
                requests: inner.proposer_counters.requests.load(Relaxed),
                commands: inner.proposer_counters.commands.load(Relaxed),
                retries: inner.proposer_counters.retries.load(Relaxed),
                entries: inner.entry_counters.entries.load(Relaxed),
                entry_bytes: inner.entry_counters.bytes.load(Relaxed),
            },
            store: StoreMetrics {
                log_bytes_since_snapshot: inner.meter.log_bytes_since_snapshot(),
                log_entries_since_snapshot: inner.meter.log_entries_since_snapshot(),
                snapshot_bytes: inner.meter.snapshot_bytes(),
            },
        }
    }

    /// Resolves when the replica fails fatally, which may be never. The node must then stop.
    pub(crate) async fn failed(&self) -> CoreFailure {
        let mut failure = self.inner.failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            if failure.changed().await.is_err() {
                // Unreachable: `self` owns the sender.
                return CoreFailure::Task("supervisor");
            }
        }
    }

    /// Stops the replica and waits until all tasks have exited and the store is closed. Pending
    /// operations fail with `Stopped`. A concurrent call waits for the first to finish.
    pub(crate) async fn shutdown(&self) {
        let mut join_handles = self.inner.join_handles.lock().await;
        let Some(join_handles) = join_handles.take() else {
            return;
        };
        self.inner.group.stop();
        // openraft logs its own exit status; it only has to have stopped.
        let _ = self.inner.group.raft.shutdown().await;
        let _ = join_handles.supervisor.await;
        join_handles.io.join().await;
    }
}

impl Clone for Replica {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("group", &self.inner.group)
            .finish_non_exhaustive()
    }
}
