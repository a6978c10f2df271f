//! The queue of commands that the reactors propose to the cluster's Raft group.
//!
//! Only a few proposals are in flight at a time. Commands queued in the meantime are batched into
//! the next proposal, in order of arrival. When the queue is full, clients are paused.
//!
//! Well before that, the queue is *congested*, and the connections that propose the most wait for
//! their turn (see `connection::fair_share`). That keeps the queue short without reordering it. The
//! one exception is the removal of routes, of which the end of a session can cause any number at
//! once: no client waits for it, so a congested queue postpones it.
//!
//! The retain command of a client's QoS 1 or 2 publish is *ordered*: if it fails, the client's later
//! ones must not commit before its retransmission. Only one proposal with ordered commands is in
//! flight, so the later ones are then still in the queue, where the reactor cancels them.
//!
//! Commands with patience may *linger* (see `batching`), but only while the queue has no others. A
//! lingering `UpdateRetained` is replaced by its client's next one for that topic.

mod continuation;
mod in_flight;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::BuildHasher;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

pub(crate) use continuation::{
    AppendSlot, ClientWill, CommitQuery, Continuation, DueWill, FilterSlot, ForwardedTo,
    ProposalResult, Publisher, Reclaim, ResyncGuard, Unsubscription, Writer,
};
use foldhash::fast::RandomState;
use in_flight::InFlightCommands;
use parking_lot::Mutex;
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::retained::RetainedOwner;
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::batching::{Batcher, Patience};
use crate::internode::queue_load::QueueLoad;
use crate::util::ids::{ReactorNumber, SessionHandle};

/// The maximum number of proposals in flight: enough to prepare one while another commits, and few
/// enough that commands accumulate into batches.
const MAX_IN_FLIGHT: usize = 2;
/// The limits of one proposal, unless a single command is larger. They are below the request limits
/// of the cores. A command counts towards `MAX_BYTES` with its size plus a *surcharge* if it is
/// expensive to apply.
const MAX_COMMANDS: usize = 1_024;
const MAX_BYTES: usize = 4 * 1024 * 1024;
/// The cost at which the queue is congested: about a thousand routes, which commit in milliseconds.
const CONGESTION_COST: usize = 256 * 1024;
/// Once this much is queued, the broker stops reading packets that could add commands.
const QUEUE_FULL_COMMANDS: usize = 16_384;
const QUEUE_FULL_BYTES: usize = 2 * MAX_BYTES;
/// Once this much is queued, retained publishes are refused.
const QUEUE_HARD_LIMIT_BYTES: usize = 256 * 1024 * 1024;

/// The surcharge for each persistent subscription that a command adds or deletes. It limits a
/// proposal to a few thousand such subscriptions.
const SUBSCRIPTION_COST: usize = 1024;
/// The surcharge for claiming a persistent session. The cluster limits the total size of the
/// existing subscriptions and wills that the claims in one proposal may take over. It rejects the
/// claims beyond that limit, so most of a larger batch would have to be sent again.
const SESSION_CLAIM_COST: usize = 8 * 1024;

/// The surcharge for a release that deletes a persistent session with `filters` filters totalling
/// `bytes`. The bytes count twice because each filter can have two routes: one that sends messages
/// into the message log, and one that passes them from there to the node that owns the session.
pub(crate) const fn release_cost(filters: usize, bytes: usize) -> usize {
    filters * SUBSCRIPTION_COST + 2 * bytes
}

/// The topic whose retained message `command` sets or clears, and the owner of a new message.
fn retained_write(command: &Command) -> Option<(&TopicName, Option<&RetainedOwner>)> {
    match command {
        Command::Retain { topic, owner, .. } | Command::UpdateRetained { topic, owner, .. } => {
            Some((topic, Some(owner)))
        }
        Command::ClearRetained { topic, .. } => Some((topic, None)),
        Command::RetainOnce(command) => {
            let owner = command.value.as_ref().map(|(_, owner)| owner);
            Some((&command.topic, owner))
        }
        _ => None,
    }
}

