//! Counts the messages that a change to objects would discard or alter, for `discard::check`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::Problem;
use quorate_connectors::edit::{
    SessionFate, forgets_offsets, has_offsets, leaves_session, session_fate,
};
use quorate_model::ids::{ObjectId, Offset, TenantId, Timestamp};
use quorate_model::message_log::objects::{
    Amount, ListRequest, ObjectRequest, ObjectResponse, ObjectSizes, ObjectStats, PendingAction,
    Selection,
};
use quorate_model::object::{
    Catalog, CatalogCommand, Object, ObjectKind, ObjectSpec, Overflow, PartitionOffset, StreamStart,
};
use tokio::time::timeout;

use super::consumers;
use super::declarations::Change;
use super::edits::Backlog;
use super::messages::{self, malformed_response};
use crate::admin::discard::{self, Loss, TenantStorage, uncounted};
use crate::admin::local_node::LocalNode;

const COUNT_TIME_LIMIT: Duration = Duration::from_secs(3);

/// `catalog` is the one that `changes` were planned for.
pub(super) async fn of_changes(
    node: &LocalNode,
    catalog: &Catalog,
    changes: &[Change],
) -> Result<Loss, Problem> {
    let mut total = Loss::default();
    for change in changes {
        let (id, new) = match &change.command {
            CatalogCommand::Update { id, spec, .. } => (*id, Some(spec)),
            CatalogCommand::Delete { id } => (*id, None),
            CatalogCommand::Create { .. }
            | CatalogCommand::PruneEditions { .. }
            | CatalogCommand::SetStatus { .. }
            | CatalogCommand::Relocate { .. }
            | CatalogCommand::AddSchema { .. }
            | CatalogCommand::DeleteSchema { .. }
            | CatalogCommand::SetPhase { .. }
            | CatalogCommand::SetUsage { .. } => continue,
        };
        if let Some(object) = catalog.get(id) {
            let loss = match new {
                Some(spec) => of_update(node, object, spec, &change.backlog).await?,
                None => of_deletion(node, object).await?,
            };
            total.include(loss);
            if new.is_some_and(|spec| leaves_session(&object.spec, spec)) {
                total.include(Loss::of_unknown_size(format!(
                    "with another client ID or broker, {} leaves its session behind, and any \
                     messages that wait in it",
                    label(object)
                )));
            }
            if new.is_some_and(|spec| forgets_offsets(&object.spec, spec)) {
                total.include(Loss::of_unknown_size(format!(
                    "when it leaves its Kafka topic, {} forgets its offsets, and leaves any \
                     unread records behind",
                    label(object)
                )));
            }
            if let Some(spec) = new
                && spec.kind() == ObjectKind::Queue
            {
                total.include(consumers::of_new_topics(node, object, spec).boxed().await?);
            }
        }
    }
    total.include(of_reservations(node, catalog, changes).boxed().await?);
    Ok(total)
}

/// What objects reserve of their tenant's quota is no longer available to its backlogs.
async fn of_reservations(
    node: &LocalNode,
    catalog: &Catalog,
    changes: &[Change],
) -> Result<Loss, Problem> {
    let mut growths = BTreeMap::<TenantId, i128>::new();
    for change in changes {
        let (old, new) = match &change.command {
            CatalogCommand::Create { name, spec, .. } => {
                *growths.entry(name.tenant()).or_default() += i128::from(spec.reserved_bytes());
                continue;
            }
            CatalogCommand::Update { id, spec, .. } => (catalog.get(*id), spec.reserved_bytes()),
            CatalogCommand::Delete { id } => (catalog.get(*id), 0),
            _ => continue,
        };
        if let Some(old) = old {
            let growth = i128::from(new) - i128::from(old.spec.reserved_bytes());
            *growths.entry(old.name.tenant()).or_default() += growth;
        }
    }

    let mut total = Loss::default();
    for (tenant, growth) in growths {
        if tenant.is_default() || growth <= 0 {
            continue;
        }
        let old = TenantStorage::read(node, tenant).await?;
        let mut new = old;
        let growth = u64::try_from(growth).unwrap_or(u64::MAX);
        new.state_bytes = old.state_bytes.saturating_add(growth);
        // A sole change that exceeds the quota is rejected. Of several, some may be applied.
        let exceeds_quota = new.state_bytes > new.max_stored_bytes.unwrap_or(u64::MAX);
        if exceeds_quota && changes.len() == 1 {
            continue;
        }
        total.include(discard::of_tenant_storage(node, old, new).await?);
    }
    Ok(total)
}

/// The messages in all of a tenant's objects. `None` if they cannot be counted in time.
pub(in crate::admin) async fn held_by_tenant(node: &LocalNode, tenant: TenantId) -> Option<u64> {
    let catalog = node.view(|view| view.catalog().clone()).ok()?;
    let count = async {
        let mut total = 0;
        for object in catalog.iter() {
            // A sink of a stream stores nothing but its position.
            if object.name.tenant() == tenant && catalog.stream_of(&object.spec).is_none() {
                total += stats(node, object.id).await.ok()?.held.messages;
            }
        }
        Some(total)
    };
    timeout(COUNT_TIME_LIMIT, count).await.ok()?
}

