//! What every component of a reactor knows about the current *turn* (iteration) of the event loop,
//! and the three ways in which it leaves work for later: effects, timers and proposals.

mod effect;
mod timer;

use std::mem;
use std::sync::Arc;

pub(crate) use effect::{Effect, ObjectChange};
use quorate_model::session::will::WillId;
use quorate_model::state::command::Command;
use quorate_mqtt::time::MonotonicTime;
use timer::Deadlines;
pub(crate) use timer::Timer;

use crate::internode::batching::Patience;
use crate::internode::proposals::{Continuation, Proposals};
use crate::telemetry::metrics::LocalCounters;
use crate::util::PreciseTime;
use crate::util::ids::{LogGeneration, ReactorNumber, SessionAddr, SessionKey};

const RETRY_DELAY_MS: u64 = 200;
/// The *work* after which a turn should end, about 20 ms. One unit is the delivery of a message to
/// one session. A smaller budget would cost throughput, because each turn writes to every socket.
const WORK_BUDGET: usize = 128 * 1024;
/// The work that each connection may still cause once the budget is spent.
const WORK_ALLOWANCE: usize = 256;
/// The work of adding or removing one subscription.
pub(crate) const FILTER_WORK: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The broker is shutting down, and the reactor is disconnecting its clients.
    Draining,
    /// None of them is connected any more.
    Vacated,
}

/// Holds no component, so it gives no access to one.
pub(crate) struct Turn {
    reactor: ReactorNumber,
    /// The time of the latest poll.
    now: MonotonicTime,
    /// The same time, for measuring latencies.
    polled_at: PreciseTime,
    /// Set while the node is fenced, to the time from which it refuses new clients.
    refuse_connects_at: Option<MonotonicTime>,
    awaits_policy: bool,
    stage: Stage,
    generation: LogGeneration,
    /// Whether a connection that is about to end is handling its last input.
    is_last_input: bool,
    effects: Vec<Effect>,
    deadlines: Deadlines,
    proposals: Arc<Proposals>,
    proposed_cost: usize,
    work: usize,
    /// The part of `work` that last inputs have caused.
    last_input_work: usize,
    max_last_input_work: usize,
    /// The least patience among the publishes of this turn. `None` before the first.
    forward_patience: Option<Patience>,
    counters: LocalCounters,
}

impl Turn {
    pub(crate) fn new(
        reactor: ReactorNumber,
        now: MonotonicTime,
        proposals: Arc<Proposals>,
        max_last_input_work: usize,
    ) -> Self {
        Self {
            reactor,
            now,
            polled_at: PreciseTime::default(),
            refuse_connects_at: None,
            awaits_policy: false,
            stage: Stage::Serving,
            generation: LogGeneration::UNKNOWN,
            is_last_input: false,
            effects: Vec::new(),
            deadlines: Deadlines::default(),
            proposals,
            proposed_cost: 0,
            work: 0,
            last_input_work: 0,
            max_last_input_work,
            forward_patience: None,
            counters: LocalCounters::default(),
        }
    }

    pub(crate) const fn reactor(&self) -> ReactorNumber {
        self.reactor
    }

    /// The address that identifies one of this reactor's sessions throughout the node.
    pub(crate) const fn addr(&self, session: SessionKey) -> SessionAddr {
        SessionAddr {
            reactor: self.reactor,
            session,
        }
    }

    pub(crate) const fn now(&self) -> MonotonicTime {
        self.now
    }

    pub(crate) const fn set_now(&mut self, now: MonotonicTime) {
        self.now = now;
    }

    pub(crate) const fn polled_at(&self) -> PreciseTime {
        self.polled_at
    }

    pub(crate) const fn set_polled_at(&mut self, time: PreciseTime) {
        self.polled_at = time;
    }

    /// Whether this node's lease may have expired, so that other nodes may own its clients.
    pub(crate) const fn is_fenced(&self) -> bool {
        self.refuse_connects_at.is_some()
    }

    /// Whether the node has been fenced for so long that new clients should not wait for it.
    pub(crate) fn refuses_connects(&self) -> bool {
        self.refuse_connects_at.is_some_and(|at| at <= self.now)
    }

    /// Whether a connection may be paused in favour of others. False while one that is about to end
    /// handles its last input, up to `Slices::last_input_work`.
    pub(crate) const fn may_yield(&self) -> bool {
        !self.is_last_input || self.last_input_work >= self.max_last_input_work
    }

    /// Returns the previous value, for the caller to restore.
    pub(crate) const fn replace_is_last_input(&mut self, is_last_input: bool) -> bool {
        mem::replace(&mut self.is_last_input, is_last_input)
    }

    /// Fences the reactor. It refuses new clients unless the lease returns within `grace_ms`.
    pub(crate) fn fence(&mut self, grace_ms: u64) {
        let deadline = self.now.plus_millis(grace_ms);
        self.refuse_connects_at = Some(deadline);
        self.set_timer(deadline, Timer::RefuseConnects);
    }

    pub(crate) const fn unfence(&mut self) {
        self.refuse_connects_at = None;
    }

    /// Whether the cluster may have revoked rights without this node knowing, so that no publish
    /// can be authorised.
    pub(crate) const fn awaits_policy(&self) -> bool {
        self.awaits_policy
    }

    pub(crate) const fn set_awaits_policy(&mut self, awaits_policy: bool) {
        self.awaits_policy = awaits_policy;
    }