#[derive(Debug, Default)]
pub(crate) struct Proposals {
    queue: Mutex<Queue>,
    /// The number of proposals that have been submitted and have not completed.
    in_flight: AtomicUsize,
    /// The number of submitted ordered commands that have neither committed nor been passed to
    /// `cancel_later_retains`. They all belong to one proposal.
    unsettled_retains: AtomicUsize,
    /// A copy of `Queue::is_full` that can be read without the lock.
    is_full: AtomicBool,
    /// The cost of the queued commands, including the postponed ones.
    load: QueueLoad,
    /// Topics with an uncommitted command that sets or clears their retained message.
    pending_retains: InFlightCommands<TopicName>,
    /// Those among these commands that set a message, by topic and owner.
    pending_owners: InFlightCommands<OwnerHash>,
    /// How many of them are updates.
    pending_updates: AtomicUsize,
    /// The filters of the `AddRoute` commands whose reply the proposing reactor has not yet
    /// handled. They are stored as hashes because there can be very many; a collision only causes a
    /// harmless extra `AddRoute`.
    pending_routes: InFlightCommands<RouteHash>,
    hasher: RandomState,
    /// The latest revision at which a proposal has committed.
    revision: AtomicU64,
    /// The commands of all nodes that are known to have committed since the last `poll`, and those
    /// that have been merged.
    arrivals: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct RouteHash(u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OwnerHash(u64);

#[derive(Debug, Default)]
struct Queue {
    /// Stays due until the queue is empty.
    batcher: Batcher,
    /// The index in `commands` of each topic's update. Valid only while the queue is not due.
    updates: BTreeMap<TopicName, usize>,
    commands: VecDeque<QueuedCommand>,
    /// How many commands have left `commands`, which is the position of its front.
    submitted: u64,
    /// The size of `commands`.
    bytes: usize,
    /// `RemoveRoute` commands that fill the room left in proposals. Each filter has a route, or an
    /// `AddRoute` in `commands`, which bounds their number.
    postponed: BTreeMap<TopicFilter, QueuedCommand>,
}

#[derive(Debug)]
struct QueuedCommand {
    command: Command,
    /// The command's size, which counts towards the limits of the queue.
    bytes: usize,
    /// `bytes` plus the command's surcharge, which together count towards `MAX_BYTES`.
    cost: usize,
    waiter: Waiter,
}

/// Where the reply to a command goes.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) reactor: ReactorNumber,
    pub(crate) continuation: Continuation,
    /// The command's entry in `pending_retains`, to be removed on completion.
    retained_topic: Option<TopicName>,
    /// Likewise in `pending_owners`.
    owner: Option<OwnerHash>,
    /// Whether it counts in `pending_updates`.
    is_update: bool,
}

impl Proposals {
    /// Queues a command with the standard surcharge for its type, and returns its total cost.
    pub(crate) fn add(
        &self,
        command: Command,
        reactor: ReactorNumber,
        continuation: Continuation,
    ) -> usize {
        let cost = match &command {
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => SUBSCRIPTION_COST,
            // With Clean Start and no expiry interval, this is the plain claim of a principal.
            Command::ClaimSession { request, .. }
                if !request.clean_start || request.expiry_s > 0 =>
            {
                SESSION_CLAIM_COST
            }
            _ => 0,
        };
        self.add_with_cost(command, cost, reactor, continuation)
    }

    /// Queues a command with the surcharge `cost`, and returns its total cost.
    pub(crate) fn add_with_cost(
        &self,
        command: Command,
        cost: usize,
        reactor: ReactorNumber,
        continuation: Continuation,
    ) -> usize {
        self.add_with_patience(command, cost, reactor, continuation, Patience::None)
    }

