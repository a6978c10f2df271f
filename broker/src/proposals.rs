//! What the reactors want of the cluster. What they gather while something is on its way
//! goes as one proposal, in the order in which it came.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use foldhash::fast::RandomState;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::AckToken;
use tokio::sync::mpsc;

use crate::connection::ConnectionKey;
use crate::control_plane::VisibilityWait;
use crate::neighbours::PendingAckId;
use crate::reactor::{AppendSlot, DueWill, Unsubscription};
use crate::seat::ReactorNumber;
use crate::session_table::SessionKey;
use crate::undecided::InFlightCommands;

/// Proposals that are on their way: enough that one is made while another is committed,
/// and few, so that what is gathered meanwhile goes together.
const MAX_UNDER_WAY: usize = 2;
/// What one proposal may carry, unless a single command is larger; a request of the core
/// tier takes more.
const MAX_COMMANDS: usize = 8_192;
const MAX_BYTES: usize = 4 * 1024 * 1024;
/// With more than that gathered, nothing is read that could add to it.
const FULL_COMMANDS: usize = 2 * MAX_COMMANDS;
const FULL_BYTES: usize = 2 * MAX_BYTES;
const OVERFULL_BYTES: usize = 256 * 1024 * 1024;

/// Charged against `MAX_BYTES` for each persistent subscription that a command adds or deletes,
/// which limits a proposal to a few thousand of them.
const SUBSCRIPTION_COST: usize = 1024;
/// Charged for a session claim. The cores defer claims beyond their budget, so larger batches
/// would mostly be rejected and sent again.
const SESSION_CLAIM_COST: usize = 8 * 1024;

/// The cost of deleting a persistent session with `filters` filters totalling `bytes`. Each
/// filter has a log route and a reader route.
pub(crate) const fn release_cost(filters: usize, bytes: usize) -> usize {
    filters * SUBSCRIPTION_COST + 2 * bytes
}

#[derive(Debug, Default)]
pub(crate) struct Proposals {
    gathered: Mutex<Gathered>,
    under_way: AtomicUsize,
    is_full: AtomicBool,
    /// Messages to be retained, or not any longer.
    retains: InFlightCommands<TopicName>,
    /// Routes that are wanted, until whoever asked has acted on the answer. Hashes, for
    /// there may be very many: a route that is taken for another one is asked for once
    /// more, and no harm is done.
    routes: InFlightCommands<RouteHash>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct RouteHash(u32);

#[derive(Debug, Default)]
struct Gathered {
    all: VecDeque<Wish>,
    bytes: usize,
}

#[derive(Debug)]
struct Wish {
    command: Command,
    bytes: usize,
    /// `bytes` plus the estimated work of applying the command.
    cost: usize,
    waiter: Waiter,
}

/// Who waits for the answer to a command.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) reactor: ReactorNumber,
    pub(crate) purpose: Continuation,
    /// That of a retained message: others depend on whether it is decided.
    topic: Option<TopicName>,
}

/// What the answer is for, in the terms of the reactor that waits.
#[derive(Debug)]
pub(crate) enum Continuation {
    Nothing,
    Claim {
        connection: ConnectionKey,
        client: ClientId,
        /// Another node may have the client.
        takes_over: bool,
    },
    /// A client that this node has had all along.
    Reclaim {
        session: SessionKey,
        number: SessionNumber,
        /// Whether the cluster should have a will of its client.
        had_kept_will: bool,
        /// Whether the cluster had given the client's claim up.
        was_lost: bool,
        done: Option<mpsc::Sender<()>>,
    },
    /// A will to be published, if nobody else does.
    Will(Box<DueWill>),
    /// A route of the same kind.
    Announced {
        filter: TopicFilter,
        done: mpsc::Sender<()>,
    },
    /// One filter of a SUBSCRIBE.
    Route {
        subscribe: u32,
        filter: usize,
    },
    /// The same of a session that the cluster keeps.
    Subscription {
        subscribe: u32,
        filter: usize,
        /// Whether messages are kept for it.
        is_logged: bool,
    },
    /// One that such a session has given up.
    Unsubscription(Box<Unsubscription>),
    /// How far such a session is in the message log.
    Noted {
        session: SessionKey,
        number: SessionNumber,
        note: u32,
    },
    /// A message to be retained.
    Retain {
        /// Its place among the messages that are to be logged.
        to_log: Option<AppendSlot>,
        /// If that waits for an answer.
        publisher: Option<Publisher>,
        /// None if there is no other node.
        told: Option<Box<ForwardedTo>>,
    },
}

