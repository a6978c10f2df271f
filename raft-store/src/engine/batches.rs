//! Splits writes into small batches and passes them in order to the key-value storage engine.
//!
//! Two properties of sled, one of the engines, limit how much it may be given at once:
//!
//! - sled waits for file truncation while holding a lock that each of its seven I/O threads needs
//!   to finish a write. With seven write buffers queued ahead of the truncation, it would deadlock.
//! - After moving the contents of a segment (a region of its file) elsewhere, sled fills only two
//!   more segments before it overwrites the old one, even if the copy is not durable yet.
//!
//! Small batches let the sled engine flush and sync between them often enough to avoid both cases.
//!
//! This crate does not need large atomic batches: a crash leaves a prefix of the batches, and
//! writes are ordered so that every prefix is a consistent store.

use crate::{Engine, StoreError, Write};

/// Maximum total [`write_cost`] of a batch: eight 8 KiB puts, or 32 removals. A single larger write
/// gets a batch of its own.
pub(crate) const MAX_BATCH_BYTES: usize = 64 << 10;

/// Estimated cost of a removal, which makes sled rewrite the page that held the value.
const REMOVAL_COST_BYTES: usize = 2 << 10;

/// Estimates how many bytes the engine writes for `write`. Keys are short and are not counted.
pub(crate) fn write_cost(write: &Write) -> usize {
    match write {
        Write::Put { value, .. } => value.len(),
        Write::Remove { .. } => REMOVAL_COST_BYTES,
    }
}

/// Applies `writes` in order, batch by batch. A crash leaves a prefix of them.
pub(crate) fn write(
    engine: &dyn Engine,
    writes: impl IntoIterator<Item = Write>,
) -> Result<(), StoreError> {
    split(writes).try_for_each(|batch| engine.write(batch))
}

/// Groups consecutive writes into batches that cost at most `MAX_BATCH_BYTES`.
pub(crate) fn split(writes: impl IntoIterator<Item = Write>) -> impl Iterator<Item = Vec<Write>> {
    let mut writes = writes.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut batch = vec![writes.next()?];
        let mut batch_cost = batch.iter().map(write_cost).sum::<usize>();
        while let Some(write) =
            writes.next_if(|next| batch_cost + write_cost(next) <= MAX_BATCH_BYTES)
        {
            batch_cost += write_cost(&write);
            batch.push(write);
        }
        Some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tree;

    #[test]
    fn split_fills_batches_and_preserves_order() {
        let put = |key: u8, value_len: usize| Write::put(Tree::Log, [key], vec![0; value_len]);
        let writes = [
            put(1, MAX_BATCH_BYTES),
            put(2, 1),
            put(3, MAX_BATCH_BYTES - 1),
            put(4, 2 * MAX_BATCH_BYTES),
            put(5, MAX_BATCH_BYTES / 2),
            Write::remove(Tree::Log, [6_u8]),
            put(7, MAX_BATCH_BYTES / 2),
        ];
        let batches: Vec<_> = split(writes.clone()).collect();
        let lengths: Vec<_> = batches.iter().map(Vec::len).collect();
        assert_eq!(lengths, [1, 2, 1, 2, 1]);
        assert!(batches.concat() == writes);
        assert_eq!(split([]).count(), 0);
    }
}
