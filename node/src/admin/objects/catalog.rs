//! Lists, creates, updates and deletes objects of any kind.
//!
//! Reads use this node's view. A change returns only once the visibility watermark has passed it,
//! so a new object captures every publish that is acknowledged afterwards.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use futures::future::join_all;
use quorate_admin::PageRequest;
use quorate_admin::api::{
    Code, ConnectorInfo, MessageCount, ObjectInfo, ObjectPage, ObjectSettings, ObjectStatistics,
    PartitionInfo, PartitionState, Problem, TestOptions, UpdateOptions, WorkerInfo, WorkerState,
};
use quorate_connectors::edit::warning;
use quorate_connectors::escaping;
use quorate_connectors::schemas::{Preloaded, is_needed_by, preload};
use quorate_model::access::Tenants;
use quorate_model::ids::{NodeId, ObjectId};
use quorate_model::message_log::objects::{ObjectStats, PendingAction};
use quorate_model::object::{
    Catalog, CatalogCommand, CatalogRejection, Object, ObjectKind, ObjectSpec, ObjectStatus,
    ObjectUsage, Partition, Phase,
};
use quorate_model::state::command::Command;
use tokio::time::timeout;

use super::audience::{is_visible, local_tenants};
use super::declarations::{Change, StoredSecrets};
use super::publishers::Naming;
use super::{edits, loss, messages, placement, publishers, settings, stream_sinks, workers};
use crate::admin::access::{blocking, confirm};
use crate::admin::caller::Caller;
use crate::admin::discard;
use crate::admin::local_node::LocalNode;
use crate::admin::scope::Scope;

/// After this time, objects are described without their statistics.
const STATS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn local(node: &LocalNode) -> Result<Catalog, Problem> {
    node.view(|view| view.catalog().clone())
}

/// Includes all committed changes. Needs a core and a quorum.
pub(super) async fn current(node: &LocalNode) -> Result<Catalog, Problem> {
    node.read(|state| state.view().catalog().clone()).await
}

/// Parses the scope's schemas and the `added` ones off the async runtime. Keep the result while
/// changes of sinks are planned, or each of them parses its schemas there.
pub(super) async fn preload_schemas(
    catalog: &Catalog,
    scope: Scope,
    added: Vec<Vec<u8>>,
) -> Result<Preloaded, Problem> {
    let registry = catalog.schemas().clone();
    blocking(move || {
        let stored = registry.of_tenant(scope.tenant);
        let sets = stored.map(|schema| &schema.descriptor_set).chain(&added);
        Ok(preload(sets.map(Vec::as_slice)))
    })
    .await
}

/// Like `preload_schemas`, for one object. `None` unless it has a rule that names a schema.
pub(super) async fn preload_schemas_for(
    draft: &ObjectSpec,
    catalog: &Catalog,
    scope: Scope,
) -> Result<Option<Preloaded>, Problem> {
    let sql = draft
        .connector()
        .and_then(|connector| connector.sql.as_deref());
    if !sql.is_some_and(is_needed_by) {
        return Ok(None);
    }
    preload_schemas(catalog, scope, Vec::new()).await.map(Some)
}

/// Like `current`.
pub(super) async fn cluster_version(node: &LocalNode) -> Result<u16, Problem> {
    node.read(|state| state.view().cluster_version()).await
}

/// Like `current`.
pub(super) async fn current_with_secrets(
    node: &LocalNode,
) -> Result<(Catalog, StoredSecrets), Problem> {
    node.read(|state| {
        let catalog = state.view().catalog();
        let mut secrets = StoredSecrets::new();
        for object in catalog.connectors() {
            if let Some(stored) = state.connector_state(object.id) {
                secrets.insert(object.id, stored.secrets.clone());
            }
        }
        (catalog.clone(), secrets)
    })
    .await
}

pub(super) fn find(
    catalog: &Catalog,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
) -> Result<Object, Problem> {
    let object = catalog.find(kind, &settings::parse_name(scope.tenant, name)?);
    let object = object.filter(|object| is_visible(object, scope));
    object.cloned().ok_or_else(|| {
        Problem::new(Code::NotFound, format!("there is no {kind} named `{name}`"))
            .with_hint(format!("run `quorate {kind} list` to see the names"))
    })
}

