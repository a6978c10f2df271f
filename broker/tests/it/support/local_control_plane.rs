//! An in-memory, single-node `ControlPlane` that stands in for the Raft cluster in broker tests.
//!
//! The broker changes the replicated cluster state by proposing commands, and reads it through
//! `view`. Each commit gets the next revision (Raft index). Proposals commit immediately by
//! default. Tests can pause commits and then commit, fail or reject proposals one by one to force a
//! particular interleaving.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_broker::{
    Committed, ControlPlane, LogCall, LogDriver, Peers, ProposalCallback, Unavailable,
};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::{Candidate, JoinCredential};
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{
    ClusterId, Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, Timestamp,
};
use quorate_model::message_log::{
    Addressees, Author, LoggedFor, MessageWriter, Record, ShardCommand, StoredMessage,
};
use quorate_model::protocol::control::SessionReport;
use quorate_model::protocol::wire;
use quorate_model::retained::QoS;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::state::reply::{Applied, Rejection, Reply};
use quorate_model::state::view::ClusterView;
use quorate_test_support::wait::poll_until;
use quorate_transport::LogError;

use super::local_log::LocalLog;
use super::{TEST_TIMEOUT, tenants, wait_until};

type PendingProposal = (Vec<Command>, ProposalCallback);

pub(crate) struct LocalControlPlane {
    /// The cluster state and the sequence number of the last request applied to it.
    state: Mutex<(ClusterState, u64)>,
    /// Whether proposals fail with `Unavailable`.
    is_unavailable: AtomicBool,
    /// Whether `view` returns without calling its closure.
    is_view_hidden: AtomicBool,
    /// See [`Self::grant_as_rolled_back_and_failed_over`].
    alters_grants: AtomicBool,
    /// The queued proposals while commits are paused; `None` otherwise.
    paused_queue: Mutex<Option<VecDeque<PendingProposal>>>,
    proposal_count: AtomicUsize,
    /// The visibility watermark while another node lags behind; `None` otherwise.
    held_watermark: Mutex<Option<Revision>>,
    /// `None` while the time of day is that of this machine.
    stopped_time: Mutex<Option<SystemTime>>,
    pub(crate) log: Arc<LocalLog>,
    /// Start the broker with these, so that it learns of changes to users, rules and bans.
    pub(crate) peers: Peers,
}

impl LocalControlPlane {
    pub(crate) fn new() -> Self {
        let control_plane = Self {
            // The hash seed (7) is arbitrary, and no request has been applied yet.
            state: Mutex::new((ClusterState::new(7), 0)),
            is_unavailable: AtomicBool::new(false),
            is_view_hidden: AtomicBool::new(false),
            alters_grants: AtomicBool::new(false),
            paused_queue: Mutex::default(),
            proposal_count: AtomicUsize::new(0),
            held_watermark: Mutex::default(),
            stopped_time: Mutex::default(),
            log: Arc::default(),
            peers: Peers::default(),
        };
        let form = Command::Form {
            id: ClusterId::new(1),
            name: ClusterName::new("test").unwrap(),
            founders: vec![founder()],
        };
        assert_eq!(control_plane.apply(vec![form]).replies, [Reply::Done]);
        control_plane
    }

    /// Creates a one-shard message log, so that the cluster stores persistent sessions.
    pub(crate) fn enable_message_log(&self) {
        self.set_local_node();
        self.apply(vec![Command::CreateLog {
            shards: 1,
            replication: 1,
        }]);
    }

