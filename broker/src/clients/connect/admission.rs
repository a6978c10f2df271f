//! Admission control: decides when a new connection may start its TLS handshake, have its
//! certificate verified, and start its claim.
//!
//! All are wasted if the client gives up meanwhile, so a reactor starts only as many as finish
//! promptly. The other connections wait, at no cost but their memory. See `docs/design/overload.md`.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::RangeInclusive;

use quorate_model::timing::Timing;
use quorate_mqtt::time::MonotonicTime;

use crate::state::connection::HandshakeStep;
use crate::util::Window;
use crate::util::ids::ConnectionKey;

/// The bounds of the number of claims in flight.
const CLAIM_WINDOW: RangeInclusive<usize> = 64..=2_048;
/// A claim that takes longer shrinks the window.
const TARGET_CLAIM_MS: u64 = 500;
const MAX_HANDSHAKES_PER_TURN: usize = 32;
/// These are reads, and those that complete no message are cheap. Time limits the others.
const MAX_VERIFICATIONS_PER_TURN: usize = 1_024;
/// A turn starts handshakes for this long, and verifies chains for as long again. Both are slow on
/// a node that is short of CPU.
const HANDSHAKE_TIME_MS: u64 = 5;
/// The limit of each lane of a queue.
const MAX_WAITING: usize = 65_536;
/// A connection that has waited this long is *overdue*.
const OVERDUE_MS: u64 = 500;
/// How often [`Admission::review`] must be called while connections wait.
pub(super) const REVIEW_INTERVAL_MS: u64 = 2_000;
/// The claims that would wait for more than this many reviews are refused.
const MAX_WAIT_IN_REVIEWS: usize = 5;
/// Accepting is throttled once this many clients give up for each one that is served. Their retries
/// then cost a good part of the CPU.
const MAX_ABANDONED_PER_CLAIM: usize = 4;
/// Throttling ends after this many reviews in a row that have admitted no waiting claim.
const THROTTLED_REVIEWS: u8 = 2;
const MIN_BACKLOG: usize = 128;

#[derive(Debug)]
pub(crate) struct Admission {
    window: Window,
    target_claim_ms: u64,
    /// When each claim in flight was proposed, oldest first.
    in_flight: VecDeque<MonotonicTime>,
    claims: WaitingQueue,
    handshakes: WaitingQueue,
    handshakes_in_turn: TurnBudget,
    /// The handshakes that have started, and whose next read may verify a chain.
    verifications: WaitingQueue,
    verifications_in_turn: TurnBudget,
    throttle: Option<Throttle>,
    /// The waiting claims that have been admitted since the last review.
    admitted: usize,
    /// The handshakes that have started since then.
    started_handshakes: usize,
}

/// What the current turn has spent on one step of handshakes.
#[derive(Debug)]
struct TurnBudget {
    count: usize,
    /// When the turn stops taking this step.
    deadline: MonotonicTime,
}

/// While accepting is throttled, the kernel's queue is short, and the kernel drops further attempts.
#[derive(Clone, Copy, Debug)]
struct Throttle {
    /// About the number of claims that start in a second.
    backlog: usize,
    reviews_left: u8,
}

/// Two lanes that take turns, so that one holder's flood gets only half of the turns. The holder
/// of a claim is its principal, and that of a handshake its address.
#[derive(Debug, Default)]
struct WaitingQueue {
    /// The connections whose holder had at least half of the queue when they arrived.
    majority: Lane,
    others: Lane,
    is_turn_of_others: bool,
    /// The number of each holder's connections. None is zero.
    counts: BTreeMap<u64, usize>,
}

/// Serves connections in order of arrival, but overdue ones last and the newest of them first. Under
/// overload, the oldest would give up just as their turn came.
#[derive(Debug, Default)]
struct Lane {
    /// Oldest first, with the time of arrival.
    recent: VecDeque<(Waiter, MonotonicTime)>,
    /// Oldest first.
    overdue: VecDeque<Waiter>,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    key: ConnectionKey,
    holder: u64,
}

