//! Frees unused memory in the hash tables of the topic filter index after many removals.

use hashbrown::HashTable;

/// Non-empty tables up to this capacity are not shrunk.
const MIN_SHRINK_CAPACITY: usize = 64;

/// Shrinks a table that is less than an eighth full to twice its length, so that it will not soon
/// need to grow or shrink again.
pub(super) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hasher: impl Fn(&T) -> u64) {
    if table.is_empty() {
        *table = HashTable::new();
    } else if table.capacity() > MIN_SHRINK_CAPACITY && table.len() < table.capacity() / 8 {
        table.shrink_to(table.len() * 2, hasher);
    }
}