/// The messages in the objects of all tenants.
pub(in crate::admin) async fn total_held(node: &LocalNode) -> Result<u64, Problem> {
    let catalog = node.view(|view| view.catalog().clone())?;
    let mut held = 0;
    for object in catalog.iter() {
        // A sink of a stream stores nothing but its position.
        if catalog.stream_of(&object.spec).is_none() {
            held += stats(node, object.id).await?.held.messages;
        }
    }
    Ok(held)
}

/// The delayed messages of all tenants. This core must store their shard.
pub(in crate::admin) fn total_delayed(node: &LocalNode) -> Result<u64, Problem> {
    // A cluster that has just been created has no shards yet.
    let tables = node.core()?.object_tables(ObjectId::DELAYED);
    Ok(tables.map_or(0, |tables| tables.stats(ObjectId::DELAYED).held.messages))
}

async fn of_deletion(node: &LocalNode, object: &Object) -> Result<Loss, Problem> {
    let held = stats(node, object.id).await?.held;
    let label = label(object);
    let mut loss = Loss::new(held.messages, |messages| {
        format!("{label} holds {messages}, which deleting it discards")
    });
    if let Some(fate) = session_fate(&object.spec) {
        let effect = match fate {
            SessionFate::Discarded => {
                "gives up its session on the other broker, and any messages that wait in it"
            }
            SessionFate::Kept => {
                "leaves its session on the other broker, where unread messages wait until it \
                 expires or its client ID connects again"
            }
        };
        loss.include(Loss::of_unknown_size(format!("deleting {label} {effect}")));
    }
    if has_offsets(&object.spec) {
        loss.include(Loss::of_unknown_size(format!(
            "deleting {label} forgets its offsets, and leaves any unread records behind"
        )));
    }
    Ok(loss)
}

async fn of_update(
    node: &LocalNode,
    object: &Object,
    new: &ObjectSpec,
    backlog: &Backlog,
) -> Result<Loss, Problem> {
    let old = &object.spec;
    let lowers_size = kept_bytes(new) < kept_bytes(old);
    // From version 4 on, `max_bytes` also limits the dead letters of an object that refuses.
    let has_dead_letter_budget = node.view(|view| view.cluster_version() >= 4)?;
    let keeps_dead_letters = new.kind() == ObjectKind::Source && new.overflow == Overflow::Refuse;
    let lowers_dead_letter_size =
        has_dead_letter_budget && !keeps_dead_letters && new.max_bytes < old.max_bytes;
    let lower_age_ms = new
        .max_age_ms
        .filter(|age| *age < old.max_age_ms.unwrap_or(u64::MAX));
    let alters = matches!(backlog, Backlog::Reprocessed(_));
    if !lowers_size && !lowers_dead_letter_size && lower_age_ms.is_none() && !alters {
        return Ok(Loss::default());
    }

    let stats = stats(node, object.id).await?;
    let held = stats.held;
    let mut removed = 0;
    if lowers_size || lowers_dead_letter_size {
        removed = if has_dead_letter_budget {
            beyond_separate_budgets(sizes(node, object.id).await?, new)
        } else {
            beyond(held, new.max_bytes)
        };
    }
    if let Some(age_ms) = lower_age_ms {
        let mut too_old = 0;
        let partitions = messages::partition_stats(node, object.id).await;
        for (id, stats) in partitions.map_err(|_| uncounted())? {
            too_old += older_than(node, id, &stats, age_ms).await?;
        }
        removed = removed.max(too_old);
    }
    let label = label(object);
    let mut loss = Loss::new(removed, |messages| {
        format!("the new limits discard about {messages} of {label}")
    });
    if let Backlog::Reprocessed(reason) = backlog {
        let waiting = (held.messages - stats.dead_letters).saturating_sub(removed);
        loss.include(Loss::new(waiting, |messages| {
            format!("{label} holds {messages}, which the new rule may skip or alter ({reason})")
        }));
    }
    Ok(loss)
}

/// The sum over the object's partitions. Needs cluster version 4.
async fn sizes(node: &LocalNode, id: ObjectId) -> Result<ObjectSizes, Problem> {
    let partitions = messages::partition_sizes(node, id).await;
    let mut total = ObjectSizes::default();
    for (_, sizes) in partitions.map_err(|_| uncounted())? {
        total.waiting = total.waiting + sizes.waiting;
        total.dead_letters = total.dead_letters + sizes.dead_letters;
    }
    Ok(total)
}

fn beyond_separate_budgets(sizes: ObjectSizes, spec: &ObjectSpec) -> u64 {
    beyond(sizes.waiting, kept_bytes(spec)) + beyond(sizes.dead_letters, spec.max_bytes)
}

