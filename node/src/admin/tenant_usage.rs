//! What each tenant uses. Every view counts its users, rules, retained messages and objects, the
//! cores count its clients and stored messages, and each broker measures its traffic.

use std::collections::{BTreeMap, BTreeSet};

use quorate_admin::api::{Problem, Rate, StoredBytes, TenantUsage};
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::state::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::local_node::LocalNode;
use super::members::Query;

/// Bounds the size of a query and its response.
const TENANTS_PER_QUERY: usize = 1_000;

/// What a core counts for a tenant.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct CoreUsage {
    connections: u64,
    sessions: u64,
    session_bytes: u64,
    will_bytes: u64,
}

/// What only some nodes know about a tenant.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NodeUsage {
    published: Rate,
    delivered: Rate,
    /// In the shards that the node leads.
    backlog_bytes: u64,
    /// Every replica of their shard reports all of them.
    delayed_bytes: u64,
}

/// The usage of each of `tenants`, in the same order. It lacks the traffic and backlogs of a node
/// that does not respond.
pub(in crate::admin) async fn usage(
    node: &LocalNode,
    tenants: &[TenantId],
) -> Result<Vec<TenantUsage>, Problem> {
    let mut usages = Vec::with_capacity(tenants.len());
    for page in tenants.chunks(TENANTS_PER_QUERY) {
        usages.extend(usage_of_page(node, page).await?);
    }
    Ok(usages)
}

async fn usage_of_page(
    node: &LocalNode,
    tenants: &[TenantId],
) -> Result<Vec<TenantUsage>, Problem> {
    let mut usages = node.view(|view| {
        let usages = tenants.iter().map(|tenant| usage_in_view(view, *tenant));
        Vec::from_iter(usages)
    })?;
    let ids: Vec<u32> = tenants.iter().map(|tenant| tenant.get()).collect();
    let members = &node.members;
    let query = Query::TenantClients(ids.clone());
    let of_cores: Vec<CoreUsage> = members.ask_any_core(&query).await?;
    for (usage, of_core) in usages.iter_mut().zip(of_cores) {
        usage.connections = of_core.connections;
        usage.sessions = of_core.sessions;
        usage.stored_bytes.sessions = of_core.session_bytes;
        usage.stored_bytes.wills = of_core.will_bytes;
    }
    let up = members.select(|member| member.is_up());
    let query = |_: &_| Query::TenantLoad(ids.clone());
    let responses = members.ask_all::<Vec<(usize, NodeUsage)>>(up, query).await;
    for (index, part) in responses.received.into_iter().flat_map(|(_, list)| list) {
        if let Some(usage) = usages.get_mut(index) {
            usage.published += part.published;
            usage.delivered += part.delivered;
            let stored = &mut usage.stored_bytes;
            stored.backlog = stored.backlog.saturating_add(part.backlog_bytes);
            stored.delayed = stored.delayed.max(part.delayed_bytes);
        }
    }
    for usage in &mut usages {
        usage.stored_bytes.total = total(usage.stored_bytes);
    }
    Ok(usages)
}

fn total(stored: StoredBytes) -> u64 {
    let parts = [
        stored.retained,
        stored.sessions,
        stored.wills,
        stored.backlog,
        stored.delayed,
        stored.objects,
    ];
    parts.into_iter().fold(0, u64::saturating_add)
}

fn usage_in_view(view: &ClusterView, tenant: TenantId) -> TenantUsage {
    let counts = view.policy().counts(tenant);
    let retained = view.retained_of(tenant);
    let objects = view.catalog().usage_of(tenant);
    TenantUsage {
        users: counts.users as u64,
        rules: counts.rules as u64,
        retained_messages: retained.messages,
        objects: objects.count,
        stored_bytes: StoredBytes {
            retained: retained.bytes,
            objects: objects.reserved_bytes(),
            ..StoredBytes::default()
        },
        ..TenantUsage::default()
    }
}

/// The tenants that have a client or store anything, in the order of their IDs and without the
/// default one. The work does not depend on the number of idle tenants.
pub(in crate::admin) async fn tenants_in_use(node: &LocalNode) -> Result<Vec<TenantId>, Problem> {
    let tenants = node.view(|view| view.policy().tenants().clone())?;
    if tenants.is_empty() {
        return Ok(Vec::new());
    }
    let query = Query::TenantsInUse;
    let ids: Vec<u32> = node.members.ask_any_core(&query).await?;
    let ids = ids.into_iter().map(TenantId::new);
    Ok(ids.filter(|id| tenants.get(*id).is_some()).collect())
}

/// Answers `Query::TenantsInUse`.
pub(super) fn local_tenants_in_use(node: &LocalNode) -> Result<BTreeSet<u32>, Problem> {
    let mut tenants: BTreeSet<u32> = node.read_clients(|state| {
        let storing = state.view().storing_tenants();
        let all = storing.chain(state.tenants_with_clients());
        all.map(TenantId::get).collect()
    })?;
    tenants.extend(delayed_bytes(node).into_keys().map(TenantId::get));
    Ok(tenants)
}

/// Answers `Query::TenantClients`.
pub(super) fn core_usage(node: &LocalNode, ids: &[u32]) -> Result<Vec<CoreUsage>, Problem> {
    node.read_clients(|state| {
        let usage_of = |tenant| {
            let clients = state.clients_of(tenant);
            CoreUsage {
                connections: state.connections_of(tenant),
                sessions: clients.sessions,
                session_bytes: clients.session_bytes,
                will_bytes: clients.will_bytes,
            }
        };
        let tenants = ids.iter().copied().map(TenantId::new);
        tenants.take(TENANTS_PER_QUERY).map(usage_of).collect()
    })
}

/// Answers `Query::TenantLoad`, with the index of each tenant for which this node has anything.
pub(super) fn node_usage(node: &LocalNode, ids: &[u32]) -> Vec<(usize, NodeUsage)> {
    let backlogs = node.stats.backlogs.lock().clone();
    let delayed = delayed_bytes(node);
    let broker = node.broker.admin();
    let rate = |rate: quorate_broker::Rate| Rate {
        messages: rate.messages,
        bytes: rate.bytes,
    };
    let mut usages = Vec::new();
    for (index, id) in ids.iter().take(TENANTS_PER_QUERY).enumerate() {
        let tenant = TenantId::new(*id);
        let rates = broker.as_ref().map(|broker| broker.tenant_rates(tenant));
        let rates = rates.unwrap_or_default();
        let shards = backlogs.iter();
        let backlog = shards.filter_map(|shard| shard.by_tenant.get(&tenant));
        let usage = NodeUsage {
            published: rate(rates.published),
            delivered: rate(rates.delivered),
            backlog_bytes: backlog.sum(),
            delayed_bytes: delayed.get(&tenant).copied().unwrap_or(0),
        };
        if usage != NodeUsage::default() {
            usages.push((index, usage));
        }
    }
    usages
}

/// Empty unless this node has a replica of the delayed messages.
fn delayed_bytes(node: &LocalNode) -> BTreeMap<TenantId, u64> {
    let core = node.core().ok();
    let Some(tables) = core.and_then(|core| core.object_tables(ObjectId::DELAYED)) else {
        return BTreeMap::new();
    };
    tables.delayed_usage_of_tenants().collect()
}
