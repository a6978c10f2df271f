//! What the reactors of a broker have in common.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use foldhash::fast::FixedState;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::mutant::Mutant;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::moment::MonotonicTime;
use ring::rand::{SecureRandom, SystemRandom};

use crate::arrivals::PendingRetained;
use crate::authentication::Authenticator;
use crate::config::BrokerConfig;
use crate::control_plane::{Committed, ControlPlane, Unavailable, VisibilityWait};
use crate::listener::Listener;
use crate::mailbox::{Mailbox, ReactorEvent};
use crate::message_log::MessageLog;
use crate::metrics::Metrics;
use crate::neighbours::{Peers, ServingLease};
use crate::proposals::{ProposalResult, Proposals, Waiter};
use crate::reactor::Clock;
use crate::remark::LogThrottle;
use crate::routing::Router;
use crate::seat::ReactorNumber;

/// How often a broker that stops looks whether it may propose more.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(5);
/// What a broker that stops gives other nodes to take its last messages.
const LAST_MESSAGES: Duration = Duration::from_secs(1);

pub(crate) struct Shared {
    pub(crate) config: BrokerConfig,
    /// In the order of the configuration.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) doorkeeper: Authenticator,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) not_retained_remark: LogThrottle,
    pub(crate) unfinished_remark: LogThrottle,
    pub(crate) sessions_remark: LogThrottle,
    pub(crate) not_accepted_remark: LogThrottle,
    pub(crate) refused_remark: LogThrottle,
    /// The brokers of other nodes.
    pub(crate) neighbours: Peers,
    pub(crate) proposals: Proposals,
    pub(crate) arrivals: PendingRetained,
    pub(crate) log: MessageLog,
    /// One for each reactor.
    pub(crate) mailboxes: Vec<Mailbox>,
    /// What is held of unfinished packets: of clients that are not in yet, and of others.
    pub(crate) guest_bytes: Arc<AtomicUsize>,
    pub(crate) client_bytes: Arc<AtomicUsize>,
    router: RwLock<Router>,
    /// The moment at which this node's tenure ends, in milliseconds.
    serves_until: AtomicU64,
    /// How many reactors have sent their clients away.
    pub(crate) drained: AtomicUsize,
    sessions: AtomicU64,
    /// How often it was asked for messages of groups.
    pub(crate) group_wishes: AtomicU64,
    random: SystemRandom,
}

/// What became of commands, by the reactors that asked for them.
struct Answers(Vec<Vec<ProposalResult>>);

impl Answers {
    fn new(reactors: usize) -> Self {
        Self((0..reactors).map(|_| Vec::new()).collect())
    }

    fn add(&mut self, reactor: ReactorNumber, answer: ProposalResult) {
        self.0[reactor.index()].push(answer);
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    /// Also who waits for nothing is told: it sees to what was gathered meanwhile.
    fn put_into(self, mailboxes: &[Mailbox]) {
        for (mailbox, answers) in mailboxes.iter().zip(self.0) {
            if !answers.is_empty() {
                mailbox.put(ReactorEvent::Decided(answers));
            }
        }
    }
}

/// What others have to know before somebody is answered.
#[derive(Clone, Copy, Debug)]
struct Wait {
    patience: VisibilityWait,
    heeded: Revision,
    /// It was decided just now, and some may not know it yet.
    is_new: bool,
}

impl Wait {
    fn of(patience: VisibilityWait, heeded: Revision, decided: Revision) -> Self {
        Self {
            patience,
            heeded,
            is_new: heeded >= decided,
        }
    }

