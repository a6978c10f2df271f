//! The size limits of cluster version 3, which has no gaps. They apply to waiting messages and dead
//! letters together, whoever has published them.

use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::object::{Fill, Object, Overflow};

use super::limits::{self, Removal};

pub(super) fn removal(object: &Object, tables: &ObjectTables) -> Option<Removal> {
    if object.spec.overflow == Overflow::Refuse {
        return None;
    }
    let held_bytes = tables.stats(object.id).held.bytes;
    if held_bytes > object.spec.max_bytes {
        let excess = held_bytes - limits::size_after_removal(object.spec.max_bytes);
        let rows = tables.pending_from(object.id, Offset::default());
        let rows = rows.map(|(offset, _)| offset);
        return Some(limits::oldest(object.id, tables, rows, excess));
    }
    let rows = ObjectTables::ROWS_PER_COMMAND as u64;
    let has_dead_letters = tables.dead_letters(object.id).messages > 0;
    (is_blocked(object.id, tables) && has_dead_letters)
        .then(|| limits::oldest_dead_letters(object.id, tables, rows, |_| 1))
}

/// Whether the object has too many pending messages to deliver others.
pub(super) fn is_blocked(id: ObjectId, tables: &ObjectTables) -> bool {
    tables.pending_count(id) >= ObjectTables::MAX_PENDING
}

pub(super) fn fill(object: &Object, tables: &ObjectTables, current: Fill) -> Fill {
    match object.spec.overflow {
        Overflow::DropOldest => Fill::HasRoom,
        Overflow::Refuse => {
            let held_bytes = tables.stats(object.id).held.bytes;
            limits::fill(held_bytes, object.spec.max_bytes, current)
        }
    }
}
