//! What each client's delayed messages count towards the quota.
//!
//! A pending row names only the principal, so from cluster version 4 on, a message of a principal
//! has a second row that names its client.

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::Offset;
use crate::message_log::due_lines::DelayedSender;
use crate::table::{Schema, Table};

/// The keys of a delayed message's author, and what the message counts towards the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DelayedCharge {
    pub(super) principal: u64,
    pub(super) client: u64,
    pub(super) bytes: u64,
}

pub(super) struct DelayedCharges;

#[derive(Clone, Debug, Default)]
pub(super) struct DelayedClients {
    /// The other fields are derived from these rows.
    pub(super) rows: Table<DelayedCharges>,
    /// By the keys of the principal and the client.
    usage: OrdMap<(u64, u64), u64>,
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
    pub(super) fn set(&mut self, offset: Offset, new: Option<DelayedCharge>) {
        if let Some(old) = self.rows.remove(&offset) {
            self.update(old.principal, old.client, |usage| usage - old.bytes);
        }
        if let Some(new) = new {
            self.rows.insert(offset, new);
            self.update(new.principal, new.client, |usage| usage + new.bytes);
        }
    }

    /// The messages of a principal that have no row here count as those of one client.
    pub(super) fn sender(&self, principal: u64, offset: Offset) -> DelayedSender {
        let client = self.rows.get(&offset).map_or(0, |row| row.client);
        DelayedSender { principal, client }
    }

    /// The usage and the key of each client. The largest comes first.
    pub(super) fn of(&self, principal: u64) -> impl Iterator<Item = (u64, u64)> {
        let range = (principal, 0, 0)..=(principal, u64::MAX, u64::MAX);
        let clients = self.by_principal.range(range).rev();
        clients.map(|(_, usage, client)| (*usage, *client))
    }

    /// May visit all messages.
    pub(super) fn first_offset(&self, client: u64) -> Option<Offset> {
        let mut messages = self.rows.iter();
        let (offset, _) = messages.find(|(_, row)| row.client == client)?;
        Some(*offset)
    }

    fn update(&mut self, principal: u64, client: u64, update: impl FnOnce(u64) -> u64) {
        let old = self.usage.remove(&(principal, client)).unwrap_or(0);
        self.by_principal.remove(&(principal, old, client));
        let new = update(old);
        if new > 0 {
            self.usage.insert((principal, client), new);
            self.by_principal.insert((principal, new, client));
        }
    }
}

impl Schema for DelayedCharges {
    const TAG: u8 = 173;
    type Key = Offset;
    type Value = DelayedCharge;

    fn hash(offset: &Offset, charge: &DelayedCharge, hasher: &mut RowHasher) {
        hasher.write_u64(offset.get());
        hasher.write_u64(charge.principal);
        hasher.write_u64(charge.client);
        hasher.write_u64(charge.bytes);
    }

    fn row_bytes(_: &Offset, _: &DelayedCharge) -> usize {
        128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_ranked_within_their_principal_and_unknown_messages_are_ignored() {
        let mut clients = DelayedClients::default();
        let messages = [(1, 10, 5), (1, 11, 7), (2, 20, 9), (1, 10, 5)];
        for (offset, (principal, client, bytes)) in (0..).zip(messages) {
            let charge = DelayedCharge {
                principal,
                client,
                bytes,
            };
            clients.set(Offset::new(offset), Some(charge));
        }
        assert!(clients.of(1).eq([(10, 10), (7, 11)]));
        for offset in [0, 1, 9] {
            clients.set(Offset::new(offset), None);
        }
        assert!(clients.of(1).eq([(5, 10)]));
        assert_eq!(clients.first_offset(10), Some(Offset::new(3)));
    }
}
