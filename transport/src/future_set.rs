//! Futures that one task runs concurrently.

use futures::future::{BoxFuture, pending};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

/// A [`FuturesUnordered`] that does not wake its own task.
///
/// That type yields whenever it has polled all its futures, which with a single one is every time.
/// tokio then polls the task again, and wakes an idle thread to steal it. This set therefore holds
/// one more future, which is never woken.
pub struct FutureSet<'a, T>(FuturesUnordered<BoxFuture<'a, T>>);

impl<'a, T: Send + 'a> Default for FutureSet<'a, T> {
    fn default() -> Self {
        let mut futures = FuturesUnordered::new();
        futures.push(pending().boxed());
        // A new future counts as woken until it has been polled.
        let _ = futures.next().now_or_never();
        Self(futures)
    }
}

impl<'a, T> FutureSet<'a, T> {
    /// The future is first polled by [`Self::next`].
    pub fn push(&mut self, future: impl Future<Output = T> + Send + 'a) {
        self.0.push(future.boxed());
    }

    pub fn len(&self) -> usize {
        self.0.len() - 1
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits for any future to finish. Returns `None` if there is none. Cancel-safe.
    pub async fn next(&mut self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        self.0.next().await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake, Waker};

    use futures::channel::oneshot;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn task_is_woken_only_by_its_futures() {
        let wakes = Arc::<Wakes>::default();
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        let (sender, receiver) = oneshot::channel();
        let mut set = FutureSet::default();
        set.push(receiver);
        assert_eq!(pin!(set.next()).poll(&mut cx), Poll::Pending);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        sender.send(7).unwrap();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert_eq!(pin!(set.next()).poll(&mut cx), Poll::Ready(Some(Ok(7))));
        assert_eq!(pin!(set.next()).poll(&mut cx), Poll::Ready(None));
    }
}
