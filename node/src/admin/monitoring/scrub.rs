//! The verification and repair of the cores' data: `/api/v1/cluster/scrub`, and their alarms.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_admin::JsonBody;
use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{
    Alarm, Code, CoreScrub, DiscardLostRequest, DiscardOptions, EntryId, LostMessages,
    MAX_DISCARDED_ENTRIES, Problem, ScrubReport, UnrepairedEntries,
};
use quorate_core::{DiscardError, DiscardMode, LostByHolder, Unrepaired};
use quorate_model::ids::ObjectId;
use quorate_model::object::ObjectKind;
use quorate_model::state::view::ClusterView;
use quorate_raft_store::types::LogId;
use utoipa_axum::routes;

use super::alarm::alarm;
use crate::admin::caller::Caller;
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::terminal::escape_backquotes;

const MESSAGES_LOST: &str = "messages_lost";

const DISCARD_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a repair is reported.
const REPAIR_MEMORY_MS: u64 = 60 * 60_000;
const MAX_DESCRIBED_HOLDERS: usize = 10;
const MAX_FILTER_CHARS: usize = 100;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(scrub_report, start_scrub))
        .routes(routes!(discard_lost))
}

/// Get when each core last verified its data, and the damage that it has found.
#[utoipa::path(
    get, path = "/api/v1/cluster/scrub", tag = "cluster",
    responses((status = OK, body = ScrubReport), Problem)
)]
async fn scrub_report(State(node): HandlerState) -> Result<Json<ScrubReport>, Problem> {
    Ok(Json(ask_cores(&node, Query::Scrub).await))
}

/// Have every core verify its data now.
#[utoipa::path(
    post, path = "/api/v1/cluster/scrub", tag = "cluster",
    responses((status = OK, body = ScrubReport), Problem)
)]
async fn start_scrub(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<ScrubReport>, Problem> {
    node.audit(&caller, "cluster.scrub", String::new()).await;
    Ok(Json(ask_cores(&node, Query::StartScrub).await))
}

async fn ask_cores(node: &LocalNode, query: Query) -> ScrubReport {
    let cores = node.members.select(|member| member.roles.is_core());
    let responses = node.members.ask_all(cores, |_| query.clone()).await;
    ScrubReport {
        cores: responses
            .received
            .into_iter()
            .map(|(_, core)| core)
            .collect(),
        unreachable: responses.unreachable,
    }
}

/// Give up the messages in entries that are damaged on every replica, so that their consumers move
/// on. The entries are then removed in the background.
#[utoipa::path(
    post, path = "/api/v1/cluster/scrub/discard", tag = "cluster",
    params(DiscardOptions), request_body = DiscardLostRequest,
    responses((status = OK, body = LostMessages), Problem)
)]
async fn discard_lost(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<DiscardLostRequest>,
) -> Result<Json<LostMessages>, Problem> {
    if !(1..=MAX_DISCARDED_ENTRIES).contains(&request.entries.len()) {
        let error = format!("name between 1 and {MAX_DISCARDED_ENTRIES} entries");
        return Err(Problem::usage(error));
    }
    let shard = request.shard;
    let shard_count = node.view(|view| view.log_layout().map(|layout| layout.shard_count()))?;
    if shard_count.is_some_and(|count| shard >= count) {
        let error = format!("the message log has no shard {shard}");
        let hint = "`quorate cluster topology` lists the shards";
        return Err(Problem::new(Code::NotFound, error).with_hint(hint));
    }
    let lost = ask_leader(&node, shard, &Query::CountLost(request.clone())).await?;
    let loss = Loss::new(lost.count, |_| {
        format!("this discards {}", lost.description)
    });
    discard::check(&caller, async { Ok(loss) }).await?;
    let target = format!("{} messages in shard {shard}", lost.count);
    node.audit(&caller, "cluster.discard-lost", target).await;
    ask_leader(&node, shard, &Query::DiscardLost(request))
        .await
        .map(Json)
}

/// `None` from a core that does not lead the shard.
type LeaderResponse = Option<Result<LostMessages, Problem>>;

async fn ask_leader(node: &LocalNode, shard: u8, query: &Query) -> Result<LostMessages, Problem> {
    let cores = node.members.select(|member| member.roles.is_core());
    let ask = |core| {
        node.members
            .ask_once::<LeaderResponse>(core, query, DISCARD_TIMEOUT)
    };
    let mut calls: FuturesUnordered<_> = cores.iter().map(|core| ask(core.id)).collect();
    while let Some(response) = calls.next().await {
        if let Ok(Some(result)) = response {
            return result;
        }
    }
    let error = format!("message log shard {shard} has no leader");
    Err(Problem::new(Code::Unavailable, error).with_hint("run `quorate cluster alarms`"))
}

pub(in crate::admin) async fn discard_locally(
    node: &LocalNode,
    request: DiscardLostRequest,
    mode: DiscardMode,
) -> Result<LeaderResponse, Problem> {
    let ids = request
        .entries
        .iter()
        .map(|id| LogId::new_term_index(id.term, id.index));
    let entries: Vec<LogId> = ids.collect();
    Ok(
        match node
            .core()?
            .discard_lost(request.shard, &entries, mode)
            .await
        {
            Ok(lost) => Some(node.view(|view| describe(view, &lost))),
            Err(DiscardError::NotLeader) => None,
            Err(DiscardError::Failed(error)) => Some(Err(Problem::new(Code::Unavailable, error))),
            Err(error) => Some(Err(Problem::new(Code::Conflict, error.to_string()))),
        },
    )
}

