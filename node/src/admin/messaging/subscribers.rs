//! Finds the subscribers of a topic or filter on all nodes: `/api/v1/subscribers`.

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    Problem, SubscriberInfo, SubscriberList, SubscriberQuery, SubscriptionInfo, TenantParam,
};
use quorate_admin::{PageRequest, QueryParams};
use quorate_broker::SubscriptionReport;
use quorate_model::ids::TenantId;
use quorate_model::object::{stored_filter, subscribed_filter};
use quorate_model::retained::QoS;
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::report::SubscriptionSelector;
use quorate_model::state::ClusterState;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use utoipa_axum::routes;

use crate::admin::access::blocking;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::scope::Scope;

/// Limits the client IDs and filters in a list. Clients choose them, and each can have 64 KiB.
const MAX_NAME_BYTES: usize = 2 << 20;

pub(super) fn router() -> Router {
    Router::new().routes(routes!(list_subscribers))
}

/// List the clients that would receive a topic, or that subscribe to a filter.
#[utoipa::path(
    get, path = "/api/v1/subscribers", tag = "topics",
    params(SubscriberQuery, TenantParam),
    responses((status = OK, body = SubscriberList), Problem)
)]
async fn list_subscribers(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(query): QueryParams<SubscriberQuery>,
) -> Result<Json<SubscriberList>, Problem> {
    all_subscribers(&node, scope.tenant, query).await.map(Json)
}

async fn all_subscribers(
    node: &LocalNode,
    tenant: TenantId,
    query: SubscriberQuery,
) -> Result<SubscriberList, Problem> {
    let (_, limit) = parse(tenant, &query)?;
    let members = &node.members;
    let unowned = Query::UnownedSubscribers(query.clone()).in_tenant(tenant);
    let owned = Query::Subscribers(query).in_tenant(tenant);
    let (responses, unowned) = tokio::join!(
        members.ask_all::<SubscriberList>(members.serving(), |_| owned.clone()),
        members.ask_any_core::<SubscriberList>(&unowned),
    );
    let mut all = SubscriberList {
        unreachable: responses.unreachable,
        ..unowned?
    };
    for (_, list) in responses.received {
        all.subscribers.extend(list.subscribers);
        all.total += list.total;
    }
    omit_longest(&mut all.subscribers, |info| {
        info.client.len() + info.subscription.filter.len()
    });
    all.subscribers.sort_by(|a, b| a.client.cmp(&b.client));
    all.subscribers.truncate(limit);
    Ok(all)
}

/// Removes the rows with the longest names until the others fit `MAX_NAME_BYTES`. If it removes
/// any, the order of the others changes.
fn omit_longest<T>(rows: &mut Vec<T>, name_bytes: fn(&T) -> usize) {
    let mut total: usize = rows.iter().map(name_bytes).sum();
    if total <= MAX_NAME_BYTES {
        return;
    }
    rows.sort_by_key(name_bytes);
    while total > MAX_NAME_BYTES
        && let Some(longest) = rows.pop()
    {
        total -= name_bytes(&longest);
    }
}

fn parse(
    tenant: TenantId,
    query: &SubscriberQuery,
) -> Result<(SubscriptionSelector, usize), Problem> {
    let selector = match (query.topic.as_deref(), query.filter.as_deref()) {
        (Some(topic), None) => {
            let topic = TopicName::in_tenant(tenant, topic).map_err(Problem::usage)?;
            SubscriptionSelector::Matching(topic)
        }
        (None, Some(filter)) => {
            let filter = TopicFilter::in_tenant(tenant, filter).map_err(Problem::usage)?;
            SubscriptionSelector::Exactly(stored_filter(filter))
        }
        _ => return Err(Problem::usage("give either a topic or a filter")),
    };
    let limit = PageRequest::check_limit(query.limit.unwrap_or(PageRequest::DEFAULT_LIMIT))?;
    Ok((selector, limit as usize))
}

pub(in crate::admin) async fn local_subscribers(
    node: &LocalNode,
    tenant: TenantId,
    query: &SubscriberQuery,
) -> Result<SubscriberList, Problem> {
    let (selector, limit) = parse(tenant, query)?;
    let (mut reports, total) = node.broker()?.subscribers(selector, limit).await;
    omit_longest(&mut reports, |report| {
        report.client.as_str().len() + report.subscription.filter.as_str().len()
    });
    let to_info = |report: &SubscriptionReport| SubscriberInfo {
        client: report.client.plain().to_owned(),
        node: Some(node.config.node.name.to_string()),
        connected: report.is_connected,
        subscription: subscription_info(report),
    };
    Ok(SubscriberList {
        subscribers: reports.iter().take(limit).map(to_info).collect(),
        total: total as u64,
        unreachable: Vec::new(),
    })
}

pub(in crate::admin) async fn unowned_subscribers(
    node: &LocalNode,
    tenant: TenantId,
    query: &SubscriberQuery,
) -> Result<SubscriberList, Problem> {
    let (selector, limit) = parse(tenant, query)?;
    let copy = |state: &ClusterState| (state.sessions_snapshot(), state.owners_snapshot());
    let (sessions, owners) = node.read_clients(copy)?;
    let scan =
        blocking(move || Ok(sessions.unowned_subscribers(&owners, tenant, &selector, limit)));
    let (mut found, total) = scan.await?;
    omit_longest(&mut found, |(client, subscription)| {
        client.as_str().len() + subscription.filter.as_str().len()
    });
    let to_info = |(client, subscription): &(ClientId, Subscription)| SubscriberInfo {
        client: client.plain().to_owned(),
        node: None,
        connected: false,
        subscription: stored_subscription_info(subscription),
    };
    Ok(SubscriberList {
        subscribers: found.iter().map(to_info).collect(),
        total: total as u64,
        unreachable: Vec::new(),
    })
}

pub(super) fn subscription_info(report: &SubscriptionReport) -> SubscriptionInfo {
    let info = stored_subscription_info(&report.subscription);
    SubscriptionInfo {
        stored: info.stored && report.is_persistent,
        allowed: Some(report.is_allowed),
        ..info
    }
}

/// Describes a subscription of a persistent session.
pub(super) fn stored_subscription_info(subscription: &Subscription) -> SubscriptionInfo {
    let params = subscription.params;
    SubscriptionInfo {
        filter: subscribed_filter(&subscription.filter).into_owned(),
        qos: params.qos as u8,
        no_local: params.no_local,
        retain_as_published: params.retain_as_published,
        stored: params.qos != QoS::AtMostOnce || params.was_logged,
        allowed: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_that_is_too_large_loses_only_its_longest_names() {
        let half = MAX_NAME_BYTES / 2;
        let mut rows = vec![half, 7, 3];
        omit_longest(&mut rows, |bytes| *bytes);
        assert_eq!(rows, [half, 7, 3]);

        rows.extend([half + 1, half + 2, 5]);
        omit_longest(&mut rows, |bytes| *bytes);
        assert_eq!(rows, [3, 5, 7, half]);
    }
}
