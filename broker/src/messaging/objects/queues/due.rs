//! The delayed messages that this reactor has been assigned, and has yet to publish.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_mqtt::session::DeliveryLease;
use quorate_mqtt::time::MonotonicTime;

use super::MAX_BUFFERED_MS;

#[derive(Debug)]
pub(crate) struct DueMessage {
    pub(crate) topic: Box<str>,
    pub(crate) record: Box<[u8]>,
    pub(crate) lease: Arc<DeliveryLease>,
    pub(crate) is_retry: bool,
    pub(crate) assigned_at: MonotonicTime,
}

/// Bounded by the consumer's limits. A message that is dropped here returns to the leader.
#[derive(Debug, Default)]
pub(crate) struct DueMessages {
    messages: VecDeque<DueMessage>,
    /// One of them has added to a congestion, so they wait for the next review.
    is_paused: bool,
}

impl DueMessages {
    pub(crate) fn push(&mut self, message: DueMessage) {
        self.messages.push_back(message);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.is_paused && !self.messages.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<DueMessage> {
        if self.is_paused {
            return None;
        }
        self.messages.pop_front()
    }

    pub(crate) const fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Ends a pause. After a long wait they return, because they may have been cancelled.
    pub(crate) fn review(&mut self, now: MonotonicTime) {
        self.is_paused = false;
        let oldest = self.messages.front();
        if oldest.is_some_and(|oldest| oldest.assigned_at.plus_millis(MAX_BUFFERED_MS) <= now) {
            self.return_all();
        }
    }

    pub(crate) fn return_all(&mut self) {
        self.messages.clear();
    }
}