impl Admission {
    pub(crate) fn new(timing: &Timing) -> Self {
        Self {
            window: Window::new(CLAIM_WINDOW),
            target_claim_ms: TARGET_CLAIM_MS + timing.extra_latency().as_millis() as u64,
            in_flight: VecDeque::new(),
            claims: WaitingQueue::default(),
            handshakes: WaitingQueue::default(),
            handshakes_in_turn: TurnBudget::UNUSED,
            verifications: WaitingQueue::default(),
            verifications_in_turn: TurnBudget::UNUSED,
            throttle: None,
            admitted: 0,
            started_handshakes: 0,
        }
    }

    pub(crate) const fn start_turn(&mut self) {
        self.handshakes_in_turn = TurnBudget::UNUSED;
        self.verifications_in_turn = TurnBudget::UNUSED;
    }

    /// How many more connections this reactor can use, if accepting is throttled.
    pub(crate) fn accept_limit(&self) -> Option<usize> {
        let room = self.window.limit().saturating_sub(self.claims.len());
        self.throttle.map(|_| room)
    }

    /// How many connections the kernel should queue for this reactor, if accepting is throttled.
    pub(crate) fn backlog_limit(&self) -> Option<usize> {
        self.throttle.map(|throttle| throttle.backlog)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.claims.is_empty() || !self.handshakes.is_empty() || !self.verifications.is_empty()
    }

    pub(super) fn may_claim_at_once(&self) -> bool {
        self.claims.is_empty() && self.has_room_for_claim()
    }

    fn has_room_for_claim(&self) -> bool {
        self.in_flight.len() < self.window.limit()
    }

    /// Returns false if the queue is full.
    pub(super) fn queue_claim(
        &mut self,
        key: ConnectionKey,
        holder: u64,
        now: MonotonicTime,
    ) -> bool {
        self.claims.push(key, holder, now)
    }

    /// The next connection that may claim. `is_waiting` tells which ones have not closed.
    pub(super) fn next_claim(
        &mut self,
        now: MonotonicTime,
        is_waiting: impl Fn(ConnectionKey) -> bool,
    ) -> Option<ConnectionKey> {
        if !self.has_room_for_claim() {
            return None;
        }
        let key = self.claims.pop(now, is_waiting)?;
        self.admitted += 1;
        Some(key)
    }

    pub(super) fn forget_waiting_claims(&mut self) {
        self.claims = WaitingQueue::default();
    }

    pub(super) fn on_claim_proposed(&mut self, now: MonotonicTime) {
        self.in_flight.push_back(now);
    }

    pub(super) fn on_claim_answered(&mut self, now: MonotonicTime) {
        let Some(proposed_at) = self.in_flight.pop_front() else {
            return;
        };
        if proposed_at.millis_until(now) > self.target_claim_ms {
            self.window.shrink(1);
        } else if !self.claims.is_empty() {
            self.window.grow(1);
        }
    }

    /// Whether the next turn can serve a handshake that waits.
    pub(crate) fn has_due_handshakes(&self) -> bool {
        !self.verifications.is_empty() || (!self.handshakes.is_empty() && self.needs_claims())
    }

    /// A handshake only adds to the waiting claims, so it is in vain while there are enough. Half
    /// as many as are admitted start anyway, or plain connections could starve those with TLS.
    fn needs_claims(&self) -> bool {
        self.claims.len() < self.window.limit() || self.started_handshakes < self.admitted / 2
    }

    fn has_room_for(&self, step: HandshakeStep, now: MonotonicTime) -> bool {
        if step == HandshakeStep::Verify {
            return self
                .verifications_in_turn
                .has_room(MAX_VERIFICATIONS_PER_TURN, now);
        }
        // While verifications wait, fewer handshakes start than end, but never none.
        let limit = if self.verifications.is_empty() {
            MAX_HANDSHAKES_PER_TURN
        } else {
            (self.verifications_in_turn.count / 2).clamp(1, MAX_HANDSHAKES_PER_TURN)
        };
        self.needs_claims() && self.handshakes_in_turn.has_room(limit, now)
    }

