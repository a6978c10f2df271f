//! Aggregates over the clients that are small enough to derive again when a snapshot is restored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::rows::Client;
use crate::ids::{Origin, TenantId};
use crate::quota::{TenantClients, holder_name};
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
    /// The same by [`holder_name`].
    pub(in crate::state) principal_shapes: PrincipalShapes,
    /// Only the tenants that have anything, and never the default one.
    pub(in crate::state) by_tenant: BTreeMap<TenantId, TenantClients>,
    /// The connected clients of those tenants, by their owner, which may have ended. None is zero.
    pub(in crate::state) tenant_connections: BTreeMap<TenantId, BTreeMap<Origin, u64>>,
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
        self.add_to_tenant(client);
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
        self.remove_from_tenant(client);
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

    /// Nothing for the default tenant.
    pub(in crate::state) fn of_tenant(&self, tenant: TenantId) -> TenantClients {
        self.by_tenant.get(&tenant).copied().unwrap_or_default()
    }

    /// Does nothing for the default tenant.
    pub(in crate::state) fn update_tenant(
        &mut self,
        tenant: TenantId,
        update: impl FnOnce(&mut TenantClients),
    ) {
        if tenant.is_default() {
            return;
        }
        let usage = self.by_tenant.entry(tenant).or_default();
        update(usage);
        if *usage == TenantClients::default() {
            self.by_tenant.remove(&tenant);
        }
    }

    fn add_to_tenant(&mut self, client: &Client) {
        let tenant = client.id.tenant();
        if tenant.is_default() {
            return;
        }
        if let Some((_, bytes)) = client.session_charge() {
            self.update_tenant(tenant, |usage| {
                usage.sessions += 1;
                usage.session_bytes += bytes;
            });
        }
        if let Some(owner) = client.owner.as_ref().filter(|owner| owner.is_connected) {
            let by_owner = self.tenant_connections.entry(tenant).or_default();
            *by_owner.entry(owner.origin()).or_default() += 1;
        }
    }

    fn remove_from_tenant(&mut self, client: &Client) {
        let tenant = client.id.tenant();
        if tenant.is_default() {
            return;
        }
        if let Some((_, bytes)) = client.session_charge() {
            self.update_tenant(tenant, |usage| {
                usage.sessions -= 1;
                usage.session_bytes -= bytes;
            });
        }
        if let Some(owner) = client.owner.as_ref().filter(|owner| owner.is_connected) {
            let by_owner = self.tenant_connections.entry(tenant).or_default();
            let count = by_owner.entry(owner.origin()).or_default();
            *count -= 1;
            if *count == 0 {
                by_owner.remove(&owner.origin());
            }
            if by_owner.is_empty() {
                self.tenant_connections.remove(&tenant);
            }
        }
    }

    /// Adds the totals of other clients.
    pub(in crate::state) fn merge(&mut self, other: Self) {
        self.sessions += other.sessions;
        for (tenant, other) in other.by_tenant {
            self.update_tenant(tenant, |usage| {
                usage.sessions += other.sessions;
                usage.session_bytes += other.session_bytes;
                usage.will_bytes += other.will_bytes;
            });
        }
        for (tenant, other) in other.tenant_connections {
            let by_owner = self.tenant_connections.entry(tenant).or_default();
            for (owner, count) in other {
                *by_owner.entry(owner).or_default() += count;
            }
        }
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
    pub(in crate::state) fn add_filter(
        &mut self,
        tenant: TenantId,
        user: Option<&str>,
        filter: &TopicFilter,
    ) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            if let Some(holder) = holder_name(tenant, user) {
                self.principal_shapes.add(&holder, &shape);
            }
            self.complex_shapes.add(shape);
        }
    }

    pub(in crate::state) fn remove_filter(
        &mut self,
        tenant: TenantId,
        user: Option<&str>,
        filter: &TopicFilter,
    ) {
        if let Some(shape) = Shape::if_complex(filter.pattern()) {
            if let Some(holder) = holder_name(tenant, user) {
                self.principal_shapes.remove(&holder, &shape);
            }
            self.complex_shapes.remove(&shape);
        }
    }

    /// Whether any session has yet to acknowledge the retained message.
    pub(in crate::state) fn is_unacknowledged(&self, id: &RetainedId) -> bool {
        self.unacknowledged_retained.contains_key(id)
    }
}
