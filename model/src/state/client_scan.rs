//! Searches the clients that have an owner, for the admin API.

use std::collections::BTreeSet;

use crate::ids::{NodeId, Origin};
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::report::{ClientReports, ClientSelector};
use crate::state::schema::Owners;
use crate::table::Table;
use crate::text::contains_ignore_case;

/// A point-in-time copy of the owners of all clients.
#[derive(Clone, Debug)]
pub struct OwnersSnapshot {
    pub(super) owners: Table<Owners>,
    /// The incarnations whose rows are orphans.
    pub(super) ended: BTreeSet<Origin>,
    /// The number of rows that are not orphans.
    pub(super) count: usize,
}

impl OwnersSnapshot {
    /// The node that owns the client.
    pub fn node_of(&self, client: &ClientId) -> Option<NodeId> {
        let owner = self.owners.get(client)?;
        (!self.ended.contains(&owner.origin())).then_some(owner.node)
    }

    /// Lists up to `limit` selected clients in ID order, starting at `from`.
    pub fn list(&self, selector: &ClientSelector, from: ClientId, limit: usize) -> ClientReports {
        let contains = |text: &str| contains_ignore_case(text, &selector.search);
        let is_selected = |(client, owner): &(&ClientId, &Owner)| {
            !self.ended.contains(&owner.origin())
                && selector.node.is_none_or(|node| node == owner.node)
                && selector
                    .is_connected
                    .is_none_or(|is| is == owner.is_connected)
                && (contains(client.as_str()) || owner.user().is_some_and(contains))
        };
        let page = self.owners.range(from..).filter(is_selected).take(limit);
        let page = page.map(|(client, owner)| (client.clone(), owner.node));
        let total = if *selector == ClientSelector::default() {
            self.count
        } else {
            self.owners.iter().filter(is_selected).count()
        };
        ClientReports {
            clients: page.collect(),
            total: total as u64,
        }
    }
}
