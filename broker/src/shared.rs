//! The state shared by all *reactors* (event-loop threads) of a broker: the configuration, the
//! subscription router, each reactor's *mailbox* (event queue) and the node's *lease*, the
//! cluster's time-limited permission to serve clients.
//!
//! Reactors change the Raft-replicated cluster state by queueing *commands*. This module proposes
//! them in batches and routes the replies back. Some replies, such as the one that leads to a
//! SUBACK, are held until the change is *visible*: every node has applied its *revision* (Raft log
//! index).

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use foldhash::fast::FixedState;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::time::MonotonicTime;
use ring::rand::{SecureRandom, SystemRandom};

use crate::authentication::Authenticator;
use crate::config::BrokerConfig;
use crate::control_plane::{Committed, ControlPlane, Unavailable, VisibilityWait};
use crate::listener::Listener;
use crate::log_throttle::LogThrottle;
use crate::mailbox::{Mailbox, ReactorEvent};
use crate::message_log::MessageLog;
use crate::metrics::Metrics;
use crate::peers::{Peers, ServingLease};
use crate::pending_retained::PendingRetained;
use crate::proposals::{ProposalResult, Proposals, Waiter};
use crate::reactor::Clock;
use crate::routing::Router;
use crate::session_addr::ReactorNumber;

/// How often to poll for conditions that have no wake-up, such as progress during shutdown.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a stopping broker waits for its last messages to be forwarded or logged.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Shared {
    pub(crate) config: BrokerConfig,
    /// The listeners for MQTT clients, in configuration order.
    pub(crate) listeners: Vec<Listener>,
    /// The broker's interface to the cluster state: reads it and proposes commands.
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) authenticator: Authenticator,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
    /// Each throttle limits how often one warning is logged. This one is for messages that the
    /// quota on retained messages has refused.
    pub(crate) not_retained_throttle: LogThrottle,
    /// For connections closed because incomplete packets use too much memory.
    pub(crate) partial_packet_throttle: LogThrottle,
    /// For sessions refused because of `mqtt.max_sessions`.
    pub(crate) max_sessions_throttle: LogThrottle,
    pub(crate) accept_error_throttle: LogThrottle,
    /// For invalid frames from other nodes.
    pub(crate) rejected_frame_throttle: LogThrottle,
    /// The links to the brokers of other nodes.
    pub(crate) peers: Peers,
    /// Commands for the cluster's Raft leader that are queued or in flight.
    pub(crate) proposals: Proposals,
    /// Retained messages that this node has accepted but not yet seen in the cluster state.
    pub(crate) pending_retained: PendingRetained,
    /// Access to the *message log*, which stores messages for persistent sessions. It is replicated
    /// separately from the cluster state.
    pub(crate) log: MessageLog,
    /// One event queue per reactor.
    pub(crate) mailboxes: Vec<Mailbox>,
    /// Bytes of partial packets buffered for connections whose CONNECT has not been accepted yet.
    pub(crate) pre_connect_partial_bytes: Arc<AtomicUsize>,
    /// Bytes of partial packets buffered for connected clients.
    pub(crate) connected_partial_bytes: Arc<AtomicUsize>,
    router: RwLock<Router>,
    /// When this node's lease to serve clients expires, in monotonic milliseconds. It is
    /// `MonotonicTime::NEVER` while the lease is unlimited.
    lease_expiry_ms: AtomicU64,
    /// How many reactors have disconnected their clients during shutdown.
    pub(crate) drained_reactors: AtomicUsize,
    /// The number for the next session created on this node. Numbers are never reused.
    next_session_number: AtomicU64,
    /// The next sequence number for a fetch from the message log for a shared subscription.
    pub(crate) group_fetch_seq: AtomicU64,
    random: SystemRandom,
}

/// Command outcomes, grouped by the reactor that proposed them.
struct ResultsByReactor(Vec<Vec<ProposalResult>>);

impl ResultsByReactor {
    fn new(reactors: usize) -> Self {
        Self((0..reactors).map(|_| Vec::new()).collect())
    }

