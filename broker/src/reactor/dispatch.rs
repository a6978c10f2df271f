//! Passes messages to the other reactors (broker threads) of this node. The messages are batched
//! per *turn* (iteration) of the event loop, so that the receiver's mailbox (event queue) is not
//! locked for each one.

use std::mem;

use quorate_mqtt::message::MessageRef;

use super::Reactor;
use crate::mailbox::{Dispatch, Recipient};
use crate::session_addr::ReactorNumber;

/// A batch of this size is sent without waiting for the end of the turn.
const DISPATCH_FLUSH_BYTES: usize = 256 * 1024;

/// Messages for other reactors that were collected during the current turn. A reactor keeps these
/// buffers in its `outgoing` field.
pub(super) struct DispatchBuffers {
    /// Each reactor's batch and its size in bytes, indexed by reactor number.
    batches: Vec<(Vec<Dispatch>, usize)>,
    /// Nothing has been added since `flush_dispatches` last ran, so it can skip scanning `batches`.
    is_empty: bool,
    /// Another reactor's mailbox is full. All reads on this reactor pause until that mailbox has
    /// been emptied.
    pub(super) is_congested: bool,
}

impl DispatchBuffers {
    pub(super) fn new(reactor_count: usize) -> Self {
        Self {
            batches: (0..reactor_count).map(|_| (Vec::new(), 0)).collect(),
            is_empty: true,
            is_congested: false,
        }
    }
}

impl Reactor {
    /// Adds `message` to the batch for `reactor`. `recipient` says which of that reactor's sessions
    /// are to get it.
    pub(super) fn dispatch_to_reactor(
        &mut self,
        reactor: ReactorNumber,
        message: &MessageRef<'_>,
        recipient: Recipient,
    ) {
        let message = message.to_shared();
        let (batch, bytes) = &mut self.outgoing.batches[reactor.index()];
        *bytes += message.memory_size();
        let should_flush = *bytes >= DISPATCH_FLUSH_BYTES;
        batch.push(Dispatch { message, recipient });
        self.outgoing.is_empty = false;
        if should_flush {
            self.flush_dispatches_to(reactor);
        }
    }

    /// Moves all collected batches into their reactors' mailboxes.
    pub(super) fn flush_dispatches(&mut self) {
        if !mem::replace(&mut self.outgoing.is_empty, true) {
            for reactor in 0..self.outgoing.batches.len() {
                self.flush_dispatches_to(ReactorNumber::new(reactor));
            }
        }
    }

    fn flush_dispatches_to(&mut self, reactor: ReactorNumber) {
        let (batch, bytes) = mem::take(&mut self.outgoing.batches[reactor.index()]);
        if !batch.is_empty() {
            let mailbox = &self.shared.mailboxes[reactor.index()];
            // `push_dispatches` returns whether the mailbox is now full.
            self.outgoing.is_congested |= mailbox.push_dispatches(batch, bytes);
        }
    }
}
