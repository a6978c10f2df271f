//! Passes each query of a member to the module that answers it.

use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;
use quorate_admin::api::Problem;
use quorate_core::DiscardMode;
use quorate_model::admin::{PUBLISH_ACTION, tenant_of_actor};
use quorate_model::ids::{NodeId, ObjectId, Revision, TenantId};
use quorate_model::state::view::ClusterView;
use quorate_transport::KnownPeer;

use super::access::try_again;
use super::caller::Caller;
use super::local_node::LocalNode;
use super::members::{NodeAction, Query, encode};
use super::messaging::{
    clients, diagnosis, paging, publish, routes, stored_rights, subscribers, trace, traffic,
};
use super::monitoring::{check, report, scrub};
use super::objects::{births, consumers, retry, roll_call, workers};
use super::scope::unknown_tenant;
use super::{config, drain, fault_tolerance, finder, pending_files, safe_stop, tenant_usage};

/// Returns an empty response for a malformed or forbidden query. `from` is `None` for this node.
pub(super) async fn answer(node: &LocalNode, from: Option<KnownPeer>, query: &[u8]) -> Bytes {
    let is_trusted = from.as_ref().is_none_or(|peer| peer.roles.is_core());
    let query = serde_json::from_slice::<Query>(query).ok();
    let Some(query) = query.filter(|query| is_trusted || !query.is_privileged()) else {
        return Bytes::new();
    };
    if let Some(peer) = &from
        && !query.is_open_to_non_members()
        && node.view(|view| is_outsider(view, peer)).unwrap_or(false)
    {
        return Bytes::new();
    }
    match query {
        Query::Report => encode(&report::local_report(node)),
        Query::Findings => encode(&Ok(check::local_findings(node))),
        Query::Stats { after_ms } => encode(&Ok(node.stats.after(after_ms))),
        Query::LoneStalls => encode(&Ok(node.stats.findings.lock().lone_stalls.clone())),
        Query::FilesExamined => {
            let revision = pending_files::examined_at(node);
            encode(&Ok(revision.map(Revision::get)))
        }
        Query::Config => encode(&Ok(config::local_config(node))),
        Query::InTenant { tenant, query } => {
            answer_in_tenant(node, TenantId::new(tenant), *query).await
        }
        Query::Clients { .. }
        | Query::Kick { .. }
        | Query::FindClients(_)
        | Query::ExpandClientId(_)
        | Query::Disconnects { .. }
        | Query::ClientRecords { .. }
        | Query::HasLostRight { .. }
        | Query::Subscribers(_)
        | Query::UnownedSubscribers(_)
        | Query::UnfitConsumer { .. }
        | Query::GroupMembers(_)
        | Query::GroupLoads(_)
        | Query::GroupBacklogs(_)
        | Query::RankClients(_)
        | Query::RankTopics
        | Query::Publish(_)
        | Query::TestConnection(..)
        | Query::PollTopicTree { .. }
        | Query::PollTrace { .. }
        | Query::StopTrace { .. } => answer_in_tenant(node, TenantId::DEFAULT, query).await,
        Query::OutageLogin { key_hash } => encode(&Ok(node.quorum.outage_login(&key_hash))),
        Query::Replicas => encode(&safe_stop::local_replicas(node).await),
        Query::LedGroups => encode(&node.core().map(fault_tolerance::led_groups)),
        Query::Scrub => encode(&scrub::local_status(node)),
        Query::StartScrub => encode(&scrub::start_locally(node)),
        Query::CountLost(request) => {
            encode(&scrub::discard_locally(node, request, DiscardMode::Count).await)
        }
        Query::DiscardLost(request) => {
            encode(&scrub::discard_locally(node, request, DiscardMode::Discard).await)
        }
        Query::RetryDeadLetters(request) => {
            encode(&Box::pin(retry::run_locally(node, *request)).await)
        }
        Query::DrainStatus => encode(&Ok(drain::local_status(node))),
        Query::Drain(action) => encode(&drain::change_locally(node, action)),
        Query::MoveClients { count, rate } => {
            node.broker.drainer.move_clients(count, rate);
            encode(&Ok(()))
        }
        Query::CheckConfig(values) => encode(&Ok(config::check_locally(node, values).await)),
        Query::ReleaseConfig => encode(&config::release_locally(node).await),
        Query::UnsealConfig { revision } => {
            let roles = from.map_or(node.config.node.roles, |peer| peer.roles);
            encode(&config::unseal(node, roles, revision).await)
        }
        Query::AwaitConfig { revision } => encode(&config::await_locally(node, revision).await),
        Query::Audit {
            action,
            actor,
            address,
        } => {
            let caller = reported_caller(from.as_ref(), &actor, address);
            encode(&audit_action(node, from.as_ref(), &caller, action).await)
        }
        Query::AuditPublish {
            actor,
            address,
            target,
        } => {
            let caller = reported_caller(from.as_ref(), &actor, address);
            encode(&audit_publish(node, &caller, target).await)
        }
        Query::Workers => encode(&Ok(workers::local_statuses(node))),
        Query::Deliveries { sink } => {
            encode(&Ok(workers::local_deliveries(node, ObjectId::new(sink))))
        }
        Query::ReconcileWorker { id } => {
            encode(&workers::reconcile_locally(node, ObjectId::new(id)).await)
        }
        Query::InheritFailure { id, worker } => {
            encode(&workers::inherit_failure(node, ObjectId::new(id), *worker))
        }
        Query::ConnectorState {
            id,
            secrets_version,
        } => encode(&workers::stored_state(node, from, ObjectId::new(id), secrets_version).await),
        Query::Births { sink, since, after } => {
            encode(&births::page(node, sink, since, after).await)
        }
        Query::ConnectedClients { from } => encode(&roll_call::list(node, &from).await),
        Query::ClientEpochs(clients) => encode(&roll_call::look_up(node, clients).await),
        Query::RepeatConnected { sink, clients } => {
            encode(&roll_call::repeat_locally(node, ObjectId::new(sink), clients).await)
        }
        Query::TenantClients(ids) => encode(&tenant_usage::core_usage(node, &ids)),
        Query::TenantLoad(ids) => encode(&Ok(tenant_usage::node_usage(node, &ids))),
        Query::TenantsInUse => encode(&tenant_usage::local_tenants_in_use(node)),
        Query::Relay {
            node: target,
            query,
        } => node.members.relay(NodeId::new(target), &query).await,
    }
}