    /// Like [`Self::add_with_cost`], for a command that may linger. The caller must then `poll`. If
    /// a later update replaces the command, its continuation is dropped.
    pub(crate) fn add_with_patience(
        &self,
        command: Command,
        cost: usize,
        reactor: ReactorNumber,
        continuation: Continuation,
        patience: Patience,
    ) -> usize {
        let bytes = command_bytes(&command);
        let mut owner_hash = None;
        let retained_topic = retained_write(&command).map(|(topic, owner)| {
            self.pending_retains.add(topic);
            if let Some(owner) = owner {
                self.pending_owners
                    .add(owner_hash.insert(self.hash_owner(topic, owner)));
            }
            topic.clone()
        });
        if let Command::AddRoute { filter } | Command::AddGroupRoute { filter, .. } = &command {
            self.pending_routes.add(&self.hash(filter));
        }
        let is_update = matches!(command, Command::UpdateRetained { .. });
        if is_update {
            self.pending_updates.fetch_add(1, Ordering::Relaxed);
        }
        let waiter = Waiter {
            reactor,
            continuation,
            retained_topic,
            owner: owner_hash,
            is_update,
        };
        let cost = bytes + cost;
        let queued = QueuedCommand {
            command,
            bytes,
            cost,
            waiter,
        };
        let mut queue = self.queue.lock();
        let is_congested = self.is_congested(reactor);
        self.load.add(reactor, cost);
        // A congested queue holds up clients, so it does not linger.
        if is_congested || patience == Patience::None {
            queue.batcher.hurry();
        }
        if let Some(index) = queue.find_merge(&queued) {
            self.merge(&mut queue, index, queued);
            return cost;
        }
        queue.batcher.add(patience, cost);
        // A later command for the same route makes a postponed removal obsolete.
        if let Command::AddRoute { filter }
        | Command::AddGroupRoute { filter, .. }
        | Command::RemoveRoute { filter } = &queued.command
            && let Some(obsolete) = queue.postponed.remove(filter)
        {
            self.load.remove(obsolete.waiter.reactor, obsolete.cost);
        }
        if is_congested && let Command::RemoveRoute { filter } = &queued.command {
            let filter = filter.clone();
            queue.postponed.insert(filter, queued);
            return cost;
        }
        queue.bytes += bytes;
        queue.commands.push_back(queued);
        if queue.is_full() {
            self.is_full.store(true, Ordering::Relaxed);
        }
        cost
    }

