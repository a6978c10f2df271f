//! Shares the connectors' threads between the workers that apply rules, and between publishers.
//!
//! Work is counted in the units of a rule's budget, each of which takes about a nanosecond. Unlike
//! a clock, that gives the same schedule in every run.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::TenantId;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::window::{LaneKey, Loaded, SenderKey};

/// A worker applies no further rule in a poll once it has done this much work.
const SLICE: usize = 512 * 1024;
/// A rule that fails after less work costs its publisher no rest.
const MIN_WASTE: usize = 64 * 1024;
const REST_NANOS_PER_UNIT: u64 = 8;
const MAX_REST: Duration = Duration::from_secs(1);
const MAX_RESTING: usize = 1_024;
/// A request applies the rule to no further message once it has done this much work.
const MAX_REQUEST_WORK: usize = 256 << 20;
/// The same for the messages of one sender or lane, if the request has those of others too.
const MAX_SENDER_WORK: usize = 64 << 20;
const MAX_LANE_WORK: usize = 32 << 20;

/// The queues in which a node's workers wait after a slice. Each tenant has one, so that it gains no
/// time by having many workers.
#[derive(Default)]
pub(in crate::worker) struct Turns(Mutex<BTreeMap<TenantId, Weak<Semaphore>>>);

/// The work of one worker's rules.
pub(in crate::worker) struct Effort {
    /// Has a permit for each thread.
    turns: Arc<Semaphore>,
    /// In the current poll.
    spent: AtomicUsize,
    /// Until when the publishers rest whose messages have wasted work.
    rests: Mutex<BTreeMap<LaneKey, Instant>>,
}

/// The work of the rule in one request, whose limit on bytes bounds that poorly. Each limit can be
/// exceeded by one message, so the first is always evaluated.
pub(super) struct RequestWork {
    total: usize,
    /// Each is `None` if the request has only one, which then keeps no other waiting.
    by_lane: Option<BTreeMap<LaneKey, usize>>,
    by_sender: Option<BTreeMap<SenderKey, usize>>,
}

impl RequestWork {
    pub(super) fn new(messages: &[Loaded]) -> Self {
        let first = &messages[0];
        let has_other_lane = messages.iter().any(|each| each.lane != first.lane);
        let has_other_sender = messages.iter().any(|each| each.sender != first.sender);
        Self {
            total: 0,
            by_lane: has_other_lane.then(BTreeMap::new),
            by_sender: has_other_sender.then(BTreeMap::new),
        }
    }

    pub(super) fn has_room(&self, message: &Loaded) -> bool {
        let of_lane = self.by_lane.as_ref().and_then(|all| all.get(&message.lane));
        let of_sender = self
            .by_sender
            .as_ref()
            .and_then(|all| all.get(&message.sender));
        self.total < MAX_REQUEST_WORK
            && of_lane.is_none_or(|work| *work < MAX_LANE_WORK)
            && of_sender.is_none_or(|work| *work < MAX_SENDER_WORK)
    }

    pub(super) fn charge(&mut self, message: &Loaded, work: usize) {
        if work == 0 {
            return;
        }
        self.total += work;
        if let Some(by_lane) = &mut self.by_lane {
            *by_lane.entry(message.lane).or_default() += work;
        }
        if let Some(by_sender) = &mut self.by_sender {
            *by_sender.entry(message.sender).or_default() += work;
        }
    }
}

impl Turns {
    /// Must be called on the workers' runtime.
    pub(in crate::worker) fn enter(&self, tenant: TenantId) -> Effort {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let turns = queues.get(&tenant).and_then(Weak::upgrade);
        let threads = Handle::current().metrics().num_workers();
        let turns = turns.unwrap_or_else(|| Arc::new(Semaphore::new(threads)));
        queues.insert(tenant, Arc::downgrade(&turns));
        Effort {
            turns,
            spent: AtomicUsize::new(0),
            rests: Mutex::default(),
        }
    }
}

