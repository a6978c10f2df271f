//! The order in which due messages are assigned and published.
//!
//! Each client has a *line*, ordered by due time. The next message is that of the principal with
//! the least *usage*, and of its client with the least. Equals take turns. The caller decides what
//! usage is, by charging for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::Timestamp;

/// The only scope in the ranking of the principals.
const ALL: u64 = 0;

/// The keys of a delayed message's author. See `Author::delayed_key` and `Author::client_key`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelayedSender {
    pub principal: u64,
    pub client: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueKey {
    pub sender: DelayedSender,
    pub due: Timestamp,
    /// Orders the messages of one sender that are due at the same time.
    pub number: u64,
}

#[derive(Debug)]
pub struct DueLines<T> {
    messages: BTreeMap<DueKey, T>,
    principals: Ranking,
    /// The scope of a client is its principal.
    clients: Ranking,
    next_ticket: u64,
}

/// Orders the keys that have messages, separately in each scope.
#[derive(Debug, Default)]
struct Ranking {
    /// By scope and key. Each has messages or usage.
    accounts: BTreeMap<(u64, u64), Account>,
    /// The scope, usage, ticket and key of the accounts with messages.
    waiting: BTreeSet<(u64, u64, u64, u64)>,
}

#[derive(Debug)]
struct Account {
    messages: usize,
    usage: u64,
    /// Above those of its equals when it has just been opened or charged.
    ticket: u64,
}

impl Ranking {
    fn first(&self, scope: u64) -> Option<u64> {
        let mut waiting = self.waiting.range((scope, 0, 0, 0)..);
        let (found, _, _, key) = waiting.next()?;
        (*found == scope).then_some(*key)
    }

    fn update(&mut self, scope: u64, key: u64, ticket: u64, change: impl Fn(&mut Account)) {
        let account = self.accounts.entry((scope, key)).or_insert(Account {
            messages: 0,
            usage: 0,
            ticket,
        });
        self.waiting
            .remove(&(scope, account.usage, account.ticket, key));
        change(account);
        if account.messages > 0 {
            self.waiting
                .insert((scope, account.usage, account.ticket, key));
        } else if account.usage == 0 {
            self.accounts.remove(&(scope, key));
        }
    }

    fn halve_usage(&mut self) {
        self.waiting.clear();
        self.accounts.retain(|&(scope, key), account| {
            account.usage /= 2;
            if account.messages > 0 {
                self.waiting
                    .insert((scope, account.usage, account.ticket, key));
            }
            account.messages > 0 || account.usage > 0
        });
    }
}

impl<T> Default for DueLines<T> {
    fn default() -> Self {
        Self {
            messages: BTreeMap::new(),
            principals: Ranking::default(),
            clients: Ranking::default(),
            next_ticket: 0,
        }
    }
}

impl<T> DueLines<T> {
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Whether no sender has messages or usage.
    pub fn is_idle(&self) -> bool {
        self.principals.accounts.is_empty() && self.clients.accounts.is_empty()
    }

    /// In no useful order.
    pub fn messages(&self) -> impl Iterator<Item = (&DueKey, &T)> {
        self.messages.iter()
    }

    pub fn insert(&mut self, key: DueKey, message: T) {
        if self.messages.insert(key, message).is_none() {
            self.update(key.sender, |account| account.messages += 1);
        }
    }

    pub fn remove(&mut self, key: DueKey) -> Option<T> {
        let message = self.messages.remove(&key)?;
        self.update(key.sender, |account| account.messages -= 1);
        Some(message)
    }

    pub fn retain(&mut self, keep: impl Fn(&DueKey) -> bool) {
        let keys = self.messages.keys().copied();
        let removed: Vec<DueKey> = keys.filter(|key| !keep(key)).collect();
        for key in removed {
            self.remove(key);
        }
    }

    /// The message whose turn it is.
    pub fn peek(&self) -> Option<DueKey> {
        let principal = self.principals.first(ALL)?;
        let client = self.clients.first(principal)?;
        let start = DueKey {
            sender: DelayedSender { principal, client },
            ..DueKey::default()
        };
        let (key, _) = self.messages.range(start..).next()?;
        Some(*key)
    }

    /// Adds to the sender's usage, and ends its turn.
    pub fn charge(&mut self, sender: DelayedSender, usage: u64) {
        let ticket = self.next_ticket;
        self.update(sender, |account| {
            account.usage += usage;
            account.ticket = ticket;
        });
    }

    /// Takes back a charge. Must not be combined with [`Self::halve_usage`].
    pub fn refund(&mut self, sender: DelayedSender, usage: u64) {
        self.update(sender, |account| {
            assert!(account.usage >= usage, "{sender:?} has not been charged");
            account.usage -= usage;
        });
    }

    /// Lets past usage fade, so that new senders do not go first for ever.
    pub fn halve_usage(&mut self) {
        self.principals.halve_usage();
        self.clients.halve_usage();
    }

    fn update(&mut self, sender: DelayedSender, change: impl Fn(&mut Account)) {
        let DelayedSender { principal, client } = sender;
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.principals.update(ALL, principal, ticket, &change);
        self.clients.update(principal, client, ticket, &change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: DelayedSender = sender(1, 1);
    const SIBLING: DelayedSender = sender(1, 2);
    const STRANGER: DelayedSender = sender(2, 3);

    const fn sender(principal: u64, client: u64) -> DelayedSender {
        DelayedSender { principal, client }
    }

    fn add(lines: &mut DueLines<()>, sender: DelayedSender, count: u64) {
        for number in 0..count {
            let key = DueKey {
                sender,
                due: Timestamp::default(),
                number,
            };
            lines.insert(key, ());
        }
    }

    /// Returns the clients of the next messages. One of `FLOOD` costs a hundred others.
    fn serve(lines: &mut DueLines<()>, count: usize) -> Vec<u64> {
        let mut clients = Vec::new();
        for _ in 0..count {
            let key = lines.peek().unwrap();
            lines.remove(key);
            lines.charge(key.sender, if key.sender == FLOOD { 100 } else { 1 });
            clients.push(key.sender.client);
        }
        clients
    }

    #[test]
    fn cheap_messages_pass_costly_ones_and_idle_senders_are_forgotten() {
        let mut lines = DueLines::default();
        add(&mut lines, FLOOD, 9);
        add(&mut lines, SIBLING, 2);
        add(&mut lines, STRANGER, 3);
        assert_eq!(serve(&mut lines, 8), [1, 3, 3, 3, 2, 2, 1, 1]);
        lines.retain(|_| false);
        assert!(lines.is_empty() && !lines.is_idle());
        for _ in 0..9 {
            lines.halve_usage();
        }
        assert!(lines.is_idle());
        assert!(lines.principals.waiting.is_empty() && lines.clients.waiting.is_empty());
    }

    #[test]
    fn senders_with_equal_usage_take_turns() {
        let mut lines = DueLines::default();
        add(&mut lines, FLOOD, 9);
        add(&mut lines, STRANGER, 9);
        for (sender, usage) in [(FLOOD, 100), (STRANGER, 1), (FLOOD, 100)] {
            assert_eq!(serve(&mut lines, 1), [sender.client]);
            lines.refund(sender, usage);
        }
    }
}
