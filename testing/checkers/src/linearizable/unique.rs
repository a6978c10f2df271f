//! An O(n log n) linearizability check for registers whose writes all have distinct values.
//!
//! Each read then identifies its write, and the operations on one value are contiguous in any
//! linearization. Two values conflict if each has an operation that completed before an operation
//! on the other was invoked. If no two values conflict, a linearization exists (Gibbons and Korach,
//! "Testing shared memories").

use std::collections::BTreeMap;

use super::Span;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access<V> {
    Write(V),
    Read(V),
}

/// Operations that cannot be linearized, identified by their indices in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contradiction {
    /// A read returned a value that was never written.
    NeverWritten { read: usize },
    /// A read completed before the write of its value was invoked.
    ReadBeforeWrite { read: usize, write: usize },
    /// The operations on `first` must be ordered both before and after those on `second`.
    Interleaved {
        first: ValueGroup,
        second: ValueGroup,
    },
}

/// Summary of the write and all reads of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueGroup {
    /// Index of the write.
    pub write: usize,
    /// Time and index of the operation that completed first.
    pub first_completed: (u64, usize),
    /// Time and index of the operation that was invoked last.
    pub last_invoked: (u64, usize),
}

impl ValueGroup {
    /// Whether the register must hold this value for a whole interval, from `first_completed` to
    /// `last_invoked`. The literature calls such an interval a forward zone.
    const fn is_forward(&self) -> bool {
        self.first_completed.0 < self.last_invoked.0
    }
}

/// Returns the first contradiction found, if any. Reads without a response are ignored; a write
/// without a response counts only if its value was read.
///
/// # Panics
///
/// If two writes have the same value.
pub fn check<V: Ord + Clone>(spans: &[Span<Access<V>>]) -> Result<(), Contradiction> {
    let mut groups = group_by_value(spans)?;
    groups.sort_by_key(|group| group.first_completed);
    // Two forward zones must not overlap, since the register holds one value at a time.
    let forward: Vec<ValueGroup> = groups
        .iter()
        .filter(|group| group.is_forward())
        .copied()
        .collect();
    for pair in forward.windows(2) {
        if pair[1].first_completed.0 < pair[0].last_invoked.0 {
            return Err(Contradiction::Interleaved {
                first: pair[0],
                second: pair[1],
            });
        }
    }
    // Any other group can take effect at one instant between its `last_invoked` and its
    // `first_completed`, unless a forward zone encloses that whole interval. The zones are now
    // known to be disjoint, so only the last one that starts before the interval can enclose it.
    for group in groups.iter().filter(|group| !group.is_forward()) {
        let later_index =
            forward.partition_point(|zone| zone.first_completed.0 < group.last_invoked.0);
        if let Some(enclosing) = later_index.checked_sub(1).map(|index| forward[index])
            && group.first_completed.0 < enclosing.last_invoked.0
        {
            return Err(Contradiction::Interleaved {
                first: enclosing,
                second: *group,
            });
        }
    }
    Ok(())
}

fn group_by_value<V: Ord + Clone>(
    spans: &[Span<Access<V>>],
) -> Result<Vec<ValueGroup>, Contradiction> {
    let mut groups = BTreeMap::new();
    for (index, span) in spans.iter().enumerate() {
        if let Access::Write(value) = &span.step {
            let group = ValueGroup {
                write: index,
                first_completed: (span.completed.unwrap_or(u64::MAX), index),
                last_invoked: (span.invoked, index),
            };
            let previous = groups.insert(value.clone(), group);
            assert!(previous.is_none(), "two writes have the same value");
        }
    }
    for (index, span) in spans.iter().enumerate() {
        let (Access::Read(value), Some(completed)) = (&span.step, span.completed) else {
            continue;
        };
        let Some(group) = groups.get_mut(value) else {
            return Err(Contradiction::NeverWritten { read: index });
        };
        if completed < spans[group.write].invoked {
            let write = group.write;
            return Err(Contradiction::ReadBeforeWrite { read: index, write });
        }
        group.first_completed = group.first_completed.min((completed, index));
        group.last_invoked = group.last_invoked.max((span.invoked, index));
    }
    // A write that got no response and was never read may not have taken effect.
    groups.retain(|_, group| group.first_completed.0 != u64::MAX);
    Ok(groups.into_values().collect())
}
