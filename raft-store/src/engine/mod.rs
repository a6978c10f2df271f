//! The [`Engine`] trait: the ordered key-value interface on which the Raft log and snapshots are
//! stored, the crash guarantees that it must provide, and its implementations.

pub(crate) mod batches;
pub(crate) mod bit_flip;
pub(crate) mod chunk_files;
pub(crate) mod descriptors;
mod disk;
pub(crate) mod memory;
pub(crate) mod segments;
pub(crate) mod sled;
mod watermark;

use std::fmt::{self, Debug};

use rkyv::{Archive, Deserialize, Serialize};

use crate::{ChunkFiles, StoreError};

pub(crate) const DEFAULT_PART_BYTES: usize = 8 << 10;
/// About how much one step of a scrub reads.
pub(crate) const SCRUB_STEP_BYTES: usize = 1 << 20;

/// An ordered key-value store with an explicit sync. Implemented on sled, on append-only segment
/// files, in memory, and by the cluster simulator.
///
/// A *batch* is the list of writes passed to one `write` call. After a crash, the engine must hold
/// the effect of a prefix of all batches ever written, including at least those before the last
/// successful `sync`. Recovery relies on this.
///
/// After the first error, the engine is used only for reads.
pub trait Engine: Send + Sync + Debug + 'static {
    /// Applies the writes in order, atomically with respect to crashes. They are visible to reads
    /// at once, but durable only after [`Engine::sync`]. This crate keeps batches to about 64 KiB,
    /// except for the repairs of a store that marks damage.
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError>;

    /// Returns once all earlier writes would survive a power loss.
    fn sync(&self) -> Result<(), StoreError>;

    /// Follows the last sync of a clean stop. Saves what helps the next startup to survive damage.
    fn close(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Returns up to `limit` pairs with keys in `from..to`, in ascending order.
    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError>;

    /// Returns the pair with the greatest key.
    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError>;

    /// Like [`Engine::range`], but returns only the keys. Engines that can avoid reading the values
    /// should override this.
    fn keys(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let pairs = self.range(tree, from, to, limit)?;
        Ok(pairs.into_iter().map(|(key, _)| key).collect())
    }

    /// The size of the parts into which log entries are split. A multiple of the default.
    fn part_bytes(&self) -> usize {
        DEFAULT_PART_BYTES
    }

    /// The files that hold snapshot chunks in place of [`Tree::Snapshot`], if this engine has any.
    fn chunk_files(&self) -> Option<&ChunkFiles> {
        None
    }

    /// Makes the next read of the values in `from..to` show what the disk holds, and not a cache.
    fn reload(&self, _tree: Tree, _from: &[u8], _to: &[u8]) {}

    /// Verifies a part of the files that the next startup depends on, and repairs what it can.
    /// Fails with `Corrupt` otherwise, but remains usable.
    fn verify_files(&self, _from: FilePosition) -> Result<ScrubStep<FilePosition>, StoreError> {
        Ok(ScrubStep::default())
    }
}

/// A place in an engine's files. The default is their start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilePosition {
    file: u64,
    offset: usize,
}

/// The result of verifying a part of a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubStep<P> {
    /// About how much was read.
    pub bytes: usize,
    /// How many damaged items were written again.
    pub repaired: u64,
    /// Where to continue, unless that was all.
    pub next: Option<P>,
}

pub type KeyValue = (Vec<u8>, Vec<u8>);

/// The keyspaces of the store.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub enum Tree {
    /// The vote, the committed and last purged log IDs, the store format, and the record that
    /// describes the current snapshot.
    Meta,
    /// Log entries. A large entry is split across several keys.
    Log,
    /// Snapshot data, as a series of chunks. A large chunk is split across several keys.
    Snapshot,
    /// The summaries and attachments of snapshot points. A large one is split across several keys.
    Points,
}

/// A change to a single key.
#[derive(Clone, PartialEq, Eq)]
pub enum Write {
    Put {
        tree: Tree,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Remove {
        tree: Tree,
        key: Vec<u8>,
    },
}

impl Tree {
    pub const ALL: [Self; 4] = [Self::Meta, Self::Log, Self::Snapshot, Self::Points];

    /// The tree's index in [`Tree::ALL`]. Part of the on-disk format.
    pub(crate) const fn index(self) -> usize {
        self as usize
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Log => "log",
            Self::Snapshot => "snapshot",
            Self::Points => "points",
        }
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl Write {
    pub fn put(tree: Tree, key: impl Into<Vec<u8>>, value: Vec<u8>) -> Self {
        let key = key.into();
        Self::Put { tree, key, value }
    }

    pub fn remove(tree: Tree, key: impl Into<Vec<u8>>) -> Self {
        let key = key.into();
        Self::Remove { tree, key }
    }

    pub fn tree(&self) -> Tree {
        match self {
            Self::Put { tree, .. } | Self::Remove { tree, .. } => *tree,
        }
    }
}

/// Prints the length of a value instead of its bytes, which may number in the thousands.
impl Debug for Write {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { tree, key, value } => {
                write!(formatter, "put {tree}/{key:02x?} ({} bytes)", value.len())
            }
            Self::Remove { tree, key } => write!(formatter, "remove {tree}/{key:02x?}"),
        }
    }
}
