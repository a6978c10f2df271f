//! The configuration of running nodes: `/api/v1/config`, `/api/v1/cluster/config` and
//! `/api/v1/node/reload`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{ClusterConfig, Code, ConfigApplied, ConfigReloaded, NodeConfig, Problem};
use quorate_admin::{JsonBody, PathParam, QueryParams};
use quorate_conf::ConfigError;
use quorate_model::state::command::Command;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::access::blocking;
use super::caller::Caller;
use super::local_node::{HandlerState, LocalNode, Router};
use super::members::{NodeAction, Query};
use crate::live_config;

/// How long a node waits for a change to reach its view. Shorter than the timeout of a query.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A longer description of a change is cut off in the audit log.
const MAX_AUDITED_CHARS: usize = 512;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(show_config))
        .routes(routes!(cluster_config, set_config))
        .routes(routes!(unset_config))
        .routes(routes!(reload_config))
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
        entries: live_config::entries(&node.live_config.get()),
    }
}

/// List the keys that are set for the whole cluster.
#[utoipa::path(
    get, path = "/api/v1/cluster/config", tag = "cluster",
    responses((status = OK, body = ClusterConfig), Problem)
)]
async fn cluster_config(State(node): HandlerState) -> Result<Json<ClusterConfig>, Problem> {
    let values = node.view(|view| view.config().values.iter().cloned().collect())?;
    Ok(Json(ClusterConfig { values }))
}

/// Set keys for the whole cluster, and leave the others as they are. Nothing changes if any value
/// is invalid on any node.
#[utoipa::path(
    post, path = "/api/v1/cluster/config", tag = "cluster",
    request_body = ClusterConfig,
    responses((status = OK, body = ConfigApplied), Problem)
)]
async fn set_config(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<ClusterConfig>,
) -> Result<Json<ConfigApplied>, Problem> {
    if request.values.is_empty() {
        return Err(Problem::usage("the request sets no key"));
    }
    let pairs = request
        .values
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let target = Vec::from_iter(pairs)
        .join(" ")
        .chars()
        .take(MAX_AUDITED_CHARS)
        .collect();
    let edit = |values: &mut BTreeMap<String, String>| {
        values.extend(request.values);
        Ok(())
    };
    change(&node, &caller, "config.set", target, edit).await
}

/// Remove a cluster-wide value, so that each node uses its own again.
#[utoipa::path(
    delete, path = "/api/v1/cluster/config/{key}", tag = "cluster",
    params(("key" = String, Path, description = "Full name of the key")),
    responses((status = OK, body = ConfigApplied), Problem)
)]
async fn unset_config(
    State(node): HandlerState,
    caller: Caller,
    PathParam(key): PathParam<String>,
) -> Result<Json<ConfigApplied>, Problem> {
    let edit = |values: &mut BTreeMap<String, String>| {
        values.remove(&key).map(drop).ok_or_else(|| {
            Problem::new(Code::NotFound, format!("{key} is not set for the cluster"))
                .with_hint("run `quorate config show --origin` to see where its value comes from")
        })
    };
    change(&node, &caller, "config.unset", key.clone(), edit).await
}

/// Has all nodes check the edited values, commits them, and waits until they are in force.
async fn change(
    node: &LocalNode,
    caller: &Caller,
    action: &'static str,
    target: String,
    edit: impl FnOnce(&mut BTreeMap<String, String>) -> Result<(), Problem>,
) -> Result<Json<ConfigApplied>, Problem> {
    // Concurrent changes through this core take turns. Those through others fail the commit.
    let _turn = node.config_change.lock().await;
    let current = node.read(|state| state.view().config().clone()).await?;
    let before = BTreeMap::from_iter(current.values);
    let mut values = before.clone();
    edit(&mut values)?;
    let values = Vec::from_iter(values);
    check_locally(node, &values)?;

    let members = node.members.select(|_| true);
    let check = |_: &_| Query::CheckConfig(values.clone());
    let checks = node
        .members
        .ask_all::<Result<ConfigCheck, Problem>>(members.clone(), check)
        .await;
    let new_keys = values
        .iter()
        .map(|(key, _)| key)
        .filter(|key| !before.contains_key(*key));
    let mut unused = BTreeSet::from_iter(new_keys);
    let mut warnings = BTreeSet::new();
    for (member, check) in checks.received {
        let check = check.map_err(|problem| Problem {
            error: format!("on {}: {}", member.name, problem.error),
            ..problem
        })?;
        unused.retain(|key| !check.used.contains(key));
        warnings.extend(check.warnings);
    }
    if let Some(key) = unused.first() {
        return Err(Problem::usage(format!(
            "{key}: no running node has this listener"
        )));
    }

    let command = Command::Configure {
        expected: current.revision,
        values,
    };
    let (revision, _) = node.commit(caller, action, target, command).await?;
    let revision = revision.get();
    let applied = node
        .members
        .ask_all::<()>(members, |_| Query::AwaitConfig { revision })
        .await;
    Ok(Json(ConfigApplied {
        unconfirmed: applied.unreachable,
        warnings: Vec::from_iter(warnings),
    }))
}