    /// Appends the plain topics and payloads in one write, so that one read returns them all.
    pub(crate) fn append(&self, messages: &[(&str, &[u8])]) {
        let mut writer = MessageWriter::default();
        for &(topic, payload) in messages {
            let record = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: None,
                expires: None,
                author: Author::default(),
                properties: &[],
                payload,
                delay: None,
            };
            writer.add(&StoredMessage {
                id: None,
                topic: &tenants::stored(topic),
                filters: LoggedFor::default(),
                body: &record.to_bytes(),
                addressees: Addressees::default(),
            });
        }
        let append = ShardCommand::Append {
            view_revision: self.watermark(),
            messages: writer.into_bytes(),
        };
        self.log.write(vec![append], Box::new(|_| {}));
    }

    /// Commits a command that does not come from the broker, even while commits are paused.
    pub(crate) fn commit(&self, command: Command) {
        assert_eq!(self.apply(vec![command]).replies, [Reply::Done]);
    }

    /// Like [`Self::commit`], in an entry that has the current cluster time instead of a fixed one.
    pub(crate) fn commit_now(&self, command: Command) {
        self.apply_at(self.cluster_time(), 1, 1, vec![command]);
    }

    /// Makes the cluster's time of day stay at `time`.
    pub(crate) fn stop_time_of_day(&self, time: SystemTime) {
        *self.stopped_time.lock().unwrap() = Some(time);
    }

    /// Makes the view name node 1 as the local node.
    pub(crate) fn set_local_node(&self) {
        self.change_local_node(NodeId::new(1));
    }

    /// Changes the view's local node ID. The broker's commands still come from node 1.
    pub(crate) fn change_local_node(&self, node: NodeId) {
        self.state.lock().unwrap().0.set_local_node(node);
    }

    /// Admits node 2, which has no broker, and marks it up.
    pub(crate) fn add_remote_node(&self) {
        let candidate = Candidate {
            id: NodeId::new(2),
            name: NodeName::new("remote@127.0.0.1").unwrap(),
            roles: Roles::Replicant,
            key: [2; 32],
            addresses: vec!["127.0.0.1:4371".to_owned()],
            version: "0.1.0".to_owned(),
        };
        let member_up = Command::MemberUp {
            incarnation: Incarnation::new(1),
            addresses: candidate.addresses.clone(),
            max_version: quorate_model::version::NEWEST,
            memory_limit: None,
            version: candidate.version.clone(),
        };
        self.commit(Command::AddMember {
            candidate,
            credential: JoinCredential::Cookie,
        });
        assert_eq!(self.commit_as_remote(member_up), Reply::Done);
    }

    /// Commits a command from node 2, even while commits are paused.
    pub(crate) fn commit_as_remote(&self, command: Command) -> Reply {
        let mut applied = self.apply_as(2, 1, vec![command]);
        applied.outcomes.remove(0).unwrap().replies.remove(0)
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&ClusterState) -> T) -> T {
        read(&self.state.lock().unwrap().0)
    }

    /// Returns the number of persistent sessions and the number of messages in the log.
    pub(crate) fn session_and_message_counts(&self) -> (usize, u64) {
        let sessions = self.state.lock().unwrap().0.sessions_snapshot();
        (sessions.count(), self.log.next_offset().get())
    }

    /// Waits until the cluster state records `client` as offline, and returns its session.
    pub(crate) fn wait_for_offline_session(&self, client: &str) -> SessionReport {
        let reader = ReaderId::Session(tenants::client_id(client));
        let interval = Duration::from_millis(1);
        poll_until("the session is offline", TEST_TIMEOUT, interval, || {
            let log_ranges = [Offset::default()..self.log.next_offset()];
            let sessions = self.state.lock().unwrap().0.sessions_snapshot();
            // The report need not list any topic filters, hence 0.
            let report = sessions.report(&reader, &log_ranges, 0).unwrap();
            // A session has an expiry time only while its client is offline.
            let offline = report.expires.is_some().then_some(report);
            offline.ok_or_else(|| "it is online".to_owned())
        })
    }

    /// Simulates losing or regaining contact with the cluster.
    pub(crate) fn set_unavailable(&self, is_unavailable: bool) {
        self.is_unavailable.store(is_unavailable, Ordering::SeqCst);
    }

    /// Simulates a node that temporarily has no copy of the cluster state, as while it rejoins.
    pub(crate) fn set_view_hidden(&self, is_view_hidden: bool) {
        self.is_view_hidden.store(is_view_hidden, Ordering::SeqCst);
    }

    /// From now on, grants each session as if it had been through a restore, and its previous node
    /// had failed, so that the client may have any retained message that its checkpoint lists.
    pub(crate) fn grant_as_rolled_back_and_failed_over(&self) {
        self.alters_grants.store(true, Ordering::SeqCst);
    }

    /// Simulates another node that applies no further entries, until `release_watermark`.
    pub(crate) fn hold_watermark(&self) {
        let watermark = self.watermark();
        *self.held_watermark.lock().unwrap() = Some(watermark);
    }

    pub(crate) fn release_watermark(&self) {
        *self.held_watermark.lock().unwrap() = None;
    }

    /// Queues further proposals instead of committing them.
    pub(crate) fn pause_commits(&self) {
        *self.paused_queue.lock().unwrap() = Some(VecDeque::new());
    }

    /// Commits all queued proposals and resumes committing immediately.
    pub(crate) fn resume_commits(&self) {
        let mut paused_queue = self.paused_queue.lock().unwrap();
        for (commands, done) in paused_queue.take().into_iter().flatten() {
            done(Ok(self.apply(commands)));
        }
    }

    pub(crate) fn pending_proposals(&self) -> usize {
        let paused_queue = self.paused_queue.lock().unwrap();
        paused_queue.as_ref().map_or(0, VecDeque::len)
    }

    pub(crate) fn wait_for_pending_proposals(&self, count: usize) {
        wait_until(|| self.pending_proposals() >= count);
    }

    /// Returns the number of routes: topic filters registered in the cluster state.
    pub(crate) fn route_count(&self) -> usize {
        self.state.lock().unwrap().0.view().route_count()
    }

    /// Commits the oldest queued proposal.
    pub(crate) fn commit_next(&self) {
        let (commands, done) = self.pop_pending();
        done(Ok(self.apply(commands)));
    }

    /// Commits the oldest queued proposal and locks the state before reporting the result. Calls to
    /// `view` block until the returned guard is dropped.
    pub(crate) fn commit_next_and_lock(&self) -> impl Drop + '_ {
        let (commands, done) = self.pop_pending();
        let committed = self.apply(commands);
        let guard = self.state.lock().unwrap();
        done(Ok(committed));
        guard
    }

    /// Blocks commits and calls to `view` until the returned guard is dropped.
    pub(crate) fn lock_state(&self) -> impl Drop + '_ {
        self.state.lock().unwrap()
    }

    /// Waits until at least `count` proposals have been made in total.
    pub(crate) fn wait_for_proposals(&self, count: usize) {
        wait_until(|| self.proposal_count() >= count);
    }

    pub(crate) fn proposal_count(&self) -> usize {
        self.proposal_count.load(Ordering::SeqCst)
    }

    /// Fails the oldest queued proposal with `Unavailable`, which leaves its outcome unknown to the
    /// broker.
    pub(crate) fn fail_next(&self) {
        let (_, done) = self.pop_pending();
        let reason = "proposal dropped by the test";
        done(Err(Unavailable::other(reason)));
    }

    /// Rejects the oldest queued proposal, which must be a claim of ownership of a client ID, as if
    /// another node owned that ID.
    pub(crate) fn reject_next_claim(&self) {
        let (_, done) = self.pop_pending();
        let revision = self.state.lock().unwrap().0.revision();
        let current = Some(Epoch::new(revision));
        done(Ok(Committed {
            revision,
            replies: vec![Reply::Rejected(Rejection::ClaimLost { current })],
        }));
    }

    fn pop_pending(&self) -> PendingProposal {
        let mut paused_queue = self.paused_queue.lock().unwrap();
        let oldest = paused_queue.as_mut().unwrap().pop_front();
        oldest.expect("no proposal is queued")
    }

    /// Simulates a restart, which raises the node's incarnation (its restart counter) to 2. Returns
    /// the number of wills from before the restart that the cluster then offers it for publishing.
    pub(crate) fn restart_and_count_wills(&self) -> usize {
        let node = NodeId::new(1);
        let member_up = Command::MemberUp {
            incarnation: Incarnation::new(2),
            addresses: Vec::new(),
            max_version: quorate_model::version::NEWEST,
            memory_limit: None,
            version: String::new(),
        };
        self.apply_as(1, 2, vec![member_up]);
        let offer = Command::OfferWills { to: node };
        // The state machine emits one notice for each will that it offers.
        self.apply_as(1, 2, vec![offer]).notices.len()
    }

    fn apply(&self, commands: Vec<Command>) -> Committed {
        let applied = self.apply_as(1, 1, commands);
        let outcome = applied.outcomes.into_iter().next().unwrap();
        let mut replies = outcome.unwrap().replies;
        for reply in &mut replies {
            if let Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) = reply
                && self.alters_grants.load(Ordering::SeqCst)
            {
                grant.is_rolled_back = true;
                if let Some(replay) = &mut grant.checkpoint.replay {
                    replay.cursor.sent = Offset::MAX;
                }
            }
        }
        Committed {
            revision: applied.revision,
            replies,
        }
    }

    /// Applies `commands` as the next Raft entry, on behalf of `node` in the given incarnation.
    fn apply_as(&self, node: u64, incarnation: u64, commands: Vec<Command>) -> Applied {
        self.apply_at(ENTRY_TIME, node, incarnation, commands)
    }

    fn apply_at(
        &self,
        time: Timestamp,
        node: u64,
        incarnation: u64,
        commands: Vec<Command>,
    ) -> Applied {
        let mut state = self.state.lock().unwrap();
        let (state, sequence) = &mut *state;
        *sequence += 1;
        let mut batch = single_request(incarnation, *sequence, commands);
        batch.time = time;
        batch.requests[0].origin.node = NodeId::new(node);
        let entry = wire::encode_batch(&batch);
        let revision = state.revision().next();
        let applied = state.apply(revision, &batch, &entry);
        for tenant in applied.changes.iter().filter_map(Change::access_tenant) {
            self.peers.access_changed_in(state.view(), tenant);
        }
        if node == 2 && applied.changes.iter().any(Change::affects_members) {
            self.peers.members_changed(state.view());
        }
        for (recipient, notice) in &applied.notices {
            if *recipient == NodeId::new(1) {
                self.peers.apply_notices(vec![notice.clone()]);
            }
        }
        applied
    }
}

