//! Serves catch-up reads: looks up the messages that sessions have missed, and reads only those.
//!
//! A read is bounded, and the sessions that need the least are served first. The first session of
//! the request precedes all others, so that each gets its turn, but no session takes more than half
//! of a read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::Offset;
use quorate_model::message_log::{
    Addressees, CatchUpBatch, FetchedMessage, LoggedFor, MessageBatchWriter, ReadDepth,
    SessionProgress,
};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ReadPosition, SessionsSnapshot};

use crate::message_log::Shard;
use crate::message_log::index::{
    Extent, IndexError, IndexSnapshot, Posting, Postings, Subscriptions,
};

/// A read takes no further message once it has this much. One for several sessions counts once.
const READ_BYTES: u64 = 1 << 20;
/// Bounds the work of the broker thread that delivers the response.
const MAX_DELIVERIES: usize = 8_192;
/// Bounds the disk reads: an extent holds a few megabytes.
const MAX_STORED_EXTENTS: usize = 16;
/// The part of each of these limits that one session may use.
const SESSION_BYTES: u64 = READ_BYTES / 2;
const SESSION_DELIVERIES: usize = MAX_DELIVERIES / 2;
const SESSION_EXTENTS: usize = MAX_STORED_EXTENTS / 2;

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
    /// The postings of each stored extent, by its first offset. Every session may need all of them,
    /// and the shard's cache can be too small for that.
    stored_extents: BTreeMap<Offset, Postings>,
}

/// The subscriptions of a session that its node has read up to `next`. The stored cursor is further
/// ahead only if messages have been dropped. Those were counted, so they are not delivered.
pub(super) fn subscriptions_from(
    sessions: &SessionsSnapshot,
    session: &ReaderId,
    shard: u8,
    next: Offset,
) -> Subscriptions {
    let advance = |(filter, stored): (_, ReadPosition)| {
        let next = next.max(stored.next);
        (filter, ReadPosition { next, ..stored })
    };
    sessions.positions(session, shard).map(advance).collect()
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
        let max_extents = MAX_STORED_EXTENTS.min(self.stored_extents.len() + SESSION_EXTENTS);
        for extent in index.extents_after(from) {
            let matches = extent.matches(subscriptions);
            let Some(first) = matches.iter().map(|found| found.first_offset()).min() else {
                continue;
            };
            let Some(postings) = self.try_add_extent(index, extent, max_extents)? else {
                let next = first.max(extent.offsets.start);
                return Ok(SessionProgress {
                    offsets,
                    ..progress_at(index, next)
                });
            };
            for posting in extent.unconsumed(&postings, &matches) {
                let has_its_part = bytes >= SESSION_BYTES || offsets.len() >= SESSION_DELIVERIES;
                if has_its_part || !self.try_add_message(&posting) {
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

    /// Returns the extent's postings, unless the read has no room for the extent.
    fn try_add_extent(
        &mut self,
        index: &IndexSnapshot,
        extent: &Extent,
        max_extents: usize,
    ) -> Result<Option<Postings>, IndexError> {
        if self.deliveries >= MAX_DELIVERIES {
            return Ok(None);
        }
        let is_in_memory = extent.point().is_none();
        if is_in_memory {
            return index.postings(extent).map(Some);
        }
        let start = extent.offsets.start;
        if let Some(postings) = self.stored_extents.get(&start) {
            return Ok(Some(Arc::clone(postings)));
        }
        if self.stored_extents.len() >= max_extents || self.bytes >= READ_BYTES {
            return Ok(None);
        }
        let postings = index.postings(extent)?;
        self.stored_extents.insert(start, Arc::clone(&postings));
        Ok(Some(postings))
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
