//! The threads that help to load a snapshot.

use std::num::NonZeroUsize;
use std::thread;

use parking_lot::Mutex;
use quorate_model::workers::{Task, Workers};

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
