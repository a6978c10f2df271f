//! Searches the clients that have an owner, for the admin API and for roll calls.

use std::collections::BTreeMap;

use crate::ids::{NodeId, Origin, TenantId};
use crate::packed::encoding::well_formed;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::report::{ClientReports, ClientSelector};
use crate::state::clients::rows::{self, ClientSummary};
use crate::state::clients::table::ClientTable;
use crate::state::clients::totals::OwnedCount;
use crate::tenant;
use crate::text::contains_ignore_case;

/// A point-in-time copy of the owners of all clients.
#[derive(Clone, Debug)]
pub struct OwnersSnapshot {
    pub(super) clients: ClientTable,
    /// The owners that are up. The clients of any other are orphans.
    pub(super) live: BTreeMap<Origin, OwnedCount>,
}

impl OwnersSnapshot {
    /// The node that owns the client.
    pub fn node_of(&self, client: &ClientId) -> Option<NodeId> {
        let owner = self.clients.get(client).owner?;
        self.live
            .contains_key(&owner.origin())
            .then_some(owner.node)
    }

    /// The owner of the client, if that is connected.
    pub fn connection(&self, client: &ClientId) -> Option<Owner> {
        let owner = self.clients.get(client).owner;
        owner.filter(|owner| self.has_connection(owner))
    }

    /// Each client from the ID `from` on, with its owner if it is connected. Offline clients are
    /// included, so that the caller can bound its work.
    pub fn connections(&self, from: &str) -> impl Iterator<Item = (ClientId, Option<Owner>)> {
        self.clients.starting_at(from).map(|client| {
            let owner = client.owner.filter(|owner| self.has_connection(owner));
            (client.id, owner)
        })
    }

    fn has_connection(&self, owner: &Owner) -> bool {
        owner.is_connected && self.live.contains_key(&owner.origin())
    }

    pub(super) fn live_owner(&self, client: ClientSummary<'_>) -> Option<NodeId> {
        let owner = client.owner?;
        self.live.contains_key(&owner).then_some(owner.node)
    }

    /// Lists up to `limit` selected clients in ID order, starting at the stored name `from`. The
    /// page and the total cover only the tenant of that name.
    pub fn list(&self, selector: &ClientSelector, from: &str, limit: usize) -> ClientReports {
        let tenant = TenantId::of(from);
        let contains =
            |text: &[u8]| contains_ignore_case(tenant::plain_bytes(text), &selector.search);
        let select = |client: ClientSummary<'_>| {
            let node = self.live_owner(client)?;
            let is_on_node = selector.node.is_none_or(|selected| selected == node);
            let has_status = selector.is_connected != Some(!client.is_connected);
            let is_found = || contains(client.id) || client.owner_user.is_some_and(contains);
            (is_on_node && has_status && is_found()).then_some(node)
        };
        let count = |client: ClientSummary<'_>| Some(usize::from(select(client).is_some()));
        let counts = |range| self.clients.select_in(range, "", count);
        let is_search = !selector.search.is_empty();
        let known_total = (!is_search).then(|| tenant.part_of(self.count(selector), counts));
        let (clients, total) = page(&self.clients, tenant, from, limit, known_total, select);
        ClientReports {
            clients,
            total: total as u64,
        }
    }

    /// Lists only the client with the stored ID `id`, which spares counting those of its tenant.
    pub fn look_up(&self, id: &str) -> ClientReports {
        let mut reports = ClientReports::default();
        if let Ok(client) = ClientId::stored(id)
            && let Some(node) = self.node_of(&client)
        {
            reports.clients.push((client, node));
            reports.total = 1;
        }
        reports
    }

    /// The number of selected clients in all tenants, if the search text is ignored.
    fn count(&self, selector: &ClientSelector) -> usize {
        let owners = self.live.iter();
        let owners =
            owners.filter(|(owner, _)| selector.node.is_none_or(|node| node == owner.node));
        let counts = owners.map(|(_, count)| match selector.is_connected {
            None => count.clients,
            Some(true) => count.connected,
            Some(false) => count.clients - count.connected,
        });
        counts.sum()
    }
}

/// Returns up to `limit` selected clients of a tenant from the stored ID `from` on, and the total
/// over all pages. If that is not known, it takes one scan of all the tenant's clients.
pub(super) fn page<T>(
    clients: &ClientTable,
    tenant: TenantId,
    from: &str,
    limit: usize,
    known_total: Option<usize>,
    select: impl Fn(ClientSummary<'_>) -> Option<T>,
) -> (Vec<(ClientId, T)>, usize) {
    let id_of = |client: ClientSummary<'_>| well_formed(rows::decode_id(client.id));
    if let Some(total) = known_total {
        let selected = tenant.ranges().into_iter().flat_map(|range| {
            clients.select_in(range, from, |client| {
                select(client).map(|item| (id_of(client), item))
            })
        });
        return (selected.take(limit.min(total)).collect(), total);
    }
    let mut page = Vec::new();
    let mut total = 0;
    for range in tenant.ranges() {
        let selected = clients.select_in(range, "", |client| {
            let item = select(client)?;
            if page.len() < limit && client.id >= from.as_bytes() {
                page.push((id_of(client), item));
            }
            Some(())
        });
        total += selected.count();
    }
    (page, total)
}
