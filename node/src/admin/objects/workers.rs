//! Starts the workers of sinks and sources on this node, and asks other nodes about theirs.

use std::cmp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use quorate_admin::api::{Code, ObjectSettings, ObjectType, Problem, WorkerInfo, WorkerState};
use quorate_connectors::{
    BirthStore, ClientDirectory, NetworkOpener, State, Status, Unavailable, Workers,
};
use quorate_model::ids::{NodeId, ObjectId, TenantId};
use quorate_model::object::{ConnectorState, Object, ObjectKind, Options};
use quorate_model::state::view::ClusterView;
use quorate_model::tenant;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use quorate_transport::KnownPeer;
use quorate_wiring::{ConnectorHost, NodeServices, connector_state_for};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::settings;
use crate::admin::access::try_again;
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::admin::scope::Scope;
use crate::process::{connector_socket_limit, open_file_limit};

/// Exceeds the time that a worker's node takes for a connection test, or waits for the worker.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(12);

struct Services(Arc<LocalNode>);

/// Runs the sinks and sources that are assigned to this node on `runtime`.
pub(crate) fn start(node: &Arc<LocalNode>, runtime: &Handle) {
    let host = Arc::new(ConnectorHost {
        cluster: node.cluster.clone(),
        node_name: node.config.node.name.as_str().to_owned(),
        runtime: runtime.clone(),
        services: Box::new(Services(Arc::clone(node))),
    });
    let max_sockets = connector_socket_limit(open_file_limit());
    let workers = Workers::start(host, Box::new(NetworkOpener), max_sockets);
    *node.workers.write() = Some(workers);
}

impl NodeServices for Services {
    fn clients(&self) -> Option<&dyn ClientDirectory> {
        Some(&*self.0)
    }

    fn births(&self) -> Option<&dyn BirthStore> {
        Some(&*self.0)
    }

    fn load_state(
        &self,
        id: ObjectId,
        secrets_version: u32,
    ) -> BoxFuture<'_, Result<ConnectorState, Unavailable>> {
        Box::pin(async move {
            let query = Query::ConnectorState {
                id: id.get(),
                secrets_version,
            };
            let response = self.0.members.ask_any_core(&query).await;
            let (secrets, position) = response
                .map_err(|problem| Unavailable::new(format!("cannot load its state: {problem}")))?;
            Ok(ConnectorState { secrets, position })
        })
    }

    fn deliveries(&self, sink: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>> {
        Box::pin(async move {
            let Ok(Some(object)) = self.0.view(|view| view.catalog().get(sink).cloned()) else {
                return BTreeMap::new();
            };
            let query = || Query::Deliveries { sink: sink.get() };
            let counts = ask_nodes_of(&self.0, &[&object], query).await.into_iter();
            counts.map(|(id, n)| (ObjectId::new(id), n)).collect()
        })
    }

    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        attributions: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        Box::pin(async move {
            let broker = self
                .0
                .broker
                .admin()
                .ok_or((0, ReasonCode::ServerUnavailable))?;
            broker.publish_as(principal, messages, attributions).await
        })
    }
}

/// Serves `Query::ConnectorState`.
pub(in crate::admin) async fn stored_state(
    node: &LocalNode,
    from: Option<KnownPeer>,
    id: ObjectId,
    secrets_version: u32,
) -> Result<(Options, String), Problem> {
    let read = node.read(|state| connector_state_for(state, from.as_ref(), id, secrets_version));
    read.await?
        .map(|stored| (stored.secrets, stored.position))
        .ok_or_else(|| try_again("it has been changed, or has moved to another node"))
}

/// The nodes that run the partitions of these connectors.
pub(super) fn nodes_of(node: &LocalNode, objects: &[&Object]) -> BTreeMap<ObjectId, NodeId> {
    let mut nodes = BTreeMap::new();
    let Ok(placement) = node.view(ClusterView::connector_placement) else {
        return nodes;
    };
    for object in objects
        .iter()
        .filter(|object| object.spec.connector().is_some())
    {
        for partition in placement.catalog().live_partitions_of(object.id) {
            nodes.extend(
                placement
                    .node_of(&partition.object)
                    .map(|node| (partition.id(), node)),
            );
        }
    }
    nodes
}

/// What the workers of one connector amount to.
pub(super) fn combine(workers: impl Iterator<Item = WorkerInfo>) -> Option<WorkerInfo> {
    let severity = |state: &WorkerState| match state {
        WorkerState::Running => 0,
        WorkerState::Paused => 1,
        WorkerState::Starting => 2,
        WorkerState::Failing => 3,
    };
    workers.reduce(|one, other| {
        let latest = cmp::max_by_key(&one, &other, |worker| worker.last_error_at.clone());
        WorkerInfo {
            state: cmp::max_by_key(one.state, other.state, severity),
            last_error: latest.last_error.clone(),
            last_error_at: latest.last_error_at.clone(),
            delivered: one.delivered + other.delivered,
            skipped: one.skipped + other.skipped,
            rejected: one.rejected + other.rejected,
            failures: one.failures + other.failures,
            in_flight: one.in_flight + other.in_flight,
            concurrency: one.concurrency + other.concurrency,
            retrying: one.retrying + other.retrying,
            is_refused: one.is_refused || other.is_refused,
            failing_ms: one.failing_ms.max(other.failing_ms),
            retry_after_ms: one.retry_after_ms.max(other.retry_after_ms),
        }
    })
}

/// By the ID of the partition. Leaves out those whose nodes do not respond.
pub(super) async fn statuses(node: &LocalNode, objects: &[&Object]) -> BTreeMap<u64, WorkerInfo> {
    ask_nodes_of(node, objects, || Query::Workers).await
}

