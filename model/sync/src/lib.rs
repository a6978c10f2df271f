//! [`ShardedLock`], a reader-writer lock for the state that every reactor reads for each message.
//!
//! Taking an ordinary read lock writes to the lock's cache line, which then moves between the CPUs
//! of all readers. Here, a thread that has called [`assign_shard`] locks only a shard of its own,
//! and a writer locks all shards. The remaining threads share one shard.
//!
//! The lock of the same name in `crossbeam-utils` spreads all threads of the process over eight
//! shards, so reactors would still share them.

use std::cell::Cell;
use std::num::NonZeroUsize;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Bounds the cost of a write. A broker has no more reactors than this.
const MAX_ASSIGNABLE_SHARDS: usize = 64;
/// How often a writer hands the lock to the threads that wait. Otherwise one that writes in a loop
/// takes it again before they are awake. Doing so each time would make each write wait for them.
const HANDOFF_INTERVAL: Duration = Duration::from_micros(500);

/// One per CPU, in addition to shard 0.
static ASSIGNABLE_SHARDS: LazyLock<usize> = LazyLock::new(|| {
    let cpus = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    cpus.min(MAX_ASSIGNABLE_SHARDS)
});

thread_local! {
    static SHARD: Cell<usize> = const { Cell::new(0) };
}

/// Makes the calling thread read all locks through the shard for `reader`. Readers that are
/// numbered consecutively share no shard, unless they outnumber the CPUs.
pub fn assign_shard(reader: usize) {
    SHARD.set(1 + reader % *ASSIGNABLE_SHARDS);
}

/// Not reentrant: a second read lock deadlocks if a writer is waiting.
pub struct ShardedLock<T> {
    shards: Box<[Shard<T>]>,
    is_poisoned: AtomicBool,
    handed_off_at: Mutex<Instant>,
}

/// A reference to the value. A writer takes it from all shards but the first, which makes that one
/// unique. The alignment covers the two cache lines that CPUs fetch together.
#[repr(align(128))]
struct Shard<T>(RwLock<Option<Arc<T>>>);

pub type ReadGuard<'a, T> = MappedRwLockReadGuard<'a, T>;

#[must_use]
pub struct WriteGuard<'a, T> {
    lock: &'a ShardedLock<T>,
    shards: Vec<RwLockWriteGuard<'a, Option<Arc<T>>>>,
}

impl<T> ShardedLock<T> {
    pub fn new(value: T) -> Self {
        let value = Arc::new(value);
        let new_shard = |_| Shard(RwLock::new(Some(Arc::clone(&value))));
        Self {
            shards: (0..=*ASSIGNABLE_SHARDS).map(new_shard).collect(),
            is_poisoned: AtomicBool::new(false),
            handed_off_at: Mutex::new(Instant::now()),
        }
    }

    #[inline]
    pub fn read(&self) -> ReadGuard<'_, T> {
        RwLockReadGuard::map(self.shards[SHARD.get()].0.read(), shard_value)
    }

    pub fn write(&self) -> WriteGuard<'_, T> {
        let mut shards = Vec::from_iter(self.shards.iter().map(|shard| shard.0.write()));
        for shard in &mut shards[1..] {
            **shard = None;
        }
        WriteGuard { lock: self, shards }
    }

    fn claim_handoff(&self) -> bool {
        let now = Instant::now();
        let mut latest = self.handed_off_at.lock();
        let is_due = now.duration_since(*latest) >= HANDOFF_INTERVAL;
        if is_due {
            *latest = now;
        }
        is_due
    }

    /// Whether a writer has panicked. The lock remains usable.
    pub fn is_poisoned(&self) -> bool {
        self.is_poisoned.load(Ordering::Relaxed)
    }
}

impl<T: Default> Default for ShardedLock<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

fn shard_value<T>(shard: &Option<Arc<T>>) -> &T {
    let Some(value) = shard.as_deref() else {
        panic!("a writer has left a shard empty");
    };
    value
}

impl<T> Deref for WriteGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        shard_value(&self.shards[0])
    }
}

impl<T> DerefMut for WriteGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        let Some(value) = self.shards[0].as_mut().and_then(Arc::get_mut) else {
            panic!("a writer does not have the only reference to the value");
        };
        value
    }
}

impl<T> Drop for WriteGuard<'_, T> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.lock.is_poisoned.store(true, Ordering::Relaxed);
        }
        if let [first, others @ ..] = &mut *self.shards {
            for shard in others {
                Option::clone_from(shard, first);
            }
        }
        if self.lock.claim_handoff() {
            self.shards
                .drain(..)
                .for_each(RwLockWriteGuard::unlock_fair);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_of_all_shards_see_only_complete_writes() {
        const THREADS: usize = 4;
        const WRITES: usize = 1_000;
        let lock = &ShardedLock::new((0_usize, 0_usize));
        thread::scope(|scope| {
            for reader in 0..THREADS {
                scope.spawn(move || {
                    assign_shard(reader);
                    for _ in 0..WRITES {
                        let mut pair = lock.write();
                        pair.0 += 1;
                        pair.1 += 1;
                        drop(pair);
                        let (left, right) = *lock.read();
                        assert_eq!(left, right);
                    }
                });
            }
        });
        assert_eq!(lock.read().0, THREADS * WRITES);
        assert!(!lock.is_poisoned());
    }

    #[test]
    fn writer_in_a_loop_does_not_starve_a_reader() {
        const MAX_WRITES: usize = 20_000;
        let lock = &ShardedLock::new(0_usize);
        thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let mut seen = 0;
                for _ in 0..100 {
                    let previous = seen;
                    while seen == previous && seen < MAX_WRITES {
                        seen = *lock.read();
                    }
                }
                seen
            });
            for count in 1..=MAX_WRITES {
                if reader.is_finished() {
                    break;
                }
                let mut value = lock.write();
                *value = count;
                thread::sleep(Duration::from_millis(1));
            }
            assert!(reader.join().unwrap() < MAX_WRITES);
        });
    }

    #[test]
    fn value_is_readable_after_a_writer_has_panicked() {
        let lock = ShardedLock::new(0_u8);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut value = lock.write();
                *value = 1;
                assert_eq!(*value, 0, "injected panic");
            });
            assert!(writer.join().is_err());
        });
        assign_shard(0);
        assert!(lock.is_poisoned());
        assert_eq!(*lock.read(), 1);
    }
}
