//! The seeded hash function of the filter index.
//!
//! The caller supplies the seed: a fixed seed makes runs reproducible, and a secret one prevents
//! clients from choosing filters that collide.

use std::hash::{BuildHasher, Hasher};

use foldhash::quality::{FixedState, FoldHasher};

#[derive(Clone, Debug)]
pub(super) struct Hashing {
    state: FixedState,
    /// ANDed with every hash. Tests use a narrow mask to force collisions.
    #[cfg(test)]
    mask: u64,
}

impl Hashing {
    #[allow(clippy::disallowed_methods, reason = "in-memory table")]
    pub(super) fn new(seed: u64) -> Self {
        Self {
            state: FixedState::with_seed(seed),
            #[cfg(test)]
            mask: u64::MAX,
        }
    }

    /// A hash function with only four possible values, to force collisions.
    #[cfg(test)]
    pub(super) fn colliding(seed: u64) -> Self {
        Self {
            mask: 3,
            ..Self::new(seed)
        }
    }

    pub(super) fn text(&self, text: &str) -> u64 {
        self.bytes(text.as_bytes())
    }

    pub(super) fn bytes(&self, bytes: &[u8]) -> u64 {
        self.hash(|hasher| hasher.write(bytes))
    }

    /// Hashes the key of a trie edge: its parent node and its interned topic level.
    pub(super) fn edge(&self, parent: u32, segment: u32) -> u64 {
        self.hash(|hasher| hasher.write_u64(u64::from(parent) << 32 | u64::from(segment)))
    }

    fn hash(&self, write_input: impl FnOnce(&mut FoldHasher<'static>)) -> u64 {
        let mut hasher = self.state.build_hasher();
        write_input(&mut hasher);
        let hash = hasher.finish();
        #[cfg(test)]
        let hash = hash & self.mask;
        hash
    }
}
