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

/// What a delayed message can congest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Congested {
    Mailbox,
    Broadcasts,
}

/// Bounded by the consumer's limits. A message that is dropped here returns to the leader.
#[derive(Debug, Default)]
pub(crate) struct DueMessages {
    messages: VecDeque<DueMessage>,
    /// One of them has added to a congestion, so they wait, at most for the next review.
    paused_for: Option<Congested>,
}

impl DueMessages {
    pub(crate) fn push(&mut self, message: DueMessage) {
        self.messages.push_back(message);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.paused_for.is_none() && !self.messages.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<DueMessage> {
        if self.paused_for.is_some() {
            return None;
        }
        self.messages.pop_front()
    }

    pub(crate) const fn pause(&mut self, cause: Congested) {
        self.paused_for = Some(cause);
    }

    /// Returns whether they were paused for `cause`.
    pub(crate) fn resume(&mut self, cause: Congested) -> bool {
        self.paused_for.take_if(|own| *own == cause).is_some()
    }

    /// Ends a pause. After a long wait they return, because they may have been cancelled.
    pub(crate) fn review(&mut self, now: MonotonicTime) {
        self.paused_for = None;
        let oldest = self.messages.front();
        if oldest.is_some_and(|oldest| oldest.assigned_at.plus_millis(MAX_BUFFERED_MS) <= now) {
            self.return_all();
        }
    }

    pub(crate) fn return_all(&mut self) {
        self.messages.clear();
    }
}
