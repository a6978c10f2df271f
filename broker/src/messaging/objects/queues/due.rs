//! The delayed messages that this reactor has been assigned, and has yet to publish.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::message_log::{DelayedSender, DueKey, DueLines, Record};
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
    /// A sender's usage is the work that its messages have recently caused.
    messages: DueLines<DueMessage>,
    /// The number of messages that have been pushed.
    arrivals: u64,
    /// One of them has added to a congestion, so they wait, at most for the next review.
    paused_for: Option<Congested>,
}

impl DueMessages {
    pub(crate) fn push(&mut self, message: DueMessage) {
        let record = Record::decode(&message.record);
        let author = record.map(|record| record.author).unwrap_or_default();
        let delay = record.and_then(|record| record.delay);
        let key = DueKey {
            sender: DelayedSender {
                principal: author.delayed_key(&message.topic),
                client: author.client_key(),
            },
            due: delay.map(|delay| delay.due).unwrap_or_default(),
            number: self.arrivals,
        };
        self.arrivals += 1;
        self.messages.insert(key, message);
    }

    /// Also true after the last message, because only reviews forget its sender.
    pub(crate) fn needs_review(&self) -> bool {
        !self.messages.is_idle()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.paused_for.is_none() && !self.messages.is_empty()
    }

    /// Must be followed by [`Self::charge`].
    pub(crate) fn pop(&mut self) -> Option<(DelayedSender, DueMessage)> {
        if self.paused_for.is_some() {
            return None;
        }
        let key = self.messages.peek()?;
        Some((key.sender, self.messages.remove(key)?))
    }

    pub(crate) fn charge(&mut self, sender: DelayedSender, work: usize) {
        self.messages.charge(sender, work as u64);
    }

    pub(crate) const fn pause(&mut self, cause: Congested) {
        self.paused_for = Some(cause);
    }

    /// Returns whether they were paused for `cause`.
    pub(crate) fn resume(&mut self, cause: Congested) -> bool {
        self.paused_for.take_if(|own| *own == cause).is_some()
    }

    /// Ends a pause. After a long wait, a sender's messages return, because they may have been
    /// cancelled. They all do, or the later ones would overtake the others.
    pub(crate) fn review(&mut self, now: MonotonicTime) {
        self.paused_for = None;
        self.messages.halve_usage();
        let mut overdue = BTreeSet::new();
        for (key, message) in self.messages.messages() {
            if message.assigned_at.plus_millis(MAX_BUFFERED_MS) <= now {
                overdue.insert(key.sender);
            }
        }
        self.messages.retain(|key| !overdue.contains(&key.sender));
    }

    pub(crate) fn return_all(&mut self) {
        self.messages = DueLines::default();
    }
}
