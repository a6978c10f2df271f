//! What openraft and the core run on inside the simulation.
//!
//! Every task of a node carries its node's context: a seeded generator and a
//! gate. A closed gate is a stopped process (SIGSTOP): none of the node's tasks
//! is polled while the simulated time goes on, and all wake when it opens.
//!
//! ```text
//! node::run -> NodeContext::scope(future)
//!                 future -> quorate_core::spawn(child) -> the same context
//! ```

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quorate_core::WallClock;
use quorate_core::{TaskContext, set_context_provider};
use quorate_model::ids::Timestamp;

use crate::clock::SimClock;
use crate::panics;
use crate::processor::Processor;
use crate::simulation::TICK;
use quorate_checkers::rng::Rng;

thread_local! {
    /// The node whose task is being polled on this thread. Set for the length
    /// of one poll, so that two simulations on two threads never mix.
    static CURRENT: RefCell<Option<NodeContext>> = const { RefCell::new(None) };
}

/// What all tasks of one life of a node share.
#[derive(Clone)]
pub struct NodeContext {
    rng: Arc<Mutex<Rng>>,
    gate: Arc<Gate>,
    clock: Arc<SimClock>,
    processor: Option<Arc<Processor>>,
    after_poll: Arc<dyn Fn() + Send + Sync>,
}

impl NodeContext {
    pub fn new(rng: Rng, gate: Arc<Gate>) -> Self {
        set_context_provider(|| Box::new(Self::current()));
        Self {
            rng: Arc::new(Mutex::new(rng)),
            gate,
            clock: Arc::default(),
            processor: None,
            after_poll: Arc::new(|| ()),
        }
    }

    /// The wall clock is that of the machine.
    pub fn with_clock(self, clock: Arc<SimClock>) -> Self {
        Self { clock, ..self }
    }

    /// Without one, computing takes no simulated time.
    pub fn with_processor(self, processor: Option<Arc<Processor>>) -> Self {
        Self { processor, ..self }
    }

    /// Calls `look` whenever one of the node's tasks did something.
    pub fn after_each_poll(self, look: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            after_poll: Arc::new(look),
            ..self
        }
    }

    /// Runs `future`, and all it spawns, as this node.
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
        if self.gate.is_closed_for(cx.waker()) {
            return Poll::Pending;
        }
        let _entered = Entered::new(self);
        let mut poll = || panics::poll(|| poll(cx));
        let polled = match &self.processor {
            Some(processor) => processor.run(&self.gate, TICK, poll),
            None => poll(),
        };
        (self.after_poll)();
        polled
    }

    /// The context of the task that is running.
    pub fn current() -> Self {
        let current = CURRENT.with_borrow(Clone::clone);
        assert!(current.is_some(), "not inside a simulated node");
        current.unwrap_or_else(|| unreachable!())
    }

    /// The node's wall clock.
    pub fn wall_now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Draws from the node's generator.
    pub fn draw<T>(&self, from: impl FnOnce(&mut Rng) -> T) -> T {
        from(&mut lock(&self.rng))
    }
}

impl fmt::Debug for NodeContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("NodeContext")
    }
}

/// Open while the node runs, closed while it is paused.
#[derive(Debug, Default)]
pub struct Gate {
    state: Mutex<GateState>,
}

#[derive(Debug, Default)]
struct GateState {
    closed: bool,
    waiting: Vec<Waker>,
}

impl Gate {
    pub fn close(&self) {
        lock(&self.state).closed = true;
    }

    pub fn open(&self) {
        let waiting = {
            let mut state = lock(&self.state);
            state.closed = false;
            std::mem::take(&mut state.waiting)
        };
        for waker in waiting {
            waker.wake();
        }
    }

    /// Forgets the tasks of a life that ended while the gate was closed.
    pub fn reset(&self) {
        *lock(&self.state) = GateState::default();
    }

    fn is_closed_for(&self, waker: &Waker) -> bool {
        let mut state = lock(&self.state);
        if state.closed {
            state.waiting.push(waker.clone());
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

impl<F> fmt::Debug for Scoped<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Scoped")
    }
}

impl<F: Future> Future for Scoped<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<F::Output> {
        let Self { context, future } = &mut *self;
        context.poll(task, |task| future.as_mut().poll(task))
    }
}

impl TaskContext for NodeContext {
    fn poll_task(&self, cx: &mut Context<'_>, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
        let _ = self.poll(cx, poll);
    }

    fn random_u64(&self) -> u64 {
        self.draw(Rng::draw)
    }
}

/// Restores the former context also when a poll panics.
struct Entered {
    former: Option<NodeContext>,
}

impl Entered {
    fn new(context: &NodeContext) -> Self {
        Self {
            former: CURRENT.replace(Some(context.clone())),
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.former.take());
    }
}

/// A panic inside a simulated node fails the run by itself; a lock it held must
/// not hide that behind a second panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use openraft::AsyncRuntime;

    use super::*;

    /// Counts on a spawned task, one a millisecond.
    async fn count(counter: Arc<AtomicU64>) {
        let child = quorate_core::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(1)).await;
                counter.fetch_add(1, Ordering::Relaxed);
            }
        });
        child.await.unwrap();
    }

    #[test]
    fn a_closed_gate_stops_all_tasks_and_they_go_on_when_it_opens() {
        let (gate, counter) = (Arc::<Gate>::default(), Arc::<AtomicU64>::default());
        let context = NodeContext::new(Rng::new(1), gate.clone());
        let mut sim = turmoil::Builder::new().rng_seed(1).build();
        let counted = counter.clone();
        sim.host("node", move || {
            let future = context.scope(count(counted.clone()));
            async {
                future.await;
                Ok(())
            }
        });
        let mut steps = |count: usize| {
            for _ in 0..count {
                sim.step().unwrap();
            }
            counter.load(Ordering::Relaxed)
        };
        let before = steps(100);
        assert!(before > 50);
        gate.close();
        assert_eq!(steps(100), before);
        gate.open();
        let after = steps(100);
        assert!(
            (before + 50..=before + 101).contains(&after),
            "{before} to {after}"
        );
    }

    #[test]
    fn openraft_draws_from_the_seed_of_the_node() {
        let draws = |seed| {
            let context = NodeContext::new(Rng::new(seed), Arc::default());
            futures::executor::block_on(context.scope(async {
                (0..4)
                    .map(
                        |_| rand08::RngCore::next_u64(&mut quorate_core::RaftRuntime::thread_rng()),
                    )
                    .collect::<Vec<_>>()
            }))
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
    }
}