    fn add(&mut self, reactor: ReactorNumber, result: ProposalResult) {
        self.0[reactor.index()].push(result);
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    /// Sends each reactor its results. Even results that need no handling are sent: they wake the
    /// reactor, which then proposes the commands queued in the meantime.
    fn send_to(self, mailboxes: &[Mailbox]) {
        for (mailbox, results) in mailboxes.iter().zip(self.0) {
            if !results.is_empty() {
                mailbox.push(ReactorEvent::ProposalResults(results));
            }
        }
    }
}

/// A cluster state revision that all nodes must have applied before a client gets its response.
#[derive(Clone, Copy, Debug)]
struct VisibilityBarrier {
    /// How long to wait for nodes that lag behind.
    wait: VisibilityWait,
    required_revision: Revision,
    /// `required_revision` is the one that this proposal has just committed, rather than an older
    /// one that most nodes will already have applied.
    is_new: bool,
}

impl VisibilityBarrier {
    /// `commit_revision` is the revision at which the proposal committed.
    fn new(wait: VisibilityWait, required_revision: Revision, commit_revision: Revision) -> Self {
        Self {
            wait,
            required_revision,
            is_new: required_revision >= commit_revision,
        }
    }

    /// Whether the two barriers can share one wait. Newly committed and older revisions are kept
    /// apart, so that a client that repeats an existing subscription does not wait for another
    /// client's new one.
    fn can_merge_with(self, other: Self) -> bool {
        (self.wait, self.is_new) == (other.wait, other.is_new)
    }
}

impl Shared {
    pub(crate) fn new(
        config: BrokerConfig,
        listeners: Vec<Listener>,
        control: Arc<dyn ControlPlane>,
        authenticator: Authenticator,
        mailboxes: Vec<Mailbox>,
        peers: Peers,
        clock: Clock,
    ) -> Self {
        Self {
            router: RwLock::new(Router::new(
                config.hash_seed,
                config.shared_strategy,
                config.keep_qos_0,
            )),
            proposals: Proposals::default(),
            pending_retained: PendingRetained::default(),
            log: MessageLog::default(),
            pre_connect_partial_bytes: Arc::default(),
            connected_partial_bytes: Arc::default(),
            mailboxes,
            config,
            listeners,
            control,
            authenticator,
            clock,
            metrics: Arc::default(),
            not_retained_throttle: LogThrottle::default(),
            partial_packet_throttle: LogThrottle::default(),
            max_sessions_throttle: LogThrottle::default(),
            accept_error_throttle: LogThrottle::default(),
            rejected_frame_throttle: LogThrottle::default(),
            peers,
            lease_expiry_ms: AtomicU64::new(MonotonicTime::NEVER.millis()),
            drained_reactors: AtomicUsize::new(0),
            next_session_number: AtomicU64::new(1),
            group_fetch_seq: AtomicU64::new(0),
            random: SystemRandom::new(),
        }
    }

    /// Updates the lease, and notifies the reactors if that changes whether the node may serve
    /// clients. Between updates, reactors compare the expiry with the clock themselves.
    pub(crate) fn set_lease(&self, lease: ServingLease) {
        let expiry = match lease {
            ServingLease::Expired => MonotonicTime::from_millis(0),
            ServingLease::Until(instant) => self.clock.monotonic_at(instant),
            ServingLease::Unlimited => MonotonicTime::NEVER,
        };
        let previous_ms = self.lease_expiry_ms.swap(expiry.millis(), Ordering::SeqCst);
        // Read the clock after the swap. If a reactor has stopped serving because the previous
        // expiry had passed, `was_valid` is then certain to be false, so a renewal always tells
        // that reactor to resume.
        let now = self.clock.now();
        let (was_valid, is_valid) = (now.millis() < previous_ms, now < expiry);
        // Also notify if the lease had already run out and is now set to a different past expiry:
        // an idle reactor does not check the clock, so it may not have noticed the first expiry.
        let is_newly_expired = !is_valid && previous_ms != expiry.millis();
        if was_valid != is_valid || is_newly_expired {
            for mailbox in &self.mailboxes {
                mailbox.push(ReactorEvent::LeaseChanged);
            }
        }
    }

