//! A hash table split into shards that resize independently, which bounds the pause caused by
//! rehashing.

use hashbrown::HashTable;

/// Non-empty tables up to this capacity are not shrunk.
const MIN_SHRINK_CAPACITY: usize = 64;

/// Resizing one shard is quick, whereas resizing a single table of a million entries would block
/// for tens of milliseconds. The count is a power of two so that the `%` in `shard_index` keeps
/// exactly six bits of the hash.
pub(super) const SHARD_COUNT: usize = 64;

pub(super) struct ShardedTable<T> {
    shards: Box<[HashTable<T>]>,
}

impl<T> ShardedTable<T> {
    pub(super) fn new() -> Self {
        Self {
            shards: (0..SHARD_COUNT).map(|_| HashTable::new()).collect(),
        }
    }

    pub(super) fn find(&self, hash: u64, eq: impl FnMut(&T) -> bool) -> Option<&T> {
        self.shards[shard_index(hash)].find(hash, eq)
    }

    /// `hasher` must be the function that produced `hash`, here and in `remove`.
    pub(super) fn insert_unique(&mut self, hash: u64, value: T, hasher: impl Fn(&T) -> u64) {
        self.shards[shard_index(hash)].insert_unique(hash, value, hasher);
    }

    pub(super) fn remove(
        &mut self,
        hash: u64,
        eq: impl FnMut(&T) -> bool,
        hasher: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let shard = &mut self.shards[shard_index(hash)];
        let (value, _) = shard.find_entry(hash, eq).ok()?.remove();
        shrink_if_sparse(shard, hasher);
        Some(value)
    }

    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(HashTable::len).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.shards.iter().flatten()
    }
}

/// Selects a shard from bits 50 to 55 of the hash. All entries of a shard agree in these bits, so
/// they must be bits that hashbrown does not rely on. It uses the lowest bits to choose a bucket,
/// and stores the highest seven to rule out most entries without comparing keys.
pub(super) fn shard_index(hash: u64) -> usize {
    (hash >> 50) as usize % SHARD_COUNT
}

/// Shrinks a table that is less than an eighth full to twice its length, so that it will not soon
/// need to grow or shrink again.
pub(super) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hasher: impl Fn(&T) -> u64) {
    if table.is_empty() {
        *table = HashTable::new();
    } else if table.capacity() > MIN_SHRINK_CAPACITY && table.len() < table.capacity() / 8 {
        table.shrink_to(table.len() * 2, hasher);
    }
}