pub(super) async fn list(
    node: &LocalNode,
    scope: Scope,
    kind: ObjectKind,
    search: &str,
    page: &PageRequest,
) -> Result<ObjectPage, Problem> {
    let catalog = local(node)?;
    let search = search.to_ascii_lowercase();
    let mut objects: Vec<&Object> = catalog.iter().collect();
    objects.retain(|object| object.spec.kind() == kind && is_visible(object, scope));
    objects.retain(|object| object.name.plain().to_ascii_lowercase().contains(&search));
    let total = objects.len() as u64;
    let from = page.from.as_deref().unwrap_or_default();
    objects.retain(|object| object.name.plain() >= from);
    objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let next = page.truncate(&mut objects, |object| object.name.plain().to_owned());
    let items = describe(node, &catalog, &objects).await;
    Ok(ObjectPage { items, total, next })
}

pub(super) async fn show(
    node: &LocalNode,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
) -> Result<ObjectInfo, Problem> {
    let catalog = local(node)?;
    let object = find(&catalog, scope, kind, name)?;
    let mut infos = describe(node, &catalog, &[&object]).await;
    Ok(infos.remove(0))
}

async fn describe(node: &LocalNode, catalog: &Catalog, objects: &[&Object]) -> Vec<ObjectInfo> {
    let stats = available_stats(node, catalog, objects);
    let (stats, mut workers) = tokio::join!(stats, workers::statuses(node, objects));
    let nodes = workers::nodes_of(node, objects);
    let tenants = local_tenants(node).unwrap_or_default();
    let mut infos = Vec::new();
    for object in objects {
        let ids = Vec::from_iter(catalog.partitions_of(object.id).map(Partition::id));
        let all_stats: Option<Vec<_>> = ids.iter().map(|id| stats.get(id).copied()).collect();
        let worker = workers::combine(ids.iter().filter_map(|id| workers.remove(&id.get())));
        let partitions = catalog.live_partitions_of(object.id);
        let partitions = Vec::from_iter(partitions.map(|partition| {
            let id = partition.id();
            partition_info(node, partition, stats.get(&id), nodes.get(&id).copied())
        }));
        let connector = connector_info(node, object, worker, &partitions);
        let stats = all_stats.map(messages::total);
        infos.push(object_info(
            node, catalog, &tenants, object, stats, connector, partitions,
        ));
    }
    infos
}

fn partition_info(
    node: &LocalNode,
    partition: &Partition,
    stats: Option<&ObjectStats>,
    worker: Option<NodeId>,
) -> PartitionInfo {
    let shard = node.view(|view| view.shard_of_object(partition.id()));
    PartitionInfo {
        number: partition.id().partition_number(),
        shard: shard.ok().flatten().unwrap_or_default(),
        state: match partition.phase {
            Phase::Open if partition.is_held => PartitionState::Held,
            Phase::Open => PartitionState::Open,
            Phase::Closing => PartitionState::Closing,
            Phase::Drained | Phase::Empty => PartitionState::Drained,
        },
        messages: stats.map(|stats| stats.held.messages - stats.dead_letters),
        node: worker.map(node.node_names()),
    }
}

pub(super) async fn create(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    settings: &ObjectSettings,
    test: TestOptions,
) -> Result<ObjectInfo, Problem> {
    let (name, mut declaration) = settings::parse_new(scope, kind, settings)?;
    let version = cluster_version(node).await?;
    declaration.fit_into(local_tenants(node)?.quotas(scope.tenant));
    let spec = declaration.into_new(version);
    let catalog = current(node).await?;
    let _schemas = preload_schemas_for(&spec, &catalog, scope).await?;
    let change = Change::create(name.clone(), spec, catalog.schemas(), version)?;
    // A test can create a table, so it is skipped if the creation is going to be rejected.
    let exists = catalog.find(kind, &name).is_some();
    if !exists {
        let changes = slice::from_ref(&change);
        discard::check(caller, loss::of_changes(node, &catalog, changes)).await?;
    }
    let mut needed_move = None;
    if !test.no_test
        && !exists
        && let CatalogCommand::Create { spec, secrets, .. } = &change.command
    {
        needed_move = placement::test_connection(node, &name, spec, secrets).await?;
    }
    commit(node, caller, change).await?;
    let object = find(&local(node)?, scope, kind, name.plain())?;
    if let Some(input) = object.spec.input() {
        stream_sinks::await_start(node, object.id, input).await?;
    }
    if let Some(needed) = needed_move {
        placement::relocate_tested(node, object.id, needed).await;
    }
    workers::reconcile(node, &object).await;
    show(node, scope, kind, name.plain()).await
}