    /// Whether the broker is shutting down, and this reactor is disconnecting its clients or has.
    pub(crate) const fn is_draining(&self) -> bool {
        !matches!(self.stage, Stage::Serving)
    }

    /// Whether a drain has disconnected all clients, so that no message need wait for their sake.
    pub(crate) fn is_vacated(&self) -> bool {
        self.stage == Stage::Vacated
    }

    pub(crate) const fn set_vacated(&mut self) {
        self.stage = Stage::Vacated;
    }

    pub(crate) const fn start_draining(&mut self) {
        self.stage = Stage::Draining;
    }

    /// What this reactor appends to.
    pub(crate) const fn generation(&self) -> LogGeneration {
        self.generation
    }

    pub(crate) const fn set_generation(&mut self, generation: LogGeneration) {
        self.generation = generation;
    }

    /// Metric increments, added to the shared metrics at the end of the turn.
    pub(crate) const fn counters(&mut self) -> &mut LocalCounters {
        &mut self.counters
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Removes the queued effects, if there are any. Return the buffer with `recycle_effects`.
    #[inline]
    pub(crate) fn take_effects(&mut self) -> Option<Vec<Effect>> {
        (!self.effects.is_empty()).then(|| mem::take(&mut self.effects))
    }

    pub(crate) fn recycle_effects(&mut self, buffer: Vec<Effect>) {
        assert!(self.effects.is_empty(), "effects were left unhandled");
        self.effects = buffer;
    }

    pub(crate) fn set_timer(&mut self, deadline: MonotonicTime, timer: Timer) {
        self.deadlines.add(deadline, timer);
    }

    /// Like `set_timer`, but does not round the deadline up. For timers of which there are few.
    pub(crate) fn set_exact_timer(&mut self, deadline: MonotonicTime, timer: Timer) {
        self.deadlines.add_exact(deadline, timer);
    }

    pub(crate) fn set_timer_in(&mut self, delay_ms: u64, timer: Timer) {
        self.set_timer(self.now.plus_millis(delay_ms), timer);
    }

    /// Adds `item` to the `retries` that are due when `timer` fires. The first one sets the timer.
    pub(crate) fn retry_later<T>(&mut self, retries: &mut Vec<T>, item: T, timer: Timer) {
        if retries.is_empty() {
            self.set_timer_in(RETRY_DELAY_MS, timer);
        }
        retries.push(item);
    }

    pub(crate) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.deadlines.next_deadline()
    }

    /// Removes the timers of the earliest tick, if that tick has passed.
    pub(crate) fn take_expired_timers(&mut self) -> Option<Vec<Timer>> {
        self.deadlines.take_expired(self.now)
    }

    /// Queues a command, to be submitted to the cluster at the end of the turn.
    pub(crate) fn propose(&mut self, command: Command, continuation: Continuation) {
        self.proposed_cost += self.proposals.add(command, self.reactor, continuation);
    }

    /// Like `propose`, for a command that may linger.
    pub(crate) fn propose_with_patience(
        &mut self,
        command: Command,
        continuation: Continuation,
        patience: Patience,
    ) {
        let proposals = &self.proposals;
        self.proposed_cost +=
            proposals.add_with_patience(command, 0, self.reactor, continuation, patience);
    }

    /// Queues a command whose reply is ignored. `cost` counts towards the size of its proposal.
    pub(crate) fn propose_with_cost(&mut self, command: Command, cost: usize) {
        self.proposed_cost +=
            self.proposals
                .add_with_cost(command, cost, self.reactor, Continuation::Nothing);
    }

    /// Queues the removal of a will that has been published or cancelled.
    pub(crate) fn remove_will(&mut self, id: WillId) {
        self.emit(Effect::WillSettled(id.clone()));
        let continuation = Continuation::WillRemoval(id.clone());
        self.propose(Command::RemoveWill { id }, continuation);
    }

    /// The cost of the commands queued since the previous call.
    pub(crate) fn take_proposed_cost(&mut self) -> usize {
        mem::take(&mut self.proposed_cost)
    }

    pub(crate) const fn start(&mut self) {
        self.work = 0;
        self.last_input_work = 0;
        self.forward_patience = None;
    }

    pub(crate) fn record_publish(&mut self, forward_patience: Patience) {
        let least = self.forward_patience.get_or_insert(forward_patience);
        *least = forward_patience.min(*least);
    }

    /// How long this turn's batches for peers may linger.
    pub(crate) fn forward_patience(&self) -> Patience {
        if self.is_draining() {
            return Patience::None;
        }
        self.forward_patience.unwrap_or_default()
    }

    pub(crate) const fn add_work(&mut self, work: usize) {
        self.work += work;
        if self.is_last_input {
            self.last_input_work += work;
        }
    }

    /// Leaves only the allowance of each connection.
    pub(crate) fn spend_budget(&mut self) {
        self.work = self.work.max(WORK_BUDGET);
    }

    /// The work done in this turn so far.
    pub(crate) const fn work(&self) -> usize {
        self.work
    }

    pub(crate) const fn is_over_budget(&self) -> bool {
        self.work >= WORK_BUDGET
    }

    /// Whether a connection that has been served since `work` was `started_at` must leave its
    /// remaining packets for the next turn.
    pub(crate) const fn must_yield(&self, started_at: usize) -> bool {
        self.is_over_budget() && self.is_over_allowance(started_at)
    }

    /// Whether a whole allowance of work has been done since `work` was `started_at`.
    pub(crate) const fn is_over_allowance(&self, started_at: usize) -> bool {
        self.work - started_at >= WORK_ALLOWANCE
    }
}