    /// Nobody who has asked again for what he had waits for somebody else's news.
    fn is_like(self, other: Self) -> bool {
        (self.patience, self.is_new) == (other.patience, other.is_new)
    }
}

impl Shared {
    pub(crate) fn new(
        config: BrokerConfig,
        listeners: Vec<Listener>,
        control: Arc<dyn ControlPlane>,
        doorkeeper: Authenticator,
        mailboxes: Vec<Mailbox>,
        neighbours: Peers,
        clock: Clock,
    ) -> Self {
        Self {
            router: RwLock::new(Router::new(
                config.hash_seed,
                config.shared_strategy,
                config.keeps_qos_0,
            )),
            proposals: Proposals::default(),
            arrivals: PendingRetained::default(),
            log: MessageLog::default(),
            guest_bytes: Arc::default(),
            client_bytes: Arc::default(),
            mailboxes,
            config,
            listeners,
            control,
            doorkeeper,
            clock,
            metrics: Arc::default(),
            not_retained_remark: LogThrottle::default(),
            unfinished_remark: LogThrottle::default(),
            sessions_remark: LogThrottle::default(),
            not_accepted_remark: LogThrottle::default(),
            refused_remark: LogThrottle::default(),
            neighbours,
            serves_until: AtomicU64::new(MonotonicTime::NEVER.millis()),
            drained: AtomicUsize::new(0),
            sessions: AtomicU64::new(1),
            group_wishes: AtomicU64::new(0),
            random: SystemRandom::new(),
        }
    }

    pub(crate) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.config.planted.is(mutant)
    }

    /// Has the reactors know when it changes whether this node may serve. That its tenure has
    /// ended, they see by themselves.
    pub(crate) fn serve(&self, tenure: ServingLease) {
        let until = match tenure {
            ServingLease::Over => MonotonicTime::from_millis(0),
            ServingLease::Until(end) => self.clock.moment_of(end),
            ServingLease::Lasting => MonotonicTime::NEVER,
        };
        let before = self.serves_until.swap(until.millis(), Ordering::SeqCst);
        // Not sooner: a reactor that has stopped by the end of before looked at the clock
        // earlier, and has to be told that it may go on.
        let now = self.clock.now();
        let (served, serves) = (now.millis() < before, now < until);
        // A reactor that has nothing to do does not see that time is up.
        let is_over = !serves && before != until.millis();
        if served != serves || is_over {
            for mailbox in &self.mailboxes {
                mailbox.put(ReactorEvent::Tenure);
            }
        }
    }

    pub(crate) fn serves_at(&self, now: MonotonicTime) -> bool {
        now.millis() < self.serves_until.load(Ordering::SeqCst)
    }