pub(super) async fn update(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    settings: &ObjectSettings,
    options: impl Into<UpdateOptions>,
) -> Result<ObjectInfo, Problem> {
    let options = options.into();
    if settings.name.as_deref().is_some_and(|new| new != name) {
        return Err(Problem::usage(format!("a {kind} cannot be renamed")));
    }
    let (catalog, stored) = current_with_secrets(node).await?;
    let object = find(&catalog, scope, kind, name)?;
    let draft = settings::merge(object.spec.clone(), scope, settings)?;
    let version = cluster_version(node).await?;
    let _schemas = preload_schemas_for(&draft, &catalog, scope).await?;
    let mut change = Change::update(&object, draft, &stored, catalog.schemas(), version)?;
    edits::plan(&mut change, options.reprocess, version)?;
    let changes = slice::from_ref(&change);
    discard::check(caller, loss::of_changes(node, &catalog, changes)).await?;
    // The limits must be adjustable while the target is down.
    let affects_connection =
        settings.url.is_some() || settings.sql.is_some() || settings.options.is_some();
    let mut needed_move = None;
    if !options.no_test
        && affects_connection
        && let CatalogCommand::Update { spec, secrets, .. } = &change.command
    {
        needed_move = placement::test_connection(node, &object.name, spec, secrets).await?;
    }
    edits::set_boundaries(node, slice::from_mut(&mut change)).await?;
    commit(node, caller, change).await?;
    if let Some(needed) = needed_move {
        placement::relocate_tested(node, object.id, needed).await;
    }
    workers::reconcile(node, &object).await;
    show(node, scope, kind, name).await
}

pub(super) async fn set_paused(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    is_paused: bool,
) -> Result<ObjectInfo, Problem> {
    let (catalog, mut stored) = current_with_secrets(node).await?;
    let object = find(&catalog, scope, kind, name)?;
    let mut spec = object.spec.clone();
    if let Some(connector) = spec.connector_mut() {
        connector.is_paused = is_paused;
    }
    let command = Command::Catalog(Box::new(CatalogCommand::Update {
        id: object.id,
        expected: object.spec.clone(),
        spec,
        secrets: stored.remove(&object.id).unwrap_or_default(),
    }));
    let verb = if is_paused { "pause" } else { "resume" };
    let action = format!("{kind}.{verb}");
    let (revision, _) = node
        .commit(caller, &action, object.name.to_string(), command)
        .await?;
    confirm(node, revision).await?;
    workers::reconcile(node, &object).await;
    show(node, scope, kind, name).await
}

/// Retries or purges the dead letter `id` of a queue, sink or source, or else all.
pub(super) async fn resolve(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    action: PendingAction,
    id: Option<&str>,
) -> Result<MessageCount, Problem> {
    let object = find(&current(node).await?, scope, kind, name)?;
    discard::check(caller, loss::of_pending(node, object.id, action, id)).await?;
    let resolved =
        messages::resolve(node, caller, object.id, object.name.as_str(), action, id).await?;
    if let Some(id) = id
        && resolved.count == 0
    {
        return Err(no_dead_letter(kind, name, id));
    }
    Ok(resolved)
}

pub(super) fn no_dead_letter(kind: ObjectKind, name: &str, id: &str) -> Problem {
    let error = format!("{kind} `{name}` has no dead letter with the ID {id}");
    let hint = format!("run `quorate {kind} dead-letters {name}` to see the IDs");
    Problem::new(Code::NotFound, error).with_hint(hint)
}

pub(super) async fn delete(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
) -> Result<(), Problem> {
    let catalog = current(node).await?;
    let object = find(&catalog, scope, kind, name)?;
    if let Some(sink) = catalog.sinks_of(&object).next() {
        let error = CatalogRejection::StreamInUse(sink.name.clone());
        return Err(Problem::new(Code::Conflict, error.to_string()));
    }
    let change = Change::delete(&object);
    let changes = slice::from_ref(&change);
    discard::check(caller, loss::of_changes(node, &catalog, changes)).await?;
    commit(node, caller, change).await?;
    workers::reconcile(node, &object).await;
    Ok(())
}

async fn commit(node: &LocalNode, caller: &Caller, change: Change) -> Result<(), Problem> {
    let action = change.audit_action();
    let target = change.audit_target();
    let command = Command::Catalog(Box::new(change.command));
    let (revision, _) = node.commit(caller, &action, target, command).await?;
    confirm(node, revision).await.map(drop)
}

/// By partition. Lacks those whose shards are unavailable.
async fn available_stats(
    node: &LocalNode,
    catalog: &Catalog,
    objects: &[&Object],
) -> BTreeMap<ObjectId, ObjectStats> {
    let partitions = objects
        .iter()
        .flat_map(|object| catalog.partitions_of(object.id));
    let ids = Vec::from_iter(partitions.map(Partition::id));
    let mut requests = Vec::new();
    for request in messages::stats_requests(node, ids) {
        requests.push(timeout(STATS_TIMEOUT, request));
    }
    let responses = join_all(requests).await;
    responses
        .into_iter()
        .flatten()
        .flatten()
        .flatten()
        .collect()
}

