//! Routes: `/api/v1/routes`. They are read from this node's view.

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{Code, Problem, RouteInfo, RoutePage};
use quorate_admin::{PageRequest, QueryParams};
use quorate_model::ids::NodeId;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use serde::Deserialize;
use utoipa_axum::routes;

use super::local_node::{HandlerState, LocalNode, Router};
use super::problems::not_in_cluster;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_routes))
        .routes(routes!(match_routes))
}

/// List subscribed topic filters and the nodes that have subscribers for them.
#[utoipa::path(
    get,
    path = "/api/v1/routes",
    tag = "clients",
    params(PageRequest),
    responses((status = OK, body = RoutePage), Problem)
)]
async fn list_routes(
    State(node): HandlerState,
    page: PageRequest,
) -> Result<Json<RoutePage>, Problem> {
    route_page(&node, None, page).await.map(Json)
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
        PageRequest
    ),
    responses((status = OK, body = RoutePage), Problem)
)]
async fn match_routes(
    State(node): HandlerState,
    QueryParams(query): QueryParams<TopicQuery>,
    page: PageRequest,
) -> Result<Json<RoutePage>, Problem> {
    let topic = TopicName::new(query.topic).map_err(|error| {
        Problem::usage(error).with_hint("use a topic name without wildcards, like plant/7/heat")
    })?;
    route_page(&node, Some(topic), page).await.map(Json)
}

/// Returns one page of routes, restricted to filters that match `topic` if it is given.
async fn route_page(
    node: &LocalNode,
    topic: Option<TopicName>,
    page: PageRequest,
) -> Result<RoutePage, Problem> {
    let from = page.from.clone().map(TopicFilter::new).transpose();
    let from = from.map_err(Problem::usage)?;
    // A scan may visit millions of rows. It runs on the blocking pool, and on a copy of the route
    // table so that the view does not stay locked.
    let mut list = None;
    node.cluster.view(|view| list = Some(view.route_list()));
    let list = list.ok_or_else(not_in_cluster)?;
    let limit = page.limit as usize + 1;
    let scan = tokio::task::spawn_blocking(move || {
        let total = match &topic {
            Some(topic) => list.count_matching(topic),
            None => list.len(),
        };
        (total, list.page(topic.as_ref(), from.as_ref(), limit))
    });
    let (total, found) = scan
        .await
        .map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let node_name = node.node_names();
    let to_info = |(filter, nodes): (TopicFilter, Vec<NodeId>)| RouteInfo {
        filter: filter.to_string(),
        nodes: nodes.into_iter().map(&node_name).collect(),
    };
    let mut routes: Vec<RouteInfo> = found.into_iter().map(to_info).collect();
    let next = page.truncate(&mut routes, |route| route.filter.clone());
    Ok(RoutePage {
        routes,
        total: total as u64,
        next,
    })
}
