//! Reports disk errors to the oracle, and also any write or sync after an error, because a process
//! must stop using a disk that has failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_raft_store::StoreError;

use crate::engine::process_disk::DiskInterceptor;
use crate::scenarios::raft::World;
use crate::scenarios::raft::event::Observation;

pub struct DiskMonitor {
    node: u64,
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
}

impl DiskInterceptor for DiskMonitor {
    fn intercept(
        &self,
        operation: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.has_failed() {
            self.world
                .observe(self.node, Observation::FailedDiskUsed { operation });
        }
        let result = perform();
        if let Err(error) = &result {
            self.has_failed.store(true, Ordering::Relaxed);
            let error = error.to_string();
            self.world
                .observe(self.node, Observation::DiskFailed { error });
        }
        result
    }
}
