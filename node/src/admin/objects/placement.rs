//! Moves a connector whose node cannot reach its server to a node that can.
//!
//! The metadata leader compares connection tests, and leaves the worker alone unless they differ.
//! A server that cannot be reached thus moves nothing. If the tests pass and requests fail, `tour`
//! decides. No replicant can ask for a connector.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_admin::api::{Code, Problem, WorkerInfo, WorkerState};
use quorate_model::ids::{NodeId, ObjectId, TenantId};
use quorate_model::object::{
    CatalogCommand, ConnectorPlacement, Object, ObjectKind, ObjectName, ObjectSpec, Options,
};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_transport::sleep_aligned;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::audience::local_tenants;
use super::tour::{ALTERNATIVES, Cause, Condition, Report, Step, Tours};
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
const MAX_CONCURRENT_PROBES: usize = 32;
/// Further steps of tours wait for a later poll.
const MAX_CONCURRENT_STEPS: usize = 32;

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

fn condition(spec: &ObjectSpec, worker: &WorkerInfo) -> Condition {
    let waits_for_quorate = spec.kind() == ObjectKind::Source && worker.in_flight > 0;
    // A test would take over the connection of a worker that may only be slow.
    let has_fixed_id = spec
        .connector()
        .is_some_and(|connector| connector.options.get("client_id").is_some());
    let has_requests = worker.in_flight > 0 || worker.retrying > 0;
    // It has inherited its state, and must get the time for a request of its own.
    let is_untried = worker.failures == 0;
    match worker.state {
        _ if waits_for_quorate => Condition::NotWaiting,
        WorkerState::Failing if is_untried && has_fixed_id => Condition::NotWaiting,
        WorkerState::Failing if is_untried => Condition::Waiting,
        WorkerState::Failing if worker.is_refused => Condition::Refused,
        WorkerState::Failing if spec.kind() == ObjectKind::Source => Condition::Degraded,
        WorkerState::Failing => Condition::Failing,
        WorkerState::Starting => Condition::Waiting,
        // If packets are dropped, nothing fails before the connector's timeout.
        WorkerState::Running if has_requests && !has_fixed_id => Condition::Waiting,
        WorkerState::Running => Condition::NotWaiting,
        WorkerState::Paused => Condition::Paused,
    }
}

/// Has an effect only while this node leads the metadata group.
pub(crate) async fn run(node: Arc<LocalNode>) {
    let Ok(core) = node.core() else {
        return;
    };
    let mut stalls = BTreeMap::<ObjectId, Stall>::new();
    let mut probes = JoinSet::new();
    let mut tours = BTreeMap::<ObjectId, Tours>::new();
    let mut steps = JoinSet::new();
    loop {
        sleep_aligned(node.cluster.clock().now(), POLL_INTERVAL).await;
        if !is_leader(core) || !can_relocate(&node) {
            stalls.clear();
            tours.clear();
            continue;
        }
        let mut reports = poll_workers(&node).await;
        let now = Instant::now();
        update_tours(&mut tours, &reports, now);
        while steps.try_join_next().is_some() {}
        for (id, tours) in &mut tours {
            if steps.len() < MAX_CONCURRENT_STEPS
                && let Some(report) = reports.get(id)
                && let Some((step, cause)) = tours.next_step(report, now)
            {
                steps.spawn(take_step(Arc::clone(&node), *id, report.node, step, cause));
            }
        }
        reports.retain(|_, report| {
            !matches!(report.condition, Condition::Paused | Condition::NotWaiting)
        });
        stalls.retain(|id, stall| {
            let report = reports.get(id);
            report.is_some_and(|report| report.delivered == stall.delivered)
        });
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
        for (id, report) in reports {
            stalls.entry(id).or_insert(Stall {
                delivered: report.delivered,
                probes: 0,
                next_probe: Some(now),
            });
        }
    }
}

fn update_tours(
    tours: &mut BTreeMap<ObjectId, Tours>,
    reports: &BTreeMap<ObjectId, Report>,
    now: Instant,
) {
    tours.retain(|id, tours| {
        let report = reports.get(id);
        let are_over = report.is_some_and(|report| tours.observe(report, now));
        !are_over && !tours.has_expired(now)
    });
    for (id, report) in reports {
        if matches!(report.condition, Condition::Failing | Condition::Refused) {
            tours.entry(*id).or_insert_with(|| Tours::new(report, now));
        }
    }
}

fn can_relocate(node: &LocalNode) -> bool {
    node.view(|view| view.cluster_version() >= 4)
        .unwrap_or(false)
}

