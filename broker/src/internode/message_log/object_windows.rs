//! Bounds what this node adds to an object that refuses messages, ahead of knowing whether it is
//! full. The object's status says so only after the messages and the status have both committed.
//!
//! A message takes up room in its object's *window* from when it is accepted until the object's size
//! has been read after its write. If that size has reached the limit, the message stays for as long
//! again as a status takes to arrive. While a window is full, it is *closed*, and the object's heavy
//! publishers wait (see `state::connection::fair_share`).
//!
//! A new connection is never heavy, so a window also counts what each *sender*, a principal at one
//! address, adds while it is closed. All connections of a sender that has *overdrawn* it wait.
//!
//! The latest reading that any node has had below the limit includes every message that had left a
//! window by then. The excess is thus at most the sum of the nodes' windows and overdrafts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{Amount, ObjectStats, ObjectTables};
use quorate_mqtt::time::MonotonicTime;

/// The windows of all nodes together are this fraction of the object's limit.
const WINDOWS_PER_LIMIT: u64 = 16;
/// A smaller window would need a reading for almost every message.
const MIN_WINDOW_BYTES: u64 = 32 * 1024;
/// A sender may add this part of a closed window's capacity.
const OVERDRAFT_PART: u64 = 4;
/// What one light publisher can add in `STATUS_DELAY_MS`.
const MIN_OVERDRAFT_BYTES: u64 = 64 * 1024;
/// Bounds the memory of a window. The senders in one bucket count as one.
const SENDER_BUCKETS: u64 = 1_024;
/// Covers a step of the object shard's leader, a commit of the metadata group, and the feed.
const STATUS_DELAY_MS: u64 = 500;

#[derive(Debug, Default)]
pub(crate) struct ObjectWindows {
    state: Mutex<State>,
    /// These summarise `state`, so that it is locked only while a window is half full.
    is_any_due: AtomicBool,
    is_any_closed: AtomicBool,
    is_any_overdrawn: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    windows: BTreeMap<ObjectId, Window>,
    /// Has every window that is half full, or not `Stage::Idle`.
    due: BTreeSet<ObjectId>,
}

#[derive(Debug, Default)]
struct Window {
    /// The size from which the object may refuse a publisher.
    limit: u64,
    capacity: u64,
    /// Includes `written`, the bytes of `stage` and those of each `WindowCharge`.
    used: u64,
    written: Arc<AtomicU64>,
    stage: Stage,
    /// Publishers may be waiting for it. A larger `capacity` can open it between two reviews.
    was_closed: bool,
    /// The bytes that each bucket of senders has added since the window has closed.
    overdrafts: BTreeMap<u64, u64>,
    /// Some of those have exceeded the allowance.
    is_overdrawn: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// The object's size is being read, and will include these bytes.
    Reading { bytes: u64 },
    /// The bytes leave the window at `until`.
    Releasing { bytes: u64, until: MonotonicTime },
}

/// A message's room in a window. Drop it once the message has been written or discarded.
#[derive(Debug)]
pub(crate) struct WindowCharge {
    bytes: u64,
    written: Arc<AtomicU64>,
}

impl Drop for WindowCharge {
    fn drop(&mut self) {
        self.written.fetch_add(self.bytes, Ordering::Release);
    }
}

/// What the caller of [`ObjectWindows::review`] must do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WindowReview {
    /// The objects whose statistics are to be passed to [`ObjectWindows::on_stats`].
    pub(crate) to_read: Vec<ObjectId>,
    /// Waiting publishers can continue.
    pub(crate) has_opened: bool,
}

impl Window {
    const fn is_closed(&self) -> bool {
        self.used >= self.capacity
    }

    const fn is_half_full(&self) -> bool {
        self.used >= self.capacity / 2
    }

    fn is_overdrawn_by(&self, sender: u64) -> bool {
        let allowance = MIN_OVERDRAFT_BYTES.max(self.capacity / OVERDRAFT_PART);
        let overdraft = self.overdrafts.get(&(sender % SENDER_BUCKETS));
        self.is_closed() && overdraft.is_some_and(|bytes| *bytes > allowance)
    }
}

