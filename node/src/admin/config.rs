//! The configuration of running nodes: `/api/v1/config`, `/api/v1/cluster/config` and
//! `/api/v1/node/reload`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    ClusterConfig, Code, ConfigApplied, ConfigReloaded, DiscardOptions, NodeConfig, Problem,
};
use quorate_admin::{JsonBody, PathParam, QueryParams};
use quorate_conf::{REDACTED, SessionsConfig, is_for_cores_only, is_sealed, masked, table_entry};
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::object::Options;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Command, SealedConfig};
use quorate_transport::sleep_aligned;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::access::{blocking, local_policy};
use super::caller::Caller;
use super::discard::{self, Loss};
use super::local_node::{Consistency, HandlerState, LocalNode, Router};
use super::members::{NodeAction, Query, Responses};
use crate::live_config::{self, ConfigCheck, LiveConfig, ReloadPreview, is_within};

/// How long a node waits for a change to reach its view. Shorter than the timeout of a query.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often a node looks for a change that no core has told it about.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// A longer description of a change is cut off in the audit log.
const MAX_AUDITED_CHARS: usize = 512;
const CONFIG_FILE: &str = "configuration file";
/// These sections and keys decide whether a listener asks for credentials.
const AUTHENTICATORS: [&str; 3] = ["auth.jwt", "auth.http", "auth.postgres"];
const PROTECTING_LISTENER_KEYS: [&str; 4] = ["authenticators", "client_ca", "tenant", "verify"];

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
/// is invalid on any node, or cannot be put into force there.
#[utoipa::path(
    post, path = "/api/v1/cluster/config", tag = "cluster",
    params(DiscardOptions),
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
    let version = node.read(|state| state.view().cluster_version()).await?;
    for (key, value) in &request.values {
        v3::check_key(key, value, version)?;
    }
    let pairs = request
        .values
        .iter()
        .map(|(key, value)| format!("{key}={}", masked(key, value)));
    let target = Vec::from_iter(pairs)
        .join(" ")
        .chars()
        .take(MAX_AUDITED_CHARS)
        .collect();
    let keys = Vec::from_iter(request.values.keys().cloned());
    let edit = |values: &mut BTreeMap<String, String>| {
        // An entry that was set by itself would override that of a new table.
        let is_replaced = |set: &str| request.values.keys().any(|key| covers(key, set));
        values.retain(|set, _| request.values.contains_key(set) || !is_replaced(set));
        for (key, value) in request.values {
            if !is_mask(&key, &value) {
                values.insert(key, value);
            } else if values
                .get(&key)
                .is_none_or(|old| masked(&key, old) != value)
            {
                return Err(Problem::usage(format!(
                    "{key}: `{REDACTED}` only stands for a secret; give its value"
                )));
            }
        }
        Ok(())
    };
    change(&node, &caller, "config.set", target, &keys, edit).await
}

/// Remove a cluster-wide value, or all those of a section such as `listeners.tcp.NAME`, so that
/// each node uses its own again.
#[utoipa::path(
    delete, path = "/api/v1/cluster/config/{key}", tag = "cluster",
    params(("key" = String, Path, description = "Full name of the key"), DiscardOptions),
    responses((status = OK, body = ConfigApplied), Problem)
)]
async fn unset_config(
    State(node): HandlerState,
    caller: Caller,
    PathParam(key): PathParam<String>,
) -> Result<Json<ConfigApplied>, Problem> {
    let edit = |values: &mut BTreeMap<String, String>| {
        let count = values.len();
        values.retain(|set, _| !covers(&key, set));
        if values.len() < count {
            return Ok(());
        }
        let problem = Problem::new(Code::NotFound, format!("{key} is not set for the cluster"));
        Err(problem
            .with_hint("run `quorate config show --origin` to see where its value comes from"))
    };
    let keys = [key.clone()];
    change(&node, &caller, "config.unset", key.clone(), &keys, edit).await
}

/// Whether setting or unsetting `path` does away with the cluster-wide value of `key`.
fn covers(path: &str, key: &str) -> bool {
    match table_entry(path) {
        Some(entry) => table_entry(key) == Some(entry),
        None => is_within(key, path),
    }
}

