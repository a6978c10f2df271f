//! Finds the delayed messages that are due, so that no sender's backlog hides those of another.

use std::collections::VecDeque;
use std::iter;

use imbl::OrdSet;

use super::rows::{Failure, Pending};
use crate::ids::{Offset, Timestamp};
use crate::message_log::due_lines::DelayedSender;

/// The most held-back messages that are checked again at a time. No other waits for more.
const MAX_DUE_HELD_BACK: usize = 1_024;
/// How a node reports a message that it holds back: as "Not authorized".
const HELD_BACK: Failure = Failure::Rejected(0x87);

/// Each message is in one of the three parts.
#[derive(Clone, Debug, Default)]
pub(super) struct DelayedIndex {
    untried: BySender,
    retries: BySender,
    held_back: BySender,
}

#[derive(Clone, Debug, Default)]
struct BySender {
    messages: OrdSet<(DelayedSender, Timestamp, Offset)>,
    /// Each client's principal, earliest due time and key.
    clients: OrdSet<(u64, Timestamp, u64)>,
    /// Each principal's earliest due time and key.
    principals: OrdSet<(Timestamp, u64)>,
}

impl DelayedIndex {
    pub(super) fn len(&self) -> usize {
        self.untried.messages.len() + self.retries.messages.len() + self.held_back.messages.len()
    }

    pub(super) fn insert(&mut self, sender: DelayedSender, offset: Offset, row: &Pending) {
        let part = self.part(row);
        let previous = part.first_due_of_client(sender);
        part.messages.insert((sender, row.due, offset));
        part.update_first_due(sender, previous);
    }

    pub(super) fn remove(&mut self, sender: DelayedSender, offset: Offset, row: &Pending) {
        let part = self.part(row);
        let previous = part.first_due_of_client(sender);
        part.messages.remove(&(sender, row.due, offset));
        part.update_first_due(sender, previous);
    }

    fn part(&mut self, row: &Pending) -> &mut BySender {
        if row.failed_attempts == 0 {
            &mut self.untried
        } else if row.last_failure == Some(HELD_BACK) {
            &mut self.held_back
        } else {
            &mut self.retries
        }
    }

    /// First attempts alternate with retries. Then come some of the held-back messages, of which
    /// there can be any number.
    pub(super) fn due(&self, now: Timestamp) -> impl Iterator<Item = Offset> {
        let attempts = [self.untried.due(now), self.retries.due(now)];
        let held_back = self.held_back.due(now).take(MAX_DUE_HELD_BACK);
        in_turns(attempts.into_iter()).chain(held_back)
    }
}

impl BySender {
    fn first_due_of_client(&self, sender: DelayedSender) -> Option<Timestamp> {
        let first = (sender, Timestamp::default(), Offset::default());
        let (found, due, _) = self.messages.range(first..).next()?;
        (*found == sender).then_some(*due)
    }

    fn first_due_of_principal(&self, principal: u64) -> Option<Timestamp> {
        let first = (principal, Timestamp::default(), 0_u64);
        let (found, due, _) = self.clients.range(first..).next()?;
        (*found == principal).then_some(*due)
    }

    /// Follows a change of the messages of `sender`, whose earliest was due at `previous`.
    fn update_first_due(&mut self, sender: DelayedSender, previous: Option<Timestamp>) {
        let current = self.first_due_of_client(sender);
        if current == previous {
            return;
        }
        let DelayedSender { principal, client } = sender;
        if let Some(due) = self.first_due_of_principal(principal) {
            self.principals.remove(&(due, principal));
        }
        if let Some(due) = previous {
            self.clients.remove(&(principal, due, client));
        }
        if let Some(due) = current {
            self.clients.insert((principal, due, client));
        }
        if let Some(due) = self.first_due_of_principal(principal) {
            self.principals.insert((due, principal));
        }
    }

    /// The principals take turns, and so do the clients of each. The longest due start each round.
    fn due(&self, now: Timestamp) -> impl Iterator<Item = Offset> {
        let principals = self.principals.range(..=(now, u64::MAX));
        in_turns(principals.map(move |(_, principal)| self.due_of_principal(*principal, now)))
    }

    fn due_of_principal(&self, principal: u64, now: Timestamp) -> impl Iterator<Item = Offset> {
        let first = (principal, Timestamp::default(), 0);
        let clients = self.clients.range(first..=(principal, now, u64::MAX));
        in_turns(clients.map(move |&(_, _, client)| {
            let sender = DelayedSender { principal, client };
            let first = (sender, Timestamp::default(), Offset::default());
            let messages = self.messages.range(first..=(sender, now, Offset::MAX));
            messages.map(|(_, _, offset)| *offset)
        }))
    }
}

/// Takes one item from each line in turn. A line is opened only when its first turn comes.
fn in_turns<L: Iterator>(lines: impl Iterator<Item = L>) -> impl Iterator<Item = L::Item> {
    let mut unopened = lines.fuse();
    let mut opened = VecDeque::new();
    iter::from_fn(move || {
        loop {
            let mut line = unopened.next().or_else(|| opened.pop_front())?;
            if let Some(item) = line.next() {
                opened.push_back(line);
                return Some(item);
            }
        }
    })
}