    pub(crate) fn has_lease_at(&self, now: MonotonicTime) -> bool {
        now.millis() < self.lease_expiry_ms.load(Ordering::SeqCst)
    }

    /// Returns a cryptographically secure random number.
    pub(crate) fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill_random(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns an unpredictable SCRAM nonce: printable characters without a comma.
    pub(crate) fn nonce(&self) -> String {
        let mut bytes = [0; 18];
        self.fill_random(&mut bytes);
        BASE64.encode(&bytes)
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        if let Err(error) = self.random.fill(bytes) {
            panic!("system random number generator failed: {error}");
        }
    }

    /// Returns the reactor that owns all sessions with this client ID. Shared subscriptions are
    /// assigned to reactors in the same way, by their filter.
    #[allow(
        clippy::disallowed_methods,
        reason = "the hash never leaves this process"
    )]
    pub(crate) fn owning_reactor(&self, client_id: &str) -> ReactorNumber {
        let hash = FixedState::with_seed(self.config.hash_seed).hash_one(client_id);
        // Use the high bits: the low bits select the bucket in the reactor's session table.
        ReactorNumber::new((hash >> 32) as usize % self.mailboxes.len())
    }

    pub(crate) fn mailbox_for(&self, client: &ClientId) -> &Mailbox {
        &self.mailboxes[self.owning_reactor(client.as_str()).index()]
    }

    /// Tells the reactor responsible for the shared subscription `group` that a subscriber has
    /// joined, so that it checks the message log for messages to deliver.
    pub(crate) fn notify_group_member_joined(&self, group: &TopicFilter) {
        let owner = self.owning_reactor(group.as_str());
        self.mailboxes[owner.index()].push(ReactorEvent::GroupMemberJoined(group.clone()));
    }

    pub(crate) fn router(&self) -> RwLockReadGuard<'_, Router> {
        // Poisoning can be ignored, because a reactor panic stops the whole broker.
        self.router.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn router_mut(&self) -> RwLockWriteGuard<'_, Router> {
        self.router.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Proposes the queued commands, as far as the limit on proposals in flight allows.
    pub(crate) fn propose(self: &Arc<Self>) {
        let is_unblocked = self.proposals.submit_ready(|commands, waiters| {
            let shared = Arc::clone(self);
            let done = move |outcome| shared.on_proposal_done(waiters, outcome);
            self.control.propose(commands, Box::new(done));
        });
        if is_unblocked {
            self.notify_capacity_available();
        }
    }

