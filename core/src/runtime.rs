//! Task spawning and randomness for this crate and for openraft.
//!
//! Tasks always run on tokio. A process that hosts several nodes, such as the simulator, can attach
//! a [`TaskContext`] to each task to control its scheduling and its random numbers. The context is
//! a trait object rather than a type parameter so that this crate and openraft are compiled once,
//! not once per dependent crate.

use std::future::poll_fn;
use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::{AsyncRuntime, OptionalSend, TokioInstant};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};
use quorate_transport::TaskGroup;
use tokio::task::JoinHandle;
use tokio::time::{Sleep, Timeout};

/// The environment of a task, inherited by the tasks that it spawns.
pub trait TaskContext: Send {
    /// Called whenever tokio polls the task. Either runs the task by calling `poll` once, or holds
    /// it back and arranges for it to be woken later.
    fn poll_task(&self, cx: &mut Context<'_>, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>);

    fn random_u64(&self) -> u64;
}

static CONTEXT_PROVIDER: OnceLock<fn() -> Box<dyn TaskContext>> = OnceLock::new();

/// Registers the function that returns the context of the running task. The first call applies to
/// the whole process; later calls have no effect.
pub fn set_context_provider(provider: fn() -> Box<dyn TaskContext>) {
    CONTEXT_PROVIDER.get_or_init(|| provider);
}

fn current_context() -> Option<Box<dyn TaskContext>> {
    CONTEXT_PROVIDER.get().map(|provider| provider())
}

/// Spawns a tokio task in the context of the running task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(task))
}

/// A task group whose tasks inherit the [`TaskContext`] of the task that spawns them.
pub(crate) fn new_task_group() -> TaskGroup {
    TaskGroup::with_spawner(|task| drop(spawn(task)))
}

/// Boxing instantiates tokio's task code once per output type instead of once per future.
fn spawn_boxed<T: Send + 'static>(mut task: BoxFuture<'static, T>) -> JoinHandle<T> {
    let context = current_context();
    tokio::spawn(poll_fn(move |cx| {
        let Some(context) = &context else {
            return task.as_mut().poll(cx);
        };
        let mut output = Poll::Pending;
        context.poll_task(cx, &mut |cx| {
            task.as_mut()
                .poll(cx)
                .map(|value| output = Poll::Ready(value))
        });
        output
    }))
}

/// openraft's tokio runtime, with spawning and randomness routed through the [`TaskContext`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftRuntime;

impl AsyncRuntime for RaftRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = RaftRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        tokio::runtime::Handle::current().block_on(future)
    }

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        future: F,
    ) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> RaftRng {
        RaftRng
    }
}

/// Draws from the task's context if there is one, and from the thread's generator otherwise.
#[derive(Debug)]
pub struct RaftRng;

impl rand::TryRng for RaftRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok((random_u64() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(random_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        bytes.fill_with(|| random_u64() as u8);
        Ok(())
    }
}

/// A random number, from the running task's context if there is one.
pub fn random_u64() -> u64 {
    current_context().map_or_else(rand::random, |context| context.random_u64())
}
