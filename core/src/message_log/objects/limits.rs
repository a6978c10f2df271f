//! Decides what an object's limits remove, and what its status is. Each decision depends only on
//! that object's own settings and messages, and needs no I/O.

use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::limits::Resource;
use quorate_model::message_log::objects::{ObjectTables, Progress};
use quorate_model::object::{Fill, Object, ObjectKind, ObjectStatus, Overflow};
use quorate_model::quota::Quotas;

use super::snapshot::SeekTarget;

/// Removing by age waits for a hundredth of that age, but at most this long, to need few entries.
const MAX_AGE_SLACK_MS: u64 = 60_000;
/// The least that a full object keeps for wills and client events. It exceeds what a flood has on
/// its way when the refusal takes effect.
const MIN_RESERVE_BYTES: u64 = 64 << 20;
/// Bounds the status of the delayed messages. The smaller principals meet only the ceiling.
const MAX_REFUSED_PRINCIPALS: usize = 256;

/// The oldest messages of an object, which are to be removed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Removal {
    pub(super) pending: Vec<Offset>,
    /// Where to move the cursor, if at all.
    pub(super) target: Option<SeekTarget>,
    pub(super) is_expiry: bool,
}

pub(super) fn removal(object: &Object, tables: &ObjectTables, now: Timestamp) -> Option<Removal> {
    let progress = tables.progress(object.id)?;
    let expired = by_age(object, tables, progress, now);
    match object.spec.overflow {
        Overflow::Refuse => expired,
        Overflow::DropOldest => by_size(object, tables, progress)
            .or_else(|| by_dead_letters(object.id, tables))
            .or(expired),
    }
}

fn by_age(
    object: &Object,
    tables: &ObjectTables,
    progress: &Progress,
    now: Timestamp,
) -> Option<Removal> {
    let max_age_ms = object.spec.max_age_ms?;
    let cutoff = now.minus_millis(max_age_ms);
    let rows = || tables.pending_from(object.id, Offset::default());
    let at_cursor = (progress.after_cursor().messages > 0).then_some(progress.cursor.time);
    let oldest = rows().next().map(|(_, row)| row.time).or(at_cursor)?;
    if cutoff.millis_since(oldest) <= MAX_AGE_SLACK_MS.min(max_age_ms / 100) {
        return None;
    }
    let expired = rows().take_while(|(_, row)| row.time < cutoff);
    let expired = expired.take(ObjectTables::ROWS_PER_COMMAND);
    Some(Removal {
        pending: expired.map(|(offset, _)| offset).collect(),
        target: Some(SeekTarget::Time(cutoff)),
        is_expiry: true,
    })
}

fn by_size(object: &Object, tables: &ObjectTables, progress: &Progress) -> Option<Removal> {
    let max_bytes = object.spec.max_bytes;
    let held_bytes = tables.stats(object.id).held.bytes;
    if held_bytes <= max_bytes {
        return None;
    }
    // A little more than necessary, so that a full stream need not be trimmed for each message.
    let mut excess = held_bytes - max_bytes + max_bytes / 128;
    let mut pending = Vec::new();
    let mut rows = tables.pending_from(object.id, Offset::default());
    while excess > 0
        && pending.len() < ObjectTables::ROWS_PER_COMMAND
        && let Some((offset, row)) = rows.next()
    {
        pending.push(offset);
        excess = excess.saturating_sub(row.bytes.into());
    }
    let moves_cursor = excess > 0 && rows.next().is_none();
    Some(Removal {
        pending,
        target: moves_cursor.then_some(SeekTarget::Bytes(progress.cursor.passed.bytes + excess)),
        is_expiry: false,
    })
}

/// Too many pending messages would stop the queue.
fn by_dead_letters(id: ObjectId, tables: &ObjectTables) -> Option<Removal> {
    if tables.pending_count(id) < ObjectTables::MAX_PENDING {
        return None;
    }
    let oldest = tables.dead_letters_from(id, Offset::default());
    let pending: Vec<Offset> = oldest.take(ObjectTables::ROWS_PER_COMMAND).collect();
    (!pending.is_empty()).then_some(Removal {
        pending,
        target: None,
        is_expiry: false,
    })
}

/// Whether an operator must hear of the removal. A stream is meant to lose messages to its age
/// limit, or to its size limit if that is the only one.
pub(super) fn is_alarming(object: &Object, removal: &Removal) -> bool {
    let is_stream = object.spec.kind() == ObjectKind::Stream;
    !is_stream || !removal.is_expiry && object.spec.max_age_ms.is_some()
}

/// Leaves `is_dropping` as it is.
pub(super) fn status(
    object: &Object,
    tables: &ObjectTables,
    current: &ObjectStatus,
    now: Timestamp,
) -> ObjectStatus {
    let stats = tables.stats(object.id);
    let age_ms = stats.oldest.map_or(0, |oldest| now.millis_since(oldest));
    let alarm_age_ms = object.spec.alarm_age_ms();
    ObjectStatus {
        fill: match object.spec.overflow {
            Overflow::DropOldest => Fill::HasRoom,
            Overflow::Refuse => fill(stats.held.bytes, object.spec.max_bytes, current.fill),
        },
        is_lagging: alarm_age_ms.is_some_and(|limit| age_ms >= limit),
        has_dead_letters: stats.dead_letters > 0,
        is_dropping: current.is_dropping,
        ..ObjectStatus::default()
    }
}

/// A refusal lasts until a tenth is free, so that it does not flap.
fn fill(held_bytes: u64, max_bytes: u64, current: Fill) -> Fill {
    let reserve = MIN_RESERVE_BYTES.max(max_bytes / 4);
    let margin = if current == Fill::HasRoom {
        0
    } else {
        max_bytes / 10
    };
    if held_bytes >= max_bytes.saturating_add(reserve) {
        Fill::Overfull
    } else if held_bytes >= max_bytes - margin {
        Fill::Full
    } else {
        Fill::HasRoom
    }
}

pub(super) fn delayed_status(
    tables: &ObjectTables,
    quotas: &Quotas,
    current: &ObjectStatus,
) -> ObjectStatus {
    let held = tables.stats(ObjectId::DELAYED).held;
    let total = ObjectTables::delayed_charge(held);
    let mut refused_principals = Vec::new();
    for (own, key) in tables.delayed_usage().take(MAX_REFUSED_PRINCIPALS) {
        if quotas
            .check_growth(Resource::DelayedBytes, total, own)
            .is_ok()
        {
            break;
        }
        refused_principals.push(key);
    }
    refused_principals.sort_unstable();
    ObjectStatus {
        fill: fill(total, quotas.delayed_bytes, current.fill),
        needs_publisher: held.messages > 0,
        refused_principals,
        ..ObjectStatus::default()
    }
}
