//! Pauses sled's flush thread, which syncs the data file even if nothing was written.
//!
//! The thread can be neither stopped nor replaced, but it waits while a transaction is open. A
//! *pause* is therefore an empty transaction that stays open until sled is needed again.
//!
//! sled has one lock for the transactions of all databases, and reads wait for it too. The state
//! here is thus shared by the whole process, and every call into sled needs an [`InUse`].

use std::cell::RefCell;

use parking_lot::{Condvar, Mutex};

static USAGE: Mutex<Usage> = Mutex::new(Usage {
    started: 0,
    finished: 0,
    is_paused: false,
});
/// Signalled when a use starts during a pause.
static NEEDED: Condvar = Condvar::new();

struct Usage {
    /// Counts of [`InUse`] values. `finished <= started`.
    started: u64,
    finished: u64,
    /// Set and cleared only by the thread that holds the transaction.
    is_paused: bool,
}

/// Ends a pause, and prevents another until it is dropped.
#[must_use]
pub(super) struct InUse(());

impl InUse {
    pub(super) fn start() -> Self {
        let mut usage = USAGE.lock();
        usage.started += 1;
        if usage.is_paused {
            NEEDED.notify_one();
        }
        Self(())
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        USAGE.lock().finished += 1;
    }
}

/// How often sled has been used, or `None` while it is in use.
pub(super) fn finished_uses() -> Option<u64> {
    let usage = USAGE.lock();
    (usage.started == usage.finished).then_some(usage.finished)
}

/// Pauses sled until its next use. Returns at once if it is already paused, or has been used since
/// [`finished_uses`] returned `uses`.
pub(super) fn pause_until_used(db: &sled::Db, uses: u64) {
    // Locked until the transaction is open. Otherwise, this could queue behind a new use that
    // hangs in `flush`, and would keep the watchdog from waking it.
    let usage = USAGE.lock();
    if usage.started != uses || usage.is_paused {
        return;
    }
    let usage = RefCell::new(usage);
    // Aborting is the expected result. A commit would write to the file.
    let _ = db.transaction(|_| {
        let mut usage = usage.borrow_mut();
        usage.is_paused = true;
        while usage.started == uses {
            NEEDED.wait(&mut usage);
        }
        usage.is_paused = false;
        sled::transaction::abort::<(), ()>(())
    });
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::engine::sled::log_position;
    use crate::{Engine as _, SledEngine, Tree, Write};

    /// Other tests in this process delay a pause for as long as they use sled.
    fn wait_until_paused() {
        let deadline = Instant::now() + Duration::from_secs(300);
        while !USAGE.lock().is_paused {
            assert!(Instant::now() < deadline, "sled was not paused");
            thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn unused_sled_is_paused_until_any_database_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(directory.path()).unwrap();
        let tree = Tree::Meta;
        let put = Write::Put {
            tree,
            key: vec![1],
            value: vec![2],
        };
        wait_until_paused();
        engine.write(vec![put]).unwrap();
        engine.sync().unwrap();

        wait_until_paused();
        let position = log_position(&engine.db);
        assert_eq!(engine.get(tree, &[1]).unwrap(), Some(vec![2]));
        engine.sync().unwrap();
        assert_eq!(log_position(&engine.db), position, "a pause wrote");

        wait_until_paused();
        let other_directory = tempfile::tempdir().unwrap();
        let other = SledEngine::open(other_directory.path()).unwrap();
        wait_until_paused();
        drop(engine);
        wait_until_paused();
        drop(other);
    }
}
