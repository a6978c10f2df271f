//! Registers whose writes all have values of their own, in the time that sorting takes.
//!
//! Then every read names its write, and all operations on one value stand together in any order
//! that explains the answers. Two values contradict each other when each has an operation that
//! was over before one of the other's began; if no two do, there is an order (Gibbons and
//! Korach, "Testing shared memories").

use std::collections::BTreeMap;

use super::Span;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access<V> {
    Write(V),
    Read(V),
}

/// Operations that no order explains, by their places in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contradiction {
    /// Nobody has written it.
    Unwritten { read: usize },
    /// It was read before it was written.
    Foreseen { read: usize, write: usize },
    /// `first` came before `second` and after it.
    Interleaved { first: Value, second: Value },
}

/// What was done with one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Value {
    pub write: usize,
    /// The operation that ended first, and when.
    pub ended: (u64, usize),
    /// The operation that began last, and when.
    pub began: (u64, usize),
}

impl Value {
    const fn is_spread(&self) -> bool {
        self.ended.0 < self.began.0
    }
}

/// Finds what contradicts itself first. An unanswered read says nothing; an unanswered write
/// has happened if somebody has read it.
pub fn check<V: Ord + Clone>(spans: &[Span<Access<V>>]) -> Result<(), Contradiction> {
    let mut values = values(spans)?;
    values.sort_by_key(|value| value.ended);
    let spread: Vec<Value> = values.iter().filter(|it| it.is_spread()).copied().collect();
    for pair in spread.windows(2) {
        if pair[1].ended.0 < pair[0].began.0 {
            return Err(Contradiction::Interleaved {
                first: pair[0],
                second: pair[1],
            });
        }
    }
    // The spread ones do not overlap: one of them alone can hold another value within it.
    for value in values.iter().filter(|it| !it.is_spread()) {
        let after = spread.partition_point(|it| it.ended.0 < value.began.0);
        if let Some(around) = after.checked_sub(1).map(|at| spread[at])
            && value.ended.0 < around.began.0
        {
            return Err(Contradiction::Interleaved {
                first: around,
                second: *value,
            });
        }
    }
    Ok(())
}

fn values<V: Ord + Clone>(spans: &[Span<Access<V>>]) -> Result<Vec<Value>, Contradiction> {
    let mut values = BTreeMap::new();
    for (at, span) in spans.iter().enumerate() {
        if let Access::Write(value) = &span.step {
            let written = Value {
                write: at,
                ended: (span.completed.unwrap_or(u64::MAX), at),
                began: (span.invoked, at),
            };
            let former = values.insert(value.clone(), written);
            assert!(former.is_none(), "two writes have the same value");
        }
    }
    for (at, span) in spans.iter().enumerate() {
        let (Access::Read(value), Some(completed)) = (&span.step, span.completed) else {
            continue;
        };
        let Some(written) = values.get_mut(value) else {
            return Err(Contradiction::Unwritten { read: at });
        };
        if completed < spans[written.write].invoked {
            let write = written.write;
            return Err(Contradiction::Foreseen { read: at, write });
        }
        written.ended = written.ended.min((completed, at));
        written.began = written.began.max((span.invoked, at));
    }
    // One that nobody has answered or read may never have happened.
    values.retain(|_, it| it.ended.0 != u64::MAX);
    Ok(values.into_values().collect())
}
