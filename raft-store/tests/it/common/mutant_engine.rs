//! An `Engine` wrapper with a deliberate durability bug.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_raft_store::{ChunkFiles, Engine, KeyValue, StoreError, Tree, Write};

pub const VOTE_KEY: &[u8] = b"vote";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A sync reports success at once, and takes place only before the next write.
    AckBeforeSync,
    /// Votes are not written.
    ForgetVote,
}

#[derive(Debug)]
pub struct MutantEngine {
    inner: Arc<dyn Engine>,
    mutant: Mutant,
    is_sync_pending: AtomicBool,
}

impl MutantEngine {
    pub fn wrap(inner: Arc<dyn Engine>, mutant: Mutant) -> Arc<dyn Engine> {
        Arc::new(Self {
            inner,
            mutant,
            is_sync_pending: AtomicBool::new(false),
        })
    }
}

impl Engine for MutantEngine {
    fn write(&self, mut batch: Vec<Write>) -> Result<(), StoreError> {
        if self.is_sync_pending.swap(false, Ordering::Relaxed) {
            self.inner.sync()?;
        }
        if self.mutant == Mutant::ForgetVote {
            batch.retain(|write| !matches!(write, Write::Put { key, .. } if key == VOTE_KEY));
        }
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        if self.mutant == Mutant::AckBeforeSync {
            self.is_sync_pending.store(true, Ordering::Relaxed);
            return Ok(());
        }
        self.inner.sync()
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.get(tree, key)
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        self.inner.range(tree, from, to, limit)
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        self.inner.last(tree)
    }

    fn chunk_files(&self) -> Option<&ChunkFiles> {
        self.inner.chunk_files()
    }
}