const ENTRY_TIME: Timestamp = Timestamp::new(1_000);

/// A Raft entry that holds one request from node 1.
pub(super) fn single_request<C>(incarnation: u64, sequence: u64, commands: Vec<C>) -> Batch<C> {
    Batch {
        time: ENTRY_TIME,
        requests: vec![Request {
            origin: Origin {
                node: NodeId::new(1),
                incarnation: Incarnation::new(incarnation),
            },
            sequence: Sequence::new(sequence),
            commands,
        }],
    }
}

/// The cluster's only member: the node that runs the broker.
fn founder() -> Member {
    Member {
        id: NodeId::new(1),
        name: NodeName::new("node@127.0.0.1").unwrap(),
        roles: Roles::Both,
        // A dummy public key.
        key: [1; 32],
        addresses: vec!["127.0.0.1:4370".to_owned()],
        max_version: quorate_model::version::NEWEST,
        memory_limit: None,
        version: "0.1.0".to_owned(),
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

impl ControlPlane for LocalControlPlane {
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback) {
        self.proposal_count.fetch_add(1, Ordering::SeqCst);
        if self.is_unavailable.load(Ordering::SeqCst) {
            let reason = "cluster made unavailable by the test";
            return done(Err(Unavailable::other(reason)));
        }
        if let Some(paused_queue) = self.paused_queue.lock().unwrap().as_mut() {
            return paused_queue.push_back((commands, done));
        }
        done(Ok(self.apply(commands)));
    }

    fn view(&self, inspect: &mut dyn FnMut(&ClusterView)) {
        if !self.is_view_hidden.load(Ordering::SeqCst) {
            inspect(self.state.lock().unwrap().0.view());
        }
    }

    /// Unrelated to the time of day, as cluster time can be.
    fn cluster_time(&self) -> Timestamp {
        static STARTED_AT: LazyLock<Instant> = LazyLock::new(Instant::now);
        Timestamp::new(1_000).plus_millis(STARTED_AT.elapsed().as_millis() as u64)
    }

    fn time_of_day(&self) -> Timestamp {
        let stopped = *self.stopped_time.lock().unwrap();
        let time = stopped.unwrap_or_else(SystemTime::now);
        Timestamp::new(time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64)
    }

    fn watermark(&self) -> Revision {
        let held = *self.held_watermark.lock().unwrap();
        held.unwrap_or_else(|| self.state.lock().unwrap().0.revision())
    }

    fn when_visible(&self, _: Revision, done: Box<dyn FnOnce() + Send>) {
        // The broker asks again if the watermark is held; the delay prevents a busy loop.
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(5));
            done();
        });
    }

    fn log_driver(self: Arc<Self>) -> Arc<dyn LogDriver> {
        self
    }
}

impl LogDriver for LocalControlPlane {
    /// Ignores the shard number, because there is only one shard.
    fn submit(&self, call: LogCall) {
        match call {
            LogCall::Write { commands, done, .. } => self.log.write(commands, done),
            LogCall::ReadTail(read, done) => self.log.read(read, done),
            LogCall::CatchUp(read, done) => {
                let sessions = self.read(ClusterState::sessions_snapshot);
                self.log.catch_up(read, sessions, done);
            }
            LogCall::FetchGroup(request, done) => {
                let log = Arc::clone(&self.log);
                // The broker fetches again after an empty result; the delay prevents a busy loop.
                thread::spawn(move || {
                    thread::sleep(Duration::from_millis(5));
                    log.fetch_for_group(&request, done);
                });
            }
            LogCall::Objects(_, done) => done(Err(LogError::unavailable("no object shard"))),
        }
    }
}