    /// Proposes the commands that the reactors left queued when they exited; most importantly,
    /// those that store retained messages. Blocks for at most `drain_timeout`.
    pub(crate) fn flush_proposals(self: &Arc<Self>) {
        let deadline = Instant::now() + self.config.drain_timeout;
        loop {
            self.propose();
            if self.proposals.is_empty() {
                return;
            }
            if Instant::now() >= deadline {
                tracing::warn!("drain timeout reached; stopping with commands not yet proposed");
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Counts and logs a frame from another node that violated the forwarding protocol.
    pub(crate) fn report_rejected_frame(&self, from: NodeId, detail: &dyn std::fmt::Display) {
        self.metrics.rejected_frames.fetch_add(1, Ordering::Relaxed);
        if self.rejected_frame_throttle.should_log(self.clock.now()) {
            tracing::warn!(node = %from, %detail, "rejected invalid frame from peer");
        }
    }

    /// Waits briefly for outstanding messages to be forwarded to other nodes and appended to the
    /// message log. Some of these messages were redirected to shared subscribers on other nodes
    /// after their publishers had received an acknowledgement, and would otherwise be lost.
    pub(crate) fn flush_messages(&self) {
        let deadline = Instant::now() + SHUTDOWN_FLUSH_TIMEOUT;
        let is_done = || self.peers.is_flushed() && self.log.is_flushed();
        while !is_done() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Tells the reactors and the links to other nodes that the command queue or a mailbox has room
    /// again, so that they resume paused reads.
    pub(crate) fn notify_capacity_available(&self) {
        self.peers.notify_capacity_available();
        for mailbox in &self.mailboxes {
            mailbox.push(ReactorEvent::CapacityAvailable);
        }
    }

    /// Sends the results of a proposal to the reactors that wait for them. `waiters` has one entry
    /// per command. Results that must be visible first are held back until they are, or until the
    /// wait times out.
    fn on_proposal_done(
        self: &Arc<Self>,
        waiters: Vec<Waiter>,
        outcome: Result<Committed, Unavailable>,
    ) {
        self.proposals.complete(&waiters);
        let (revision, mut replies) = match outcome {
            Ok(committed) if committed.replies.len() != waiters.len() => {
                // This callback may run on any thread, so leave it to a reactor to panic on the
                // broken invariant, which stops the broker.
                return self.mailboxes[0].push(ReactorEvent::ReplyCountMismatch {
                    commands: waiters.len(),
                    replies: committed.replies.len(),
                });
            }
            Ok(committed) => (Some(committed.revision), committed.replies.into_iter()),
            Err(unavailable) => {
                tracing::warn!(%unavailable, commands = waiters.len(), "proposal failed; outcome unknown");
                (None, Vec::new().into_iter())
            }
        };
        let has_peers = self.peers.has_peers();
        let mut immediate = ResultsByReactor::new(self.mailboxes.len());
        let mut deferred: Vec<(VisibilityBarrier, ResultsByReactor)> = Vec::new();
        // A continuation says what the reactor will do with the reply.
        for Waiter {
            reactor,
            continuation,
            ..
        } in waiters
        {
            let reply = replies.next();
            // Only a command that took effect has a change to wait for. `HandoverPending` means
            // that a claim of a client's session has not taken effect yet, because another node
            // must first hand the session over.
            let is_granted = !matches!(
                reply,
                None | Some(Reply::Rejected(_) | Reply::HandoverPending)
            );
            let needs_visibility = has_peers && is_granted;
            let visibility_wait = continuation.visibility_wait().filter(|_| needs_visibility);
            let barrier = visibility_wait
                .zip(revision)
                .map(|(wait, revision)| match reply {
                    // A repeated subscription has been in effect since an earlier revision, and
                    // only that one needs to be visible.
                    Some(Reply::Subscribed { since }) => {
                        VisibilityBarrier::new(wait, since, revision)
                    }
                    _ => VisibilityBarrier::new(wait, revision, revision),
                });
            let result = ProposalResult {
                continuation,
                reply,
                revision: revision.unwrap_or_default(),
            };
            // A result without a barrier is sent at once. The others are grouped so that each group
            // shares one wait, for the highest revision that any of its results requires.
            let Some(barrier) = barrier else {
                immediate.add(reactor, result);
                continue;
            };
            let is_mergeable =
                |(other, _): &(VisibilityBarrier, ResultsByReactor)| other.can_merge_with(barrier);
            let index = deferred.iter().position(is_mergeable).unwrap_or_else(|| {
                deferred.push((barrier, ResultsByReactor::new(self.mailboxes.len())));
                deferred.len() - 1
            });
            let (merged, results) = &mut deferred[index];
            merged.required_revision = merged.required_revision.max(barrier.required_revision);
            results.add(reactor, result);
        }
        if immediate.is_empty() && !deferred.is_empty() {
            // No result will wake a reactor now, so send an empty list: a reactor has to propose
            // the commands queued in the meantime.
            self.mailboxes[0].push(ReactorEvent::ProposalResults(Vec::new()));
        }
        for (barrier, results) in deferred {
            let shared = Arc::clone(self);
            let on_visible = move |is_visible: bool| {
                if !is_visible {
                    // The wait timed out. Count that, and respond to the clients anyway.
                    let timeouts = &shared.metrics.visibility_timeouts;
                    timeouts.fetch_add(1, Ordering::Relaxed);
                }
                results.send_to(&shared.mailboxes);
            };
            let VisibilityBarrier {
                required_revision,
                wait,
                ..
            } = barrier;
            self.control
                .when_visible(required_revision, wait, Box::new(on_visible));
        }
        immediate.send_to(&self.mailboxes);
    }

    pub(crate) fn allocate_session_number(&self) -> SessionNumber {
        SessionNumber(self.next_session_number.fetch_add(1, Ordering::Relaxed))
    }
}