    /// Not to be guessed by who has not seen it.
    pub(crate) fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Printable letters without a comma, not to be guessed either.
    pub(crate) fn nonce(&self) -> String {
        let mut bytes = [0; 18];
        self.fill(&mut bytes);
        BASE64.encode(&bytes)
    }

    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = self.random.fill(bytes) {
            panic!("the system has no random numbers: {error}");
        }
    }

    /// Where the sessions of a client are: all of one client on one reactor.
    #[allow(clippy::disallowed_methods, reason = "local to this process")]
    pub(crate) fn home_of(&self, client_id: &str) -> ReactorNumber {
        let hash = FixedState::with_seed(self.config.hash_seed).hash_one(client_id);
        // Other bits of it decide on the place in a reactor's own table.
        ReactorNumber::new((hash >> 32) as usize % self.mailboxes.len())
    }

    pub(crate) fn mailbox_of(&self, client: &ClientId) -> &Mailbox {
        &self.mailboxes[self.home_of(client.as_str()).index()]
    }

    /// Has somebody see whether the message log has anything for the group.
    pub(crate) fn tell_of_member(&self, group: &TopicFilter) {
        let home = self.home_of(group.as_str());
        self.mailboxes[home.index()].put(ReactorEvent::Member(group.clone()));
    }

    pub(crate) fn router(&self) -> RwLockReadGuard<'_, Router> {
        // A reactor that panics ends the broker.
        self.router.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn router_mut(&self) -> RwLockWriteGuard<'_, Router> {
        self.router.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Proposes what has been gathered, unless enough is on its way.
    pub(crate) fn propose(self: &Arc<Self>) {
        let has_room_again = self.proposals.take(|commands, waiters| {
            let shared = Arc::clone(self);
            let done = move |decision| shared.answer(waiters, decision);
            self.control.propose(commands, Box::new(done));
        });
        if has_room_again {
            self.tell_of_room();
        }
    }

    /// What the reactors have asked for in their last turns, retained messages above all:
    /// nobody else proposes it when they are gone.
    pub(crate) fn propose_the_rest(self: &Arc<Self>) {
        let until = Instant::now() + self.config.drain_timeout;
        loop {
            self.propose();
            if self.proposals.is_empty() {
                return;
            }
            if Instant::now() >= until {
                tracing::warn!("the broker stops before the cluster has all that clients wanted");
                return;
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Another node has sent what is against the rules.
    pub(crate) fn refuse_frame(&self, from: NodeId, detail: &dyn std::fmt::Display) {
        self.metrics.refused_frames.fetch_add(1, Ordering::Relaxed);
        if self.refused_remark.is_due(self.clock.now()) {
            tracing::warn!(node = %from, %detail, "refused what another node sent");
        }
    }

    /// Among it is what groups have members for elsewhere, whose publishers were told already.
    pub(crate) fn send_the_rest(&self) {
        let until = Instant::now() + LAST_MESSAGES;
        let is_done = || self.neighbours.have_all() && self.log.is_written();
        while !is_done() && Instant::now() < until {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    pub(crate) fn tell_of_room(&self) {
        self.neighbours.tell_of_room();
        for mailbox in &self.mailboxes {
            mailbox.put(ReactorEvent::Room);
        }
    }

    /// Tells all who wait for it what became of a proposal. What other nodes have to know
    /// before anybody may rely on it waits for them.
    fn answer(self: &Arc<Self>, waiters: Vec<Waiter>, decision: Result<Committed, Unavailable>) {
        self.proposals.answered(&waiters);
        let (revision, mut replies) = match decision {
            Ok(decided) if decided.replies.len() != waiters.len() => {
                // This may be anybody's thread; the end of a reactor is the broker's.
                return self.mailboxes[0].put(ReactorEvent::Mismatch {
                    commands: waiters.len(),
                    replies: decided.replies.len(),
                });
            }
            Ok(decided) => (Some(decided.revision), decided.replies.into_iter()),
            Err(unavailable) => {
                tracing::warn!(%unavailable, commands = waiters.len(), "nothing is decided");
                (None, Vec::new().into_iter())
            }
        };
        let are_others = self.neighbours.are_there();
        let mut now = Answers::new(self.mailboxes.len());
        let mut later: Vec<(Wait, Answers)> = Vec::new();
        for Waiter {
            reactor, purpose, ..
        } in waiters
        {
            let reply = replies.next();
            let is_granted = !matches!(reply, None | Some(Reply::Rejected(_) | Reply::Awaited));
            let waits = are_others && is_granted && !self.is_mutant(Mutant::SubackAtCommit);
            let wait = purpose.patience().filter(|_| waits);
            let wait = wait.zip(revision).map(|(patience, revision)| match reply {
                Some(Reply::Subscribed { since }) => Wait::of(patience, since, revision),
                _ => Wait::of(patience, revision, revision),
            });
            let answer = ProposalResult {
                purpose,
                reply,
                revision: revision.unwrap_or_default(),
            };
            let Some(wait) = wait else {
                now.add(reactor, answer);
                continue;
            };
            let is_like = |(other, _): &(Wait, Answers)| other.is_like(wait);
            let at = later.iter().position(is_like).unwrap_or_else(|| {
                later.push((wait, Answers::new(self.mailboxes.len())));
                later.len() - 1
            });
            let (together, answers) = &mut later[at];
            together.heeded = together.heeded.max(wait.heeded);
            answers.add(reactor, answer);
        }
        if now.is_empty() && !later.is_empty() {
            // Somebody has to see to what was gathered meanwhile.
            self.mailboxes[0].put(ReactorEvent::Decided(Vec::new()));
        }
        for (wait, answers) in later {
            let shared = Arc::clone(self);
            let then = move |have_all: bool| {
                if !have_all {
                    let unseen = &shared.metrics.answered_early;
                    unseen.fetch_add(1, Ordering::Relaxed);
                }
                answers.put_into(&shared.mailboxes);
            };
            let Wait {
                heeded, patience, ..
            } = wait;
            self.control.when_heeded(heeded, patience, Box::new(then));
        }
        now.put_into(&self.mailboxes);
    }

    pub(crate) fn next_session(&self) -> SessionNumber {
        SessionNumber(self.sessions.fetch_add(1, Ordering::Relaxed))
    }
}
