//! A per-process wrapper around a simulated disk, which lets a scenario observe or intercept the
//! process's writes and syncs.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_raft_store::{Engine, KeyValue, StoreError, Tree, Write};

use crate::disk::SimDisk;
use crate::event::Observation;
use crate::node::World;
use crate::runtime::lock;

/// Intercepts the writes and syncs of one process. Reads always go straight to the disk.
pub trait DiskInterceptor: Send + Sync + 'static {
    /// Handles the write or sync named `operation`. Calling `perform` executes it.
    fn intercept(
        &self,
        operation: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;
}

/// A simulated disk as one node process sees it. `Engine` is the key-value interface beneath the
/// Raft store, and a `Tree` is one of its keyspaces.
pub struct ProcessDisk<I> {
    disk: Arc<SimDisk>,
    interceptor: Arc<I>,
}

impl<I: DiskInterceptor> ProcessDisk<I> {
    pub fn wrap_all(disks: Vec<Arc<SimDisk>>, interceptor: &Arc<I>) -> Vec<Arc<dyn Engine>> {
        let wrapped = disks
            .into_iter()
            .map(|disk| Arc::new(Self::new(disk, Arc::clone(interceptor))) as Arc<dyn Engine>);
        wrapped.collect()
    }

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

/// Reports disk errors to the invariant checks. It also reports any write or sync after an error,
/// because a process must stop using a disk that has failed.
pub struct DiskMonitor {
    node: u64,
    /// The simulation's shared state, whose `oracle` receives all events and checks the invariants.
    world: Arc<World>,
    has_failed: AtomicBool,
}

impl DiskMonitor {
    pub fn new(node: u64, world: Arc<World>) -> Self {
        Self {
            node,
            world,
            has_failed: AtomicBool::new(false),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn observe(&self, observation: Observation) {
        lock(&self.world.oracle).observe(self.node, observation);
    }
}

impl DiskInterceptor for DiskMonitor {
    fn intercept(
        &self,
        operation: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.has_failed() {
            self.observe(Observation::FailedDiskUsed { operation });
        }
        let result = perform();
        if let Err(error) = &result {
            self.has_failed.store(true, Ordering::Relaxed);
            let error = error.to_string();
            self.observe(Observation::DiskFailed { error });
        }
        result
    }
}
