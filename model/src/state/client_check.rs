//! Checks the clients of a restored state, and derives their totals, in one pass over the rows.
//! Its parts can run on several threads.
//!
//! The indexes, counters and routes are not looked up. Their digests are sums, so the pass adds up
//! what each row should have contributed, and compares the results.

use crate::access::UserName;
use crate::ids::{Digest, NodeId, Origin, TenantId};
use crate::packed::PackedMap;
use crate::quota::{Charge, Usage};
use crate::routing::holders::route_digest;
use crate::session::owner::Owner;
use crate::session::{is_logged, is_logged_for_group};
use crate::state::clients::rows::{self, RowKind};
use crate::state::clients::totals::ClientTotals;
use crate::state::clients::{Client, StoredClients};
use crate::state::core_tables::CoreRows;
use crate::state::view::ViewTables;
use crate::topic::filter::TopicFilter;
use crate::workers::{self, Workers};

const MALFORMED: &str = "a row is malformed";
/// The parts differ in size, so each thread should get several.
const PARTS_PER_WORKER: usize = 8;

struct Check<'a> {
    view: &'a ViewTables,
    clients: &'a StoredClients,
    totals: ClientTotals,
    // The digests that the rows so far account for.
    indexes: Digest,
    usage: Digest,
    route_refs: Digest,
}

/// Returns the totals, or describes the first violated invariant.
pub(super) fn check_clients(
    view: &ViewTables,
    core: &CoreRows,
    clients: &StoredClients,
    workers: &dyn Workers,
) -> Result<ClientTotals, String> {
    let starts = part_starts(
        clients.table.rows().map(),
        workers.count() * PARTS_PER_WORKER,
    );
    let parts = workers::map(workers, 0..starts.len(), |part| {
        let mut check = Check::new(view, clients);
        let end = starts.get(part + 1).map(Vec::as_slice);
        check.visit_clients(&starts[part], end).map(|()| check)
    });
    let mut check = Check::new(view, clients);
    for part in parts {
        check.merge(part?);
    }
    for (id, taken) in core.taken_wills.iter() {
        check.expect_will(id.client.tenant(), taken.charge(&id.client));
    }
    for (filter, group) in core.groups.iter() {
        if filter.share_group().is_none() {
            return Err(format!("the filter {filter} of a group is not shared"));
        }
        let user = group.user.as_ref().map(UserName::as_str);
        check.totals.add_filter(filter.tenant(), user, filter);
        check.expect_filter_row(filter.tenant(), (None, group.size(filter) as u64));
        check.expect_route_ref(NodeId::LOG, filter);
        check.expect_route_ref(NodeId::LOG, &filter.unshared());
    }
    for owner in check.totals.by_owner.keys() {
        let has_started = match view.members.get(&owner.node) {
            Some(member) => owner.incarnation <= member.incarnation,
            None => core.tombstones.contains(&owner.node),
        };
        if !has_started {
            return Err(format!("{owner} owns clients, but has never been up"));
        }
    }
    check.compare_digests()?;
    Ok(check.totals)
}

/// The first keys of about `count` or more parts, each of which has all the rows of its clients.
fn part_starts(rows: &PackedMap, count: usize) -> Vec<Vec<u8>> {
    let mut starts = vec![Vec::new()];
    for divider in rows.dividers(count) {
        let id = |key: &[u8], _: &[u8]| Some(rows::split_key(key)?.0.to_vec());
        starts.extend(rows.scan(divider, id).next());
    }
    starts.dedup();
    starts
}

impl<'a> Check<'a> {
    fn new(view: &'a ViewTables, clients: &'a StoredClients) -> Self {
        Self {
            view,
            clients,
            totals: ClientTotals::default(),
            indexes: Digest::EMPTY,
            usage: Digest::EMPTY,
            route_refs: Digest::EMPTY,
        }
    }

    fn merge(&mut self, part: Self) {
        self.totals.merge(part.totals);
        self.indexes = self.indexes.with(part.indexes);
        self.usage = self.usage.with(part.usage);
        self.route_refs = self.route_refs.with(part.route_refs);
    }

    fn visit_clients(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), String> {
        let mut cursor = self.clients.table.rows().map().seek(start);
        let mut current: Option<Client> = None;
        while let Some((key, value)) = cursor.next_row()
            && end.is_none_or(|end| key < end)
        {
            let (id, kind) = rows::split_key(key).ok_or(MALFORMED)?;
            let client = match &mut current {
                Some(client) if client.id.as_str().as_bytes() == id => client,
                other => other.insert(Client::without_row(rows::decode_id(id).ok_or(MALFORMED)?)),
            };
            let result = match kind {
                RowKind::Main => self.visit_main_row(client, value),
                RowKind::Will => self.visit_will(client, value),
                RowKind::Subscription { filter } => self.visit_subscription(client, filter, value),
            };
            result.map_err(|violation| format!("client {}: {violation}", client.id))?;
        }
        Ok(())
    }