    fn record(&mut self, step: HandshakeStep, now: MonotonicTime) {
        match step {
            HandshakeStep::Start => {
                self.handshakes_in_turn.spend(now);
                self.started_handshakes += 1;
            }
            HandshakeStep::Verify => self.verifications_in_turn.spend(now),
        }
    }

    const fn queue_of(&mut self, step: HandshakeStep) -> &mut WaitingQueue {
        match step {
            HandshakeStep::Start => &mut self.handshakes,
            HandshakeStep::Verify => &mut self.verifications,
        }
    }

    pub(super) fn try_handshake(&mut self, step: HandshakeStep, now: MonotonicTime) -> bool {
        let is_admitted = self.queue_of(step).is_empty() && self.has_room_for(step, now);
        if is_admitted {
            self.record(step, now);
        }
        is_admitted
    }

    /// Returns false if the queue is full.
    pub(super) fn queue_handshake(
        &mut self,
        step: HandshakeStep,
        key: ConnectionKey,
        holder: u64,
        now: MonotonicTime,
    ) -> bool {
        self.queue_of(step).push(key, holder, now)
    }

    /// Handshakes that have started go first.
    pub(super) fn next_handshake(
        &mut self,
        now: MonotonicTime,
        is_waiting: impl Fn(ConnectionKey) -> bool,
    ) -> Option<ConnectionKey> {
        for step in [HandshakeStep::Verify, HandshakeStep::Start] {
            if self.has_room_for(step, now)
                && let Some(key) = self.queue_of(step).pop(now, &is_waiting)
            {
                self.record(step, now);
                return Some(key);
            }
        }
        None
    }

    /// Forgets closed connections, and returns those to refuse because their claims cannot start in
    /// time. A refused client may come back at once, so no more are refused than were admitted.
    pub(super) fn review(
        &mut self,
        is_waiting: impl Fn(ConnectionKey) -> bool,
    ) -> Vec<ConnectionKey> {
        let queued = self.claims.len();
        self.claims.retain(&is_waiting);
        let abandoned = queued - self.claims.len();
        self.handshakes.retain(&is_waiting);
        self.verifications.retain(&is_waiting);
        let admitted = mem::take(&mut self.admitted);
        self.started_handshakes = 0;
        self.review_throttle(admitted, abandoned);
        if admitted == 0 && self.claims.is_empty() {
            // The next storm may meet a slower cluster.
            self.window = Window::new(CLAIM_WINDOW);
        }
        let overdue = self.claims.majority.overdue.len() + self.claims.others.overdue.len();
        let excess = overdue.saturating_sub(MAX_WAIT_IN_REVIEWS * admitted);
        let oldest = std::iter::from_fn(|| self.claims.pop_hopeless());
        oldest.take(excess.min(admitted)).collect()
    }

    fn review_throttle(&mut self, admitted: usize, abandoned: usize) {
        let is_wasteful = abandoned > MAX_ABANDONED_PER_CLAIM * admitted.max(*CLAIM_WINDOW.start());
        let reviews_left = match self.throttle {
            _ if is_wasteful => THROTTLED_REVIEWS,
            Some(_) if admitted > 0 => THROTTLED_REVIEWS,
            Some(throttle) => throttle.reviews_left - 1,
            None => 0,
        };
        let admitted_per_second = admitted * 1_000 / REVIEW_INTERVAL_MS as usize;
        let throttle = Throttle {
            backlog: admitted_per_second.max(MIN_BACKLOG),
            reviews_left,
        };
        self.throttle = (reviews_left > 0).then_some(throttle);
    }

    /// Whether another review is needed.
    pub(super) fn is_active(&self) -> bool {
        self.has_waiting() || !self.window.is_smallest() || self.throttle.is_some()
    }
}

impl TurnBudget {
    const UNUSED: Self = Self {
        count: 0,
        deadline: MonotonicTime::NEVER,
    };

    fn has_room(&self, limit: usize, now: MonotonicTime) -> bool {
        self.count < limit && now < self.deadline
    }

    fn spend(&mut self, now: MonotonicTime) {
        if self.count == 0 {
            self.deadline = now.plus_millis(HANDSHAKE_TIME_MS);
        }
        self.count += 1;
    }
}

