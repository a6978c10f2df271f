//! Limits the connections of a node's connectors, so that they leave file descriptors for its storage.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Clone, Debug)]
pub(crate) struct Sockets {
    free: Arc<Semaphore>,
    limit: usize,
}

/// The right to keep one connection open.
pub(crate) type SocketPermit = OwnedSemaphorePermit;

#[derive(Debug, thiserror::Error)]
#[error(
    "the sinks and sources of this node use all {0} of their connections; raise its limit on open \
     files"
)]
pub(crate) struct NoSocket(usize);

impl Sockets {
    pub(crate) fn new(limit: usize) -> Self {
        let free = Arc::new(Semaphore::new(limit));
        Self { free, limit }
    }

    pub(crate) fn acquire(&self) -> Result<SocketPermit, NoSocket> {
        let permit = Arc::clone(&self.free).try_acquire_owned();
        permit.map_err(|_| NoSocket(self.limit))
    }

    /// How many spare sockets a connector that has `held` of them may have: twice as many as it
    /// leaves free. As with the dynamic thresholds of a switch's shared buffer, busy connectors
    /// converge on equal shares, idle ones cost nothing, and some are left for a newcomer.
    pub(crate) fn spare_share(&self, held: usize) -> usize {
        let reachable = (held + self.free.available_permits()).saturating_sub(self.limit / 2);
        reachable * 2 / 3
    }

    /// For a connection that only adds speed. Half of the budget is kept for the necessary ones.
    pub(crate) fn acquire_spare(&self) -> Option<SocketPermit> {
        if self.free.available_permits() <= self.limit / 2 {
            return None;
        }
        self.acquire().ok()
    }
}