fn reported_caller(from: Option<&KnownPeer>, actor: &str, address: Option<IpAddr>) -> Caller {
    Caller {
        address,
        via: from.map(|peer| peer.name.to_string()),
        ..Caller::local(actor)
    }
}

/// Writes the audit entry for a replicant's drain or reload, unless it has asked for too many.
async fn audit_action(
    node: &LocalNode,
    from: Option<&KnownPeer>,
    caller: &Caller,
    action: NodeAction,
) -> Result<(), Problem> {
    if let Some(peer) = from {
        let charged = node
            .replicant_audits
            .lock()
            .charge(peer.node, Instant::now());
        if charged.is_err() {
            return Err(try_again("this node has asked for too many audit entries"));
        }
    }
    let target = caller.via.clone().unwrap_or_default();
    node.audit(caller, action.name(), target).await;
    Ok(())
}

/// Writes the audit entry for messages that were published through a replicant's API.
async fn audit_publish(node: &LocalNode, caller: &Caller, target: String) -> Result<(), Problem> {
    // Each made-up tenant would get a share of the entries, at the expense of the real ones.
    if let Some(tenant) = tenant_of_actor(&caller.identity.actor)
        && node.view(|view| view.policy().tenants().id_of(tenant).is_none())?
    {
        return Err(unknown_tenant(tenant));
    }
    node.audit(caller, PUBLISH_ACTION, target).await;
    Ok(())
}

/// Whether `view` shows that `peer` is not a member. A certificate outlives its membership, and a
/// replicant's handshake refuses only the nodes whose removal it has seen.
///
/// A view that lacks its own node is still catching up, and cannot tell.
fn is_outsider(view: &ClusterView, peer: &KnownPeer) -> bool {
    let local_member = view.local_node().and_then(|node| view.member(node));
    // A certificate from an external CA proves only the name.
    let member = view.member(peer.node);
    local_member.is_some() && member.is_none_or(|member| member.name != peer.name)
}

