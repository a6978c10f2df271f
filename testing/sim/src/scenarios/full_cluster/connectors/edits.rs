//! Edits the sinks' rules and moves their workers during the load, whatever faults are active.
//!
//! Each attempt at an edit has a higher *rule number* than all before it. A rule selects its own
//! number, so the server sees which one a message was delivered under.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_checkers::rng::Rng;
use quorate_connectors::Delivery;
use quorate_connectors::edit::keep_waiting;
use quorate_core::CoreNode;
use quorate_model::ids::Offset;
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::object::{
    CatalogCommand, ConnectorPlacement, Object, ObjectKind, ObjectSpec, Options, Partition,
    PartitionOffset, StreamStart,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::sleep;

use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::Process;
use crate::scenarios::full_cluster::event::{Observation, RuleEvent};

pub(super) fn set_rule(spec: &mut ObjectSpec, number: u64) -> Option<()> {
    let filter = spec.topics.first()?.plain().into_owned();
    let sql = format!("SELECT {number} AS rule_number FROM \"{filter}\"");
    spec.connector_mut()?.sql = Some(sql);
    Some(())
}

pub(super) fn rule_number(delivery: &Delivery<'_>) -> u64 {
    let mut text = Vec::new();
    delivery.output().get("rule_number").write_plain(&mut text);
    let number = String::from_utf8_lossy(&text).parse();
    number.unwrap_or_else(|_| panic!("no rule was applied to {delivery:?}"))
}

pub(crate) async fn edit_sinks(node: CoreNode, process: Arc<Process>) {
    let world = &process.world;
    let mut rng = process.context.with_rng(Rng::fork);
    loop {
        sleep(Duration::from_millis(rng.between(100, 4_000))).await;
        if !world.is_load_running() {
            return;
        }
        let has_started = world.state.has_load_started.load(Ordering::Relaxed);
        let Some(core) = node.core().filter(|_| has_started) else {
            continue;
        };
        let placement = core
            .read_stale(|state| state.view().connector_placement())
            .value;
        let mut sinks: Vec<&Object> = placement.catalog().connectors().collect();
        sinks.retain(|object| object.spec.kind() == ObjectKind::Sink);
        if sinks.is_empty() {
            continue;
        }
        let sink = *rng.pick(&sinks);
        let (counter, result) = if rng.percent(25) {
            ("sink relocations", relocate(&node, sink, &placement).await)
        } else {
            // Both match every message, but the worker and the routes see a change of topics.
            let filter = format!("{}/{}", sink.name.plain(), rng.pick(&["#", "+"]));
            ("sink edits", edit(&node, &process, sink, filter).await)
        };
        lock(&world.oracle)
            .coverage
            .add(counter, result.is_some().into());
    }
}

/// Takes the same steps as the admin API.
async fn edit(node: &CoreNode, process: &Process, sink: &Object, filter: String) -> Option<()> {
    let rule = process
        .world
        .state
        .sink_edits
        .fetch_add(1, Ordering::Relaxed)
        + 1;
    let mut spec = sink.spec.clone();
    spec.topics = vec![TopicFilter::in_tenant(sink.name.tenant(), &filter).ok()?];
    set_rule(&mut spec, rule)?;
    process.observe(Observation::Rule(RuleEvent::Requested { rule }));
    let catalog = node
        .core()?
        .read_stale(|state| state.view().catalog().clone())
        .value;
    let mut ends = Vec::new();
    for id in Vec::from_iter(catalog.live_partitions_of(sink.id).map(Partition::id)) {
        let seek = ObjectRequest::Seek(id, StreamStart::Latest);
        let Ok(ObjectResponse::Seek(Ok(end))) = node.message_log().request_objects(seek).await
        else {
            return None;
        };
        ends.push(PartitionOffset::new(id, end.shard_offset));
    }
    let secrets = Options::default();
    let now = node.cluster_clock().now();
    keep_waiting(&sink.spec, &mut spec, &secrets, Offset::MAX, now).ok()?;
    spec.sink_mut()?.earlier.last_mut()?.ends = ends;
    let update = CatalogCommand::Update {
        id: sink.id,
        expected: sink.spec.clone(),
        spec,
        secrets,
    };
    propose(node, update).await?;
    let sink = sink.name.plain().to_owned();
    process.observe(Observation::Rule(RuleEvent::Committed { sink, rule }));
    Some(())
}

async fn relocate(node: &CoreNode, sink: &Object, placement: &ConnectorPlacement) -> Option<()> {
    let partition = placement.catalog().live_partitions_of(sink.id).last()?;
    let candidates = placement.candidates(&partition.object);
    let command = CatalogCommand::Relocate {
        id: partition.id(),
        from: *candidates.first()?,
        to: *candidates.get(1)?,
    };
    propose(node, command).await
}

async fn propose(node: &CoreNode, command: CatalogCommand) -> Option<()> {
    let command = Command::Catalog(Box::new(command));
    let committed = node.core()?.propose(command).await.ok()?;
    committed.reply.into_result().ok().map(drop)
}
