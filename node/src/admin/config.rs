//! The configuration of a running node: `/api/v1/config`.

use axum::Json;
use axum::extract::State;
use quorate_admin::QueryParams;
use quorate_admin::api::{NodeConfig, Problem};
use serde::Deserialize;
use utoipa_axum::routes;

use super::local_node::{HandlerState, LocalNode, Router};
use super::members::Query;

pub(super) fn router() -> Router {
    Router::new().routes(routes!(show_config))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ConfigQuery {
    /// Name of the node (default: the responding one)
    node: Option<String>,
}

/// Get a node's effective configuration, with the origin of each value.
#[utoipa::path(
    get, path = "/api/v1/config", tag = "node",
    params(ConfigQuery),
    responses((status = OK, body = NodeConfig), Problem)
)]
async fn show_config(
    State(node): HandlerState,
    QueryParams(query): QueryParams<ConfigQuery>,
) -> Result<Json<NodeConfig>, Problem> {
    let Some(name) = query.node else {
        return Ok(Json(local_config(&node)));
    };
    let member = node.members.find(&name)?;
    node.members.ask(member.id, &Query::Config).await.map(Json)
}

pub(super) fn local_config(node: &LocalNode) -> NodeConfig {
    NodeConfig {
        node: node.config.node.name.to_string(),
        entries: node.config_entries.clone(),
    }
}