/// The nodes that have got a message before it was retained.
#[derive(Debug)]
pub(crate) struct ForwardedTo {
    pub(crate) topic: TopicName,
    /// Tells the payload from others; none if nothing is to be retained any longer.
    pub(crate) mark: Option<u64>,
    pub(crate) nodes: Box<[NodeId]>,
}

/// Who waits to learn what became of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publisher {
    pub(crate) session: SessionKey,
    pub(crate) number: SessionNumber,
    pub(crate) ticket: AckToken,
    /// Whether anybody got the message.
    pub(crate) is_matched: bool,
    /// Other nodes have to accept it as well.
    pub(crate) outstanding: Option<PendingAckId>,
}

impl Continuation {
    /// How long other nodes are waited for, if they have to know what was decided before the
    /// client is told.
    pub(crate) fn patience(&self) -> Option<VisibilityWait> {
        match self {
            // A node that does not know of it acknowledges messages that nobody keeps for it.
            Self::Subscription {
                is_logged: true, ..
            } => Some(VisibilityWait::Lasting),
            Self::Route { .. } | Self::Subscription { .. } => Some(VisibilityWait::Brief),
            Self::Claim { takes_over, .. } => takes_over.then_some(VisibilityWait::Brief),
            // Whoever subscribes after the acknowledgement gets no older message, wherever.
            Self::Retain { publisher, .. } => publisher.is_some().then_some(VisibilityWait::Brief),
            Self::Nothing
            | Self::Reclaim { .. }
            | Self::Will(_)
            | Self::Announced { .. }
            | Self::Unsubscription(_)
            | Self::Noted { .. } => None,
        }
    }
}

/// What became of a command.
#[derive(Debug)]
pub(crate) struct ProposalResult {
    pub(crate) purpose: Continuation,
    /// None if nobody knows.
    pub(crate) reply: Option<Reply>,
    /// Of the entry that it is in.
    pub(crate) revision: Revision,
}

impl Proposals {
    pub(crate) fn add(&self, command: Command, reactor: ReactorNumber, purpose: Continuation) {
        let cost = match command {
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => SUBSCRIPTION_COST,
            Command::ClaimSession { .. } => SESSION_CLAIM_COST,
            _ => 0,
        };
        self.add_with_cost(command, cost, reactor, purpose);
    }

    /// Queues a command that takes `cost` bytes of a proposal's budget in addition to its size.
    pub(crate) fn add_with_cost(
        &self,
        command: Command,
        cost: usize,
        reactor: ReactorNumber,
        purpose: Continuation,
    ) {
        let bytes = command_bytes(&command);
        let topic = match &command {
            Command::Retain { topic, .. } | Command::ClearRetained { topic } => {
                self.retains.add(topic);
                Some(topic.clone())
            }
            Command::AddRoute { filter } => {
                self.routes.add(&self.hash(filter));
                None
            }
            _ => None,
        };
        let waiter = Waiter {
            reactor,
            purpose,
            topic,
        };
        let mut gathered = self.lock();
        gathered.bytes += bytes;
        gathered.all.push_back(Wish {
            command,
            bytes,
            cost: bytes + cost,
            waiter,
        });
        if gathered.is_full() {
            self.is_full.store(true, Ordering::Relaxed);
        }
    }

