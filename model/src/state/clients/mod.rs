//! What the cluster state holds about each client: its owner, session, will and subscriptions.
//!
//! - `rows`: their encoding.
//! - `table`: the rows and their indexes.
//! - `route_refs`: reference counts for the routes that the subscriptions need.
//! - `totals`: small aggregates, which a restore derives again.
//!
//! [`Clients`] keeps all of these in step. See `docs/design/cluster-state.md`.

mod route_refs;
pub(super) mod rows;
pub(super) mod table;
pub(super) mod totals;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Digest, NodeId};
use crate::packed::{PackedMap, TablePage};
use crate::quota::Usage;
use crate::session::PersistentSubscription;
use crate::session::client_id::ClientId;
use crate::session::will::StoredWill;
use crate::topic::filter::TopicFilter;
use route_refs::RouteRefs;
pub(super) use rows::Client;
use table::{ClientTable, Index};
use totals::ClientTotals;

/// Distinct from the tags of all tables.
const OWNED_TAG: u64 = 86;
const SESSION_BYTES_TAG: u64 = 87;
const WILL_BYTES_TAG: u64 = 88;

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) stored: StoredClients,
    pub(super) totals: ClientTotals,
}

/// The part that is in snapshots and covered by the digest. The indexes and counters could be
/// derived from the rows, but that would take several random accesses per client at each restart.
#[derive(Clone, Debug)]
pub(super) struct StoredClients {
    pub(super) table: ClientTable,
    pub(super) route_refs: RouteRefs,
    /// The number of client IDs that have an owner or are orphans.
    pub(super) owned: Usage,
    /// The size of all sessions, subscriptions and logged groups.
    pub(super) session_bytes: Usage,
    /// The size of the stored and the taken wills.
    pub(super) will_bytes: Usage,
}

/// Identifies one of the maps of [`StoredClients`] in a snapshot.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(super) enum ClientMap {
    Rows,
    Index(Index),
    RouteRefs(NodeId),
    Owned,
    SessionBytes,
    WillBytes,
}

/// Consecutive pages of one of these maps.
pub(super) enum ClientPages {
    /// Of an index, or else of the rows.
    Table(Option<Index>, Vec<TablePage>),
    Counters(ClientMap, Vec<Vec<u8>>),
}

impl Clients {
    /// Stores the changes from `old`, which must be the current row, to `new`.
    pub(super) fn store(&mut self, old: &Client, new: &Client) {
        if old == new {
            return;
        }
        let stored = &mut self.stored;
        stored.table.store(old, new);
        stored.owned.replace(old.owner_charge(), new.owner_charge());
        let session_bytes = &mut stored.session_bytes;
        session_bytes.replace(old.session_charge(), new.session_charge());
        self.totals.add_client(new);
        self.totals.remove_client(old);
    }

    /// Sets or removes the client's will, and returns the previous one.
    pub(super) fn replace_will(
        &mut self,
        id: &ClientId,
        new: Option<&StoredWill>,
    ) -> Option<StoredWill> {
        let old = self.stored.table.replace_will(id, new);
        let old_charge = old.as_ref().map(|stored| stored.will.charge(id));
        let new_charge = new.map(|stored| stored.will.charge(id));
        self.stored.will_bytes.replace(old_charge, new_charge);
        self.totals.update_tenant(id.tenant(), |usage| {
            usage.will_bytes += new_charge.map_or(0, |(_, bytes)| bytes);
            usage.will_bytes -= old_charge.map_or(0, |(_, bytes)| bytes);
        });
        old
    }

