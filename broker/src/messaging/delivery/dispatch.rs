//! Passes messages to the other reactors of this node. The messages are batched per turn, so that
//! the receiver's mailbox is not locked for each one.

use std::mem;

use quorate_mqtt::message::MessageRef;

use crate::state::mailbox::{Dispatch, Mailboxes, ReactorEvent, Recipient};
use crate::util::ids::ReactorNumber;

/// A batch of this size is sent without waiting for the end of the turn.
const DISPATCH_FLUSH_BYTES: usize = 256 * 1024;

pub(crate) struct DispatchBuffers {
    /// Each reactor's batch and its size in bytes, indexed by reactor number.
    batches: Vec<(Vec<Dispatch>, usize)>,
    /// Nothing has been added since `flush` last ran, so it can skip scanning `batches`.
    is_empty: bool,
    /// Another reactor's mailbox is full, so all reads on this reactor pause until it is emptied.
    is_congested: bool,
}

impl DispatchBuffers {
    pub(super) fn new(reactor_count: usize) -> Self {
        Self {
            batches: (0..reactor_count).map(|_| (Vec::new(), 0)).collect(),
            is_empty: true,
            is_congested: false,
        }
    }

    pub(crate) const fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Checks again whether any mailbox is full, after one has been emptied.
    pub(crate) fn refresh_congestion(&mut self, mailboxes: &Mailboxes) {
        self.is_congested = mailboxes.is_any_congested();
    }

    pub(super) fn add(
        &mut self,
        reactor: ReactorNumber,
        message: &MessageRef<'_>,
        recipient: Recipient,
        mailboxes: &Mailboxes,
    ) {
        let message = message.to_shared();
        let (batch, bytes) = &mut self.batches[reactor.index()];
        *bytes += message.memory_size();
        let should_flush = *bytes >= DISPATCH_FLUSH_BYTES;
        batch.push(Dispatch { message, recipient });
        self.is_empty = false;
        if should_flush {
            self.flush_to(reactor.index(), mailboxes);
        }
    }

    /// Moves all collected batches into their reactors' mailboxes.
    pub(crate) fn flush(&mut self, mailboxes: &Mailboxes) {
        if !mem::replace(&mut self.is_empty, true) {
            for reactor in 0..self.batches.len() {
                self.flush_to(reactor, mailboxes);
            }
        }
    }

    fn flush_to(&mut self, reactor: usize, mailboxes: &Mailboxes) {
        let (batch, bytes) = mem::take(&mut self.batches[reactor]);
        if !batch.is_empty() {
            let event = ReactorEvent::Dispatches(batch);
            self.is_congested |= mailboxes[reactor].push_with_size(event, bytes);
        }
    }
}
