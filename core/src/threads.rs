//! The threads that help to load a snapshot, and to apply a large entry.

use std::num::NonZeroUsize;
use std::sync::mpsc;
use std::thread;

use parking_lot::Mutex;
use quorate_model::workers::{Inline, Pipeline, Task, Workers};

/// The items by which the second stage may lag, before the first waits.
const PIPELINE_DEPTH: usize = 64;

/// Runs tasks on up to this many threads, counting the caller's. The others last only for one call.
#[derive(Clone, Copy, Debug)]
pub struct Threads(pub NonZeroUsize);

impl Threads {
    pub const ONE: Self = Self(NonZeroUsize::MIN);
}

impl Workers for Threads {
    fn count(&self) -> usize {
        self.0.get()
    }

    fn run(&self, tasks: Vec<Task<'_>>) {
        let threads = self.count().min(tasks.len());
        let tasks = Mutex::new(tasks.into_iter());
        let next_task = || tasks.lock().next();
        let work = || std::iter::from_fn(next_task).for_each(|task| task());
        thread::scope(|scope| {
            for _ in 1..threads {
                // If the system refuses a thread, the others take its tasks.
                let _ = thread::Builder::new()
                    .name("load".to_owned())
                    .spawn_scoped(scope, work);
            }
            work();
        });
    }
}

impl Pipeline for Threads {
    fn overlap<T: Send>(
        &self,
        produce: impl FnOnce(&mut dyn FnMut(T)),
        consume: impl FnMut(T) + Send,
    ) {
        if self.count() == 1 {
            return Inline.overlap(produce, consume);
        }
        let consume = Mutex::new(consume);
        let consume = &consume;
        thread::scope(|scope| {
            let (sender, receiver) = mpsc::sync_channel(PIPELINE_DEPTH);
            let helper = thread::Builder::new().name("apply".to_owned());
            let helper = helper.spawn_scoped(scope, move || {
                receiver.into_iter().for_each(&mut *consume.lock());
            });
            if helper.is_ok() {
                // This fails only if the helper has panicked, which the scope passes on.
                produce(&mut |item| _ = sender.send(item));
            } else {
                produce(&mut *consume.lock());
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_stage_gets_all_items_in_order() {
        for count in [1, 2] {
            let mut received = Vec::new();
            let threads = Threads(NonZeroUsize::new(count).unwrap());
            threads.overlap(|send| (0..1_000).for_each(send), |item| received.push(item));
            assert!(received.into_iter().eq(0..1_000));
        }
    }
}
