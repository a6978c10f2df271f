//! Serves catch-up reads: looks up the messages that sessions have missed, and reads only those.
//!
//! A read is bounded, and serves the sessions in the order of the request. No session takes more
//! than half of it. An extent that is loaded for one session also serves all others whose next
//! message is in it, so a fleet that has been away together shares the disk reads.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::ops::Range;

use quorate_model::ids::Offset;
use quorate_model::message_log::{
    Addressees, CatchUpBatch, CatchUpRead, FetchedMessage, LoggedFor, MessageBatchWriter,
    ReadDepth, SessionProgress,
};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ReadPosition, SessionsSnapshot};
use quorate_raft_store::StoreError;

use crate::message_log::Shard;
use crate::message_log::index::{Extent, IndexError, IndexSnapshot, Posting, Subscriptions};

/// A read takes no further message once it has this much. One for several sessions counts once.
const READ_BYTES: u64 = 1 << 20;
/// Bounds the work of the broker thread that delivers the response.
const MAX_DELIVERIES: usize = 8_192;
/// Bounds the stored extents that a read loads. Each holds a few megabytes.
const MAX_LOADS: usize = 16;
/// The part of each of these limits that one session may use.
const SESSION_BYTES: u64 = READ_BYTES / 2;
const SESSION_DELIVERIES: usize = MAX_DELIVERIES / 2;
const SESSION_LOADS: usize = MAX_LOADS / 2;

/// A session of the request.
pub(super) struct Reader {
    pub(super) next: Offset,
    /// `None` if the session is not to be served.
    pub(super) subscriptions: Option<Subscriptions>,
    /// See [`CatchUpRead::max_session_kib`].
    pub(super) max_kib: Option<NonZeroU16>,
}

/// Chooses the messages of a read. Sessions are numbered by their position in the request.
struct Planner<'a> {
    index: &'a IndexSnapshot,
    sessions: Vec<PlannedSession>,
    /// The sessions that may get more, by the first offset of the extent that each needs next.
    waiting: BTreeMap<Offset, BTreeMap<usize, &'a Subscriptions>>,
    selection: Selection,
    /// The number of times that a stored extent has been loaded.
    loads: usize,
}

struct PlannedSession {
    progress: SessionProgress,
    /// The size of the messages in `progress`.
    bytes: u64,
    max_kib: Option<NonZeroU16>,
}

/// The messages that a read will return.
#[derive(Default)]
struct Selection {
    offsets: BTreeSet<Offset>,
    bytes: u64,
    deliveries: usize,
    /// Each session stops before its first message in one of these ascending ranges.
    damaged: Vec<Range<Offset>>,
    has_met_damage: bool,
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
    let (offsets, sessions) = plan(index, readers, depth, shard.damaged_offsets())?;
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
    damaged: Vec<Range<Offset>>,
) -> Result<(Vec<Offset>, Vec<SessionProgress>), IndexError> {
    let mut planner = Planner {
        index,
        sessions: Vec::with_capacity(readers.len()),
        waiting: BTreeMap::new(),
        selection: Selection {
            damaged,
            ..Selection::default()
        },
        loads: 0,
    };
    for reader in readers {
        planner.add(reader);
    }
    if depth == ReadDepth::Recent {
        planner.waiting = planner.waiting.split_off(&index.recent_start());
    }
    for number in 0..readers.len() {
        planner.serve_session(number)?;
    }
    // A failure makes the caller try another replica, and pause before its next read.
    let mut pairs = planner.sessions.iter().zip(readers);
    let has_progress = pairs.any(|(session, reader)| {
        session.progress.next > reader.next || session.progress.next >= index.end()
    });
    if planner.selection.has_met_damage && !has_progress {
        let location = String::from("the next message of each session");
        return Err(StoreError::Damaged { location }.into());
    }
    let offsets = planner.selection.offsets.into_iter().collect();
    let sessions = planner.sessions.into_iter();
    Ok((offsets, sessions.map(|session| session.progress).collect()))
}

impl<'a> Planner<'a> {
    fn add(&mut self, reader: &'a Reader) {
        let number = self.sessions.len();
        self.sessions.push(PlannedSession {
            progress: SessionProgress::unread(reader.next),
            bytes: 0,
            max_kib: reader.max_kib,
        });
        if let Some(subscriptions) = &reader.subscriptions {
            self.advance(number, subscriptions, reader.next);
        }
    }

