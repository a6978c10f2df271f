//! A per-process wrapper around a simulated disk, which lets a scenario observe or intercept the
//! process's writes and syncs.

use std::fmt;
use std::sync::Arc;

use quorate_raft_store::{Engine, KeyValue, StoreError, Tree, Write};

use crate::engine::disk::SimDisk;

/// Intercepts the writes and syncs of one process. Reads always go straight to the disk.
pub trait DiskInterceptor: Send + Sync + 'static {
    /// Handles the write or sync named `operation`. Calling `perform` executes it.
    fn intercept(
        &self,
        operation: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;
}

/// A simulated disk as one node process sees it.
pub struct ProcessDisk<I> {
    disk: Arc<SimDisk>,
    interceptor: Arc<I>,
}

impl<I: DiskInterceptor> ProcessDisk<I> {
    pub fn new(disk: Arc<SimDisk>, interceptor: Arc<I>) -> Self {
        Self { disk, interceptor }
    }
}

impl<I> fmt::Debug for ProcessDisk<I> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.disk.fmt(formatter)
    }
}

impl<I: DiskInterceptor> Engine for ProcessDisk<I> {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        self.interceptor
            .intercept("write", || self.disk.write(batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.interceptor.intercept("sync", || self.disk.sync())
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.disk.get(tree, key)
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        self.disk.range(tree, from, to, limit)
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        self.disk.last(tree)
    }
}
