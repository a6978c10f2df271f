//! Serves catch-up reads: looks up the messages that sessions have missed, and reads only those.
//!
//! A read is bounded, and the sessions that need the least are served first. The first session of
//! the request precedes all others, so that each gets its turn.

use std::collections::BTreeSet;

use quorate_model::ids::Offset;
use quorate_model::message_log::{
    Addressees, CatchUpBatch, FetchedMessage, LoggedFor, MessageBatchWriter, ReadDepth,
    SessionProgress,
};

use crate::message_log::Shard;
use crate::message_log::index::{Extent, IndexError, IndexSnapshot, Posting, Subscriptions};

/// A session gets no further message once it has this much.
const SESSION_BYTES: u64 = 512 * 1024;
/// The same for all sessions together. A message that several of them need counts once.
const READ_BYTES: u64 = 1 << 20;
/// Bounds the work of the broker thread that delivers the response.
const MAX_DELIVERIES: usize = 8_192;
/// Bounds the disk reads: an extent holds a few megabytes.
const MAX_STORED_EXTENTS: usize = 16;

/// A session of the request.
pub(super) struct Reader {
    pub(super) next: Offset,
    /// `None` if the session is not to be served.
    pub(super) subscriptions: Option<Subscriptions>,
}

/// The messages that a read will return.
#[derive(Default)]
struct Selection {
    offsets: BTreeSet<Offset>,
    bytes: u64,
    deliveries: usize,
    /// By their first offsets.
    stored_extents: BTreeSet<Offset>,
}

/// May wait for the disk.
pub(super) fn read(
    shard: &Shard,
    index: &IndexSnapshot,
    readers: &[Reader],
    depth: ReadDepth,
) -> Result<CatchUpBatch, IndexError> {
    let (offsets, sessions) = plan(index, readers, depth)?;
    let mut messages = MessageBatchWriter::default();
    shard.read_messages(&offsets, |message| {
        // The broker needs neither list, and they can be far larger than the message.
        messages.add(&FetchedMessage {
            filters: LoggedFor::default(),
            addressees: Addressees::default(),
            ..message
        });
    })?;
    let messages = messages.finish(index.end());
    Ok(CatchUpBatch { messages, sessions })
}

/// Returns the offsets to read, in ascending order, and the progress of each reader.
pub(super) fn plan(
    index: &IndexSnapshot,
    readers: &[Reader],
    depth: ReadDepth,
) -> Result<(Vec<Offset>, Vec<SessionProgress>), IndexError> {
    let mut progress = Vec::with_capacity(readers.len());
    let mut lagging = Vec::new();
    for (number, reader) in readers.iter().enumerate() {
        let Some(subscriptions) = &reader.subscriptions else {
            progress.push(SessionProgress::unread(reader.next));
            continue;
        };
        let first = index.first_match(subscriptions).max(reader.next);
        progress.push(progress_at(index, first));
        let is_within_depth = depth == ReadDepth::All || first >= index.recent_start();
        if first < index.end() && is_within_depth {
            let rank = match number {
                0 => 0,
                _ => estimate_bytes(index, subscriptions, first),
            };
            lagging.push((rank, number, subscriptions));
        }
    }
    lagging.sort_by_key(|(rank, ..)| *rank);
    let mut selection = Selection::default();
    for (_, number, subscriptions) in lagging {
        let first = progress[number].next;
        progress[number] = selection.serve(index, subscriptions, first)?;
    }
    Ok((selection.offsets.into_iter().collect(), progress))
}

/// The progress of a session that has no message before `next`, and may have one there.
fn progress_at(index: &IndexSnapshot, next: Offset) -> SessionProgress {
    let extent = index.extents_after(next).next();
    SessionProgress {
        offsets: Vec::new(),
        next,
        remainder: extent.map(|extent| extent.block.bounds.min_time),
    }
}

/// The approximate size of the messages from `from` on, if it is below `SESSION_BYTES`.
fn estimate_bytes(index: &IndexSnapshot, subscriptions: &Subscriptions, from: Offset) -> u64 {
    // Finding and reading a message costs as much as delivering this many bytes.
    const EXTENT_COST_BYTES: u64 = SESSION_BYTES / MAX_STORED_EXTENTS as u64;
    let mut bytes = 0;
    for extent in index.extents_after(from) {
        for found in extent.matches(subscriptions) {
            bytes += found.list.totals.size().bytes + EXTENT_COST_BYTES;
        }
        if bytes >= SESSION_BYTES {
            return SESSION_BYTES;
        }
    }
    bytes
}

impl Selection {
    /// Adds the session's messages from `from` on, for as long as there is room.
    fn serve(
        &mut self,
        index: &IndexSnapshot,
        subscriptions: &Subscriptions,
        from: Offset,
    ) -> Result<SessionProgress, IndexError> {
        let mut offsets = Vec::new();
        let mut bytes = 0;
        for extent in index.extents_after(from) {
            let matches = extent.matches(subscriptions);
            let Some(first) = matches.iter().map(|found| found.first_offset()).min() else {
                continue;
            };
            if !self.try_add_extent(extent) {
                let next = first.max(extent.offsets.start);
                return Ok(SessionProgress {
                    offsets,
                    ..progress_at(index, next)
                });
            }
            for posting in index.unconsumed(extent, &matches)? {
                if bytes >= SESSION_BYTES || !self.try_add_message(&posting) {
                    return Ok(SessionProgress {
                        offsets,
                        next: posting.offset,
                        remainder: Some(posting.time),
                    });
                }
                bytes += posting.size().bytes;
                offsets.push(posting.offset);
            }
        }
        Ok(SessionProgress {
            offsets,
            next: index.end(),
            remainder: None,
        })
    }

    fn try_add_extent(&mut self, extent: &Extent) -> bool {
        if self.deliveries >= MAX_DELIVERIES {
            return false;
        }
        let is_free = extent.point().is_none();
        if is_free || self.stored_extents.contains(&extent.offsets.start) {
            return true;
        }
        let has_room = self.stored_extents.len() < MAX_STORED_EXTENTS && self.bytes < READ_BYTES;
        if has_room {
            self.stored_extents.insert(extent.offsets.start);
        }
        has_room
    }

    fn try_add_message(&mut self, posting: &Posting) -> bool {
        let is_new = !self.offsets.contains(&posting.offset);
        if self.deliveries >= MAX_DELIVERIES || (is_new && self.bytes >= READ_BYTES) {
            return false;
        }
        if is_new {
            self.offsets.insert(posting.offset);
            self.bytes += posting.size().bytes;
        }
        self.deliveries += 1;
        true
    }
}
