//! What a sink's worker has settled, until a checkpoint has committed it.

use std::collections::BTreeMap;

use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{
    Failure, ObjectOutcomes, ObjectTables, Pending, message_size,
};
use quorate_model::message_log::{FetchedMessage, Record};

use super::window::HeldAs;
use crate::worker::sink_log::cursor_only;

/// The cursor counts as a row too.
const MAX_ROWS: usize = ObjectTables::ROWS_PER_COMMAND - 1;
/// This many dead letters and retries are committed without waiting for the next checkpoint.
const URGENT_ROWS: usize = 2_048;
/// Nothing more is read while this many acks or dead letters are uncommitted.
const MAX_ACKS: usize = 256 * 1_024;
const MAX_DEAD_LETTERS: usize = 16 * 1_024;

#[derive(Default)]
pub(super) struct Outcomes {
    /// The cursor usually passes an ack before it is overdue, which saves a gap.
    recent_acks: Vec<Offset>,
    older_acks: Vec<Offset>,
    /// Ascending.
    overdue_acks: Vec<Offset>,
    acked_retries: Vec<Offset>,
    dead_letters: BTreeMap<Offset, Pending>,
    /// That of the latest checkpoint.
    cursor: Offset,
}

impl Outcomes {
    pub(super) fn ack(&mut self, offset: Offset, held_as: HeldAs) {
        match held_as {
            HeldAs::AfterCursor | HeldAs::Overtaking => self.recent_acks.push(offset),
            HeldAs::Pending => self.acked_retries.push(offset),
        }
    }

    pub(super) fn add_dead_letter(&mut self, message: &FetchedMessage<'_>, reason: String) {
        let bytes = message_size(message.topic, message.body);
        let mut row = Pending::new(message.time, bytes, publisher(message), Timestamp::NEVER);
        row.failed_attempts = 1;
        row.last_failure = Some(Failure::Sink(reason.into()));
        self.dead_letters.insert(message.offset, row);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.acks() == 0 && self.dead_letters.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.acks() >= MAX_ACKS || self.dead_letters.len() >= MAX_DEAD_LETTERS
    }

    fn acks(&self) -> usize {
        let lists = [
            &self.recent_acks,
            &self.older_acks,
            &self.overdue_acks,
            &self.acked_retries,
        ];
        lists.into_iter().map(Vec::len).sum()
    }

    /// Whether the next checkpoint should not wait for its time.
    pub(super) fn is_urgent(&self) -> bool {
        let rows = self.dead_letters.len() + self.acked_retries.len();
        rows >= URGENT_ROWS || !self.overdue_acks.is_empty()
    }

    /// Called at each checkpoint interval. An ack is overdue at the second call.
    pub(super) fn age(&mut self, cursor: Offset) {
        let older = std::mem::replace(&mut self.older_acks, std::mem::take(&mut self.recent_acks));
        self.overdue_acks.extend(older);
        self.overdue_acks.retain(|offset| *offset >= cursor);
        self.overdue_acks.sort_unstable();
    }

    pub(super) fn make_all_overdue(&mut self, cursor: Offset) {
        self.older_acks.append(&mut self.recent_acks);
        self.age(cursor);
    }

    /// Takes what fits into one checkpoint, which must commit before the next is sent. Every message
    /// before `settled_to` is settled. Without gaps, later outcomes wait for the cursor.
    pub(super) fn checkpoint(
        &mut self,
        id: ObjectId,
        settled_to: Offset,
        supports_gaps: bool,
    ) -> Option<ObjectOutcomes> {
        let mut checkpoint = cursor_only(id, settled_to);
        while let Some(first) = self.dead_letters.first_entry()
            && (supports_gaps || *first.key() < settled_to)
        {
            if checkpoint.unacked.len() == URGENT_ROWS {
                // The cursor must not pass a dead letter without its row.
                checkpoint.cursor = settled_to.min(*first.key());
                break;
            }
            checkpoint.unacked.push(first.remove_entry());
        }
        if !supports_gaps {
            self.overdue_acks.clear();
        }
        for acks in [&mut self.acked_retries, &mut self.overdue_acks] {
            let room = MAX_ROWS - checkpoint.unacked.len() - checkpoint.acked.len();
            checkpoint.acked.extend(acks.drain(..room.min(acks.len())));
        }
        let previous = std::mem::replace(&mut self.cursor, checkpoint.cursor);
        (checkpoint != cursor_only(id, previous)).then_some(checkpoint)
    }
}

/// Equal for the messages that must stay in order.
pub(super) fn publisher(message: &FetchedMessage<'_>) -> u64 {
    let hash = Record::decode(message.body).and_then(|record| record.publisher);
    hash.map_or(0, |hash| hash.0)
}