    /// Puts `update` in the place of the command at `index`.
    fn merge(&self, queue: &mut Queue, index: usize, update: QueuedCommand) {
        let QueuedCommand { bytes, cost, .. } = update;
        let replaced = mem::replace(&mut queue.commands[index], update);
        queue.bytes = queue.bytes + bytes - replaced.bytes;
        queue.batcher.grow(cost.saturating_sub(replaced.cost));
        self.load.remove(replaced.waiter.reactor, replaced.cost);
        self.clear_pending_retain(&replaced.waiter);
        self.arrivals.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the lingering, so that the next submission takes the queued commands.
    pub(crate) fn hurry(&self) {
        self.queue.lock().batcher.hurry();
    }

    /// Returns until when the queued commands linger, or `NEVER` if they do not.
    pub(crate) fn poll(
        &self,
        now: MonotonicTime,
        interval_ms: u64,
        cluster_time: impl FnOnce() -> Timestamp,
    ) -> MonotonicTime {
        let mut queue = self.queue.lock();
        // The other nodes' commands become known only with a commit of this one's.
        let arrivals = self.arrivals.swap(0, Ordering::Relaxed);
        if arrivals > 0 {
            queue.batcher.record_arrivals(arrivals, now);
        }
        queue.batcher.poll(now, interval_ms, cluster_time)
    }

    pub(crate) fn is_worth_lingering(&self, patience: Patience, interval_ms: u64) -> bool {
        self.queue
            .lock()
            .batcher
            .is_worth_lingering(patience, interval_ms)
    }

    /// Records that a proposal of `commands` commands has committed at `revision`.
    pub(crate) fn record_commit(&self, revision: Revision, commands: usize) {
        let previous = self.revision.fetch_max(revision.get(), Ordering::Relaxed);
        let entries = revision.get().saturating_sub(previous);
        let arrivals = entries.max(commands as u64);
        self.arrivals.fetch_add(arrivals, Ordering::Relaxed);
    }

    /// Returns whether the reactor's heavy users must wait before they cause more commands.
    pub(crate) fn is_congested(&self, reactor: ReactorNumber) -> bool {
        self.load.is_congested(reactor, CONGESTION_COST)
    }

    /// Returns whether clients must be paused before they cause more commands.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Returns whether retained publishes must be refused. Pausing alone does not bound the queue
    /// while nothing commits: each paused client has added one more command, and new clients keep
    /// connecting.
    pub(crate) fn is_at_hard_limit(&self) -> bool {
        self.is_full() && self.queue.lock().bytes >= QUEUE_HARD_LIMIT_BYTES
    }

    pub(crate) fn has_pending_retains(&self) -> bool {
        !self.pending_retains.is_empty()
    }

    /// Whether an uncommitted command may free some of the retained quota. Updates do not count:
    /// they free little, and some are always pending on a busy node.
    pub(crate) fn may_free_retained_quota(&self) -> bool {
        self.pending_retains.total() > self.pending_updates.load(Ordering::Relaxed)
    }

    /// Returns whether an uncommitted command sets or clears the topic's retained message, so that
    /// the one in the cluster state is about to be replaced.
    pub(crate) fn is_retain_pending(&self, topic: &TopicName) -> bool {
        self.pending_retains.contains(topic)
    }

    /// Returns whether an uncommitted command clears the topic, or sets it for another owner.
    pub(crate) fn has_other_writer(&self, topic: &TopicName, owner: &RetainedOwner) -> bool {
        // In this order, a command of `owner` that completes meanwhile cannot hide another.
        let all = self.pending_retains.count(topic);
        all > self.pending_owners.count(&self.hash_owner(topic, owner))
    }

    fn hash_owner(&self, topic: &TopicName, owner: &RetainedOwner) -> OwnerHash {
        OwnerHash(self.hasher.hash_one((topic, owner)))
    }

    fn clear_pending_retain(&self, waiter: &Waiter) {
        if waiter.is_update {
            self.pending_updates.fetch_sub(1, Ordering::Relaxed);
        }
        if let Some(owner) = &waiter.owner {
            self.pending_owners.remove(owner);
        }
        if let Some(topic) = &waiter.retained_topic {
            self.pending_retains.remove(topic);
        }
    }

    /// Returns whether the route has been requested and the reply not yet handled. If so, the route
    /// may be missing even though a local subscription exists.
    pub(crate) fn is_route_pending(&self, filter: &TopicFilter) -> bool {
        self.pending_routes.contains(&self.hash(filter))
    }

    /// Records that the requester of a route has handled the reply.
    pub(crate) fn clear_pending_route(&self, filter: &TopicFilter) {
        self.pending_routes.remove(&self.hash(filter));
    }

    fn hash(&self, filter: &TopicFilter) -> RouteHash {
        RouteHash(self.hasher.hash_one(filter) as u32)
    }

    /// Returns whether no command awaits submission. Proposals may still be in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }

    /// The position after the commands that are queued now. The caller is about to wait for them, so
    /// they stop lingering.
    pub(crate) fn end_position(&self) -> u64 {
        let mut queue = self.queue.lock();
        queue.batcher.hurry();
        queue.submitted + queue.commands.len() as u64
    }

    /// Whether all commands before `position` have left the queue.
    pub(crate) fn has_submitted(&self, position: u64) -> bool {
        self.queue.lock().submitted >= position
    }

    pub(crate) fn has_in_flight(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) > 0
    }

