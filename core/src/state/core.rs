//! One core node: the Raft group of the cluster's state and everything that serves it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::mutant::ActiveMutant;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::Reply;
use quorate_raft_store::{Engine, StoreError};
use quorate_transport::{Link, MemoryNetwork};
use tokio::sync::watch;

use crate::config::CoreConfig;
use crate::metrics::CoreMetrics;
use crate::raft::compaction::Compactor;
use crate::raft::election::campaign::YieldGuard;
use crate::raft::io_mode::IoMode;
use crate::raft::membership;
use crate::raft::membership::{FormError, MembershipError};
use crate::raft::propose::proposer::{Committed, CommittedMany, ProposeError};
use crate::raft::read::reader;
use crate::raft::read::reader::{Read, ReadError, Reader, Stale};
use crate::raft::read::rounds::ReadRounds;
use crate::raft::replica::{Replica, ReplicaBuilder, ReplicaState};
use crate::raft::snapshot::receiver::check_cluster;
use crate::raft::supervisor::CoreFailure;
use crate::state::clock::WallClock;
use crate::state::machine;
use crate::state::machine::ClusterMachine;
use crate::state::observer::ApplyObserver;

/// A handle to a running core; clones share it. Ends with [`Core::shutdown`].
pub struct Core {
    replica: Replica,
    reader: Arc<Reader>,
}

/// Why a core did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the settings of the core contradict each other: {0}")]
    Config(String),
    #[error("the Raft group did not start: {0}")]
    Raft(String),
    #[error("the thread of the store did not start: {0}")]
    Thread(#[from] std::io::Error),
}

impl Core {
    /// Opens the store in `engine`, restores the state and joins the group that
    /// the store knows of, if any.
    pub async fn start(
        config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn WallClock>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Self, StartError> {
        let machine = ClusterMachine::new(&config, observer);
        let (own_batches, applied) = (machine.own_batches(), machine.watch_applied());
        let machine = Arc::new(RwLock::new(machine));
        let timed = Arc::clone(&machine);
        let subject = ReplicaState {
            machine: Arc::clone(&machine),
            own_batches,
            applied: applied.clone(),
            time: Box::new(move || machine::read(&timed).state().time()),
            check: check_cluster,
        };
        let mut opening = ReplicaBuilder::open(config, subject, engine, io, link, clock).await?;
        let group = Arc::clone(opening.group());
        let compactor = Compactor::new(Arc::clone(&group), opening.meter(), applied);
        opening.spawn("compaction", compactor.run());
        let (local, rounds) = ReadRounds::new(group.config.limits.waiting_reads);
        let (asked, leading) = (Arc::clone(&group), opening.leading());
        let ask = move || reader::ask_leader(Arc::clone(&asked), leading.clone());
        opening.spawn("rounds of reads", rounds.run(group.watch_stop(), ask));
        Ok(Self {
            replica: opening.run(),
            reader: Arc::new(Reader::new(group, machine, local)),
        })
    }

    pub fn node(&self) -> NodeId {
        self.replica.group().node()
    }

    /// Forms the Raft group out of these nodes, this one among them. Done once
    /// in the life of a cluster, on one of its first cores.
    pub async fn form(&self, members: BTreeSet<NodeId>) -> Result<(), FormError> {
        membership::form(self.replica.group(), &members).await
    }

    /// The serving side of [`Link`]: answers what another core asked. Bytes
    /// that are no request get an answer that says so.
    pub async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.replica.handle(from, request).await
    }

    /// Serves the calls that come to this node over a network in memory.
    pub fn attach_to(&self, network: &MemoryNetwork) {
        let core = self.clone();
        network.attach(self.node(), move |from, request| {
            let core = core.clone();
            async move { core.handle(from, request).await }
        });
    }

    /// Has the command committed and applied, exactly once.
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        let deadline = self.config().propose_deadline;
        self.propose_within(command, deadline).await
    }

    pub async fn propose_within(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<Committed, ProposeError> {
        let replies = self.replica.propose_within(vec![command], deadline).await?;
        let revision = replies.revision;
        let reply: Option<Reply> = replies.replies.into_iter().next();
        let Some(reply) = reply else {
            panic!("a command at revision {revision} has no reply");
        };
        Ok(Committed { revision, reply })
    }

    /// Has several commands committed in order, all in one entry, and applied by this node:
    /// whoever then looks at its state finds what they did. It takes as long as it takes; for
    /// who does not wait for the end, the outcome is unknown.
    pub async fn propose_many(
        &self,
        commands: Vec<Command>,
    ) -> Result<CommittedMany, ProposeError> {
        let replies = self.replica.propose_and_see(commands).await?;
        Ok(CommittedMany {
            revision: replies.revision,
            replies: replies.replies,
        })
    }

    /// Has the request of a replicant written, whoever leads. `encoded` is what it came as.
    pub(crate) async fn relay(
        &self,
        request: Request,
        encoded: &[u8],
    ) -> Result<Vec<u8>, FeedRefusal> {
        self.replica.relay(request, encoded).await
    }

    /// Looks at a state that holds everything that was committed when the call
    /// began. `look` runs under the state's lock: it must be quick.
    pub async fn read<T>(
        &self,
        look: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        let deadline = self.config().read_deadline;
        self.read_within(deadline, look).await
    }

    pub async fn read_within<T>(
        &self,
        deadline: Duration,
        look: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        self.reader.read(deadline, look).await
    }

    /// Looks at what this node happens to have applied.
    pub fn read_stale<T>(&self, look: impl FnOnce(&ClusterState) -> T) -> Stale<T> {
        self.reader.read_stale(look)
    }

    pub(crate) fn config(&self) -> &CoreConfig {
        &self.replica.group().config
    }

    /// The bug that this node runs with.
    pub(crate) fn planted(&self) -> ActiveMutant {
        self.config().planted
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// What time it would be in the state if an entry were applied now.
    pub(crate) fn entry_time(&self) -> Timestamp {
        self.replica.entry_time()
    }

    /// Counts the applied entries: the last revision and one.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.replica.watch_applied()
    }

    /// Adds a node that receives the log and has no vote. On the leader.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        membership::add_learner(self.replica.group(), node).await
    }

    /// Makes these nodes the voters; who was one becomes a learner. On the
    /// leader; new voters must be learners that have caught up.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        membership::change_voters(self.replica.group(), &voters).await
    }

    /// Removes a learner. On the leader.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        membership::remove(self.replica.group(), node).await
    }

    /// Stands for election until somebody else leads than `from`.
    pub(crate) fn take_over(&self, from: NodeId) {
        self.replica.take_over(from);
    }

    /// While the answer lives, this core does not take back what it hands over.
    pub(crate) fn yield_lead(&self) -> YieldGuard {
        self.replica.yield_lead()
    }

    pub fn metrics(&self) -> CoreMetrics {
        self.replica.metrics()
    }

    /// Waits until this core cannot go on; for ever if that never happens. The
    /// node has to stop then.
    pub async fn failed(&self) -> CoreFailure {
        self.replica.failed().await
    }

    /// Stops taking part and returns when every task has ended and the store
    /// is let go of. What is under way gets `Stopped`. A second call returns
    /// once the first is through.
    pub async fn shutdown(&self) {
        self.replica.shutdown().await;
    }
}

impl Clone for Core {
    fn clone(&self) -> Self {
        Self {
            replica: self.replica.clone(),
            reader: Arc::clone(&self.reader),
        }
    }
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("node", &self.node())
            .finish_non_exhaustive()
    }
}