impl Effort {
    /// Runs a worker, and suspends all of it after each slice. If its requests queued by themselves,
    /// one could hold a turn while the worker awaits something else and does not poll it.
    pub(super) async fn run<F: Future>(&self, worker: F) -> F::Output {
        let mut worker = pin!(worker);
        let mut turn = None;
        loop {
            let slice = poll_fn(|context| {
                self.spent.store(0, Ordering::Relaxed);
                let result = worker.as_mut().poll(context);
                drop(turn.take());
                match result {
                    Poll::Ready(output) => Poll::Ready(Some(output)),
                    Poll::Pending if self.is_spent() => Poll::Ready(None),
                    Poll::Pending => Poll::Pending,
                }
            });
            if let Some(output) = slice.await {
                return output;
            }
            // The semaphore is never closed.
            turn = self.turns.acquire().await.ok();
            yield_now().await;
        }
    }

    /// Waits until the worker may apply a rule. Only within [`Self::run`].
    pub(super) async fn proceed(&self) {
        consume_budget().await;
        while self.is_spent() {
            yield_now().await;
        }
    }

    pub(super) fn charge(&self, work: usize) {
        self.spent.fetch_add(work, Ordering::Relaxed);
    }

    /// Also returns the work that `evaluate` has charged.
    pub(super) fn measure<T>(&self, evaluate: impl FnOnce() -> T) -> (T, usize) {
        let before = self.spent.load(Ordering::Relaxed);
        let result = evaluate();
        (result, self.spent.load(Ordering::Relaxed) - before)
    }

    /// Gives the publisher of a message whose rule has failed a rest of several times that work.
    pub(super) fn blame(&self, publisher: LaneKey, work: usize) {
        if work < MIN_WASTE {
            return;
        }
        let now = Instant::now();
        let mut rests = self.rests.lock();
        if rests.len() >= MAX_RESTING {
            rests.retain(|_, until| *until > now);
        }
        if rests.len() < MAX_RESTING || rests.contains_key(&publisher) {
            let rest = Duration::from_nanos(work as u64 * REST_NANOS_PER_UNIT);
            let until = rests.entry(publisher).or_insert(now);
            *until = (now.max(*until) + rest).min(now + MAX_REST);
        }
    }

    /// `None` unless the publisher is resting.
    pub(super) fn rest_of(&self, publisher: LaneKey) -> Option<Instant> {
        let until = *self.rests.lock().get(&publisher)?;
        (until > Instant::now()).then_some(until)
    }

    /// Whether the publisher has wasted so much work that even a running request leaves it out.
    pub(super) fn is_suspended(&self, publisher: LaneKey) -> bool {
        let until = self.rest_of(publisher);
        until.is_some_and(|until| until > Instant::now() + MAX_REST / 2)
    }

    fn is_spent(&self) -> bool {
        self.spent.load(Ordering::Relaxed) >= SLICE
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn tenant_gains_no_time_by_having_many_workers() {
        const SLICES: usize = 20;
        let turns = Turns::default();
        let slices = Arc::new(Mutex::new(Vec::new()));
        let mut workers = JoinSet::new();
        let [many, one] = [1, 2].map(TenantId::new);
        for tenant in [many; 10].into_iter().chain([one]) {
            let effort = turns.enter(tenant);
            let slices = Arc::clone(&slices);
            workers.spawn(async move {
                let work = async {
                    for _ in 0..SLICES {
                        effort.proceed().await;
                        effort.charge(SLICE);
                        slices.lock().push(tenant);
                    }
                };
                effort.run(work).await;
            });
        }
        workers.join_all().await;
        let slices = slices.lock();
        assert_eq!(slices.len(), 11 * SLICES);
        let last = slices.iter().rposition(|tenant| *tenant == one).unwrap();
        // The first slice of each worker needs no turn.
        assert!(last < 10 + 3 * SLICES, "{last}");
    }

    #[tokio::test(start_paused = true)]
    async fn rests_are_bounded_in_length_and_number() {
        let effort = Turns::default().enter(TenantId::DEFAULT);
        effort.blame(0, MIN_WASTE - 1);
        assert_eq!(effort.rest_of(0), None);
        for publisher in 0..2 * MAX_RESTING as u64 {
            effort.blame(publisher, 1 << 30);
        }
        assert_eq!(effort.rest_of(0), Some(Instant::now() + MAX_REST));
        assert_eq!(effort.rests.lock().len(), MAX_RESTING);
        tokio::time::sleep(MAX_REST).await;
        assert_eq!(effort.rest_of(0), None);
    }
}