/// Has all nodes check the edited values, commits them, and waits until they are in force.
/// If a node fails in spite of its check, commits the previous values again.
///
/// `keys` are those that the request names. With a `sessions.*` key, it confirms those limits, even
/// if no value changes: an interrupted request may have committed them without doing so.
async fn change(
    node: &LocalNode,
    caller: &Caller,
    action: &'static str,
    target: String,
    keys: &[String],
    edit: impl FnOnce(&mut BTreeMap<String, String>) -> Result<(), Problem>,
) -> Result<Json<ConfigApplied>, Problem> {
    // Concurrent changes through this core take turns. Those through others fail the commit.
    let _turn = node.config_change.lock().await;
    let current = node.read(ClusterState::unsealed_config).await?;
    let before = BTreeMap::from_iter(current.values);
    let mut values = before.clone();
    edit(&mut values)?;
    let values = Vec::from_iter(values);
    // An error that all nodes would find is reported without a node's name.
    let draft = values.clone();
    let preview = move |config: &LiveConfig| Ok(config.preview(&draft)?.config.sessions);
    let limits = in_background(node, preview).await?;
    let sets_limits = keys.iter().any(|key| is_within(key, "sessions"));
    // Limits that await a confirmation must not hold up other changes.
    let new_limits = sets_limits.then_some(&limits);
    let checks = match validate(node, caller, &before, &values, new_limits).await {
        Ok(checks) => checks,
        Err(problem) => {
            release_everywhere(node).await;
            return Err(problem);
        }
    };

    let command = seal(current.revision, values);
    let revision = match node.commit(caller, action, target.clone(), command).await {
        Ok((revision, _)) => revision,
        Err(problem) => {
            release_unless_pending(node, current.revision, &problem).await;
            return Err(problem);
        }
    };
    let applied = await_everywhere(node, revision).await;
    let mut warnings =
        BTreeSet::from_iter(checks.values().flat_map(|check| check.warnings.clone()));
    for member in node.members.select(|_| true) {
        let Some(check) = checks.get(&member.id) else {
            continue;
        };
        for entries in keys.iter().filter_map(|key| check.leftovers.get(key)) {
            warnings.insert(format!(
                "on {}: these entries stay in force until you remove them there: {}",
                member.name,
                entries.join(", ")
            ));
        }
    }
    for (member, problems) in applied.received {
        for problem in problems.unwrap_or_default() {
            let check = checks.get(&member.id);
            if check.is_some_and(|check| !check.problems.contains(&problem)) {
                let command = seal(revision, Vec::from_iter(before));
                let cause = format!("on {}: {problem}", member.name);
                return Err(revert(node, caller, target, command, &cause).await);
            }
            warnings.insert(format!("not in force on {}: {problem}", member.name));
        }
    }
    if sets_limits {
        confirm_limits(node, &limits).await?;
    }
    Ok(Json(ConfigApplied {
        unconfirmed: applied.unreachable,
        warnings: Vec::from_iter(warnings),
    }))
}

/// Leaves the sockets and files of `values` reserved on the nodes that have accepted them.
async fn validate(
    node: &LocalNode,
    caller: &Caller,
    before: &BTreeMap<String, String>,
    values: &[(String, String)],
    new_limits: Option<&SessionsConfig>,
) -> Result<BTreeMap<NodeId, ConfigCheck>, Problem> {
    let checks = check_everywhere(node, values).await?;
    for (key, _) in values {
        if !before.contains_key(key) {
            require_effect(key, values, &checks)?;
        }
    }
    require_no_exposure(node, before, values, &checks)?;
    let disconnects = checks.values().flat_map(|check| check.disconnects.clone());
    let disconnects = Vec::from_iter(BTreeSet::from_iter(disconnects));
    discard::check(caller, loss(node, new_limits, &disconnects)).await?;
    Ok(checks)
}

/// Ends the reservations of a change to the values of revision `expected`, whose commit has failed.
/// They stay if it may still take effect, as after a timeout.
async fn release_unless_pending(node: &LocalNode, expected: Revision, failure: &Problem) {
    let latest = node.view(|view| view.config().revision).unwrap_or(expected);
    if latest != expected {
        // The change that was committed may be the one that holds the reservations.
        await_everywhere(node, latest).await;
    } else if failure.code == Code::TryAgain {
        return;
    }
    release_everywhere(node).await;
}

