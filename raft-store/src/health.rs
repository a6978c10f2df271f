//! Records the Raft store's first error and notifies the tasks that wait for it.

use tokio::sync::watch;

use crate::StoreError;

/// Holds the first error of the store. Every store error is fatal: the node awaits `failed()`, then
/// stops and reports the error. Clones share the same state.
#[derive(Clone, Debug)]
pub struct StoreHealth {
    first_error: watch::Sender<Option<StoreError>>,
}

impl StoreHealth {
    pub fn new() -> Self {
        Self {
            first_error: watch::Sender::new(None),
        }
    }

    /// Records `error`, unless an earlier error is already recorded.
    pub fn fail(&self, error: &StoreError) {
        self.first_error.send_if_modified(|slot| {
            let is_first = slot.is_none();
            if is_first {
                *slot = Some(error.clone());
            }
            is_first
        });
    }

    /// The first error, if there was one.
    pub fn error(&self) -> Option<StoreError> {
        self.first_error.borrow().clone()
    }

    /// Waits until the store fails. Never completes while the store is healthy.
    pub async fn failed(&self) -> StoreError {
        let mut receiver = self.first_error.subscribe();
        loop {
            if let Some(error) = receiver.borrow_and_update().clone() {
                return error;
            }
            if receiver.changed().await.is_err() {
                // Unreachable: `self` holds a sender.
                return StoreError::Stopped;
            }
        }
    }
}

impl Default for StoreHealth {
    fn default() -> Self {
        Self::new()
    }
}
