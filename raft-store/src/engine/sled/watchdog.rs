//! A background thread that works around a sled bug in which `flush` hangs after an I/O error,
//! and that pauses sled while it is idle.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, thread};

use crate::engine::sled::{log_position, pause};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// sled is paused after this many polls in which it was not used and wrote nothing. Its flush thread
/// has had ten rounds by then, and found nothing to compact.
const IDLE_POLLS: u32 = 5;

/// Wakes threads that are stuck in sled's `flush`.
///
/// When a write fails on one of sled's threads, sled records the error, but one code path does not
/// wake the threads waiting for that write. The watchdog polls for the error and calls `flush`
/// again, which wakes all waiters. It may only be dropped while a [`pause::InUse`] exists.
#[derive(Debug)]
pub(crate) struct SledWatchdog {
    error_seen: Arc<AtomicBool>,
    /// Dropping the sender stops the thread.
    stop_tx: Option<mpsc::SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SledWatchdog {
    pub(crate) fn start(db: sled::Db) -> io::Result<Self> {
        let error_seen = Arc::new(AtomicBool::new(false));
        let (stop_tx, stop_rx) = mpsc::sync_channel(1);
        let error_flag = Arc::clone(&error_seen);
        let poll_loop = move || watch(&db, &error_flag, &stop_rx);
        let builder = thread::Builder::new().name("quorate-raft-watch".to_owned());
        let thread = builder.spawn(poll_loop)?;
        Ok(Self {
            error_seen,
            stop_tx: Some(stop_tx),
            thread: Some(thread),
        })
    }

    pub(crate) fn has_seen_error(&self) -> bool {
        self.error_seen.load(Ordering::Acquire)
    }
}

fn watch(db: &sled::Db, error_seen: &AtomicBool, stop: &mpsc::Receiver<()>) {
    let mut previous = None;
    let mut idle_polls = 0;
    while stop.recv_timeout(POLL_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
        if db.context.global_error().is_err() {
            error_seen.store(true, Ordering::Release);
            // Called only to wake the waiters; the error is already known.
            let _ = db.flush();
            continue;
        }
        let Some(uses) = pause::finished_uses() else {
            continue;
        };
        let current = (uses, log_position(db));
        if previous.replace(current) != Some(current) {
            idle_polls = 0;
        } else if idle_polls + 1 < IDLE_POLLS {
            idle_polls += 1;
        } else {
            pause::pause_until_used(db, uses);
        }
    }
}

impl Drop for SledWatchdog {
    fn drop(&mut self) {
        self.stop_tx = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the panic has already been printed.
            let _ = thread.join();
        }
    }
}
