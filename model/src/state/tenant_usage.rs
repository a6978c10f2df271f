//! What each tenant has in the tables of clients. The default tenant has no counters, and has what
//! the others leave of the totals.

use crate::ids::TenantId;
use crate::quota::{TenantClients, tenant_backlog_limit};
use crate::state::ClusterState;

impl ClusterState {
    pub fn clients_of(&self, tenant: TenantId) -> TenantClients {
        let totals = &self.core.clients.totals;
        if !tenant.is_default() {
            return totals.of_tenant(tenant);
        }
        let mut rest = TenantClients {
            sessions: totals.sessions as u64,
            session_bytes: self.session_bytes(),
            will_bytes: self.will_bytes(),
        };
        for other in totals.by_tenant.values() {
            rest.sessions -= other.sessions;
            rest.session_bytes -= other.session_bytes;
            rest.will_bytes -= other.will_bytes;
        }
        rest
    }

    /// The connected clients, apart from those of nodes that are down.
    pub fn connections_of(&self, tenant: TenantId) -> u64 {
        if !tenant.is_default() {
            return self.core.connections_of(tenant);
        }
        let owners = self.core.live_owners();
        let all: usize = owners.values().map(|count| count.connected).sum();
        let tenants = self.core.clients.totals.tenant_connections.keys();
        let others: u64 = tenants.map(|other| self.core.connections_of(*other)).sum();
        all as u64 - others
    }

    /// The tenants that have a connection, session or will. One may be listed twice, and the
    /// default one is not listed.
    pub fn tenants_with_clients(&self) -> impl Iterator<Item = TenantId> {
        let totals = &self.core.clients.totals;
        let connected = totals.tenant_connections.keys();
        connected.chain(totals.by_tenant.keys()).copied()
    }

    /// The most that the backlog of each tenant with a quota and a session or group may take.
    pub fn tenant_backlog_limits(&self) -> impl Iterator<Item = (TenantId, u64)> {
        let usages = self.core.clients.totals.by_tenant.iter();
        let consuming = usages.filter(|(_, clients)| clients.session_bytes > 0);
        consuming.filter_map(|(&tenant, clients)| {
            let quotas = self.view.policy().tenants().quotas(tenant);
            let quota = quotas.max_stored_bytes?;
            let client_bytes = clients.session_bytes + clients.will_bytes;
            let state_bytes = self.view.stored_bytes_of(tenant, client_bytes);
            Some((tenant, tenant_backlog_limit(quota, state_bytes)))
        })
    }
}
