//! The committed value of every object at each revision: the reference for what a read must return.
//! The first node to apply a revision records it; separate invariants check that all other nodes
//! agree.

use std::collections::BTreeMap;

use quorate_checkers::linearizable::claims::Ownership;

use crate::scenarios::raft::event::StateSummary;
use crate::scenarios::raft::history::Object;
use crate::scenarios::raft::object_names::{self, Effect};

#[derive(Debug, Default)]
pub struct Journal {
    last_revision: Option<u64>,
    /// The `(revision, value)` changes of each object other than a client ID, in revision order.
    /// `None` means that the object was removed.
    registers: BTreeMap<Object, Vec<(u64, Option<u64>)>>,
    /// The `(revision, owner)` changes of each client ID, in revision order.
    owners: BTreeMap<u32, Vec<(u64, Option<Ownership>)>>,
}

impl Journal {
    /// Records the changes made by one applied entry. Returns `false` if its revision was already
    /// recorded.
    pub fn record(&mut self, summary: &StateSummary) -> bool {
        if self
            .last_revision
            .is_some_and(|last| summary.revision <= last)
        {
            return false;
        }
        self.last_revision = Some(summary.revision);
        for effect in summary.changes.iter().filter_map(object_names::effect_of) {
            match effect {
                Effect::Set(object, value) => self.set(summary.revision, object, value),
                Effect::RoutesDropped(node) => self.drop_routes(summary.revision, node),
            }
        }
        // The summary lists every client ID with its current owner, so record only the changes.
        for (client, owner) in &summary.owners {
            let owners = self.owners.entry(*client).or_default();
            if owners.last().and_then(|(_, owner)| *owner) != *owner {
                owners.push((summary.revision, *owner));
            }
        }
        true
    }

    /// The value after all entries up to and including `revision`.
    pub fn value_at(&self, object: Object, revision: u64) -> Option<u64> {
        value_as_of(self.registers.get(&object)?, revision)
    }

    pub fn owner_at(&self, client: u32, revision: u64) -> Option<Ownership> {
        value_as_of(self.owners.get(&client)?, revision)
    }

    /// Returns every object other than a client ID, with its changes in revision order.
    pub fn registers(&self) -> impl Iterator<Item = (Object, &[(u64, Option<u64>)])> {
        self.registers
            .iter()
            .map(|(object, writes)| (*object, writes.as_slice()))
    }

    /// Whether the entry at `revision` set `object` to `value`.
    pub fn was_set_at(&self, object: Object, value: Option<u64>, revision: u64) -> bool {
        let writes = self.registers.get(&object).map_or(&[][..], Vec::as_slice);
        writes.contains(&(revision, value))
    }

    /// Whether an entry before `revision` set `object` to `value`.
    pub fn was_set_before(&self, object: Object, value: u64, revision: u64) -> bool {
        let mut writes = self.registers.get(&object).into_iter().flatten();
        writes.any(|(changed_at, written)| *changed_at < revision && *written == Some(value))
    }

    fn set(&mut self, revision: u64, object: Object, value: Option<u64>) {
        self.registers
            .entry(object)
            .or_default()
            .push((revision, value));
    }

    /// Records the removal of every route that `node` has.
    fn drop_routes(&mut self, revision: u64, node: u64) {
        let dropped: Vec<Object> = self
            .registers
            .iter()
            .filter(|(object, writes)| {
                matches!(object, Object::Route(_, owner) if *owner == node)
                    && value_as_of(writes, revision).is_some()
            })
            .map(|(object, _)| *object)
            .collect();
        for object in dropped {
            self.set(revision, object, None);
        }
    }
}

fn value_as_of<T: Copy>(changes: &[(u64, Option<T>)], revision: u64) -> Option<T> {
    let end = changes.partition_point(|(changed_at, _)| *changed_at <= revision);
    changes[..end].last().and_then(|(_, value)| *value)
}

#[cfg(test)]
impl Journal {
    /// A journal of `(revision, value)` writes to `Object::Setting(0)`.
    pub(super) fn from_writes(writes: &[(u64, u64)]) -> Self {
        let mut journal = Self::default();
        for (revision, value) in writes {
            journal.set(*revision, Object::Setting(0), Some(*value));
        }
        journal
    }
}
