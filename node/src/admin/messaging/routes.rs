//! Routes and shared subscription groups: `/api/v1/routes` and `groups`. They are read
//! from this node's view.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    BacklogInfo, GroupInfo, GroupPage, Problem, RouteInfo, RoutePage, TenantParam,
};
use quorate_admin::{PageRequest, QueryParams};
use quorate_model::RouteList;
use quorate_model::ids::{NodeId, TenantId};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use serde::{Deserialize, Serialize};
use utoipa_axum::routes;

use super::paging::{KeyKind, fetch_page};
use super::sessions::backlog_info;
use crate::admin::access::blocking;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::scope::Scope;
use crate::admin::search::Search;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_routes))
        .routes(routes!(match_routes))
        .routes(routes!(list_groups))
}

/// List subscribed topic filters and the nodes that have subscribers for them.
#[utoipa::path(
    get,
    path = "/api/v1/routes",
    tag = "clients",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = RoutePage), Problem)
)]
async fn list_routes(
    State(node): HandlerState,
    Scope { tenant, .. }: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<RoutePage>, Problem> {
    route_page(&node, tenant, page, move |list, from, limit| {
        list.search(tenant, &search, from, limit)
    })
    .await
    .map(Json)
}

/// List the shared subscription groups.
#[utoipa::path(
    get, path = "/api/v1/groups", tag = "topics",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = GroupPage), Problem)
)]
async fn list_groups(
    State(node): HandlerState,
    Scope { tenant, .. }: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<GroupPage>, Problem> {
    let found = route_page(&node, tenant, page, move |list, from, limit| {
        list.search_groups(tenant, &search, from, limit)
    });
    let RoutePage {
        routes,
        total,
        next,
    } = found.await?;
    let mut groups: Vec<_> = node.view(|view| {
        let to_info = |RouteInfo { filter, nodes }| GroupInfo {
            stored: TopicFilter::in_tenant(tenant, &filter)
                .is_ok_and(|filter| view.has_route(NodeId::LOG, &filter)),
            filter,
            nodes,
            members: 0,
            backlog: None,
            queued: 0,
            delivered: 0,
        };
        routes.into_iter().map(to_info).collect()
    })?;
    add_group_counts(&node, tenant, &mut groups).await;
    Ok(Json(GroupPage {
        groups,
        total,
        next,
    }))
}

/// Adds what the nodes that respond know about each group.
async fn add_group_counts(node: &LocalNode, tenant: TenantId, groups: &mut [GroupInfo]) {
    let filters: Vec<_> = groups.iter().map(|group| group.filter.clone()).collect();
    let members = &node.members;
    let count_query = Query::GroupMembers(filters.clone()).in_tenant(tenant);
    let load_query = Query::GroupLoads(filters.clone()).in_tenant(tenant);
    let backlog_query = Query::GroupBacklogs(filters).in_tenant(tenant);
    let (counts, loads, backlogs) = tokio::join!(
        members.ask_all::<Vec<u64>>(members.serving(), |_| count_query.clone()),
        members.ask_all::<Vec<NodeGroupLoad>>(members.serving(), |_| load_query.clone()),
        members.ask_any_core::<Vec<BacklogInfo>>(&backlog_query),
    );
    for (_, counts) in counts.received {
        for (group, count) in groups.iter_mut().zip(counts) {
            group.members = group.members.saturating_add(count);
        }
    }
    for (_, loads) in loads.received {
        for (group, load) in groups.iter_mut().zip(loads) {
            group.queued = group.queued.saturating_add(load.queued);
            group.delivered = group.delivered.saturating_add(load.delivered);
        }
    }
    for (group, backlog) in groups.iter_mut().zip(backlogs.unwrap_or_default()) {
        group.backlog = group.stored.then_some(backlog);
    }
}

/// One node's part of the counts in `GroupInfo`.
#[derive(Serialize, Deserialize)]
pub(in crate::admin) struct NodeGroupLoad {
    queued: u64,
    delivered: u64,
}

fn parse_groups(tenant: TenantId, groups: &[String]) -> Result<Vec<TopicFilter>, Problem> {
    let groups = groups.iter().take(PageRequest::MAX_LIMIT as usize);
    let parse = |group: &String| TopicFilter::in_tenant(tenant, group);
    let parsed: Result<_, _> = groups.map(parse).collect();
    parsed.map_err(Problem::usage)
}

pub(in crate::admin) async fn local_group_loads(
    node: &LocalNode,
    tenant: TenantId,
    groups: &[String],
) -> Result<Vec<NodeGroupLoad>, Problem> {
    let groups = parse_groups(tenant, groups)?;
    let loads = node.broker()?.group_loads(groups).await;
    let loads = loads.into_iter().map(|load| NodeGroupLoad {
        queued: load.queued,
        delivered: load.delivered,
    });
    Ok(loads.collect())
}

pub(in crate::admin) async fn group_backlogs(
    node: &LocalNode,
    tenant: TenantId,
    groups: &[String],
) -> Result<Vec<BacklogInfo>, Problem> {
    let groups = parse_groups(tenant, groups)?;
    let readers: Vec<_> = groups.into_iter().map(ReaderId::Group).collect();
    let backlogs = node.core()?.backlogs_of(&readers).await;
    Ok(backlogs.iter().map(backlog_info).collect())
}

pub(in crate::admin) fn local_member_counts(
    node: &LocalNode,
    tenant: TenantId,
    groups: &[String],
) -> Result<Vec<usize>, Problem> {
    let broker = node.broker()?;
    let groups = parse_groups(tenant, groups)?;
    let counts = groups.iter().map(|group| broker.member_count(group));
    Ok(counts.collect())
}

#[derive(Deserialize)]
struct TopicQuery {
    topic: String,
}

/// List the filters that match a topic, and the nodes that its messages are sent to.
#[utoipa::path(
    get,
    path = "/api/v1/routes/match",
    tag = "clients",
    params(
        ("topic" = String, Query, description = "Topic name, without wildcards"),
        PageRequest,
        TenantParam
    ),
    responses((status = OK, body = RoutePage), Problem)
)]
async fn match_routes(
    State(node): HandlerState,
    Scope { tenant, .. }: Scope,
    QueryParams(query): QueryParams<TopicQuery>,
    page: PageRequest,
) -> Result<Json<RoutePage>, Problem> {
    let topic = TopicName::in_tenant(tenant, &query.topic).map_err(|error| {
        Problem::usage(error).with_hint("use a topic name without wildcards, like plant/7/heat")
    })?;
    let scan = move |list: &RouteList, from: &str, limit| list.matching(&topic, from, limit);
    route_page(&node, tenant, page, scan).await.map(Json)
}

