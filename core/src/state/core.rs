//! `Core`, this node's handle to the metadata group: proposals, reads and membership changes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_raft_store::Engine;
use quorate_transport::sleep_aligned;
use quorate_transport::{Link, MemoryNetwork};
use tokio::sync::watch;

use crate::clock::TimeSource;
use crate::config::CoreConfig;
use crate::metrics::CoreMetrics;
use crate::raft::compaction::Compactor;
use crate::raft::io_mode::IoMode;
use crate::raft::membership::{self, FormError, MembershipError};
use crate::raft::propose::proposer::{Committed, ProposeError};
use crate::raft::propose::queue::ProposalQueue;
use crate::raft::read::reader::{self, Read, ReadError, Stale};
use crate::raft::read::rounds::ReadRounds;
use crate::raft::replica::{Replica, ReplicaBuilder, ReplicaState, StartError};
use crate::raft::snapshot::receiver::cluster_state_validator;
use crate::raft::supervisor::CoreFailure;
use crate::raft::types::GroupKind;
use crate::state::machine::{self, ClusterMachine, SharedState};
use crate::state::observer::ApplyObserver;

/// A cloneable handle to a running core. Stop it with [`Core::shutdown`].
#[derive(Clone)]
pub struct Core {
    replica: Arc<Replica<Command>>,
    proposals: Arc<ProposalQueue>,
    state: SharedState,
    /// Batches the read-index requests of this node's readers.
    local_reads: ReadRounds,
}

impl Core {
    /// Opens the store in `engine`, restores the state and rejoins the Raft group recorded there,
    /// if any.
    pub async fn start(
        config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn TimeSource>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Self, StartError> {
        let machine = ClusterMachine::new(&config, observer);
        let batch_cache = machine.batch_cache();
        let applied = machine.watch_applied();
        let state = machine.state();
        let replica_state = ReplicaState {
            machine: Arc::new(RwLock::new(machine)),
            batch_cache,
            applied: applied.clone(),
            new_validator: cluster_state_validator,
            kind: GroupKind::Metadata,
        };
        let mut builder =
            ReplicaBuilder::open(config, replica_state, engine, io, link, clock).await?;
        let proposals = builder.spawn_proposer();
        let group = Arc::clone(builder.replica.group());
        let measured = Arc::clone(&state);
        let work = Box::new(move || measured.read().work());
        let compactor = Compactor::new(Arc::clone(&group), builder.meter.clone(), applied, work);
        builder.supervisor.spawn("compaction", compactor.run());
        // Each round fetches one read index from the leader for all local readers that are waiting.
        let (local_reads, round_runner) = ReadRounds::new(group.config.limits.waiting_reads);
        let read_group = Arc::clone(&group);
        let leader_reads = builder.replica.leader_reads.clone();
        let fetch_read_index =
            move || reader::fetch_read_index(Arc::clone(&read_group), leader_reads.clone());
        let rounds = round_runner.run(group.stop.clone(), fetch_read_index);
        builder.supervisor.spawn("local read rounds", rounds);
        Ok(Self {
            replica: builder.run(),
            proposals,
            state,
            local_reads,
        })
    }

    pub fn node(&self) -> NodeId {
        self.replica.group().node()
    }

    /// Initialises the Raft group with `members`, which must include this node. Called once per
    /// cluster, on one of its first cores.
    pub async fn form(&self, members: BTreeSet<NodeId>) -> Result<(), FormError> {
        membership::form(self.replica.group(), &members).await
    }

    /// Handles a request that a peer sent over a [`Link`]. Malformed input gets an error response.
    pub async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.replica.handle(from, request).await
    }

    /// Registers this core as the handler for its node ID on an in-memory network.
    pub fn attach_to(&self, network: &MemoryNetwork) {
        let core = self.clone();
        network.attach(self.node(), move |from, request| {
            let core = core.clone();
            async move { core.handle(from, request).await }
        });
    }

