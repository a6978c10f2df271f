//! Moves a connector whose node cannot reach its server to a node that can.
//!
//! The metadata leader compares connection tests, and leaves the worker alone unless they differ.
//! An outage of the server thus moves nothing. No replicant can ask for a connector.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_admin::api::{Code, Problem, WorkerInfo, WorkerState};
use quorate_model::ids::{NodeId, ObjectId, TenantId, Timestamp};
use quorate_model::object::{CatalogCommand, Object, ObjectKind, ObjectName, ObjectSpec, Options};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_transport::sleep_aligned;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::audience::local_tenants;
use super::{settings, workers};
use crate::admin::access::confirm;
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::admin::rebalance::is_leader;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A node that takes longer to connect is worse than one that does not.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a probe grows by this much each time, up to the maximum.
const PROBE_PAUSE: Duration = Duration::from_secs(3);
const MAX_PROBE_PAUSE: Duration = Duration::from_secs(30);
/// The other nodes that one probe tests. The next probe takes the next ones.
const ALTERNATIVES: usize = 3;
const MAX_CONCURRENT_PROBES: usize = 32;

#[derive(Clone, Copy)]
pub(super) struct Move {
    from: NodeId,
    to: NodeId,
}

/// A worker that was waiting for its server, and has delivered nothing since.
struct Stall {
    delivered: u64,
    probes: u32,
    /// `None` while a probe runs.
    next_probe: Option<Instant>,
}

fn waits_for_server(spec: &ObjectSpec, worker: &WorkerInfo) -> bool {
    let waits_for_quorate = spec.kind() == ObjectKind::Source && worker.in_flight > 0;
    // A test would take over the connection of a worker that may only be slow.
    let has_fixed_id = spec
        .connector()
        .is_some_and(|connector| connector.options.get("client_id").is_some());
    match worker.state {
        _ if waits_for_quorate => false,
        WorkerState::Starting | WorkerState::Failing => true,
        // If packets are dropped, nothing fails before the connector's timeout.
        WorkerState::Running => !has_fixed_id && (worker.in_flight > 0 || worker.retrying > 0),
        WorkerState::Paused => false,
    }
}

/// Has an effect only while this node leads the metadata group.
pub(crate) async fn run(node: Arc<LocalNode>) {
    let Ok(core) = node.core() else {
        return;
    };
    let mut stalls = BTreeMap::<ObjectId, Stall>::new();
    let mut probes = JoinSet::new();
    loop {
        sleep_aligned(node.cluster.clock().now(), POLL_INTERVAL).await;
        if !is_leader(core) || !can_relocate(&node) {
            stalls.clear();
            continue;
        }
        let waiting = waiting_workers(&node).await;
        let now = Instant::now();
        stalls.retain(|id, stall| waiting.get(id) == Some(&stall.delivered));
        while let Some(Ok(id)) = probes.try_join_next() {
            if let Some(stall) = stalls.get_mut(&id) {
                stall.probes += 1;
                stall.next_probe = Some(now + MAX_PROBE_PAUSE.min(PROBE_PAUSE * stall.probes));
            }
        }
        let mut due = Vec::from_iter(&mut stalls);
        due.retain(|(_, stall)| stall.next_probe.is_some_and(|at| at <= now));
        // Connectors whose servers have long been down must not delay a new case.
        due.sort_by_key(|(_, stall)| stall.probes);
        due.truncate(MAX_CONCURRENT_PROBES - probes.len());
        for (id, stall) in due {
            stall.next_probe = None;
            probes.spawn(probe(Arc::clone(&node), *id, stall.probes));
        }
        for (id, delivered) in waiting {
            stalls.entry(id).or_insert(Stall {
                delivered,
                probes: 0,
                next_probe: Some(now),
            });
        }
    }
}

fn can_relocate(node: &LocalNode) -> bool {
    node.view(|view| view.cluster_version() >= 4)
        .unwrap_or(false)
}

/// The workers that wait for their servers and could move, each with its count of deliveries.
async fn waiting_workers(node: &LocalNode) -> BTreeMap<ObjectId, u64> {
    let mut waiting = BTreeMap::new();
    let Ok(placement) = node.view(ClusterView::connector_placement) else {
        return waiting;
    };
    let catalog = placement.catalog();
    let now = node.cluster.clock().now();
    let partitions = catalog.connector_partitions();
    let mut movable = Vec::from_iter(partitions.map(|partition| &partition.object));
    movable.retain(|object| {
        let has_just_moved = catalog
            .relocation(object.id)
            .is_some_and(|last| last.is_recent(now));
        !has_just_moved && placement.candidates(object).len() > 1
    });
    let statuses = workers::statuses(node, &movable).await;
    for object in movable {
        if let Some(worker) = statuses.get(&object.id.get())
            && waits_for_server(&object.spec, worker)
        {
            waiting.insert(object.id, worker.delivered);
        }
    }
    waiting
}