/// Filters with their nodes, and the total across all pages.
type Found = (BTreeMap<TopicFilter, Vec<NodeId>>, usize);

/// Returns one page of the routes that `scan` finds, given the stored text to start at and a limit.
async fn route_page(
    node: &LocalNode,
    tenant: TenantId,
    page: PageRequest,
    scan: impl Fn(&RouteList, &str, usize) -> Found + Clone + Send + Sync + 'static,
) -> Result<RoutePage, Problem> {
    let fetch = |from: String, limit: u32| {
        let scan = scan.clone();
        async move {
            let from = TopicFilter::qualify_start(tenant, &from);
            // A scan may visit millions of rows. It runs on the blocking pool, and on a copy of the
            // route table so that the view does not stay locked.
            let list = node.view(ClusterView::route_list)?;
            let (found, total) = blocking(move || Ok(scan(&list, &from, limit as usize))).await?;
            let node_name = node.node_names();
            let to_info = |(filter, nodes): (TopicFilter, Vec<NodeId>)| RouteInfo {
                filter: filter.plain().into_owned(),
                nodes: nodes.into_iter().map(&node_name).collect(),
            };
            let routes: Vec<RouteInfo> = found.into_iter().map(to_info).collect();
            Ok((routes, total as u64))
        }
    };
    let key = |route: &RouteInfo| route.filter.clone();
    let found = fetch_page(node, tenant, KeyKind::Filter, &page, fetch, key).await?;
    Ok(RoutePage {
        routes: found.rows,
        total: found.total,
        next: found.next,
    })
}
