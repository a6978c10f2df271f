//! Aggregates over the clients that are small enough to derive again when a snapshot is restored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::rows::Client;
use crate::ids::Origin;
use crate::retained::replaced::RetainedId;
use crate::topic::filter::TopicFilter;
use crate::topic::shape::{PrincipalShapes, Shape, ShapeSet};

#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct ClientTotals {
    pub(in crate::state) sessions: usize,
    /// Lists only the incarnations that own a client.
    pub(in crate::state) by_owner: BTreeMap<Origin, OwnedCount>,
    /// The complex shapes among the subscriptions and groups.
    pub(in crate::state) complex_shapes: ShapeSet,
    /// The same by principal, without those of anonymous clients.
    pub(in crate::state) principal_shapes: PrincipalShapes,
    /// The number of references from the sessions' checkpoints to each retained message.
    unacknowledged_retained: BTreeMap<RetainedId, u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct OwnedCount {
    pub(in crate::state) clients: usize,
    pub(in crate::state) connected: usize,
}

impl ClientTotals {
    pub(in crate::state) fn add_client(&mut self, client: &Client) {
        self.sessions += usize::from(client.session.is_some());
        if let Some(owner) = &client.owner {
            let count = self.by_owner.entry(owner.origin()).or_default();
            count.clients += 1;
            count.connected += usize::from(owner.is_connected);
        }
        for id in client.unacknowledged_retained() {
            *self.unacknowledged_retained.entry(id).or_default() += 1;
        }
    }

    pub(super) fn remove_client(&mut self, client: &Client) {
        self.sessions -= usize::from(client.session.is_some());
        if let Some(owner) = &client.owner
            && let Entry::Occupied(mut count) = self.by_owner.entry(owner.origin())
        {
            count.get_mut().clients -= 1;
            count.get_mut().connected -= usize::from(owner.is_connected);
            if count.get().clients == 0 {
                count.remove();
            }
        }
        for id in client.unacknowledged_retained() {
            if let Entry::Occupied(mut references) = self.unacknowledged_retained.entry(id) {
                *references.get_mut() -= 1;
                if *references.get() == 0 {
                    references.remove();
                }
            }
        }
    }

    /// Adds the totals of other clients.
    pub(in crate::state) fn merge(&mut self, other: Self) {
        self.sessions += other.sessions;
        for (owner, other) in other.by_owner {
            let count = self.by_owner.entry(owner).or_default();
            count.clients += other.clients;
            count.connected += other.connected;
        }
        self.complex_shapes.merge(other.complex_shapes);
        self.principal_shapes.merge(other.principal_shapes);
        for (id, references) in other.unacknowledged_retained {
            *self.unacknowledged_retained.entry(id).or_default() += references;
        }
    }

    /// Counts the filter of a subscription or group.
    pub(in crate::state) fn add_filter(&mut self, user: Option<&str>, filter: &TopicFilter) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            if let Some(user) = user {
                self.principal_shapes.add(user, &shape);
            }
            self.complex_shapes.add(shape);
        }
    }

    pub(in crate::state) fn remove_filter(&mut self, user: Option<&str>, filter: &TopicFilter) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            if let Some(user) = user {
                self.principal_shapes.remove(user, &shape);
            }
            self.complex_shapes.remove(&shape);
        }
    }

    /// Whether any session has yet to acknowledge the retained message.
    pub(in crate::state) fn is_unacknowledged(&self, id: &RetainedId) -> bool {
        self.unacknowledged_retained.contains_key(id)
    }
}
