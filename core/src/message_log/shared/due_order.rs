//! The order in which the delayed messages that are ready are assigned.
//!
//! The sender of which consumers hold the fewest messages goes first. A burst can fill a consumer's
//! window, but each place that becomes free goes to the others, and stays with them.

use std::collections::BTreeMap;

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{DelayedSender, DueKey, DueLines};

#[derive(Default)]
pub(super) struct DueOrder {
    /// May list messages that are no longer ready. The number of each is its offset.
    lines: DueLines<()>,
    /// Each is charged to its sender.
    assigned: BTreeMap<Offset, DelayedSender>,
}

impl DueOrder {
    pub(super) fn insert(&mut self, sender: DelayedSender, due: Timestamp, offset: Offset) {
        let key = DueKey {
            sender,
            due,
            number: offset.get(),
        };
        self.lines.insert(key, ());
    }

    /// The message whose turn it is.
    pub(super) fn peek(&self) -> Option<Offset> {
        self.lines.peek().map(|key| Offset::new(key.number))
    }

    /// Ends the current turn, whose message has been assigned or is no longer ready.
    pub(super) fn advance(&mut self, is_assigned: bool) {
        let Some(key) = self.lines.peek() else {
            return;
        };
        self.lines.remove(key);
        if is_assigned {
            self.assigned.insert(Offset::new(key.number), key.sender);
            self.lines.charge(key.sender, 1);
        }
    }

    pub(super) fn on_released(&mut self, offset: Offset) {
        if let Some(sender) = self.assigned.remove(&offset) {
            self.lines.refund(sender, 1);
        }
    }

    pub(super) fn retain(&mut self, is_ready: impl Fn(Offset) -> bool) {
        self.lines.retain(|key| is_ready(Offset::new(key.number)));
    }
}