/// Estimates how many messages exceed `max_bytes`.
fn beyond(held: Amount, max_bytes: u64) -> u64 {
    if held.bytes <= max_bytes {
        return 0;
    }
    let share = (held.bytes - max_bytes) as f64 / held.bytes as f64;
    (held.messages as f64 * share).ceil() as u64
}

/// The size above which the object drops messages.
fn kept_bytes(spec: &ObjectSpec) -> u64 {
    if spec.input().is_some() {
        return u64::MAX;
    }
    match spec.overflow {
        Overflow::DropOldest => spec.max_bytes,
        Overflow::Refuse => u64::MAX,
    }
}

/// Counts all dead letters if the first of them is too old, and likewise the retries. The
/// estimate includes the gaps in the offsets, whose messages are gone already.
async fn older_than(
    node: &LocalNode,
    id: ObjectId,
    stats: &ObjectStats,
    age_ms: u64,
) -> Result<u64, Problem> {
    let start = StreamStart::Time(node.time_of_day().minus_millis(age_ms));
    let ObjectResponse::Seek(Ok(kept)) = read(node, ObjectRequest::Seek(id, start)).await? else {
        return Err(malformed_response());
    };
    let cursor = stats.first_offset.get();
    let mut count = kept.offset.get().saturating_sub(cursor);

    let after_cursor = stats.next_offset.get() - cursor;
    let waiting = stats.held.messages - stats.dead_letters;
    // Gaps make `after_cursor` too large, and must not hide that there are retries.
    let retries = waiting.saturating_sub(after_cursor).max(waiting.min(1));
    let cutoff = node.cluster.clock().now().minus_millis(age_ms);
    for (selection, pending) in [
        (Selection::DeadLetters, stats.dead_letters),
        (Selection::Retries, retries),
    ] {
        if pending > 0
            && let Some((_, time)) = first(node, id, selection, Offset::default()).await?
            && time < cutoff
        {
            count += pending;
        }
    }
    Ok(count.min(stats.held.messages))
}

/// What applying `action` to the message `id`, or else to all, would discard.
pub(super) async fn of_pending(
    node: &LocalNode,
    object: ObjectId,
    action: PendingAction,
    id: Option<&str>,
) -> Result<Loss, Problem> {
    let (selection, place) = match action {
        PendingAction::RetryDeadLetters => return Ok(Loss::default()),
        PendingAction::PurgeDeadLetters => (Selection::DeadLetters, "from the dead letters"),
        PendingAction::CancelDelayed => (Selection::Waiting, "scheduled for later"),
    };
    let offset = id.map(messages::parse_id).transpose()?;
    let count = match offset {
        Some(PartitionOffset { number, offset }) => {
            let partition = object.partition(number);
            if !messages::partitions(node, object)?.contains(&partition) {
                return Ok(Loss::default());
            }
            let found = first(node, partition, selection, offset).await?;
            u64::from(found.is_some_and(|(found, _)| found == offset))
        }
        None if selection == Selection::DeadLetters => stats(node, object).await?.dead_letters,
        None => stats(node, object).await?.held.messages,
    };
    Ok(Loss::new(count, |messages| {
        format!("this discards {messages} {place}")
    }))
}

/// The offset and time of the first selected message at or after `from`.
async fn first(
    node: &LocalNode,
    object: ObjectId,
    selection: Selection,
    from: Offset,
) -> Result<Option<(Offset, Timestamp)>, Problem> {
    let request = ListRequest {
        object,
        selection,
        from,
        limit: 1,
    };
    let ObjectResponse::List(listing) = read(node, ObjectRequest::List(request)).await? else {
        return Err(malformed_response());
    };
    let message = listing.batch.messages().next();
    Ok(message.map(|message| (message.offset, message.time)))
}

async fn stats(node: &LocalNode, id: ObjectId) -> Result<ObjectStats, Problem> {
    messages::stats(node, id).await.map_err(|_| uncounted())
}

async fn read(node: &LocalNode, request: ObjectRequest) -> Result<ObjectResponse, Problem> {
    messages::read(node, request).await.map_err(|_| uncounted())
}

fn label(object: &Object) -> String {
    format!("{} `{}`", object.spec.kind(), object.name.plain())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_and_waiting_messages_each_count_against_their_own_budget() {
        let amount = Amount {
            messages: 100,
            bytes: 1_000,
        };
        let sizes = ObjectSizes {
            waiting: amount,
            dead_letters: amount,
        };
        for (overflow, max_bytes, expected) in [
            (Overflow::DropOldest, 1_000, 0),
            (Overflow::DropOldest, 500, 100),
            (Overflow::Refuse, 1_000, 0),
            (Overflow::Refuse, 500, 50),
        ] {
            let mut spec = ObjectSpec::new(ObjectKind::Queue, Vec::new());
            spec.overflow = overflow;
            spec.max_bytes = max_bytes;
            let removed = beyond_separate_budgets(sizes, &spec);
            assert_eq!(removed, expected, "{overflow:?} at {max_bytes}");
        }
    }
}