impl WaitingQueue {
    fn len(&self) -> usize {
        self.majority.len() + self.others.len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn push(&mut self, key: ConnectionKey, holder: u64, now: MonotonicTime) -> bool {
        let count = self.counts.get(&holder).copied().unwrap_or(0);
        let lane = if 2 * count >= self.len() {
            &mut self.majority
        } else {
            &mut self.others
        };
        let has_room = lane.len() < MAX_WAITING;
        if has_room {
            lane.recent.push_back((Waiter { key, holder }, now));
            self.counts.insert(holder, count + 1);
        }
        has_room
    }

    fn pop(
        &mut self,
        now: MonotonicTime,
        is_waiting: impl Fn(ConnectionKey) -> bool,
    ) -> Option<ConnectionKey> {
        loop {
            let mut lanes = [&mut self.majority, &mut self.others];
            if self.is_turn_of_others {
                lanes.reverse();
            }
            let waiter = lanes.into_iter().find_map(|lane| lane.pop(now))?;
            uncount(&mut self.counts, waiter);
            if is_waiting(waiter.key) {
                self.is_turn_of_others = !self.is_turn_of_others;
                return Some(waiter.key);
            }
        }
    }

    /// Removes the oldest overdue connection of the lane that has more of them.
    fn pop_hopeless(&mut self) -> Option<ConnectionKey> {
        let lanes = [&mut self.others.overdue, &mut self.majority.overdue];
        let longer = lanes.into_iter().max_by_key(|overdue| overdue.len())?;
        let waiter = longer.pop_front()?;
        uncount(&mut self.counts, waiter);
        Some(waiter.key)
    }

    fn retain(&mut self, is_waiting: impl Fn(ConnectionKey) -> bool) {
        let mut keep = |waiter: Waiter| {
            let stays = is_waiting(waiter.key);
            if !stays {
                uncount(&mut self.counts, waiter);
            }
            stays
        };
        for lane in [&mut self.majority, &mut self.others] {
            lane.recent.retain(|(waiter, _)| keep(*waiter));
            lane.overdue.retain(|waiter| keep(*waiter));
            lane.recent.shrink_to_fit();
            lane.overdue.shrink_to_fit();
        }
    }
}

fn uncount(counts: &mut BTreeMap<u64, usize>, waiter: Waiter) {
    let Some(count) = counts.get_mut(&waiter.holder) else {
        panic!("{waiter:?} was not counted");
    };
    *count -= 1;
    if *count == 0 {
        counts.remove(&waiter.holder);
    }
}

impl Lane {
    fn len(&self) -> usize {
        self.recent.len() + self.overdue.len()
    }

    fn pop(&mut self, now: MonotonicTime) -> Option<Waiter> {
        while let Some((waiter, arrived_at)) = self.recent.pop_front() {
            if arrived_at.millis_until(now) < OVERDUE_MS {
                return Some(waiter);
            }
            self.overdue.push_back(waiter);
        }
        self.overdue.pop_back()
    }
}

#[cfg(test)]
mod tests {
    use super::HandshakeStep::{Start, Verify};
    use super::*;

    fn key(slot: u32) -> ConnectionKey {
        ConnectionKey {
            slot,
            generation: 0,
        }
    }

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn with_waiting_claims(count: u32) -> Admission {
        let mut admission = Admission::new(&Timing::DEFAULT);
        for slot in 0..count {
            assert!(admission.queue_claim(key(slot), 0, at(0)));
        }
        admission
    }

    /// Fills the window with claims that take `latency_ms`, and returns their number.
    fn round(admission: &mut Admission, latency_ms: u64) -> usize {
        let mut count = 0;
        while admission.next_claim(at(OVERDUE_MS), |_| true).is_some() {
            admission.on_claim_proposed(at(OVERDUE_MS));
            count += 1;
        }
        for _ in 0..count {
            admission.on_claim_answered(at(OVERDUE_MS + latency_ms));
        }
        count
    }