/// Returns an empty response for a query that does not concern one tenant.
async fn answer_in_tenant(node: &LocalNode, tenant: TenantId, query: Query) -> Bytes {
    match query {
        Query::Clients {
            ids,
            include_details,
        } => encode(&clients::local_clients(node, tenant, &ids, include_details).await),
        Query::Kick { client } => encode(&clients::kick_locally(node, tenant, &client).await),
        Query::FindClients(text) => encode(&finder::find_clients(node, tenant, text).await),
        Query::ExpandClientId(cursor) => {
            encode(&paging::expand_client_id(node, tenant, &cursor).await)
        }
        Query::Disconnects { client, limit } => {
            let client = client.as_deref();
            encode(&clients::local_disconnects(node, tenant, client, limit))
        }
        Query::ClientRecords { client, addresses } => {
            encode(&diagnosis::local_records(node, tenant, &client, &addresses).await)
        }
        Query::HasLostRight { client } => {
            encode(&stored_rights::has_lost_right(node, tenant, &client).await)
        }
        Query::Subscribers(query) => {
            encode(&subscribers::local_subscribers(node, tenant, &query).await)
        }
        Query::UnownedSubscribers(query) => {
            encode(&subscribers::unowned_subscribers(node, tenant, &query).await)
        }
        Query::UnfitConsumer { queue, topics } => {
            encode(&consumers::find_local(node, tenant, &queue, &topics).await)
        }
        Query::GroupMembers(groups) => encode(&routes::local_member_counts(node, tenant, &groups)),
        Query::GroupLoads(groups) => {
            encode(&routes::local_group_loads(node, tenant, &groups).await)
        }
        Query::GroupBacklogs(groups) => {
            encode(&routes::group_backlogs(node, tenant, &groups).await)
        }
        Query::RankClients(query) => {
            encode(&traffic::rank_local_clients(node, tenant, query).await)
        }
        Query::RankTopics => encode(&traffic::local_topic_rates(node, tenant)),
        Query::PollTopicTree { actor, request } => {
            encode(&traffic::poll_local_tree(node, tenant, actor, &request))
        }
        Query::PollTrace {
            id,
            request,
            cursor,
        } => encode(&trace::poll_locally(node, tenant, id, &request, cursor)),
        Query::StopTrace { id } => {
            encode(&node.broker().map(|broker| broker.tracer().stop(tenant, id)))
        }
        Query::TestConnection(kind, settings) => {
            encode(&workers::test_locally(node, tenant, kind, &settings).await)
        }
        Query::Publish(request) => encode(&publish::publish_locally(node, tenant, &request).await),
        _ => Bytes::new(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::lease::Lease;
    use quorate_model::cluster::member::{Liveness, Member, NODE_KEY_BYTES, Roles};
    use quorate_model::cluster::node_name::NodeName;
    use quorate_model::ids::Incarnation;
    use quorate_model::state::change::Change;

    use super::*;

    fn peer(id: u64, name: &str) -> KnownPeer {
        KnownPeer {
            node: NodeId::new(id),
            incarnation: Incarnation::new(1),
            name: NodeName::new(name).unwrap(),
            roles: Roles::Replicant,
            protocol: 4,
        }
    }

    fn admit(view: &mut ClusterView, peer: &KnownPeer) {
        view.apply_change(&Change::MemberSet(Member {
            id: peer.node,
            name: peer.name.clone(),
            roles: peer.roles,
            key: [0; NODE_KEY_BYTES],
            addresses: Vec::new(),
            version: String::new(),
            max_version: 4,
            memory_limit: None,
            incarnation: peer.incarnation,
            liveness: Liveness::Up,
            lease: Lease::default(),
            retiring: false,
        }));
    }

    #[test]
    fn removed_node_and_impostor_are_outsiders() {
        let local = peer(1, "local@host");
        let other = peer(2, "other@host");
        let mut view = ClusterView::new(1);
        view.set_local_node(local.node);
        assert!(!is_outsider(&view, &other), "the view is catching up");

        admit(&mut view, &local);
        admit(&mut view, &other);
        assert!(!is_outsider(&view, &other));
        assert!(is_outsider(&view, &peer(2, "impostor@host")));

        view.apply_change(&Change::MemberRemoved { node: other.node });
        assert!(is_outsider(&view, &other));
    }
}
