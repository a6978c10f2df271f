//! Plans compactions. A Raft log is purged oldest first, so garbage is freed only by copying the
//! needed messages of all entries up to it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::{Addressees, FetchedMessage, MessageBatchWriter};

use crate::message_log::index::{Expiry, Extent, IndexError, IndexSnapshot};
use crate::message_log::retention::expired::Expired;
use crate::message_log::retention::liveness::Liveness;

/// A run is closed once it holds this much.
pub(crate) const RUN_BYTES: usize = 512 * 1024;
pub(crate) const RUN_MESSAGES: usize = 8_192;
/// A run replaces at most this many extents, so that space is freed as the compaction proceeds.
const RUN_EXTENTS: usize = 16;
/// The extents of this many snapshot points are copied in offset order, so the log can grow by as
/// much. The fewer they are, the more small runs remain of what is appended during a compaction.
const WINDOW_POINTS: usize = 4;
/// How many bytes may be copied for each that is freed, while the log is short of space. At other
/// times it is one.
const SHORT_COPY_RATIO: i128 = 8;

/// The messages of the next run.
#[derive(Debug)]
pub(super) struct RunPlan {
    pub(super) offsets: Vec<Offset>,
    /// The end of the offsets that the run replaces.
    pub(super) end: Offset,
    /// The needed messages that are left out, because they have expired.
    pub(super) expired: Expired,
}

/// Chooses the snapshot point up to which compacting gains the most, if any gains anything.
/// `points` has the size of the entries since the previous point, oldest first.
pub(super) fn choose_point(
    points: &[(ShardIndex, u64)],
    live_bytes: &BTreeMap<ShardIndex, u64>,
    min_garbage_bytes: u64,
    is_short_of_space: bool,
) -> Option<ShardIndex> {
    let copy_ratio = if is_short_of_space {
        SHORT_COPY_RATIO
    } else {
        1
    };
    let mut best = None;
    let mut best_gain = -1;
    let mut copied = 0;
    let mut freed = 0;
    for (point, bytes) in points {
        let live = live_bytes.get(point).copied().unwrap_or(0);
        copied += live;
        freed += bytes.saturating_sub(live);
        let gain = i128::from(freed) * copy_ratio - i128::from(copied);
        if freed >= min_garbage_bytes && gain > best_gain {
            best = Some(*point);
            best_gain = gain;
        }
    }
    best
}

/// The offsets to compact before the Raft log can be purged up to `point`.
///
/// Those that hold back the oldest window of points come first. Earlier compactions have made that
/// order differ from the one of the offsets, and the log grows by whatever is copied while an older
/// entry is still needed.
pub(super) fn ranges(index: &IndexSnapshot, point: ShardIndex) -> Vec<Range<Offset>> {
    let held_back = |extent: &Extent| extent.point().filter(|held_back| *held_back <= point);
    let mut points: Vec<ShardIndex> = index.extents().filter_map(held_back).collect();
    points.sort_unstable();
    points.dedup();

    let mut extents = Vec::new();
    for (position, extent) in index.extents().enumerate() {
        if let Some(own) = held_back(extent) {
            // Counting from the newest point keeps the windows the same after an interruption.
            let newer_points = points.len() - points.partition_point(|other| *other <= own);
            let window = Reverse(newer_points / WINDOW_POINTS);
            extents.push((window, position, extent.offsets.clone()));
        }
    }
    extents.sort_by_key(|(window, position, _)| (*window, *position));

    let mut ranges: Vec<Range<Offset>> = Vec::new();
    let mut next_position = 0;
    for (_, position, offsets) in extents {
        match ranges.last_mut() {
            Some(range) if position == next_position => range.end = offsets.end,
            _ => ranges.push(offsets),
        }
        next_position = position + 1;
    }
    ranges
}

/// Selects the needed messages at the start of `range`, which must not be empty. May wait for the
/// disk.
pub(super) fn plan_run(
    index: &IndexSnapshot,
    liveness: &mut Liveness<'_>,
    expiry: Expiry,
    range: Range<Offset>,
) -> Result<RunPlan, IndexError> {
    let mut plan = RunPlan {
        offsets: Vec::new(),
        end: range.end,
        expired: Expired::default(),
    };
    let mut bytes = 0;
    let extents = index.extents_after(range.start);
    let extents = extents.take_while(|extent| extent.offsets.start < range.end);
    for (count, extent) in extents.enumerate() {
        if count == RUN_EXTENTS {
            plan.end = extent.offsets.start;
            break;
        }
        for (posting, filters) in liveness.needed_in(index, extent)? {
            if posting.offset < range.start {
                continue;
            }
            if bytes >= RUN_BYTES || plan.offsets.len() >= RUN_MESSAGES {
                plan.end = posting.offset;
                return Ok(plan);
            }
            if expiry.has_expired(&posting) {
                plan.expired.add(&posting, &filters);
            } else {
                bytes += posting.size().bytes as usize + filters.encoded_len();
                plan.offsets.push(posting.offset);
            }
        }
    }
    Ok(plan)
}

/// Adds a message of a [`RunPlan`] to its run. The addressees are left out: their grace period is
/// over, and the plan has no room for them.
pub(super) fn copy(message: FetchedMessage<'_>, run: &mut MessageBatchWriter) {
    run.add(&FetchedMessage {
        addressees: Addressees::default(),
        ..message
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each point has 100 bytes, of which the given number are needed.
    fn chosen(live: &[u64], is_short_of_space: bool) -> Option<u64> {
        let indexes = (1..).map(ShardIndex::new);
        let live_bytes: BTreeMap<_, _> = indexes.zip(live.iter().copied()).collect();
        let points: Vec<_> = live_bytes.keys().map(|point| (*point, 100)).collect();
        choose_point(&points, &live_bytes, 100, is_short_of_space).map(ShardIndex::get)
    }

    #[test]
    fn compaction_stops_where_the_backlog_is_dense() {
        assert_eq!(chosen(&[1, 0, 2, 95, 100, 95], false), Some(3));
        assert_eq!(chosen(&[1, 0, 2, 95, 100, 95], true), Some(3));
        assert_eq!(chosen(&[95; 40], true), None);
    }

    #[test]
    fn backlog_is_copied_only_to_free_as_much_unless_space_is_short() {
        assert_eq!(chosen(&[100, 100, 0], false), None);
        assert_eq!(chosen(&[100, 100, 0, 0], false), Some(4));
        assert_eq!(chosen(&[100, 100, 100, 100, 0], true), Some(5));
    }
}