/// What `amount` counts towards the object's limit.
fn counted_bytes(id: ObjectId, amount: Amount) -> u64 {
    if id == ObjectId::DELAYED {
        ObjectTables::delayed_charge(amount)
    } else {
        amount.bytes
    }
}

impl ObjectWindows {
    /// Adds a message of `size` bytes. `node_count` is the number of nodes that serve clients.
    pub(crate) fn charge(
        &self,
        id: ObjectId,
        limit: u64,
        node_count: u64,
        size: u32,
        sender: u64,
    ) -> WindowCharge {
        let bytes = counted_bytes(id, Amount::one(size));
        let mut state = self.state.lock();
        let State { windows, due } = &mut *state;
        let window = windows.entry(id).or_default();
        window.limit = limit;
        window.capacity = MIN_WINDOW_BYTES.max(limit / WINDOWS_PER_LIMIT / node_count);
        if window.is_closed() {
            let bucket = sender % SENDER_BUCKETS;
            *window.overdrafts.entry(bucket).or_default() += bytes;
            if window.is_overdrawn_by(sender) {
                window.is_overdrawn = true;
                self.is_any_overdrawn.store(true, Ordering::Relaxed);
            }
        }
        window.used += bytes;
        if window.is_half_full() && due.insert(id) {
            self.is_any_due.store(true, Ordering::Relaxed);
        }
        if window.is_closed() {
            window.was_closed = true;
            self.is_any_closed.store(true, Ordering::Relaxed);
        }
        WindowCharge {
            bytes,
            written: Arc::clone(&window.written),
        }
    }