/// What valid cluster-wide values would mean for one node.
#[derive(Serialize, Deserialize)]
pub(super) struct ConfigCheck {
    /// The keys that apply to it.
    used: Vec<String>,
    warnings: Vec<String>,
}

pub(super) fn check_locally(
    node: &LocalNode,
    values: &[(String, String)],
) -> Result<ConfigCheck, Problem> {
    let config = node.live_config.preview(values);
    let config = config.map_err(|error| to_problem(Code::Usage, &error))?;
    let keys = values.iter().map(|(key, _)| key.clone());
    Ok(ConfigCheck {
        used: keys.filter(|key| config.has_key(key)).collect(),
        warnings: config.warnings.iter().map(ToString::to_string).collect(),
    })
}

pub(super) async fn await_locally(node: &LocalNode, revision: u64) -> Result<(), Problem> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while node.view(|view| view.revision().get())? < revision {
        if Instant::now() >= deadline {
            return Err(Problem::new(Code::TryAgain, "the node lags behind"));
        }
        sleep(POLL_INTERVAL).await;
    }
    node.live_config.sync(&node.cluster);
    Ok(())
}

/// Make this node read its configuration file again, and then its listeners' certificates and
/// revocation lists. An invalid file does not take effect.
#[utoipa::path(
    post, path = "/api/v1/node/reload", tag = "node",
    responses((status = OK, body = ConfigReloaded), Problem)
)]
async fn reload_config(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<ConfigReloaded>, Problem> {
    let reloaded = reload(&node, &caller).await?;
    if let Err(error) = node.broker.reloader.reload().await {
        let message = format!(
            "{error}; the configuration was reloaded, but this listener keeps its previous \
             certificates and revocation lists"
        );
        return Err(Problem::new(Code::Configuration, message));
    }
    Ok(Json(reloaded))
}

pub(crate) async fn reload_on_signal(node: &LocalNode) {
    if let Err(problem) = reload(node, &Caller::local("SIGHUP")).await {
        tracing::error!(error = problem.error, "configuration not reloaded");
    }
    // The reloader logs the outcome.
    let _ = node.broker.reloader.reload().await;
}

async fn reload(node: &LocalNode, caller: &Caller) -> Result<ConfigReloaded, Problem> {
    let config = Arc::clone(&node.live_config);
    let reload = move || {
        config
            .reload()
            .map_err(|error| to_problem(Code::Configuration, &error))
    };
    let reloaded = blocking(reload).await?;
    tracing::info!(changed = reloaded.changed.len(), "configuration reloaded");
    if !reloaded.needs_restart.is_empty() {
        tracing::warn!(
            keys = reloaded.needs_restart.join(", "),
            "some changes need a restart"
        );
    }
    node.audit_own(caller, NodeAction::Reload).await;
    Ok(reloaded)
}

fn to_problem(code: Code, error: &ConfigError) -> Problem {
    let messages = error.problems().iter().map(|problem| problem.message());
    Problem {
        error: format!(
            "{}; nothing was changed",
            Vec::from_iter(messages).join("; ")
        ),
        hint: error
            .problems()
            .iter()
            .find_map(|problem| problem.hint().map(str::to_owned)),
        code,
    }
}