    /// If the queue is due, passes batches to `submit` until it is empty or must wait for an
    /// earlier proposal. The lock is held throughout, which keeps the batches in order. Returns
    /// whether the queue stopped being full, so that paused clients can resume.
    pub(crate) fn submit_ready(&self, mut submit: impl FnMut(Vec<Command>, Vec<Waiter>)) -> bool {
        let mut queue = self.queue.lock();
        while queue.is_due()
            && !queue.is_empty()
            && self.in_flight.load(Ordering::Acquire) < MAX_IN_FLIGHT
        {
            let may_take_ordered = self.unsettled_retains.load(Ordering::Acquire) == 0;
            let (commands, waiters) = queue.take_batch(may_take_ordered, &self.load);
            if commands.is_empty() {
                break;
            }
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            self.unsettled_retains
                .fetch_add(count_ordered(&waiters), Ordering::Relaxed);
            submit(commands, waiters);
        }
        if queue.is_empty() {
            queue.batcher.clear();
            queue.updates.clear();
        }
        self.is_full() && !queue.is_full() && {
            self.is_full.store(false, Ordering::Relaxed);
            true
        }
    }

    /// Records that a proposal has finished, before its waiters are notified. Must not lock the
    /// queue: it runs inside `submit` when a proposal fails immediately.
    pub(crate) fn complete(&self, waiters: &[Waiter], is_committed: bool) {
        if is_committed {
            self.settle_retains(count_ordered(waiters));
        }
        for waiter in waiters {
            self.clear_pending_retain(waiter);
        }
        self.in_flight.fetch_sub(1, Ordering::Release);
    }

    /// Cancels the queued ordered commands of the publishers in `failed`, and lets the queue move on.
    /// Returns the continuations, which the reactor must abandon.
    pub(crate) fn cancel_later_retains(
        &self,
        reactor: ReactorNumber,
        failed: FailedRetains,
    ) -> Vec<Continuation> {
        let FailedRetains { count, publishers } = failed;
        if count == 0 {
            return Vec::new();
        }
        let mut cancelled = Vec::new();
        let mut queue = self.queue.lock();
        for queued in &mut queue.commands {
            if queued.waiter.reactor == reactor
                && let Some(publisher) = queued.waiter.continuation.waiting_publisher()
                && publishers.contains(&publisher)
            {
                cancelled.push(self.cancel(queued));
            }
        }
        self.settle_retains(count);
        cancelled
    }

    /// Leaves a barrier in the command's place, so that the positions of later ones remain valid.
    fn cancel(&self, queued: &mut QueuedCommand) -> Continuation {
        self.clear_pending_retain(&queued.waiter);
        queued.waiter.retained_topic = None;
        queued.waiter.owner = None;
        queued.command = Command::Barrier;
        mem::replace(&mut queued.waiter.continuation, Continuation::Nothing)
    }

    fn settle_retains(&self, count: usize) {
        let unsettled = self.unsettled_retains.fetch_sub(count, Ordering::Release);
        assert!(unsettled >= count, "an ordered command is settled once");
    }
}

/// The ordered commands that have failed among one reactor's results.
#[derive(Debug, Default)]
pub(crate) struct FailedRetains {
    count: usize,
    publishers: HashSet<SessionHandle, RandomState>,
}

impl FailedRetains {
    pub(crate) fn among(results: &[ProposalResult]) -> Self {
        let mut failed = Self::default();
        for result in results {
            if result.reply.is_none()
                && let Some(publisher) = result.continuation.waiting_publisher()
            {
                failed.count += 1;
                failed.publishers.insert(publisher);
            }
        }
        failed
    }
}

impl Waiter {
    fn is_ordered(&self) -> bool {
        self.continuation.waiting_publisher().is_some()
    }
}

fn count_ordered(waiters: &[Waiter]) -> usize {
    waiters.iter().filter(|waiter| waiter.is_ordered()).count()
}

impl Queue {
    fn is_full(&self) -> bool {
        self.commands.len() >= QUEUE_FULL_COMMANDS || self.bytes >= QUEUE_FULL_BYTES
    }

    fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.postponed.is_empty()
    }

    const fn is_due(&self) -> bool {
        self.batcher.due().is_some()
    }