    /// Commits and applies the command, waiting up to the configured timeout. The command is never
    /// applied twice. After `ProposeError::Timeout` its outcome is unknown: it may have been
    /// applied, or may be applied later.
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        let timeout = self.config().propose_timeout;
        self.propose_with_timeout(command, timeout).await
    }

    pub async fn propose_with_timeout(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Committed, ProposeError> {
        self.check_version(std::slice::from_ref(&command))?;
        let proposal = self.proposals.propose_with_timeout(vec![command], timeout);
        let Replies { revision, replies } = proposal.await?;
        let Some(reply) = replies.into_iter().next() else {
            panic!("a command at revision {revision} has no reply");
        };
        Ok(Committed { revision, reply })
    }

    /// Commits the commands in order, in one entry, and waits until this node has applied them, so
    /// that local reads see their effects. There is no timeout; if the future is dropped, the
    /// outcome is unknown.
    pub async fn propose_many(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        self.check_version(&commands)?;
        let replies = self.proposals.propose(commands).await?;
        // The leader responds before its followers have applied the entry.
        let is_applied = self.replica.wait_applied(replies.revision.get() + 1).await;
        is_applied.then_some(replies).ok_or(ProposeError::Stopped)
    }

    /// Keeps commands out of the log while some core may be unable to decode them. The local state
    /// suffices, because the cluster version never goes back.
    fn check_version(&self, commands: &[Command]) -> Result<(), ProposeError> {
        let current = || self.read_local(|state| state.view().cluster_version());
        match commands.iter().filter_map(Command::required_version).max() {
            Some(required) if required > current() => Err(ProposeError::NotFinalized { required }),
            _ => Ok(()),
        }
    }

    /// Linearizable read: runs `query` on a state that includes everything committed before the
    /// call. `query` runs under the state's lock and must be quick.
    pub async fn read<T>(
        &self,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        let timeout = self.config().read_timeout;
        self.read_with_timeout(timeout, query).await
    }

    pub async fn read_with_timeout<T>(
        &self,
        timeout: Duration,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        let catch_up = async {
            let read_index = reader::read_index(self.replica.group(), &self.local_reads).await?;
            let is_applied = self.replica.wait_applied(read_index).await;
            is_applied.then_some(()).ok_or(ReadError::Stopped)
        };
        let caught_up = tokio::time::timeout(timeout, catch_up).await;
        caught_up.map_err(|_| ReadError::Timeout)??;
        self.read_complete(query)
    }

    /// Runs `query` on the local state, which may miss recent writes. Unlike the other stale reads,
    /// it may ask about clients, so it fails while a snapshot is being installed.
    pub fn read_complete<T>(
        &self,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        self.read_local(|state| {
            if !state.is_complete() {
                return Err(ReadError::InstallingSnapshot);
            }
            Ok(Read {
                revision: state.revision(),
                value: query(state),
            })
        })
    }

    /// Runs `query` on the local state, which may miss recent writes.
    pub fn read_stale<T>(&self, query: impl FnOnce(&ClusterState) -> T) -> Stale<T> {
        let (revision, value) = self.read_local(|state| (state.revision(), query(state)));
        let group = self.replica.group();
        let leader = group.leader();
        let exceeds_lease = |elapsed| elapsed > group.config.leader_lease();
        let is_isolated = leader.is_none()
            || (leader == Some(group.node())
                && group.since_quorum_ack().is_some_and(exceeds_lease));
        Stale {
            revision,
            value,
            leader,
            is_isolated,
        }
    }

    /// Like [`Self::read_stale`], but returns only the value. `query` must not read the state
    /// again, because the lock is not reentrant.
    pub(crate) fn read_local<T>(&self, query: impl FnOnce(&ClusterState) -> T) -> T {
        #[cfg(debug_assertions)]
        let _scope = super::read_scope::ReadScope::enter(&*self.state);
        query(&machine::read(&self.state))
    }

    pub(crate) fn config(&self) -> &CoreConfig {
        &self.replica.group().config
    }

    pub(crate) fn replica(&self) -> &Replica<Command> {
        &self.replica
    }

    pub(crate) fn proposals(&self) -> &ProposalQueue {
        &self.proposals
    }

    /// Paces a periodic task; see [`sleep_aligned`].
    pub(crate) async fn sleep_aligned(&self, interval: Duration) {
        sleep_aligned(self.replica.entry_time(), interval).await;
    }

    /// The time that the state would have if an entry were applied now. Locks the state.
    pub(crate) fn entry_time(&self) -> Timestamp {
        let state_time = self.read_local(ClusterState::time);
        self.replica.entry_time().max(state_time)
    }

    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.replica.watch_applied()
    }

    /// Adds a non-voting member. Must be called on the leader.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        membership::add_learner(self.replica.group(), node).await
    }

    /// Replaces the set of voters; former voters become learners. Must be called on the leader, and
    /// new voters must be learners that have caught up.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        membership::change_voters(self.replica.group(), &voters).await
    }

    /// Removes a learner. Must be called on the leader.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        membership::remove(self.replica.group(), node).await
    }

    /// If this node leads, hands the leadership to another voter. Returns false if it does not lead
    /// or no other voter is responsive.
    pub async fn transfer_leadership(&self) -> bool {
        self.replica.group().transfer_leadership().await
    }

    pub fn metrics(&self) -> CoreMetrics {
        let mut metrics = self.replica.metrics();
        metrics.proposals.waiting_commands = self.proposals.command_count() as u64;
        metrics
    }

    /// Resolves when the core fails fatally, which may be never. The node must then stop.
    pub async fn failed(&self) -> CoreFailure {
        self.replica.failed().await
    }

    /// Stops the core and waits until all tasks have exited and the store is closed. Pending
    /// operations fail with `Stopped`. A concurrent call waits for the first to finish.
    pub async fn shutdown(&self) {
        self.replica.shutdown().await;
    }
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("node", &self.node())
            .finish_non_exhaustive()
    }
}