/// Leaves out the workers that cannot move now, or whose nodes do not respond.
async fn poll_workers(node: &LocalNode) -> BTreeMap<ObjectId, Report> {
    let mut reports = BTreeMap::new();
    let Ok(placement) = node.view(ClusterView::connector_placement) else {
        return reports;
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
        let candidates = placement.candidates(object);
        if let Some(worker) = statuses.get(&object.id.get())
            && let Some((&assigned, others)) = candidates.split_first()
        {
            let report = Report {
                node: assigned,
                others: others.to_vec(),
                delivered: worker.delivered,
                condition: condition(&object.spec, worker),
            };
            reports.insert(object.id, report);
        }
    }
    reports
}

async fn take_step(node: Arc<LocalNode>, id: ObjectId, from: NodeId, step: Step, cause: Cause) {
    let Some((_, object, test)) = load_test(&node, id).await else {
        return;
    };
    let (to, reason) = match step {
        Step::Visit(to) => {
            if !connects(&node, to, &test).await {
                return;
            }
            match cause {
                Cause::Refusal => (to, "its node's requests are refused"),
                Cause::Outage => (to, "all its node's requests fail"),
            }
        }
        Step::Return(to) => (to, "its requests fail on other nodes too"),
    };
    let planned = Move { from, to };
    if cause == Cause::Outage && !hand_over_failure(&node, id, planned).await {
        return;
    }
    if is_unchanged(&node, &object, from) {
        commit_move(&node, &object, planned, reason).await;
    }
}

/// Returns whether the worker is still failing, and the next node has been told.
async fn hand_over_failure(node: &LocalNode, id: ObjectId, Move { from, to }: Move) -> bool {
    let members = &node.members;
    let statuses = members
        .ask_once::<Vec<(u64, WorkerInfo)>>(from, &Query::Workers, PROBE_TIMEOUT)
        .await;
    let id = id.get();
    let worker = BTreeMap::from_iter(statuses.unwrap_or_default()).remove(&id);
    let Some(worker) = worker.filter(|worker| worker.state == WorkerState::Failing) else {
        return false;
    };
    let query = Query::InheritFailure {
        id,
        worker: Box::new(worker),
    };
    let response = members.ask_once::<()>(to, &query, PROBE_TIMEOUT);
    response.await.is_ok()
}

async fn probe(node: Arc<LocalNode>, id: ObjectId, round: u32) -> ObjectId {
    if let Some((object, found)) = find_move(&node, id, round).await {
        relocate(&node, &object, found).await;
    }
    id
}

/// The current placement, the partition and its connection test.
async fn load_test(node: &LocalNode, id: ObjectId) -> Option<(ConnectorPlacement, Object, Query)> {
    let read = node.read(|state| {
        let secrets = state.connector_state(id.object())?.secrets.clone();
        Some((state.view().connector_placement(), secrets))
    });
    let (placement, secrets) = read.await.ok()??;
    let object = placement.catalog().partition(id)?.object.clone();
    let test = test_query(object.name.tenant(), &object.spec, &secrets)?;
    Some((placement, object, test))
}

async fn find_move(node: &LocalNode, id: ObjectId, round: u32) -> Option<(Object, Move)> {
    let (placement, object, test) = load_test(node, id).await?;
    let candidates = placement.candidates(&object);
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
    is_unchanged(node, &object, from).then_some((object, Move { from, to }))
}

/// Whether the partition still has these settings, and runs on `assigned`.
fn is_unchanged(node: &LocalNode, object: &Object, assigned: NodeId) -> bool {
    let Ok(current) = node.view(ClusterView::connector_placement) else {
        return false;
    };
    let partition = current.catalog().partition(object.id);
    let has_same_settings = partition.is_some_and(|partition| partition.object == *object);
    has_same_settings && current.node_of(object) == Some(assigned)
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
async fn relocate(node: &LocalNode, object: &Object, found: Move) {
    commit_move(node, object, found, "its node cannot reach the server").await;
}

/// Makes the move that [`test_connection`] has returned. Probes find those of the other partitions.
pub(super) async fn relocate_tested(node: &LocalNode, connector: ObjectId, found: Move) {
    let open = node.view(|view| view.catalog().first_open_partition(connector).cloned());
    if let Ok(Some(partition)) = open {
        relocate(node, &partition.object, found).await;
    }
}

async fn commit_move(node: &LocalNode, object: &Object, Move { from, to }: Move, reason: &str) {
    let id = object.id;
    let command = Command::Catalog(Box::new(CatalogCommand::Relocate { id, from, to }));
    let Ok(committed) = node.propose(vec![command]).await else {
        return;
    };
    let [from, to] = [from, to].map(node.node_names());
    let kind = object.spec.kind();
    let tenants = local_tenants(node).unwrap_or_default();
    let name = tenants.full_name(object.name.as_str());
    tracing::warn!(%name, from, to, "{kind} has moved, because {reason}");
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
    let mut candidates = placement.candidates_after(name, spec);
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