/// A node that misses this keeps its reservation until that expires.
async fn release_everywhere(node: &LocalNode) {
    let members = node.members.select(|member| member.roles.is_replicant());
    let query = |_: &_| Query::ReleaseConfig;
    node.members.ask_all::<()>(members, query).await;
}

/// Counts both at once, because one confirmation covers both.
async fn loss(
    node: &LocalNode,
    limits: Option<&SessionsConfig>,
    disconnects: &[String],
) -> Result<Loss, Problem> {
    let mut loss = match limits {
        Some(limits) => discard::of_limits(node, limits).await?,
        None => Loss::default(),
    };
    for disconnect in disconnects {
        loss.include(Loss::of_service(disconnect.clone()));
    }
    Ok(loss)
}

/// Lets the cores enforce `limits`, after the caller has accepted what they discard.
async fn confirm_limits(node: &LocalNode, limits: &SessionsConfig) -> Result<(), Problem> {
    let Ok(core) = node.core() else {
        return Ok(());
    };
    core.confirm_limits(limits).await.map_err(|error| {
        let message = format!("the lower sessions.* limits are not in force yet: {error}");
        Problem::new(Code::Unavailable, message).with_hint("run `quorate config reload` on a core")
    })
}

/// The quotas are replicated, so they change only when the leader commits its own.
async fn apply_quotas(node: &LocalNode) -> Result<(), Problem> {
    let Ok(core) = node.core() else {
        return Ok(());
    };
    core.apply_quotas().await.map_err(|error| {
        let message = format!("the quotas are not in force yet: {error}");
        Problem::new(Code::TryAgain, message)
    })
}

/// Leaves out the nodes that do not respond.
async fn check_everywhere(
    node: &LocalNode,
    values: &[(String, String)],
) -> Result<BTreeMap<NodeId, ConfigCheck>, Problem> {
    let members = node.members.select(|_| true);
    let query = |member: &Member| Query::CheckConfig(shown_to(member.roles, values));
    let responses = node
        .members
        .ask_all::<Result<ConfigCheck, Problem>>(members, query)
        .await;
    let mut checks = BTreeMap::new();
    for (member, check) in responses.received {
        let check = check.map_err(|problem| Problem {
            error: format!("on {}: {}", member.name, problem.error),
            ..problem
        })?;
        checks.insert(member.id, check);
    }
    Ok(checks)
}

/// Rejects the key of a listener that neither a node nor `values` defines, as after a misspelling.
fn require_effect(
    key: &str,
    values: &[(String, String)],
    checks: &BTreeMap<NodeId, ConfigCheck>,
) -> Result<(), Problem> {
    let mut used = checks.values().flat_map(|check| &check.used);
    let mut added = values
        .iter()
        .filter_map(|(other, _)| other.strip_suffix(".bind"));
    if used.any(|used| used == key) || added.any(|section| is_within(key, section)) {
        return Ok(());
    }
    let problem = Problem::usage(format!("{key}: no running node has this listener"));
    Err(problem.with_hint("to add it, set its `bind` in the same command"))
}

/// A node refuses a change that would open one of its listeners to anonymous clients as a side
/// effect. For a node that has not checked it, this refuses any change that might.
fn require_no_exposure(
    node: &LocalNode,
    before: &BTreeMap<String, String>,
    values: &[(String, String)],
    checks: &BTreeMap<NodeId, ConfigCheck>,
) -> Result<(), Problem> {
    let unchecked = node
        .members
        .select(|member| member.roles.is_replicant() && !checks.contains_key(&member.id));
    let Some(member) = unchecked.first() else {
        return Ok(());
    };
    let after = BTreeMap::from_iter(values.iter().cloned());
    let Some(key) = weakened_key(before, &after) else {
        return Ok(());
    };
    let policy = local_policy(node)?;
    let mut tenants = policy.tenants().iter();
    let has_open_tenant = tenants.any(|tenant| !policy.settings_of(tenant.id).has_had_users);
    // The value may be in quotes or in upper case, or be `auto`.
    let setting = after.get("auth.allow_anonymous");
    let setting = setting.map(|value| value.trim_matches(['"', '\'']).to_ascii_lowercase());
    let may_open = match setting.as_deref() {
        Some("false") => false,
        // That does not speak for the other tenants.
        Some("true") => has_open_tenant,
        _ => has_open_tenant || !policy.settings().has_had_users,
    };
    if !may_open {
        return Ok(());
    }
    let error = format!(
        "{key}: {} did not respond, and might then accept anonymous clients; nothing was changed",
        member.name
    );
    let hint =
        "start or remove that node, or first set auth.allow_anonymous to false for the cluster";
    Err(Problem::usage(error).with_hint(hint))
}

