//! This node's part in one Raft group, whatever the group agrees on.
//!
//! ```text
//! open ── Opening ── spawn: the tasks of its own kind ── run ──> Replica
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{NodeId, Revision, Timestamp};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::Replies;
use quorate_raft_store::{Engine, LogReader, Machine, StoreMeter};
use quorate_transport::Link;
use tokio::sync::{Mutex, mpsc, watch};

use crate::config::CoreConfig;
use crate::metrics;
use crate::metrics::{CoreMetrics, ProposalMetrics, StoreMetrics};
use crate::raft::election::campaign::{CampaignTrigger, YieldGuard};
use crate::raft::election::check_quorum::QuorumGate;
use crate::raft::election::higher_vote::HigherVotes;
use crate::raft::election::leader_transfer;
use crate::raft::election::restored_leader::RestoredLeadership;
use crate::raft::group::Group;
use crate::raft::io_mode::{IoHandle, IoMode};
use crate::raft::membership;
use crate::raft::network::PeerNetworks;
use crate::raft::propose::batch_cache::BatchCache;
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
use crate::raft::types::{Outcomes, Raft, TypeConfig};
use crate::raft::wire::message::Refusal;
use crate::state::clock::WallClock;
use crate::state::core::StartError;
use crate::state::entry_time::EntryTime;

/// A handle; clones share the replica. Ends with [`Replica::shutdown`].
pub(crate) struct Replica {
    parts: Arc<Parts>,
}

struct Parts {
    group: Arc<Group>,
    server: PeerServer,
    /// Readers that wait for this node as the leader.
    leading: ReadRounds,
    rivals: Arc<CampaignTrigger>,
    queue: Arc<ProposalQueue>,
    intake: Arc<LeaderQueue>,
    proposer: Arc<ProposerCounters>,
    entries: Arc<EntryCounters>,
    time: Arc<EntryTime>,
    meter: StoreMeter,
    applied: watch::Receiver<u64>,
    takeover: mpsc::Sender<NodeId>,
    failure: Arc<watch::Sender<Option<CoreFailure>>>,
    owned: Mutex<Option<Owned>>,
}

/// What shutdown joins.
struct Owned {
    supervisor: tokio::task::JoinHandle<()>,
    io: IoHandle,
}

/// What the log is applied to, and what else depends on that.
pub(crate) struct ReplicaState<M> {
    pub(crate) machine: Arc<RwLock<M>>,
    /// Where the machine looks before it decodes an entry.
    pub(crate) own_batches: Arc<BatchCache>,
    /// Counts the applied entries: the last revision and one.
    pub(crate) applied: watch::Receiver<u64>,
    /// The latest time that any entry carried.
    pub(crate) time: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// Looks at what another node sends as a snapshot.
    pub(crate) check: ValidatorFactory,
}

/// A replica whose tasks are still being gathered.
pub(crate) struct ReplicaBuilder {
    parts: Parts,
    log: LogReader<TypeConfig>,
    supervisor: Supervisor,
    io: IoHandle,
}

impl ReplicaBuilder {
    /// Opens the store in `engine`, restores the machine and joins the group that the store
    /// knows of, if any.
    pub(crate) async fn open<M: Machine<Reply = Outcomes>>(
        config: CoreConfig,
        subject: ReplicaState<M>,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn WallClock>,
    ) -> Result<Self, StartError> {
        config.check().map_err(StartError::Config)?;
        let raft_config = config.raft_config().validate();
        let raft_config = raft_config.map_err(|error| StartError::Config(error.to_string()))?;
        let store_config = io.store_config(&config);
        let (mut log, states, worker) =
            quorate_raft_store::open(engine, subject.machine, store_config)?;
        let (health, meter, reader) = (log.health(), log.meter(), log.reader());
        let io = io.run(worker)?;
        let later_votes = HigherVotes::default();
        let silence = QuorumGate::default();
        let networks = PeerNetworks {
            link: Arc::clone(&link),
            message_limit: config.limits.message_bytes,
            append_bytes: config.limits.append_bytes,
            backoff: config.heartbeat,
            later_votes: later_votes.clone(),
            silence: silence.clone(),
        };
        let id = config.node.get();
        let inherited = RestoredLeadership::find(id, &mut log).await;
        let inherited = inherited.map_err(|error| StartError::Raft(error.to_string()))?;
        let raft = Raft::new(id, Arc::new(raft_config), networks, log, states).await;
        let raft = raft.map_err(|error| match health.error() {
            Some(error) => StartError::Store(error),
            None => StartError::Raft(error.to_string()),
        })?;
        silence.follow(raft.metrics());
        let group = Arc::new(Group::new(config, raft, inherited, link));
        let mut supervisor = Supervisor::new(Arc::clone(&group), health);
        supervisor.spawn("later votes", later_votes.run(Arc::clone(&group)));
        let time = Arc::new(EntryTime::new(clock, subject.time));
        let parts = assemble(
            group,
            &mut supervisor,
            (subject.own_batches, subject.check),
            (time, meter, subject.applied),
        );
        Ok(Self {
            parts,
            log: reader,
            supervisor,
            io,
        })
    }

    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.parts.group
    }

    pub(crate) fn meter(&self) -> StoreMeter {
        self.parts.meter.clone()
    }

    /// Whoever has one keeps the store open.
    pub(crate) fn log(&self) -> LogReader<TypeConfig> {
        self.log.clone()
    }

    /// Readers that wait for this node as the leader.
    pub(crate) fn leading(&self) -> ReadRounds {
        self.parts.leading.clone()
    }

    /// A task that is to run for as long as the replica does.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.supervisor.spawn(name, task);
    }

    pub(crate) fn run(self) -> Replica {
        let owned = Owned {
            supervisor: crate::spawn(self.supervisor.run()),
            io: self.io,
        };
        let parts = Parts {
            owned: Mutex::new(Some(owned)),
            ..self.parts
        };
        Replica {
            parts: Arc::new(parts),
        }
    }
}

