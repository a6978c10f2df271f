//! The per-node task context in which openraft and Quorate's own tasks run inside the simulation.
//!
//! Every task carries its node's seeded RNG and pause gate. Closing the gate acts like SIGSTOP:
//! none of the node's tasks is polled while simulated time advances, and all are woken when it
//! opens.
//!
//! ```text
//! node::run -> NodeContext::scope(future)
//!                 future -> quorate_core::spawn(child) -> inherits the context
//! ```

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quorate_checkers::rng::Rng;
use quorate_core::{TaskContext, TimeSource, set_context_provider};
use quorate_model::ids::Timestamp;

use crate::engine::clock::SimClock;
use crate::engine::counters::Counters;
use crate::engine::cpu::SimCpu;
use crate::engine::driver::TICK;
use crate::engine::panics;

thread_local! {
    /// The node whose task is being polled on this thread. Set only for the duration of a poll, so
    /// that nodes and concurrent simulations never share a context.
    static CURRENT: RefCell<Option<NodeContext>> = const { RefCell::new(None) };
}

/// State shared by all tasks of one incarnation of a node, from its start until it crashes.
#[derive(Clone)]
pub struct NodeContext {
    rng: Arc<Mutex<Rng>>,
    gate: Arc<PauseGate>,
    clock: Arc<SimClock>,
    cpu: Option<Arc<SimCpu>>,
    counters: Arc<Counters>,
    after_poll: Arc<dyn Fn() + Send + Sync>,
}

impl NodeContext {
    pub fn new(rng: Rng, gate: Arc<PauseGate>) -> Self {
        // Make `quorate_core::spawn` attach the spawning task's context to each new task.
        set_context_provider(|| Box::new(Self::current()));
        Self {
            rng: Arc::new(Mutex::new(rng)),
            gate,
            clock: Arc::default(),
            cpu: None,
            counters: Arc::default(),
            after_poll: Arc::new(|| ()),
        }
    }

    /// Uses the machine's wall clock, which outlives this incarnation.
    pub fn with_clock(self, clock: Arc<SimClock>) -> Self {
        Self { clock, ..self }
    }

    /// Charges task polls to a simulated CPU. Without one, computation takes no simulated time.
    pub fn with_cpu(self, cpu: Option<Arc<SimCpu>>) -> Self {
        Self { cpu, ..self }
    }

    /// Uses the machine's counters, which outlive this incarnation.
    pub fn with_counters(self, counters: Arc<Counters>) -> Self {
        Self { counters, ..self }
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Calls `callback` after every poll of one of the node's tasks.
    pub fn after_each_poll(self, callback: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            after_poll: Arc::new(callback),
            ..self
        }
    }

    /// Runs `future`, and every task that it spawns, in this context.
    pub fn scope<F: Future>(&self, future: F) -> Scoped<F> {
        Scoped {
            context: self.clone(),
            future: Box::pin(future),
        }
    }

    /// Polls a task as this node, unless the node is paused.
    fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if self.gate.park_if_closed(cx.waker()) {
            return Poll::Pending;
        }
        let _guard = ContextGuard::new(self);
        self.counters.wake_ups.fetch_add(1, Ordering::Relaxed);
        // A panic fails the run and becomes `Pending`, so that it does not unwind into tokio.
        let mut poll = || panics::poll_catching(|| poll(cx));
        let result = match &self.cpu {
            Some(cpu) => cpu.run(&self.gate, TICK, poll),
            None => poll(),
        };
        (self.after_poll)();
        result
    }

    /// Returns the context of the running task. Panics outside a simulated node.
    pub fn current() -> Self {
        let current = CURRENT.with_borrow(Clone::clone);
        current.unwrap_or_else(|| panic!("not inside a simulated node"))
    }

    pub fn wall_now(&self) -> Timestamp {
        self.clock.now()
    }

    pub fn with_rng<T>(&self, f: impl FnOnce(&mut Rng) -> T) -> T {
        f(&mut lock(&self.rng))
    }
}