/// A changed key with which some node's listener could lose its last authenticator.
fn weakened_key<'a>(
    before: &'a BTreeMap<String, String>,
    after: &'a BTreeMap<String, String>,
) -> Option<&'a String> {
    let keys = before.keys().chain(after.keys());
    let mut changed = keys.filter(|key| before.get(*key) != after.get(*key));
    changed.find(|key| {
        if is_within(key, "listeners") {
            let name = key.rsplit('.').next().unwrap_or_default();
            return PROTECTING_LISTENER_KEYS.contains(&name);
        }
        // In any notation of an empty string or list.
        let is_blank = |value: &String| !value.contains(char::is_alphanumeric);
        let is_cleared = after.get(*key).is_none_or(is_blank);
        is_cleared && AUTHENTICATORS.iter().any(|section| is_within(key, section))
    })
}

async fn await_everywhere(node: &LocalNode, revision: Revision) -> Responses<Option<Vec<String>>> {
    let members = node.members.select(|_| true);
    let revision = revision.get();
    node.members
        .ask_all(members, |_| Query::AwaitConfig { revision })
        .await
}

/// Commits the previous values, and returns the error for the change that has failed.
async fn revert(
    node: &LocalNode,
    caller: &Caller,
    target: String,
    command: Command,
    cause: &str,
) -> Problem {
    // A failed change must be undone even if its key has been revoked since.
    let caller = Caller {
        key: None,
        ..caller.clone()
    };
    match node.commit(&caller, "config.revert", target, command).await {
        Ok((revision, _)) => {
            await_everywhere(node, revision).await;
            Problem::usage(format!("{cause}; the change was undone"))
        }
        Err(problem) => {
            let message = format!("{cause}; the change could not be undone: {}", problem.error);
            Problem::new(problem.code, message).with_hint("set or unset the keys again")
        }
    }
}

/// Returns the command that stores `values` without putting their secrets into any view.
fn seal(expected: Revision, mut values: Vec<(String, String)>) -> Command {
    let mut secrets = Options::default();
    for (key, value) in &mut values {
        let mask = masked(key, value);
        if mask != *value {
            secrets.set(key, value);
            *value = mask;
        }
    }
    if secrets == Options::default() {
        return Command::Configure { expected, values };
    }
    Command::ConfigureSealed(Box::new(SealedConfig {
        expected,
        values,
        secrets,
    }))
}

/// Masks the secrets that a node with these roles does not need.
fn shown_to(roles: Roles, values: &[(String, String)]) -> Vec<(String, String)> {
    let mut shown = values.to_vec();
    for (key, value) in &mut shown {
        if !roles.is_core() && is_for_cores_only(key) {
            *value = masked(key, value);
        }
    }
    shown
}

fn is_mask(key: &str, value: &str) -> bool {
    is_sealed(key) && value.contains(REDACTED)
}

/// Serves `Query::CheckConfig`.
pub(super) async fn check_locally(
    node: &LocalNode,
    values: Vec<(String, String)>,
) -> Result<ConfigCheck, Problem> {
    in_background(node, move |config| config.check(&values)).await
}

/// Serves `Query::ReleaseConfig`.
pub(super) async fn release_locally(node: &LocalNode) -> Result<(), Problem> {
    let release = |config: &LiveConfig| {
        config.release();
        Ok(())
    };
    in_background(node, release).await
}

/// Serves `Query::AwaitConfig`.
pub(super) async fn await_locally(
    node: &LocalNode,
    revision: u64,
) -> Result<Option<Vec<String>>, Problem> {
    catch_up(node, revision).await?;
    sync(node).await?;
    apply_quotas(node).await?;
    let problems = node.live_config.problems();
    Ok((!problems.is_empty()).then_some(problems))
}