type Batches = (Arc<BatchCache>, ValidatorFactory);
type Store = (Arc<EntryTime>, StoreMeter, watch::Receiver<u64>);

fn assemble(
    group: Arc<Group>,
    supervisor: &mut Supervisor,
    (own_batches, check): Batches,
    (time, meter, applied): Store,
) -> Parts {
    let limits = group.config.limits.clone();
    let queue = Arc::new(ProposalQueue::new(limits.clone()));
    let leadership = group.raft.server_metrics();
    let intake = Arc::new(LeaderQueue::new(
        limits.clone(),
        group.node().get(),
        leadership,
    ));
    let (proposer, entries) = <(Arc<ProposerCounters>, Arc<EntryCounters>)>::default();
    let (leading, rounds) = ReadRounds::new(limits.waiting_reads);
    let writer = EntryWriter::new(
        Arc::clone(&group),
        Arc::clone(&intake),
        own_batches,
        Arc::clone(&time),
        Arc::clone(&entries),
    );
    let own = Proposer::new(
        Arc::clone(&group),
        Arc::clone(&queue),
        Arc::clone(&intake),
        Arc::clone(&proposer),
    );
    supervisor.spawn("entry writer", writer.run());
    supervisor.spawn("proposer", own.run());
    let rivals = Arc::new(CampaignTrigger::new());
    let standing = Arc::clone(&rivals).run(Arc::clone(&group));
    supervisor.spawn("rivals", standing);
    let (takeover, asked) = mpsc::channel(1);
    supervisor.spawn("takeover", leader_transfer::run(Arc::clone(&group), asked));
    let asked = Arc::clone(&group);
    supervisor.spawn(
        "rounds of reads as the leader",
        rounds.run(group.watch_stop(), move || {
            reader::confirm_leadership(Arc::clone(&asked))
        }),
    );
    Parts {
        server: PeerServer::new(
            Arc::clone(&group),
            Arc::clone(&intake),
            leading.clone(),
            Arc::clone(&rivals),
            (takeover.clone(), check),
        ),
        leading,
        rivals,
        group,
        queue,
        intake,
        proposer,
        entries,
        time,
        meter,
        applied,
        takeover,
        failure: supervisor.failure(),
        owned: Mutex::new(None),
    }
}