    /// Sets or removes a subscription of the client's session, and returns the previous one.
    pub(super) fn replace_subscription(
        &mut self,
        client: &Client,
        filter: &TopicFilter,
        new: Option<PersistentSubscription>,
    ) -> Option<PersistentSubscription> {
        assert!(client.session.is_some(), "{} has no session", client.id);
        let stored = &mut self.stored;
        let old = stored.table.replace_subscription(&client.id, filter, new);
        let (user, bytes) = client.subscription_charge(filter);
        let tenant = client.id.tenant();
        let totals = &mut self.totals;
        match (old, new) {
            (None, Some(_)) => {
                stored.session_bytes.add(user, bytes);
                totals.add_filter(tenant, user, filter);
                totals.update_tenant(tenant, |usage| usage.session_bytes += bytes);
            }
            (Some(_), None) => {
                stored.session_bytes.remove(user, bytes);
                totals.remove_filter(tenant, user, filter);
                totals.update_tenant(tenant, |usage| usage.session_bytes -= bytes);
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
        old
    }

    /// Charges the client's subscriptions to `user`, which is about to adopt its session.
    pub(super) fn transfer_subscriptions(&mut self, client: &Client, user: Option<&str>) {
        let bytes = self.stored.table.subscription_bytes(&client.id, usize::MAX) as u64;
        self.stored
            .session_bytes
            .remove(client.session_user(), bytes);
        self.stored.session_bytes.add(user, bytes);
        if self.totals.complex_shapes.is_empty() {
            return;
        }
        let tenant = client.id.tenant();
        let previous_user = client.session_user();
        for (filter, _) in self.stored.table.subscriptions(&client.id) {
            self.totals.remove_filter(tenant, previous_user, &filter);
            self.totals.add_filter(tenant, user, &filter);
        }
    }
}

impl StoredClients {
    pub(super) fn digest(&self) -> Digest {
        let counters = self.usage_digest().with(self.route_refs.digest());
        self.table.digest().with(counters)
    }

    pub(super) fn usage_digest(&self) -> Digest {
        let usages = [&self.owned, &self.session_bytes, &self.will_bytes];
        let digests = usages.map(|usage| usage.counters.digest());
        digests.into_iter().fold(Digest::EMPTY, Digest::with)
    }

    /// The maps in the order of a snapshot. Until it has passed a page, a write copies that page, so
    /// the maps with the most writes per page come first.
    pub(super) fn maps(&self) -> Vec<(ClientMap, &PackedMap)> {
        let mut maps = vec![
            (ClientMap::Owned, self.owned.counters.rows()),
            (ClientMap::SessionBytes, self.session_bytes.counters.rows()),
            (ClientMap::WillBytes, self.will_bytes.counters.rows()),
        ];
        for (holder, rows) in self.route_refs.maps() {
            maps.push((ClientMap::RouteRefs(holder), rows));
        }
        for index in Index::ALL {
            maps.push((ClientMap::Index(index), self.table.index(index).map()));
        }
        maps.push((ClientMap::Rows, self.table.rows().map()));
        maps
    }

    /// Does the part of [`Self::append_pages`] that needs no exclusive access. Returns `None` if a
    /// page is malformed.
    pub(super) fn parse_pages(&self, map: ClientMap, pages: Vec<Vec<u8>>) -> Option<ClientPages> {
        let index = match map {
            ClientMap::Rows => None,
            ClientMap::Index(index) => Some(index),
            counters => return Some(ClientPages::Counters(counters, pages)),
        };
        let table = index.map_or(self.table.rows(), |index| self.table.index(index));
        let pages = pages.iter().map(|page| table.parse(page));
        Some(ClientPages::Table(index, pages.collect::<Option<_>>()?))
    }

    /// See [`PackedMap::append_page`]. The rows must be checked before they are used.
    pub(super) fn append_pages(&mut self, pages: ClientPages) -> Option<()> {
        match pages {
            ClientPages::Table(index, pages) => pages
                .into_iter()
                .try_for_each(|page| self.table.append(index, page)),
            ClientPages::Counters(map, pages) => pages.iter().try_for_each(|page| match map {
                ClientMap::RouteRefs(holder) => self.route_refs.append_page(holder, page),
                ClientMap::Owned => self.owned.counters.append_page(page),
                ClientMap::SessionBytes => self.session_bytes.counters.append_page(page),
                ClientMap::WillBytes => self.will_bytes.counters.append_page(page),
                ClientMap::Rows | ClientMap::Index(_) => None,
            }),
        }
    }
}

impl Default for StoredClients {
    fn default() -> Self {
        Self {
            table: ClientTable::default(),
            route_refs: RouteRefs::default(),
            owned: Usage::new(OWNED_TAG),
            session_bytes: Usage::new(SESSION_BYTES_TAG),
            will_bytes: Usage::new(WILL_BYTES_TAG),
        }
    }
}