fn object_info(
    node: &LocalNode,
    catalog: &Catalog,
    tenants: &Tenants,
    object: &Object,
    stats: Option<ObjectStats>,
    connector: Option<ConnectorInfo>,
    partitions: Vec<PartitionInfo>,
) -> ObjectInfo {
    let spec = &object.spec;
    let now = node.cluster.clock().now();
    let is_stream = spec.kind() == ObjectKind::Stream;
    let status = &catalog.overall_status(object.id);
    let usage = &catalog.overall_usage(object.id);
    let naming = Naming {
        tenants,
        viewer: object.name.tenant(),
    };
    ObjectInfo {
        id: object.id.get(),
        kind: settings::kind_info(spec.kind()),
        name: object.name.plain().to_owned(),
        created: node.cluster.clock_offset().format(object.created),
        topics: spec.plain_topics(),
        all_tenants: spec.spans_tenants(),
        max_bytes: spec.max_bytes,
        // The report may be from before the limit was lowered.
        cap_bytes: usage.cap_bytes.filter(|cap| *cap < spec.max_bytes),
        max_age: settings::format_age(spec.max_age_ms),
        overflow: settings::overflow_info(spec.overflow),
        original_topics: spec.original_topics(),
        delivery: settings::delivery_info(spec),
        status: status_info(status, usage, connector.as_ref(), &partitions),
        partitions,
        connector,
        stats: stats.map(|stats| ObjectStatistics {
            messages: stats.held.messages - stats.dead_letters,
            dead_letters: stats.dead_letters,
            bytes: stats.held.bytes,
            oldest_age_ms: stats.oldest.map(|oldest| now.millis_since(oldest)),
            first_offset: is_stream.then_some(stats.first_offset.get()),
            next_offset: is_stream.then_some(stats.next_offset.get()),
            appended: stats.appended,
            dropped: stats.dropped,
            expired: stats.expired,
        }),
        full_in_secs: publishers::full_in_secs(status, usage),
        largest_publishers: usage
            .largest
            .iter()
            .map(|holding| publishers::message_share(object, holding, naming))
            .collect(),
        dead_letter_publishers: usage
            .largest_in_dead_letters
            .iter()
            .map(|holding| publishers::dead_letter_share(object, holding, naming))
            .collect(),
    }
}

fn connector_info(
    node: &LocalNode,
    object: &Object,
    worker: Option<WorkerInfo>,
    partitions: &[PartitionInfo],
) -> Option<ConnectorInfo> {
    let is_open =
        |info: &&PartitionInfo| matches!(info.state, PartitionState::Open | PartitionState::Held);
    let connector = object.spec.connector()?;
    let options = escaping::explicit_options(connector);
    Some(ConnectorInfo {
        url: connector.url.clone(),
        sql: connector.sql.clone(),
        options: options
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        alarm_age: settings::format_age(connector.alarm_age_ms),
        editions: edits::edition_infos(node, &object.spec),
        paused: connector.is_paused,
        stream: object
            .spec
            .input_stream()
            .map(|name| name.plain().to_owned()),
        node: partitions
            .iter()
            .find(is_open)
            .and_then(|info| info.node.clone()),
        worker,
        warning: warning(&object.spec).map(str::to_owned),
    })
}

fn status_info(
    status: &ObjectStatus,
    usage: &ObjectUsage,
    connector: Option<&ConnectorInfo>,
    partitions: &[PartitionInfo],
) -> Vec<String> {
    let is_closing = |partition: &PartitionInfo| partition.state == PartitionState::Closing;
    let state = connector.map(|connector| match &connector.worker {
        _ if connector.paused => WorkerState::Paused,
        Some(worker) => worker.state,
        None => WorkerState::Starting,
    });
    let conditions = [
        ("paused", state == Some(WorkerState::Paused)),
        ("failing", state == Some(WorkerState::Failing)),
        ("starting", state == Some(WorkerState::Starting)),
        ("repartitioning", partitions.iter().any(is_closing)),
        ("filling", publishers::full_in_secs(status, usage).is_some()),
        ("full", status.is_refusing()),
        ("dropping", status.is_dropping),
        ("lagging", status.is_lagging),
        ("dead_letters", status.has_dead_letters),
    ];
    let active = conditions.into_iter().filter(|(_, holds)| *holds);
    active.map(|(name, _)| name.to_owned()).collect()
}