impl Replica {
    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.parts.group
    }

    /// The serving side of [`Link`]: answers what another core asked. Bytes
    /// that are no request get an answer that says so.
    pub(crate) async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.parts.server.handle(from, &request).await
    }

    pub(crate) async fn propose_within(
        &self,
        commands: Vec<Command>,
        deadline: Duration,
    ) -> Result<Replies, ProposeError> {
        proposer::propose(&self.parts.queue, commands, deadline).await
    }

    /// Returns when they have taken effect, however long that takes.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        proposer::propose_patiently(&self.parts.queue, commands).await
    }

    /// Returns when this node has applied them, too.
    pub(crate) async fn propose_and_see(
        &self,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        proposer::propose_and_see(&self.parts.queue, commands, self.watch_applied()).await
    }

    /// Has the request of a replicant written, whoever leads. `encoded` is what it came as.
    pub(crate) async fn relay(
        &self,
        request: Request,
        encoded: &[u8],
    ) -> Result<Vec<u8>, FeedRefusal> {
        let deadline = self.parts.group.config.propose_deadline;
        let relayed = relay::relay(&self.parts.group, &self.parts.intake, request, encoded);
        match tokio::time::timeout(deadline, relayed).await {
            Ok(answer) => answer,
            Err(_) => Err(FeedRefusal::Undecided {
                detail: String::from("no leader has answered in time"),
            }),
        }
    }

    /// What time it would be in the state if an entry were applied now.
    pub(crate) fn entry_time(&self) -> Timestamp {
        self.parts.time.now()
    }

    /// Counts the applied entries: the last revision and one.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.parts.applied.clone()
    }

    /// Stands for election until somebody else leads than `from`.
    pub(crate) fn take_over(&self, from: NodeId) {
        // Full means that it is being done.
        let _ = self.parts.takeover.try_send(from);
    }

    /// The term, if this node leads as far as it knows.
    pub(crate) fn led_term(&self) -> Option<u64> {
        let group = &self.parts.group;
        let term = group.raft.server_metrics().borrow().vote.leader_id.term;
        (group.leader() == Some(group.node())).then_some(term)
    }

    /// Has most nodes say so. All that another leader may have shown of the log is applied then.
    pub(crate) async fn confirm_lead(&self) -> Result<(), Refusal> {
        let index = self.parts.leading.join().await?;
        let mut applied = self.parts.applied.clone();
        let is_applied = applied.wait_for(|applied| *applied >= index).await;
        is_applied.map(|_| ()).map_err(|_| Refusal::Stopped)
    }

    /// While the answer lives, this core does not take back what it hands over.
    pub(crate) fn yield_lead(&self) -> YieldGuard {
        self.parts.rivals.yield_lead()
    }

    pub(crate) fn metrics(&self) -> CoreMetrics {
        let parts = &self.parts;
        let raft = parts.group.raft.metrics().borrow().clone();
        let revision = |id: crate::raft::types::LogId| Revision::new(id.index);
        let voters: BTreeSet<_> = raft
            .membership_config
            .voter_ids()
            .map(NodeId::new)
            .collect();
        CoreMetrics {
            node: parts.group.node(),
            role: metrics::role_of(raft.state),
            term: raft.current_term,
            leader: parts.group.leader(),
            last_log: raft.last_log_index.map(Revision::new),
            applied: raft.last_applied.map(revision),
            snapshot: raft.snapshot.map(revision),
            purged: raft.purged.map(revision),
            learners: membership::nodes(&raft)
                .difference(&voters)
                .copied()
                .collect(),
            voters,
            is_joint: raft.membership_config.membership().get_joint_config().len() > 1,
            millis_since_quorum: raft.millis_since_quorum_ack,
            matched: raft
                .replication
                .iter()
                .flatten()
                .map(|(node, id)| (NodeId::new(*node), id.map(revision)))
                .collect(),
            proposals: ProposalMetrics {
                waiting_commands: parts.queue.len() as u64,
                waiting_requests: parts.intake.len() as u64,
                requests: parts.proposer.requests.load(Relaxed),
                commands: parts.proposer.commands.load(Relaxed),
                retries: parts.proposer.retries.load(Relaxed),
                entries: parts.entries.entries.load(Relaxed),
                entry_bytes: parts.entries.bytes.load(Relaxed),
            },
            store: StoreMetrics {
                log_bytes_since_snapshot: parts.meter.log_bytes_since_snapshot(),
                log_entries_since_snapshot: parts.meter.log_entries_since_snapshot(),
                snapshot_bytes: parts.meter.snapshot_bytes(),
            },
        }
    }

    /// Waits until this replica cannot go on; for ever if that never happens. The
    /// node has to stop then.
    pub(crate) async fn failed(&self) -> CoreFailure {
        let mut failure = self.parts.failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            if failure.changed().await.is_err() {
                // The sender is in `self`: this cannot be.
                return CoreFailure::Task("supervisor");
            }
        }
    }

    /// Stops taking part and returns when every task has ended and the store
    /// is let go of. What is under way gets `Stopped`. A second call returns
    /// once the first is through.
    pub(crate) async fn shutdown(&self) {
        let mut owned = self.parts.owned.lock().await;
        let Some(owned) = owned.take() else { return };
        self.parts.group.stop();
        // openraft logs what its task ended with; here it only has to end.
        let _ = self.parts.group.raft.shutdown().await;
        let _ = owned.supervisor.await;
        owned.io.join().await;
    }
}

impl Clone for Replica {
    fn clone(&self) -> Self {
        Self {
            parts: Arc::clone(&self.parts),
        }
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("group", &self.parts.group)
            .finish_non_exhaustive()
    }
}