    /// Returns the index of the lingering update that `new` replaces. If there is none, `new` must
    /// be added to the end of the queue.
    fn find_merge(&mut self, new: &QueuedCommand) -> Option<usize> {
        let Command::UpdateRetained { topic, .. } = &new.command else {
            return None;
        };
        if self.is_due() {
            return None;
        }
        let Some(&index) = self.updates.get(topic) else {
            self.updates.insert(topic.clone(), self.commands.len());
            return None;
        };
        let old = &self.commands[index].waiter;
        if old.reactor == new.waiter.reactor && old.owner == new.waiter.owner {
            return Some(index);
        }
        self.batcher.hurry();
        None
    }

    /// Removes as many of the oldest commands as fit into one proposal.
    fn take_batch(
        &mut self,
        may_take_ordered: bool,
        load: &QueueLoad,
    ) -> (Vec<Command>, Vec<Waiter>) {
        let mut commands = Vec::new();
        let mut waiters = Vec::new();
        let mut cost = 0;
        while let Some(next) = self.commands.front()
            && (may_take_ordered || !next.waiter.is_ordered())
            && commands.len() < MAX_COMMANDS
            && (commands.is_empty() || cost + next.cost <= MAX_BYTES)
            && let Some(queued) = self.commands.pop_front()
        {
            cost += queued.cost;
            self.bytes -= queued.bytes;
            self.submitted += 1;
            load.remove(queued.waiter.reactor, queued.cost);
            commands.push(queued.command);
            waiters.push(queued.waiter);
        }
        if self.commands.is_empty() {
            // Free the capacity left over from a burst.
            self.commands = VecDeque::new();
        }
        // A removal must follow its `AddRoute`, so it waits until no other command is queued.
        let cost_limit = (cost + CONGESTION_COST).min(MAX_BYTES / 2);
        while self.commands.is_empty()
            && commands.len() < MAX_COMMANDS
            && cost < cost_limit
            && let Some((_, queued)) = self.postponed.pop_first()
        {
            cost += queued.cost;
            load.remove(queued.waiter.reactor, queued.cost);
            commands.push(queued.command);
            waiters.push(queued.waiter);
        }
        (commands, waiters)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::{Message, QoS};
    use quorate_model::session::client_id::ClientId;

    use super::*;
    use crate::runtime::fixture::epoch;

    fn add_route(proposals: &Proposals, number: usize) {
        let filter = TopicFilter::new(number.to_string()).unwrap();
        propose(proposals, Command::AddRoute { filter });
    }

    fn propose(proposals: &Proposals, command: Command) {
        proposals.add(command, ReactorNumber::new(0), Continuation::Nothing);
    }

    /// Returns the commands of each proposal that is ready, and whether the queue stopped being
    /// full.
    fn take_ready(proposals: &Proposals) -> (Vec<Vec<Command>>, bool) {
        let mut batches = Vec::new();
        let is_unblocked = proposals.submit_ready(|commands, waiters| {
            assert_eq!(commands.len(), waiters.len());
            batches.push(commands);
        });
        (batches, is_unblocked)
    }

    #[test]
    fn commands_are_batched_while_two_proposals_are_in_flight() {
        let proposals = Proposals::default();
        for number in 0..2 {
            add_route(&proposals, number);
            assert_eq!(take_ready(&proposals).0.len(), 1);
        }
        for number in 2..5 {
            add_route(&proposals, number);
            assert!(take_ready(&proposals).0.is_empty());
        }
        proposals.complete(&[], true);
        let (batches, _) = take_ready(&proposals);
        assert_eq!(batches.len(), 1);
        let filters = batches[0].iter().map(|command| match command {
            Command::AddRoute { filter } => filter.as_str().to_owned(),
            other => panic!("{other:?}"),
        });
        assert!(filters.eq(["2", "3", "4"]));
    }

    #[test]
    fn full_queue_unblocks_once_drained() {
        let proposals = Proposals::default();
        for number in 0..QUEUE_FULL_COMMANDS {
            assert!(!proposals.is_full());
            add_route(&proposals, number);
        }
        assert!(proposals.is_full());
        let (batches, is_unblocked) = take_ready(&proposals);
        assert_eq!(batches.len(), MAX_IN_FLIGHT);
        assert!(is_unblocked && !proposals.is_full());
        assert!(!take_ready(&proposals).1);
    }

    #[test]
    fn mass_removal_of_routes_delays_no_other_command() {
        const ROUTES: usize = 50_000;
        let proposals = Proposals::default();
        let filter = |number: usize| TopicFilter::new(number.to_string()).unwrap();
        let removal = |number| Command::RemoveRoute {
            filter: filter(number),
        };
        (0..ROUTES).for_each(|number| propose(&proposals, removal(number)));
        assert!(!proposals.is_full());
        add_route(&proposals, ROUTES - 1);
        let mut batches = Vec::new();
        while !proposals.is_empty() {
            for commands in take_ready(&proposals).0 {
                proposals.complete(&[], true);
                batches.push(commands);
            }
        }
        let is_addition = |command: &Command| matches!(command, Command::AddRoute { .. });
        assert!(batches[0].iter().any(is_addition));
        // The route that was added again is not removed, but all others are.
        let commands = batches.concat();
        assert!(!commands.contains(&removal(ROUTES - 1)));
        assert_eq!(commands.len(), ROUTES);
        assert!(!proposals.is_congested(ReactorNumber::new(0)));
    }

    #[test]
    fn retains_stay_pending_until_completed() {
        let proposals = Proposals::default();
        let topic = |name: &str| TopicName::new(name).unwrap();
        let clear = |name: &str| Command::ClearRetained {
            topic: topic(name),
            publisher: None,
        };
        let retain_waiter = |name: &str| Waiter {
            reactor: ReactorNumber::new(0),
            continuation: Continuation::Nothing,
            retained_topic: Some(topic(name)),
            owner: None,
            is_update: false,
        };
        for name in ["t", "t", "u"] {
            propose(&proposals, clear(name));
        }
        assert!(proposals.has_pending_retains() && proposals.is_retain_pending(&topic("t")));
        take_ready(&proposals);
        proposals.complete(&[retain_waiter("t"), retain_waiter("u")], true);
        assert!(
            proposals.is_retain_pending(&topic("t")) && !proposals.is_retain_pending(&topic("u"))
        );
        proposals.complete(&[retain_waiter("t")], true);
        assert!(!proposals.has_pending_retains() && !proposals.is_retain_pending(&topic("t")));
    }

    fn update(topic: &str, payload: &[u8]) -> Command {
        Command::UpdateRetained {
            topic: TopicName::new(topic).unwrap(),
            message: Message {
                qos: QoS::AtMostOnce,
                payload: payload.to_vec(),
                properties: Vec::new(),
                expires: None,
            },
            owner: RetainedOwner::default(),
            publisher: None,
            published_at: Timestamp::default(),
        }
    }

    fn add_update(proposals: &Proposals, topic: &str, payload: &[u8]) {
        proposals.add_with_patience(
            update(topic, payload),
            0,
            ReactorNumber::new(0),
            Continuation::Nothing,
            Patience::Background,
        );
    }

    /// Commits and returns the commands that are due.
    fn commit_at(proposals: &Proposals, now_ms: u64) -> Vec<Command> {
        proposals.poll(MonotonicTime::from_millis(now_ms), 10, Timestamp::default);
        let mut committed = Vec::new();
        proposals.submit_ready(|commands, waiters| {
            committed.extend(commands);
            proposals.complete(&waiters, true);
        });
        committed
    }

    /// Its group has had 25 entries in the first second.
    fn busy_proposals() -> Proposals {
        let proposals = Proposals::default();
        for (revision, now_ms) in [(1_000, 0), (1_025, 1_000)] {
            proposals.record_commit(Revision::new(revision), 1);
            commit_at(&proposals, now_ms);
        }
        proposals
    }

    #[test]
    fn lingering_updates_are_merged_and_keep_the_queue_busy() {
        let proposals = busy_proposals();
        for now_ms in [1_000, 1_100] {
            add_update(&proposals, "t", b"1");
            add_update(&proposals, "u", b"2");
            assert!(commit_at(&proposals, now_ms).is_empty());
            add_update(&proposals, "t", b"3");
            add_update(&proposals, "t", b"four");
            let merged = [update("t", b"four"), update("u", b"2")];
            assert_eq!(commit_at(&proposals, now_ms + 100), merged);
        }
        assert!(!proposals.has_pending_retains() && proposals.pending_owners.is_empty());
        assert_eq!(proposals.queue.lock().bytes, 0);
    }

    #[test]
    fn other_command_large_update_or_waiter_ends_the_lingering() {
        let proposals = busy_proposals();
        add_update(&proposals, "t", b"1");
        propose(&proposals, Command::Barrier);
        add_update(&proposals, "t", b"2");
        let in_order = [update("t", b"1"), Command::Barrier, update("t", b"2")];
        assert_eq!(commit_at(&proposals, 1_000), in_order);
        add_update(&proposals, "t", b"3");
        add_update(&proposals, "t", &vec![0; 2 * CONGESTION_COST]);
        assert_eq!(commit_at(&proposals, 1_000).len(), 1);
        add_update(&proposals, "t", b"4");
        proposals.end_position();
        assert_eq!(commit_at(&proposals, 1_000), [update("t", b"4")]);
    }

    #[test]
    fn uncommitted_deletion_or_value_of_another_owner_is_another_writer() {
        let proposals = Proposals::default();
        let topic = TopicName::new("t").unwrap();
        let owner = RetainedOwner::default();
        add_update(&proposals, "t", b"1");
        assert!(!proposals.has_other_writer(&topic, &owner));
        assert!(proposals.has_other_writer(&topic, &RetainedOwner::new(None, 1)));
        propose(
            &proposals,
            Command::ClearRetained {
                topic: topic.clone(),
                publisher: None,
            },
        );
        assert!(proposals.has_other_writer(&topic, &owner));
        commit_at(&proposals, 0);
        assert!(!proposals.has_other_writer(&topic, &owner));
    }

    /// As long as each command fits into a request, so does every batch of them.
    #[test]
    fn proposals_respect_byte_limit() {
        let proposals = Proposals::default();
        let long_suffix = "x".repeat(60_000);
        for number in 0..100 {
            let filter = TopicFilter::new(format!("{number}{long_suffix}")).unwrap();
            propose(&proposals, Command::AddRoute { filter });
        }
        let (batches, _) = take_ready(&proposals);
        assert_eq!(batches.iter().map(Vec::len).sum::<usize>(), 100);
        for commands in batches {
            let bytes: usize = commands.iter().map(command_bytes).sum();
            assert!(bytes <= MAX_BYTES, "{bytes} bytes");
        }
    }

    /// When many persistent sessions expire at once, each is deleted by a release.
    #[test]
    fn mass_expiry_is_spread_over_proposals() {
        let proposals = Proposals::default();
        for number in 0..5_000 {
            let release = Command::Release {
                client: ClientId::new(format!("c{number}").as_str()).unwrap(),
                epoch: epoch(1),
            };
            let cost = release_cost(50, 5_000);
            proposals.add_with_cost(release, cost, ReactorNumber::new(0), Continuation::Nothing);
        }
        assert!(!proposals.is_full());
        let mut released = 0;
        while !proposals.is_empty() {
            for commands in take_ready(&proposals).0 {
                // Each release deletes a session with 50 subscriptions. A proposal has room for
                // 4,096 (`MAX_BYTES / SUBSCRIPTION_COST`).
                assert!(commands.len() * 50 <= 4_096);
                released += commands.len();
                proposals.complete(&[], true);
            }
        }
        assert_eq!(released, 5_000);
    }
}