    /// Whether clients have to wait before they ask for more.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Whether no more may be retained. While nothing is decided, each client that waits has
    /// asked for one thing more, and others come in its place.
    pub(crate) fn is_overfull(&self) -> bool {
        self.is_full() && self.lock().bytes >= OVERFULL_BYTES
    }

    pub(crate) fn has_retains(&self) -> bool {
        !self.retains.is_empty()
    }

    /// Whether a message of that topic is on its way to be retained, or to end one that is:
    /// what the cluster has is not the last then.
    pub(crate) fn retains(&self, topic: &TopicName) -> bool {
        self.retains.contains(topic)
    }

    /// Whether somebody has asked for the route and has not done yet what follows from the
    /// answer: there may be none, though there is a subscription.
    pub(crate) fn adds_route(&self, filter: &TopicFilter) -> bool {
        self.routes.contains(&self.hash(filter))
    }

    /// Who asked for the route has done what follows from the answer.
    pub(crate) fn route_is_settled(&self, filter: &TopicFilter) {
        self.routes.remove(&self.hash(filter));
    }

    fn hash(&self, filter: &TopicFilter) -> RouteHash {
        RouteHash(self.hasher.hash_one(filter) as u32)
    }

    /// Whether all that was asked for has been taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().all.is_empty()
    }

    /// Takes proposal after proposal, for as long as there is anything and few are on
    /// their way, and hands each on before another one can take the next. Says whether
    /// clients who had to wait need not wait any longer.
    pub(crate) fn take(&self, mut hand_on: impl FnMut(Vec<Command>, Vec<Waiter>)) -> bool {
        let mut gathered = self.lock();
        while !gathered.all.is_empty() && self.under_way.load(Ordering::Acquire) < MAX_UNDER_WAY {
            self.under_way.fetch_add(1, Ordering::Relaxed);
            let (commands, waiters) = gathered.take();
            hand_on(commands, waiters);
        }
        self.is_full() && !gathered.is_full() && {
            self.is_full.store(false, Ordering::Relaxed);
            true
        }
    }

    /// One proposal has been answered; its waiters are about to learn of it. What is
    /// gathered may be locked: it is called from within `hand_on` if nothing can be
    /// proposed.
    pub(crate) fn answered(&self, waiters: &[Waiter]) {
        for topic in waiters.iter().filter_map(|waiter| waiter.topic.as_ref()) {
            self.retains.remove(topic);
        }
        self.under_way.fetch_sub(1, Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, Gathered> {
        // Nothing panics half-way while it is held.
        self.gathered.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gathered {
    fn is_full(&self) -> bool {
        self.all.len() >= FULL_COMMANDS || self.bytes >= FULL_BYTES
    }

    fn take(&mut self) -> (Vec<Command>, Vec<Waiter>) {
        let (mut commands, mut waiters) = (Vec::new(), Vec::new());
        let mut cost = 0;
        while let Some(next) = self.all.front()
            && commands.len() < MAX_COMMANDS
            && (commands.is_empty() || cost + next.cost <= MAX_BYTES)
            && let Some(wish) = self.all.pop_front()
        {
            cost += wish.cost;
            self.bytes -= wish.bytes;
            commands.push(wish.command);
            waiters.push(wish.waiter);
        }
        if self.all.is_empty() {
            // What a storm needed is not kept.
            self.all = VecDeque::new();
        }
        (commands, waiters)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::topic::filter::TopicFilter;

    use super::*;

    fn add(proposals: &Proposals, number: usize) {
        let filter = TopicFilter::new(number.to_string()).unwrap();
        propose(proposals, Command::AddRoute { filter });
    }

    fn propose(proposals: &Proposals, command: Command) {
        proposals.add(command, ReactorNumber::new(0), Continuation::Nothing);
    }

    /// Takes all that may be taken; returns the commands of each proposal, and whether
    /// there is room again.
    fn take(proposals: &Proposals) -> (Vec<Vec<Command>>, bool) {
        let mut taken = Vec::new();
        let has_room_again = proposals.take(|commands, waiters| {
            assert_eq!(commands.len(), waiters.len());
            taken.push(commands);
        });
        (taken, has_room_again)
    }

    #[test]
    fn what_is_gathered_while_two_are_on_their_way_goes_together() {
        let proposals = Proposals::default();
        for number in 0..2 {
            add(&proposals, number);
            assert_eq!(take(&proposals).0.len(), 1);
        }
        for number in 2..5 {
            add(&proposals, number);
            assert!(take(&proposals).0.is_empty());
        }
        proposals.answered(&[]);
        let (taken, _) = take(&proposals);
        assert_eq!(taken.len(), 1);
        let filters = taken[0].iter().map(|command| match command {
            Command::AddRoute { filter } => filter.as_str().to_owned(),
            other => panic!("{other:?}"),
        });
        assert!(filters.eq(["2", "3", "4"]));
    }

    #[test]
    fn who_asks_for_too_much_waits_until_there_is_room() {
        let proposals = Proposals::default();
        for number in 0..FULL_COMMANDS {
            assert!(!proposals.is_full());
            add(&proposals, number);
        }
        assert!(proposals.is_full());
        let (taken, has_room_again) = take(&proposals);
        assert_eq!(taken.len(), MAX_UNDER_WAY);
        assert!(has_room_again && !proposals.is_full());
        assert!(!take(&proposals).1);
    }

    #[test]
    fn retained_messages_are_counted_until_they_are_answered() {
        let proposals = Proposals::default();
        let topic = |text: &str| TopicName::new(text).unwrap();
        let clear = |text: &str| Command::ClearRetained { topic: topic(text) };
        let retain = |text: &str| Waiter {
            reactor: ReactorNumber::new(0),
            purpose: Continuation::Retain {
                to_log: None,
                publisher: None,
                told: None,
            },
            topic: Some(topic(text)),
        };
        for text in ["t", "t", "u"] {
            propose(&proposals, clear(text));
        }
        assert!(proposals.has_retains() && proposals.retains(&topic("t")));
        take(&proposals);
        proposals.answered(&[retain("t"), retain("u")]);
        assert!(proposals.retains(&topic("t")) && !proposals.retains(&topic("u")));
        proposals.answered(&[retain("t")]);
        assert!(!proposals.has_retains() && !proposals.retains(&topic("t")));
    }

    /// However large its commands are, a proposal is one that the core tier takes, if each
    /// of them is.
    #[test]
    fn a_proposal_keeps_to_its_bytes() {
        let proposals = Proposals::default();
        let long = "x".repeat(60_000);
        for number in 0..100 {
            let filter = TopicFilter::new(format!("{number}{long}")).unwrap();
            propose(&proposals, Command::AddRoute { filter });
        }
        let (taken, _) = take(&proposals);
        assert_eq!(taken.iter().map(Vec::len).sum::<usize>(), 100);
        for commands in taken {
            let bytes: usize = commands.iter().map(command_bytes).sum();
            assert!(bytes <= MAX_BYTES, "{bytes} bytes");
        }
    }

    #[test]
    fn mass_expiry_is_spread_over_proposals() {
        let proposals = Proposals::default();
        for number in 0..5_000 {
            let release = Command::Release {
                client: ClientId::new(format!("c{number}").as_str()).unwrap(),
                epoch: quorate_model::ids::Epoch::new(Revision::new(1)),
            };
            let cost = release_cost(50, 5_000);
            proposals.add_with_cost(release, cost, ReactorNumber::new(0), Continuation::Nothing);
        }
        assert!(!proposals.is_full());
        let mut released = 0;
        while !proposals.is_empty() {
            for commands in take(&proposals).0 {
                assert!(commands.len() * 50 <= 4_096);
                released += commands.len();
                proposals.answered(&[]);
            }
        }
        assert_eq!(released, 5_000);
    }
}