impl fmt::Debug for NodeContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("NodeContext")
    }
}

/// Open while the node runs, closed while it is paused.
#[derive(Debug, Default)]
pub struct PauseGate {
    state: Mutex<GateState>,
}

#[derive(Debug, Default)]
struct GateState {
    closed: bool,
    wakers: Vec<Waker>,
}

impl PauseGate {
    pub fn close(&self) {
        lock(&self.state).closed = true;
    }

    pub fn open(&self) {
        let wakers = {
            let mut state = lock(&self.state);
            state.closed = false;
            std::mem::take(&mut state.wakers)
        };
        for waker in wakers {
            waker.wake();
        }
    }

    /// Opens the gate without waking anything, discarding the wakers of a killed process.
    pub fn reset(&self) {
        *lock(&self.state) = GateState::default();
    }

    /// Returns whether the gate is closed, and if so registers `waker` for when it opens.
    fn park_if_closed(&self, waker: &Waker) -> bool {
        let mut state = lock(&self.state);
        if state.closed {
            state.wakers.push(waker.clone());
        }
        state.closed
    }
}

/// A future that is polled only while its node's gate is open, with the node's
/// context set.
pub struct Scoped<F> {
    context: NodeContext,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Scoped<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { context, future } = &mut *self;
        context.poll(cx, |cx| future.as_mut().poll(cx))
    }
}

impl TaskContext for NodeContext {
    fn poll_task(&self, cx: &mut Context<'_>, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
        let _ = self.poll(cx, poll);
    }

    fn random_u64(&self) -> u64 {
        self.with_rng(Rng::next_u64)
    }
}

/// Sets the current context and restores the previous one on drop, even if the poll panics.
struct ContextGuard {
    previous: Option<NodeContext>,
}

impl ContextGuard {
    fn new(context: &NodeContext) -> Self {
        Self {
            previous: CURRENT.replace(Some(context.clone())),
        }
    }
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CURRENT.set(self.previous.take());
    }
}

/// Locks `mutex`, ignoring poisoning. A panic in a node already fails the run, and must not be
/// hidden by a second panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    use openraft::AsyncRuntime;

    use super::*;

    /// Increments `counter` every millisecond on a spawned task.
    async fn run_counter(counter: Arc<AtomicU64>) {
        let child = quorate_core::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(1)).await;
                counter.fetch_add(1, Ordering::Relaxed);
            }
        });
        child.await.unwrap();
    }

    #[test]
    fn closed_gate_pauses_spawned_tasks_until_opened() {
        let gate = Arc::<PauseGate>::default();
        let counter = Arc::<AtomicU64>::default();
        let context = NodeContext::new(Rng::new(1), gate.clone());
        let mut sim = turmoil::Builder::new().rng_seed(1).build();
        let host_counter = counter.clone();
        sim.host("node", move || {
            let future = context.scope(run_counter(host_counter.clone()));
            async {
                future.await;
                Ok(())
            }
        });
        let mut run_steps = |count: usize| {
            for _ in 0..count {
                sim.step().unwrap();
            }
            counter.load(Ordering::Relaxed)
        };
        let before = run_steps(100);
        assert!(before > 50);
        gate.close();
        assert_eq!(run_steps(100), before);
        gate.open();
        let after = run_steps(100);
        assert!(
            (before + 50..=before + 101).contains(&after),
            "{before} to {after}"
        );
    }

    #[test]
    fn openraft_uses_node_rng() {
        let draws = |seed| {
            let context = NodeContext::new(Rng::new(seed), Arc::default());
            futures::executor::block_on(context.scope(async {
                (0..4)
                    .map(|_| rand::Rng::next_u64(&mut quorate_core::RaftRuntime::thread_rng()))
                    .collect::<Vec<_>>()
            }))
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
    }
}