/// Serves `Query::UnsealConfig` to a node with these `roles`.
pub(super) async fn unseal(
    node: &LocalNode,
    roles: Roles,
    revision: u64,
) -> Result<Vec<(String, String)>, Problem> {
    catch_up(node, revision).await?;
    let config = node
        .read_with(Consistency::Stale, ClusterState::unsealed_config)
        .await?;
    if config.revision.get() != revision {
        return Err(Problem::new(Code::TryAgain, "the values have changed"));
    }
    Ok(shown_to(roles, &config.values))
}

async fn catch_up(node: &LocalNode, revision: u64) -> Result<(), Problem> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while node.view(|view| view.revision().get())? < revision {
        if Instant::now() >= deadline {
            return Err(Problem::new(Code::TryAgain, "the node lags behind"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Follows the cluster-wide values until the task is aborted.
pub(crate) async fn follow_config(node: Arc<LocalNode>) {
    let mut was_failing = false;
    loop {
        let result = sync(&node).await;
        if !was_failing && let Err(error) = &result {
            tracing::warn!(%error, "cannot fetch the cluster-wide secrets; will retry");
        }
        was_failing = result.is_err();
        if node.live_config.has_expired_reservation() {
            // The next round tries again.
            let _ = release_locally(&node).await;
        }
        sleep_aligned(node.cluster.clock().now(), FOLLOW_INTERVAL).await;
    }
}

/// Applies the cluster-wide values in this node's view, if they have changed.
async fn sync(node: &LocalNode) -> Result<(), Problem> {
    let turn = Arc::clone(&node.config_sync).lock_owned().await;
    let Some(sealed) = node.live_config.pending(&node.cluster) else {
        return Ok(());
    };
    let has_secrets = sealed.values.iter().any(|(key, value)| is_mask(key, value));
    let values: Vec<(String, String)> = if has_secrets {
        let revision = sealed.revision.get();
        node.members
            .ask_any_core(&Query::UnsealConfig { revision })
            .await?
    } else {
        sealed.values.clone()
    };
    let adopt = move |config: &LiveConfig| {
        config.adopt(sealed, values);
        // The work goes on if its query times out, and so must its turn.
        drop(turn);
        Ok(())
    };
    in_background(node, adopt).await
}

async fn in_background<T: Send + 'static>(
    node: &LocalNode,
    work: impl FnOnce(&LiveConfig) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let config = Arc::clone(&node.live_config);
    blocking(move || work(&config)).await
}

/// Make this node read its configuration file again, and then the certificates, revocation lists
/// and keys of its listeners and authenticators. An invalid file does not take effect.
#[utoipa::path(
    post, path = "/api/v1/node/reload", tag = "node",
    params(DiscardOptions),
    responses((status = OK, body = ConfigReloaded), Problem)
)]
async fn reload_config(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<ConfigReloaded>, Problem> {
    let reloaded = reload(&node, &caller, Trigger::Request).await?;
    if let Err(error) = node.broker.reloader.reload().await {
        let message = format!(
            "{error}; the configuration was reloaded, but this listener or authenticator keeps \
             its previous files"
        );
        return Err(Problem::new(Code::Configuration, message));
    }
    Ok(Json(reloaded))
}

pub(crate) async fn reload_on_signal(node: &LocalNode) {
    if let Err(problem) = reload(node, &Caller::local("SIGHUP"), Trigger::Signal).await {
        let hint = problem
            .discards
            .map(|_| "confirm it with `quorate config reload`");
        tracing::error!(error = problem.error, hint, "configuration not reloaded");
    }
    // The reloader logs the outcome.
    let _ = node.broker.reloader.reload().await;
}

#[derive(Clone, Copy)]
enum Trigger {
    Request,
    /// Its sender cannot be asked, so only a loss of messages stops the reload.
    Signal,
}

async fn reload(
    node: &LocalNode,
    caller: &Caller,
    trigger: Trigger,
) -> Result<ConfigReloaded, Problem> {
    let attempt = async {
        let ReloadPreview {
            limits,
            disconnects,
        } = in_background(node, LiveConfig::preview_reload).await?;
        let to_confirm: &[String] = match trigger {
            Trigger::Request => &disconnects,
            Trigger::Signal => &[],
        };
        discard::check(caller, loss(node, Some(&limits), to_confirm)).await?;
        let reloaded = in_background(node, LiveConfig::reload).await?;
        for disconnect in &disconnects {
            tracing::warn!("{disconnect}");
        }
        confirm_limits(node, &limits).await?;
        apply_quotas(node).await.map(|()| reloaded)
    };
    let reloaded = attempt.await.inspect_err(|problem| {
        let is_question = matches!(trigger, Trigger::Request) && problem.discards.is_some();
        if !is_question {
            node.files.set_refused(CONFIG_FILE, problem);
        }
    })?;
    node.files.set_applied(CONFIG_FILE);
    for warning in &reloaded.warnings {
        tracing::warn!("{warning}");
    }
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

mod v3 {
    use quorate_admin::api::{Code, Problem};

    /// The keys in `auth` and `listeners` that a node of cluster version 3 follows.
    const LIVE_NAMES: [&str; 4] = [
        "client_id_pattern",
        "max_connections",
        "max_connections_per_address",
        "max_message_size",
    ];

    fn is_followed(key: &str, value: &str) -> bool {
        match key.split_once('.') {
            Some(("auth" | "listeners", rest)) => {
                LIVE_NAMES.contains(&rest.rsplit('.').next().unwrap_or_default())
            }
            Some(("cluster", "max_backup_age")) => false,
            Some(("mqtt", "allow_byte_order_mark" | "max_inflight_by_user")) => false,
            Some(("admin", rest)) => !rest.starts_with("oidc"),
            // The value may be in quotes.
            Some(("mqtt", "max_inflight")) => !value.contains("auto"),
            _ => true,
        }
    }

    /// Refuses a setting that a node would ignore after a rollback. It might then admit the clients
    /// that the setting refuses.
    pub(super) fn check_key(key: &str, value: &str, cluster_version: u16) -> Result<(), Problem> {
        if cluster_version > 3 || is_followed(key, value) {
            return Ok(());
        }
        let message =
            format!("{key}: this value can be set for the cluster once its upgrade is finalized");
        let hint = "until then, set it in each node's file and run `quorate config reload`";
        Err(Problem::new(Code::Conflict, message).with_hint(hint))
    }

    #[cfg(test)]
    mod tests {
        use super::check_key;

        #[test]
        fn new_settings_wait_for_finalization() {
            for (key, value, is_new) in [
                ("mqtt.max_inflight", "64", false),
                ("mqtt.max_inflight", "auto", true),
                ("mqtt.max_inflight_by_user", "['a=1']", true),
                ("listeners.tls.a.max_connections", "1", false),
                ("listeners.tls.a.max_inflight", "1", true),
                ("listeners.tls.a.alpn", "[]", true),
                ("auth.allow_anonymous", "false", true),
                ("mqtt.allow_byte_order_mark", "false", true),
                ("admin.oidc.issuer", "https://id.example.com", true),
            ] {
                assert_eq!(check_key(key, value, 3).is_err(), is_new, "{key}={value}");
                assert_eq!(check_key(key, value, 4), Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{REDACTED, Roles, covers, shown_to};

    #[test]
    fn replicant_gets_only_the_secrets_that_it_needs() {
        let values = |client_secret: &str| {
            [
                ("admin.oidc.client_id", "quorate"),
                ("admin.oidc.client_secret", client_secret),
                ("auth.jwt.secret", "hunter3"),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
        };
        let stored = values("hunter2");
        assert_eq!(shown_to(Roles::Replicant, &stored), values(REDACTED));
        assert_eq!(shown_to(Roles::Both, &stored), stored);
    }

    #[test]
    fn table_entry_covers_only_itself_in_either_spelling() {
        let plain = "admin.oidc.roles.ops";
        let quoted = r#"admin.oidc.roles."ops""#;
        assert!(covers(plain, quoted));
        assert!(covers(quoted, plain));
        assert!(covers("admin.oidc.roles", quoted));
        assert!(covers("admin.oidc", plain));
        assert!(!covers(plain, "admin.oidc.roles.ops.europe"));
        assert!(!covers(plain, "admin.oidc.roles"));
        assert!(!covers(plain, "auth.jwt.claims.ops"));
    }
}