    #[inline]
    pub(crate) fn is_any_closed(&self) -> bool {
        self.is_any_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closed(&self, id: ObjectId) -> bool {
        let state = self.state.lock();
        state.windows.get(&id).is_some_and(Window::is_closed)
    }

    pub(crate) fn is_any_overdrawn(&self) -> bool {
        self.is_any_overdrawn.load(Ordering::Relaxed)
    }

    pub(crate) fn is_overdrawn_by(&self, id: ObjectId, sender: u64) -> bool {
        let state = self.state.lock();
        let window = state.windows.get(&id);
        window.is_some_and(|window| window.is_overdrawn_by(sender))
    }

    /// Call it in each turn, and after each write and reading.
    pub(crate) fn review(&self, now: MonotonicTime) -> WindowReview {
        let mut review = WindowReview::default();
        if !self.is_any_due.load(Ordering::Relaxed) {
            return review;
        }
        let mut state = self.state.lock();
        let State { windows, due } = &mut *state;
        let mut is_any_closed = false;
        let mut is_any_overdrawn = false;
        due.retain(|id| {
            let Some(window) = windows.get_mut(id) else {
                return false;
            };
            if let Stage::Releasing { bytes, until } = window.stage
                && until <= now
            {
                window.used -= bytes;
                window.stage = Stage::Idle;
            }
            review.has_opened |= window.was_closed && !window.is_closed();
            window.was_closed = window.is_closed();
            if !window.is_closed() {
                window.overdrafts.clear();
                window.is_overdrawn = false;
            }
            if window.stage == Stage::Idle && window.is_half_full() {
                let bytes = window.written.swap(0, Ordering::Acquire);
                if bytes > 0 {
                    window.stage = Stage::Reading { bytes };
                    review.to_read.push(*id);
                }
            }
            is_any_closed |= window.is_closed();
            is_any_overdrawn |= window.is_overdrawn;
            window.stage != Stage::Idle || window.is_half_full()
        });
        self.is_any_due.store(!due.is_empty(), Ordering::Relaxed);
        self.is_any_closed.store(is_any_closed, Ordering::Relaxed);
        self.is_any_overdrawn
            .store(is_any_overdrawn, Ordering::Relaxed);
        review
    }

    /// `stats` are in the order of `ids`, and empty if the request has failed.
    pub(crate) fn on_stats(&self, ids: &[ObjectId], stats: &[ObjectStats], now: MonotonicTime) {
        let mut state = self.state.lock();
        for (index, id) in ids.iter().enumerate() {
            let Some(window) = state.windows.get_mut(id) else {
                continue;
            };
            let Stage::Reading { bytes } = window.stage else {
                continue;
            };
            let Some(stats) = stats.get(index) else {
                window.written.fetch_add(bytes, Ordering::Relaxed);
                window.stage = Stage::Idle;
                continue;
            };
            let until = if counted_bytes(*id, stats.held) < window.limit {
                now
            } else {
                now.plus_millis(STATUS_DELAY_MS)
            };
            window.stage = Stage::Releasing { bytes, until };
        }
    }

    /// Forgets the windows of deleted objects.
    pub(crate) fn retain(&self, exists: impl Fn(ObjectId) -> bool) {
        self.state.lock().windows.retain(|id, _| exists(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ObjectId = ObjectId::new(1);
    const LIMIT: u32 = 32 << 20;
    const SENDER: u64 = 7;
    const NOW: MonotonicTime = MonotonicTime::from_millis(1_000);

    #[test]
    fn window_that_a_higher_limit_opens_resumes_its_publishers() {
        let windows = ObjectWindows::default();
        let _small = windows.charge(ID, u64::from(LIMIT) / 16, 1, LIMIT / 256, SENDER);
        assert!(windows.is_closed(ID) && !windows.review(NOW).has_opened);
        let _large = windows.charge(ID, u64::from(LIMIT), 1, 1, SENDER);
        assert!(windows.review(NOW).has_opened && !windows.is_any_closed());
    }

    /// Fills the window of one of two nodes.
    fn fill(windows: &ObjectWindows) -> WindowCharge {
        windows.charge(ID, LIMIT.into(), 2, 1 << 20, SENDER)
    }

    fn report(windows: &ObjectWindows, held_bytes: u32) {
        let stats = ObjectStats {
            held: Amount::one(held_bytes),
            ..ObjectStats::default()
        };
        windows.on_stats(&[ID], &[stats], NOW);
    }

    #[test]
    fn window_opens_only_with_a_reading_that_follows_the_write() {
        let windows = ObjectWindows::default();
        let charge = fill(&windows);
        assert_eq!(windows.review(NOW), WindowReview::default());
        drop(charge);
        assert_eq!(windows.review(NOW).to_read, [ID]);
        assert_eq!(windows.review(NOW), WindowReview::default());
        windows.on_stats(&[ID], &[], NOW);
        assert_eq!(windows.review(NOW).to_read, [ID]);
        assert!(windows.is_any_closed() && windows.is_closed(ID));
        report(&windows, LIMIT - 1);
        assert!(windows.review(NOW).has_opened);
        assert!(!windows.is_any_closed() && !windows.is_closed(ID));
    }

    #[test]
    fn only_the_sender_that_adds_much_to_a_closed_window_has_overdrawn_it_until_it_opens() {
        let windows = ObjectWindows::default();
        drop(fill(&windows));
        assert!(!windows.is_any_overdrawn());
        drop(fill(&windows));
        drop(windows.charge(ID, LIMIT.into(), 2, 1_000, SENDER + 1));
        assert_eq!(windows.review(NOW).to_read, [ID]);
        assert!(windows.is_any_overdrawn() && windows.is_overdrawn_by(ID, SENDER));
        assert!(!windows.is_overdrawn_by(ID, SENDER + 1));
        report(&windows, 0);
        assert!(windows.review(NOW).has_opened);
        drop(fill(&windows));
        assert!(!windows.is_any_overdrawn() && !windows.is_overdrawn_by(ID, SENDER));
    }

    #[test]
    fn window_of_an_object_at_its_limit_waits_for_the_status() {
        let windows = ObjectWindows::default();
        drop(fill(&windows));
        assert_eq!(windows.review(NOW).to_read, [ID]);
        report(&windows, LIMIT);
        let opens_after = |delay_ms| windows.review(NOW.plus_millis(delay_ms)).has_opened;
        assert!(!opens_after(STATUS_DELAY_MS - 1));
        assert!(opens_after(STATUS_DELAY_MS));
    }
}