    #[test]
    fn claims_in_flight_follow_their_latency() {
        let mut admission = with_waiting_claims(10_000);
        let counts = [10, 10, 900, 900, 900, 10].map(|latency| round(&mut admission, latency));
        assert_eq!(counts, [64, 128, 256, 128, 64, 64]);
    }

    #[test]
    fn overdue_connections_are_served_last_and_closed_ones_never() {
        let mut queue = WaitingQueue::default();
        for (slot, arrival) in [(0, 0), (1, 1), (2, 2), (3, 900), (4, 901), (5, 902)] {
            queue.push(key(slot), 0, at(arrival));
        }
        let is_waiting = |key: ConnectionKey| ![1, 4].contains(&key.slot);
        let served = std::iter::from_fn(|| queue.pop(at(1_000), is_waiting));
        assert_eq!(served.collect::<Vec<_>>(), [3, 5, 2, 0].map(key));
    }

    #[test]
    fn only_hopeless_claims_are_refused_and_no_more_than_were_admitted() {
        for (waiting, refused) in [(384, 0), (390, 6), (10_000, 64)] {
            let mut admission = with_waiting_claims(waiting);
            round(&mut admission, 900);
            assert_eq!(
                admission.review(|_| true),
                (0..refused).map(key).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn accepting_is_throttled_only_while_clients_give_up_and_claims_wait() {
        let mut admission = with_waiting_claims(1_000);
        admission.review(|_| true);
        assert_eq!(admission.accept_limit(), None);
        admission.review(|key| key.slot < 10);
        assert_eq!(admission.accept_limit(), Some(54));
        round(&mut admission, 900);
        let backlogs = [(); 3].map(|()| {
            admission.review(|_| true);
            admission.backlog_limit()
        });
        assert_eq!(backlogs, [Some(128), Some(128), None]);
    }

    #[test]
    fn plain_connections_do_not_starve_handshakes() {
        let mut admission = with_waiting_claims(1_000);
        round(&mut admission, 900);
        assert!(admission.try_handshake(Start, at(0)));
    }

    #[test]
    fn slow_handshakes_end_the_turn_early() {
        let mut admission = with_waiting_claims(0);
        let started = [0, 3, 6].map(|millis| admission.try_handshake(Start, at(millis)));
        assert_eq!(started, [true, true, false]);
    }

    #[test]
    fn slow_verifications_end_the_turn_early_and_go_before_new_handshakes() {
        let mut admission = with_waiting_claims(0);
        let verified = [0, 3, 6].map(|millis| admission.try_handshake(Verify, at(millis)));
        assert_eq!(verified, [true, true, false]);
        for slot in 0..5 {
            admission.queue_handshake(Start, key(10 + slot), 0, at(6));
            admission.queue_handshake(Verify, key(slot), 0, at(6));
        }
        admission.start_turn();
        let served = [7, 9, 20, 20].map(|millis| admission.next_handshake(at(millis), |_| true));
        assert_eq!(served, [Some(key(0)), Some(key(1)), Some(key(10)), None]);
        assert!(with_waiting_claims(64).try_handshake(Verify, at(0)));
    }

    #[test]
    fn handshakes_wait_for_the_next_turn_and_for_room_among_the_claims() {
        assert!(!with_waiting_claims(64).try_handshake(Start, at(0)));
        let mut admission = with_waiting_claims(0);
        while admission.try_handshake(Start, at(0)) {}
        admission.queue_handshake(Start, key(1), 0, at(0));
        assert_eq!(admission.next_handshake(at(0), |_| true), None);
        admission.start_turn();
        assert_eq!(admission.next_handshake(at(0), |_| true), Some(key(1)));
    }

    #[test]
    fn flood_of_one_principal_does_not_keep_another_waiting_for_admission() {
        let mut admission = with_waiting_claims(MAX_WAITING as u32);
        let bystander = key(u32::MAX);
        assert!(!admission.queue_claim(bystander, 0, at(0)));
        assert!(admission.queue_claim(bystander, 1, at(0)));
        let served = [(); 3].map(|()| admission.next_claim(at(0), |_| true).unwrap());
        assert_eq!(served, [key(0), bystander, key(1)]);
    }
}
