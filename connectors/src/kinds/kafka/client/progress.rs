//! Notices a partition that takes no records, as when it has no leader or too few replicas.
//! librdkafka retries those records without a word.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub(super) const STALL_TIME: Duration = Duration::from_secs(3);

/// Counts the records that Kafka has stored for all producers of a sink.
pub(super) type StoredCount = Arc<AtomicU64>;

/// That of one producer's records for one partition.
pub(super) struct Progress {
    pub(super) partition: i32,
    stored: StoredCount,
    state: Mutex<State>,
}

struct State {
    /// The number of [`Outstanding`] records.
    outstanding: usize,
    /// When the latest record was stored, or `outstanding` rose from zero.
    waiting_since: Instant,
    /// The value of `stored` just after this partition's latest record.
    latest_stored: Option<u64>,
}

/// Lives for as long as the producer has a record.
pub(super) struct Outstanding(Arc<Progress>);

impl Progress {
    pub(super) fn new(partition: i32, stored: StoredCount) -> Self {
        Self {
            partition,
            stored,
            state: Mutex::new(State {
                outstanding: 0,
                waiting_since: Instant::now(),
                latest_stored: None,
            }),
        }
    }

    /// The partition that has stored the sink's latest record is no slower than the others, so it
    /// does not count. A stall ends by itself, because the producer keeps retrying its records.
    pub(super) fn is_stalled(&self) -> bool {
        let state = self.state.lock();
        let is_latest = state.latest_stored == Some(self.stored.load(Ordering::Relaxed));
        state.outstanding > 0 && !is_latest && state.waiting_since.elapsed() >= STALL_TIME
    }
}

impl Outstanding {
    pub(super) fn new(progress: &Arc<Progress>) -> Self {
        let mut state = progress.state.lock();
        if state.outstanding == 0 {
            state.waiting_since = Instant::now();
        }
        state.outstanding += 1;
        Self(Arc::clone(progress))
    }

    pub(super) fn on_stored(&self) {
        let mut state = self.0.state.lock();
        state.waiting_since = Instant::now();
        state.latest_stored = Some(self.0.stored.fetch_add(1, Ordering::Relaxed) + 1);
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        self.0.state.lock().outstanding -= 1;
    }
}