async fn ask_nodes_of<T: DeserializeOwned + Send>(
    node: &LocalNode,
    objects: &[&Object],
    query: impl Fn() -> Query + Send + Sync,
) -> BTreeMap<u64, T> {
    let nodes = BTreeSet::from_iter(nodes_of(node, objects).into_values());
    let members = node.members.select(|member| nodes.contains(&member.id));
    let responses = node
        .members
        .ask_all::<Vec<(u64, T)>>(members, |_| query())
        .await;
    responses
        .received
        .into_iter()
        .flat_map(|(_, workers)| workers)
        .collect()
}

/// Serves `Query::Workers`.
pub(in crate::admin) fn local_statuses(node: &LocalNode) -> Vec<(u64, WorkerInfo)> {
    let statuses = node.worker_statuses().into_iter();
    statuses
        .map(|(object, status)| (object.id.get(), worker_info(node, status)))
        .collect()
}

/// Serves `Query::Deliveries`. Each failing partition asks, so the response has nothing else.
pub(in crate::admin) fn local_deliveries(node: &LocalNode, sink: ObjectId) -> Vec<(u64, u64)> {
    let Some(workers) = node.workers() else {
        return Vec::new();
    };
    let counts = workers.deliveries(sink).into_iter();
    counts.map(|(id, count)| (id.get(), count)).collect()
}

fn worker_info(node: &LocalNode, status: Status) -> WorkerInfo {
    let (failed_at, last_error) = status.last_error.unzip();
    let now = node.cluster.clock().now();
    let failed_at = failed_at.map(|at| now.minus_millis(at.elapsed().as_millis() as u64));
    let (failing_ms, retry_after) = match status.state {
        State::Failing(since) => (Some(since.elapsed().as_millis() as u64), status.retry_after),
        State::Starting | State::Running | State::Paused => (None, Duration::ZERO),
    };
    WorkerInfo {
        state: match status.state {
            State::Starting => WorkerState::Starting,
            State::Running => WorkerState::Running,
            State::Failing(_) => WorkerState::Failing,
            State::Paused => WorkerState::Paused,
        },
        last_error: last_error.map(|text| tenant::without_prefixes(&text).into_owned()),
        last_error_at: failed_at.map(|time| node.cluster.clock_offset().format(time)),
        delivered: status.delivered,
        skipped: status.skipped,
        rejected: status.rejected,
        failures: status.failures,
        in_flight: status.in_flight,
        concurrency: status.concurrency,
        retrying: status.retrying,
        is_refused: status.is_refused && matches!(status.state, State::Failing(_)),
        failing_ms,
        retry_after_ms: retry_after.as_millis() as u64,
    }
}

/// Serves `Query::InheritFailure`.
pub(in crate::admin) fn inherit_failure(
    node: &LocalNode,
    id: ObjectId,
    previous: WorkerInfo,
) -> Result<(), Problem> {
    let object = node.view(|view| Some(view.catalog().partition(id)?.object.clone()))?;
    let Some(sink) = object.filter(|object| object.spec.kind() == ObjectKind::Sink) else {
        return Ok(());
    };
    let now = Instant::now();
    let failing_for = Duration::from_millis(previous.failing_ms.unwrap_or_default());
    let status = Status {
        state: State::Failing(now.checked_sub(failing_for).unwrap_or(now)),
        last_error: previous.last_error.map(|error| (now, error)),
        retry_after: Duration::from_millis(previous.retry_after_ms),
        is_inherited: true,
        ..Status::default()
    };
    local_workers(node)?.inherit(sink, status);
    Ok(())
}

/// Waits briefly until a visible change of a connector is in effect. A new source has then subscribed,
/// and a paused sink sends nothing more.
pub(super) async fn reconcile(node: &LocalNode, object: &Object) {
    let mut nodes = BTreeSet::from_iter(nodes_of(node, &[object]).into_values());
    if let Ok(placement) = node.view(ClusterView::connector_placement)
        && object.spec.connector().is_some()
        && placement.catalog().is_deleted(object.id)
    {
        let count = object.spec.partitions().get().into();
        nodes.extend(placement.candidates(object).into_iter().take(count));
    }
    let query = Query::ReconcileWorker {
        id: object.id.get(),
    };
    let ask = |assigned| node.members.ask_once::<()>(assigned, &query, QUERY_TIMEOUT);
    // The status shows whether the workers' nodes have responded.
    join_all(nodes.into_iter().map(ask)).await;
}

/// Serves `Query::ReconcileWorker`.
pub(in crate::admin) async fn reconcile_locally(
    node: &LocalNode,
    id: ObjectId,
) -> Result<(), Problem> {
    local_workers(node)?.reconcile(id).await;
    Ok(())
}

/// Serves `Query::TestConnection`.
pub(in crate::admin) async fn test_locally(
    node: &LocalNode,
    tenant: TenantId,
    kind: ObjectType,
    given: &ObjectSettings,
) -> Result<(), Problem> {
    let scope = Scope {
        tenant,
        is_confined: false,
    };
    let defaults = settings::defaults(settings::parse_kind(kind));
    let mut spec = settings::merge(defaults, scope, given)?;
    let secrets = settings::seal(&mut spec, &Options::default())?;
    let result = local_workers(node)?
        .test_connection(tenant, &spec, &secrets)
        .await;
    result.map_err(|reason| Problem::new(Code::Configuration, reason))
}

fn local_workers(node: &LocalNode) -> Result<Arc<Workers>, Problem> {
    node.workers()
        .ok_or_else(|| try_again("the node runs no sinks or sources yet"))
}