    fn visit_main_row(&mut self, client: &mut Client, value: &[u8]) -> Result<(), &'static str> {
        *client = Client::decode(client.id.clone(), value).ok_or(MALFORMED)?;
        let session = client.session.as_ref();
        if client.owner.is_none() && session.is_none_or(|session| session.expires.is_none()) {
            return Err("it has neither an owner nor a session that expires");
        }
        self.totals.add_client(client);
        let entries = self.clients.table.index_digest_of_client(client);
        self.indexes = self.indexes.with(entries);
        if let Some(charge) = client.owner_charge() {
            self.expect_charge(&self.clients.owned, charge);
        }
        if let Some(charge) = client.session_charge() {
            self.expect_charge(&self.clients.session_bytes, charge);
        }
        Ok(())
    }

    fn visit_will(&mut self, client: &Client, value: &[u8]) -> Result<(), &'static str> {
        let stored = rows::decode_will(&client.id, value).ok_or(MALFORMED)?;
        if stored.due.is_none() && client.owner_epoch() != Some(stored.epoch) {
            return Err("its will is neither due nor from the claim of its owner");
        }
        let entries = self.clients.table.index_digest_of_will(&client.id, &stored);
        self.indexes = self.indexes.with(entries);
        self.expect_will(client.id.tenant(), stored.will.charge(&client.id));
        Ok(())
    }

    /// `apply::sessions` explains which routes a subscription needs.
    fn visit_subscription(
        &mut self,
        client: &Client,
        filter: &[u8],
        value: &[u8],
    ) -> Result<(), &'static str> {
        let filter = rows::decode_filter(filter).ok_or(MALFORMED)?;
        let subscription = rows::decode_subscription(value).ok_or(MALFORMED)?;
        if client.session.is_none() {
            return Err("it has a subscription but no session");
        }
        let tenant = client.id.tenant();
        self.totals
            .add_filter(tenant, client.session_user(), &filter);
        let table = &self.clients.table;
        let entries = table.index_digest_of_subscription(&client.id, &filter, subscription);
        self.indexes = self.indexes.with(entries);
        self.expect_filter_row(tenant, client.subscription_charge(&filter));
        if is_logged(&filter, subscription.params) {
            self.expect_route_ref(NodeId::LOG, &filter);
            let owner = client.owner.as_ref().map(Owner::origin);
            if let Some(owner) = owner.filter(|owner| self.view.is_up(*owner)) {
                self.expect_route_ref(owner.node.reader(), &filter);
            }
        } else if is_logged_for_group(&filter, subscription.params) {
            self.expect_route_ref(NodeId::LOG, &filter);
        }
        Ok(())
    }

    fn expect_will(&mut self, tenant: TenantId, charge @ (_, bytes): Charge<'_>) {
        self.expect_charge(&self.clients.will_bytes, charge);
        self.totals
            .update_tenant(tenant, |usage| usage.will_bytes += bytes);
    }

    /// Counts a subscription or group.
    fn expect_filter_row(&mut self, tenant: TenantId, charge @ (_, bytes): Charge<'_>) {
        self.expect_charge(&self.clients.session_bytes, charge);
        self.totals
            .update_tenant(tenant, |usage| usage.session_bytes += bytes);
    }

    fn expect_charge(&mut self, usage: &Usage, charge: Charge<'_>) {
        self.usage = self.usage.with(usage.digest_of(charge));
    }

    fn expect_route_ref(&mut self, holder: NodeId, filter: &TopicFilter) {
        let route = route_digest(Origin::of_pseudo_node(holder), filter);
        self.route_refs = self.route_refs.with(route);
    }

    fn compare_digests(&self) -> Result<(), &'static str> {
        if self.indexes != self.clients.table.index_digest() {
            return Err("the indexes do not match the clients");
        }
        if self.usage != self.clients.usage_digest() {
            return Err("the usage of the quotas does not match the clients");
        }
        let mut route_refs = self.clients.route_refs.digest();
        for (holder, first_refs) in self.view.routes.holders() {
            if !holder.node.is_real_node() {
                route_refs = route_refs.with(first_refs);
            }
        }
        if self.route_refs != route_refs || !self.all_referenced_routes_exist() {
            return Err("the message log's routes do not match the subscriptions");
        }
        Ok(())
    }

    /// The digests cannot tell a route from an extra reference to it.
    fn all_referenced_routes_exist(&self) -> bool {
        self.clients.route_refs.maps().all(|(holder, refs)| {
            let has_route = |filter: TopicFilter| self.view.routes.contains(holder, &filter);
            let mut filters = refs.scan(&[], |filter, _| Some(rows::decode_filter(filter)));
            filters.all(|filter| filter.is_some_and(has_route))
        })
    }
}