    /// Moves a session that has everything before `from` to its next message, if it has one.
    fn advance(&mut self, number: usize, subscriptions: &'a Subscriptions, from: Offset) {
        let has_room = self.sessions[number].has_room();
        let progress = &mut self.sessions[number].progress;
        progress.next = self.index.first_match(subscriptions, from);
        let extent = self.index.extents_after(progress.next).next();
        progress.oldest_unread = extent.map(|extent| extent.block.bounds.min_time);
        if let Some(extent) = extent.filter(|_| has_room) {
            let waiting = self.waiting.entry(extent.offsets.start).or_default();
            waiting.insert(number, subscriptions);
        }
    }

    fn awaited_extent(&self, number: usize) -> Option<&'a Extent> {
        let next = self.sessions[number].progress.next;
        let extent = self.index.extents_after(next).next()?;
        let waiting = self.waiting.get(&extent.offsets.start)?;
        waiting.contains_key(&number).then_some(extent)
    }

    /// Serves the extents that the session needs, for as long as there is room.
    fn serve_session(&mut self, number: usize) -> Result<(), IndexError> {
        let max_loads = MAX_LOADS.min(self.loads + SESSION_LOADS);
        while self.selection.has_room()
            && let Some(extent) = self.awaited_extent(number)
        {
            let is_stored = extent.point().is_some();
            if is_stored && self.loads == max_loads {
                break;
            }
            self.loads += usize::from(is_stored);
            match self.serve_extent(extent) {
                // This stops only the sessions that wait for the extent.
                Err(IndexError::Store(StoreError::Damaged { .. })) => {
                    self.selection.has_met_damage = true;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Each session that waits for the extent either moves past it, or gets no more in this read.
    fn serve_extent(&mut self, extent: &Extent) -> Result<(), IndexError> {
        let waiting = self.waiting.remove(&extent.offsets.start);
        let lists = self.index.lists(extent)?;
        let mut postings = None;
        for (number, subscriptions) in waiting.unwrap_or_default() {
            if self.selection.deliveries == MAX_DELIVERIES {
                break;
            }
            let matches = extent.matches(&lists, subscriptions);
            if postings.is_none() && !matches.is_empty() {
                postings = Some(self.index.postings(extent)?);
            }
            let loaded = postings.as_deref().map_or(&[][..], Vec::as_slice);
            let unconsumed = extent.unconsumed(loaded, &matches);
            if self.sessions[number].take_while_room(&unconsumed, &mut self.selection) {
                self.advance(number, subscriptions, extent.offsets.end);
            }
        }
        Ok(())
    }
}

impl PlannedSession {
    fn has_room(&self) -> bool {
        let deliveries = self.progress.offsets.len();
        let memory = self.bytes + deliveries as u64 * CatchUpRead::MESSAGE_OVERHEAD_BYTES;
        let fits_node = self
            .max_kib
            .is_none_or(|kib| memory < u64::from(kib.get()) << 10);
        fits_node && self.bytes < SESSION_BYTES && deliveries < SESSION_DELIVERIES
    }

    /// Takes as many of the messages as fit, and returns whether all did.
    fn take_while_room(&mut self, postings: &[Posting], selection: &mut Selection) -> bool {
        for posting in postings {
            if !self.has_room() || !selection.try_add_message(posting) {
                self.progress.next = posting.offset;
                self.progress.oldest_unread = Some(posting.time);
                return false;
            }
            self.bytes += posting.size().bytes;
            self.progress.offsets.push(posting.offset);
        }
        true
    }
}

impl Selection {
    const fn has_room(&self) -> bool {
        self.bytes < READ_BYTES && self.deliveries < MAX_DELIVERIES
    }

    fn try_add_message(&mut self, posting: &Posting) -> bool {
        let next_damage = self
            .damaged
            .partition_point(|range| range.end <= posting.offset);
        if self
            .damaged
            .get(next_damage)
            .is_some_and(|range| range.start <= posting.offset)
        {
            self.has_met_damage = true;
            return false;
        }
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