/// Returns the status from before the start.
pub(in crate::admin) fn start_locally(node: &LocalNode) -> Result<CoreScrub, Problem> {
    let status = local_status(node)?;
    node.core()?.start_scrub();
    Ok(status)
}

pub(in crate::admin) fn local_status(node: &LocalNode) -> Result<CoreScrub, Problem> {
    let status = node.core()?.scrub_status();
    node.view(|view| CoreScrub {
        node: node.config.node.name.to_string(),
        is_running: status.is_running,
        completed_passes: status.completed_passes,
        completed_at: status
            .completed_at
            .map(|time| view.clock_offset().format(time)),
        verified_bytes: status.verified_bytes,
        repairs: status.repairs,
        fetched_bytes: status.fetched_bytes,
        damaged_files: status.damaged_files.clone(),
        unrepaired: status
            .unrepaired
            .iter()
            .map(|(shard, found)| unrepaired(view, *shard, found))
            .collect(),
    })
}

fn unrepaired(view: &ClusterView, shard: u8, found: &Unrepaired) -> UnrepairedEntries {
    let entries = found.entries.iter();
    let entries = entries.map(|id| EntryId {
        index: id.index,
        term: id.leader_id.term,
    });
    let awaited = found.awaited.iter().filter_map(|node| view.member(*node));
    UnrepairedEntries {
        shard,
        entries: entries.collect(),
        awaited: awaited.map(|member| member.name.to_string()).collect(),
        is_stalled: found.is_stalled,
        messages: found.messages.as_ref().map(|lost| describe(view, lost)),
    }
}

fn describe(view: &ClusterView, lost: &quorate_core::LostMessages) -> LostMessages {
    let count = lost.count;
    let Some(times) = &lost.times else {
        let description = String::from("no message that is still needed");
        return LostMessages { count, description };
    };
    let [first, last] = [times.start(), times.end()].map(|time| view.clock_offset().format(*time));
    let holders = lost.holders.iter().take(MAX_DESCRIBED_HOLDERS);
    let mut holders: Vec<_> = holders
        .map(|(key, held)| describe_holder(view, key, held))
        .collect();
    if lost.holders.len() > holders.len() {
        holders.push(String::from("others"));
    }
    let noun = if count == 1 { "message" } else { "messages" };
    let holders = holders.join(", ");
    let description = format!("{count} {noun} published from {first} to {last}: {holders}");
    LostMessages { count, description }
}

fn describe_holder(view: &ClusterView, key: &str, lost: &LostByHolder) -> String {
    let count = lost.count;
    let Some(id) = ObjectId::from_key(key) else {
        let filter: String = key.chars().take(MAX_FILTER_CHARS).collect();
        return escape_backquotes(&format!("{count} for the subscribers of {filter:?}"));
    };
    let object = match view.catalog().get(id) {
        Some(object) => object,
        None if id == ObjectId::DELAYED => return format!("{count} delayed"),
        None => return format!("{count} of a deleted object"),
    };
    let kind = object.spec.kind();
    let holder = format!("{count} of the {kind} {:?}", object.name.as_str());
    match &lost.stream_offsets {
        Some(offsets) if kind == ObjectKind::Stream => {
            format!(
                "{holder} (offsets {} to {})",
                offsets.start(),
                offsets.end()
            )
        }
        _ => holder,
    }
}

pub(super) fn local_alarms(node: &LocalNode) -> Vec<Alarm> {
    let Ok(status) = local_status(node) else {
        return Vec::new();
    };
    let mut alarms: Vec<Alarm> = status.unrepaired.iter().map(unrepaired_alarm).collect();
    if let Some(damage) = status.damaged_files.first() {
        alarms.push(alarm(
            "store_damaged",
            Warning,
            format!("The core works, but may have to be rebuilt when it next starts: {damage}"),
            "Take a backup. Then restart or replace this core while all others are up, and before \
             any of them stops.",
        ));
    }
    let last_repair = node
        .core()
        .ok()
        .and_then(|core| core.scrub_status().last_repair);
    let now = node.cluster.clock().now();
    if last_repair.is_some_and(|time| now.millis_since(time) < REPAIR_MEMORY_MS) {
        alarms.push(alarm(
            "damage_repaired",
            Warning,
            format!("Damaged records or files were repaired: {}", status.repairs),
            "Check the disk, and replace the core if this recurs.",
        ));
    }
    alarms
}

fn unrepaired_alarm(found: &UnrepairedEntries) -> Alarm {
    let shard = found.shard;
    let raised = if !found.awaited.is_empty() {
        alarm(
            "repair_waiting",
            Critical,
            format!("Entries of shard {shard} are damaged, and no reachable core has a copy"),
            format!("Start or upgrade {}.", found.awaited.join(", ")),
        )
    } else if found.is_stalled {
        alarm(
            "replica_stalled",
            Critical,
            format!("Shard {shard} needs an entry here of which no intact copy is left"),
            "If the shard has a leader, run `quorate cluster discard-lost`. Otherwise, restore a \
             backup.",
        )
    } else {
        let messages = found.messages.as_ref();
        let messages = messages.map_or("unknown messages", |lost| &lost.description);
        alarm(
            MESSAGES_LOST,
            Critical,
            format!("Entries of shard {shard} are damaged on every replica. They hold {messages}"),
            "Their consumers wait. Run `quorate cluster discard-lost` to move on without them.",
        )
    };
    raised.about(format!("shard {shard}"))
}

/// Removes the topics and names from an alarm.
pub(super) fn withhold_names(raised: &mut Alarm) {
    if raised.name == MESSAGES_LOST {
        raised.summary = String::from("Entries of the message log are damaged on every replica");
    }
}
