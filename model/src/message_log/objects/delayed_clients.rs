//! What each client's delayed messages count towards the quota.
//!
//! A row names only the principal, so a replica knows the clients only of the messages whose append
//! it has applied, and not of those in its snapshot. Replicas can thus differ: only the leader's
//! statuses may depend on this, and `apply` never does.

use imbl::{OrdMap, OrdSet};

use crate::ids::Offset;

#[derive(Clone, Debug, Default)]
pub(super) struct DelayedClients {
    /// The key of each message's client.
    by_offset: OrdMap<Offset, u64>,
    usage: OrdMap<u64, u64>,
    /// The principal's key, the usage and the client's key.
    by_principal: OrdSet<(u64, u64, u64)>,
}

/// A principal with delayed messages, or the client that has at least half of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedHolder {
    /// That of one of its messages, from which the names can be read.
    pub offset: Offset,
    /// What its messages count towards the quota.
    pub charge: u64,
    pub is_one_client: bool,
}

impl DelayedClients {
    pub(super) fn add(&mut self, offset: Offset, principal: u64, client: u64, charge: u64) {
        self.by_offset.insert(offset, client);
        self.update(principal, client, |usage| usage + charge);
    }

    pub(super) fn remove(&mut self, offset: Offset, principal: u64, charge: u64) {
        if let Some(client) = self.by_offset.remove(&offset) {
            // A checkpoint can replace a row, and with it the size that was added.
            self.update(principal, client, |usage| usage.saturating_sub(charge));
        }
    }

    /// The usage and the key of each client. The largest comes first.
    pub(super) fn of(&self, principal: u64) -> impl Iterator<Item = (u64, u64)> {
        let range = (principal, 0, 0)..=(principal, u64::MAX, u64::MAX);
        let clients = self.by_principal.range(range).rev();
        clients.map(|(_, usage, client)| (*usage, *client))
    }

    /// May visit all messages.
    pub(super) fn first_offset(&self, client: u64) -> Option<Offset> {
        let mut messages = self.by_offset.iter();
        let (offset, _) = messages.find(|(_, key)| **key == client)?;
        Some(*offset)
    }

    fn update(&mut self, principal: u64, client: u64, update: impl FnOnce(u64) -> u64) {
        let old = self.usage.remove(&client).unwrap_or(0);
        self.by_principal.remove(&(principal, old, client));
        let new = update(old);
        if new > 0 {
            self.usage.insert(client, new);
            self.by_principal.insert((principal, new, client));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_ranked_within_their_principal_and_unknown_messages_are_ignored() {
        let mut clients = DelayedClients::default();
        let messages = [(1, 10, 5), (1, 11, 7), (2, 20, 9), (1, 10, 5)];
        for (offset, (principal, client, charge)) in (0..).zip(messages) {
            clients.add(Offset::new(offset), principal, client, charge);
        }
        assert!(clients.of(1).eq([(10, 10), (7, 11)]));
        for (offset, charge) in [(0, 5), (1, 7), (9, 1)] {
            clients.remove(Offset::new(offset), 1, charge);
        }
        assert!(clients.of(1).eq([(5, 10)]));
        assert_eq!(clients.first_offset(10), Some(Offset::new(3)));
    }
}