async fn probe(node: Arc<LocalNode>, id: ObjectId, round: u32) -> ObjectId {
    if let Some((object, found)) = find_move(&node, id, round).await {
        relocate(&node, &object, found).await;
    }
    id
}

async fn find_move(node: &LocalNode, id: ObjectId, round: u32) -> Option<(Object, Move)> {
    let read = node.read(|state| {
        let secrets = state.connector_state(id.object())?.secrets.clone();
        Some((state.view().connector_placement(), secrets))
    });
    let (placement, secrets) = read.await.ok()??;
    let object = &placement.catalog().partition(id)?.object;
    let test = test_query(object.name.tenant(), &object.spec, &secrets)?;
    let candidates = placement.candidates(object);
    let (&from, others) = candidates.split_first()?;
    let others = others.chunks(ALTERNATIVES).cycle().nth(round as usize)?;
    if connects(node, from, &test).await {
        return None;
    }
    let to = first_to_connect(node, others, &test).await?;
    // The server may just have come back for all nodes.
    if connects(node, from, &test).await {
        return None;
    }
    let current = node.view(ClusterView::connector_placement).ok()?;
    let partition = current.catalog().partition(id)?;
    let is_unchanged = partition.object == *object && current.node_of(object) == Some(from);
    is_unchanged.then(|| (object.clone(), Move { from, to }))
}

/// `None` unless `spec` is that of a connector.
fn test_query(tenant: TenantId, spec: &ObjectSpec, secrets: &Options) -> Option<Query> {
    let settings = Box::new(settings::connection_settings(spec, secrets)?);
    let query = Query::TestConnection(settings::kind_info(spec.kind()), settings);
    Some(query.in_tenant(tenant))
}

async fn connects(node: &LocalNode, tester: NodeId, test: &Query) -> bool {
    let response = node.members.ask_once::<()>(tester, test, PROBE_TIMEOUT);
    response.await.is_ok()
}

async fn first_to_connect(node: &LocalNode, testers: &[NodeId], test: &Query) -> Option<NodeId> {
    let mut tests = FuturesUnordered::new();
    for &tester in testers {
        tests.push(async move { connects(node, tester, test).await.then_some(tester) });
    }
    while let Some(connected) = tests.next().await {
        if connected.is_some() {
            return connected;
        }
    }
    None
}

/// If this fails, a later probe finds the move again.
pub(super) async fn relocate(node: &LocalNode, object: &Object, Move { from, to }: Move) {
    let id = object.id;
    let command = Command::Catalog(Box::new(CatalogCommand::Relocate { id, from, to }));
    let Ok(committed) = node.propose(vec![command]).await else {
        return;
    };
    let [from, to] = [from, to].map(node.node_names());
    let kind = object.spec.kind();
    let tenants = local_tenants(node).unwrap_or_default();
    let name = tenants.full_name(object.name.as_str());
    tracing::warn!(%name, from, to, "{kind} has moved, because its node cannot reach the server");
    let _ = confirm(node, committed.revision).await;
}

/// Connects from the node that would run the connector, whose network may differ from this one's.
/// If only another node succeeds, returns the move to make once the settings are committed.
pub(super) async fn test_connection(
    node: &LocalNode,
    name: &ObjectName,
    spec: &ObjectSpec,
    secrets: &Options,
) -> Result<Option<Move>, Problem> {
    let Some(test) = test_query(name.tenant(), spec, secrets) else {
        return Ok(None);
    };
    let placement = node.view(ClusterView::connector_placement)?;
    if placement.is_unsupported(spec) {
        let error = "no node that serves clients was built with Kafka support";
        let hint = "use a released package or image, or build with `--features kafka`";
        return Err(Problem::new(Code::Configuration, error).with_hint(hint));
    }
    let existing = placement.catalog().find(spec.kind(), name);
    let draft = Object {
        id: existing.map_or(ObjectId::DELAYED, |object| object.id),
        name: name.clone(),
        created: Timestamp::default(),
        spec: spec.clone(),
    };
    let mut candidates = placement.candidates(&draft);
    candidates.truncate(1 + ALTERNATIVES);
    let Some((&from, others)) = candidates.split_first() else {
        return Err(test_failure(Code::Unavailable, "no node serves clients"));
    };
    let response = node
        .members
        .ask_once::<()>(from, &test, workers::QUERY_TIMEOUT);
    let Err(problem) = response.await else {
        return Ok(None);
    };
    if can_relocate(node)
        && let Some(to) = first_to_connect(node, others, &test).await
    {
        return Ok(Some(Move { from, to }));
    }
    Err(test_failure(problem.code, &problem.error))
}

fn test_failure(code: Code, reason: &str) -> Problem {
    Problem::new(code, format!("the connection test failed: {reason}"))
        .with_hint("correct the settings, or pass --no-test (`no_test=true` in the API)")
}
