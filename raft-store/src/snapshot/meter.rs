//! Counters that track how much Raft log has been applied since the last snapshot.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The size of the newest snapshot and of the log applied since. The node compares the two to
/// decide when to take the next snapshot. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct StoreMeter {
    counters: Arc<Counters>,
}

/// `applied_*` counts all entries applied since startup, and `covered_*` those included in a
/// snapshot. Both only grow, so snapshots that finish out of order are not subtracted twice.
#[derive(Debug, Default)]
struct Counters {
    applied_bytes: AtomicU64,
    applied_entries: AtomicU64,
    covered_bytes: AtomicU64,
    covered_entries: AtomicU64,
    snapshot_bytes: AtomicU64,
}

/// The amount of log applied since startup, at some point in time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MeterPosition {
    bytes: u64,
    entries: u64,
}

impl StoreMeter {
    /// Bytes of log applied since the newest snapshot was captured.
    pub fn log_bytes_since_snapshot(&self) -> u64 {
        let counters = &self.counters;
        uncovered(&counters.applied_bytes, &counters.covered_bytes)
    }

    /// Entries applied since the newest snapshot was captured.
    pub fn log_entries_since_snapshot(&self) -> u64 {
        let counters = &self.counters;
        uncovered(&counters.applied_entries, &counters.covered_entries)
    }

    /// Size of the newest snapshot in bytes, or 0 if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        self.counters.snapshot_bytes.load(Relaxed)
    }

    pub(crate) fn record_applied(&self, bytes: u64) {
        self.counters.applied_bytes.fetch_add(bytes, Relaxed);
        self.counters.applied_entries.fetch_add(1, Relaxed);
    }

    /// The bytes and entries applied so far. Read this when the state is captured (copied) for a
    /// snapshot, and pass it to `record_snapshot` once that snapshot is stored.
    pub(crate) fn position(&self) -> MeterPosition {
        MeterPosition {
            bytes: self.counters.applied_bytes.load(Relaxed),
            entries: self.counters.applied_entries.load(Relaxed),
        }
    }

    /// Records that a snapshot captured at `position` has been stored. `snapshot_bytes` is the size
    /// of the snapshot that is now current, which may be a newer one.
    pub(crate) fn record_snapshot(&self, position: MeterPosition, snapshot_bytes: u64) {
        let MeterPosition { bytes, entries } = position;
        self.counters.covered_bytes.fetch_max(bytes, Relaxed);
        self.counters.covered_entries.fetch_max(entries, Relaxed);
        self.counters.snapshot_bytes.store(snapshot_bytes, Relaxed);
    }
}

fn uncovered(applied: &AtomicU64, covered: &AtomicU64) -> u64 {
    let covered = covered.load(Relaxed);
    // Saturate, because the two counters are not read atomically.
    applied.load(Relaxed).saturating_sub(covered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_snapshots_are_not_subtracted_twice() {
        let meter = StoreMeter::default();
        let apply = |entries| (0..entries).for_each(|_| meter.record_applied(10));
        apply(100);
        // This node starts building a snapshot. A newer one from the leader is installed first.
        let build_position = meter.position();
        apply(10);
        let install_position = meter.position();
        meter.record_snapshot(install_position, 5000);
        apply(50);
        meter.record_snapshot(build_position, 5000);
        assert_eq!(meter.log_entries_since_snapshot(), 50);
        assert_eq!(meter.log_bytes_since_snapshot(), 500);
        assert_eq!(meter.snapshot_bytes(), 5000);
    }
}
