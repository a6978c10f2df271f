//! Finds the messages of a shard by offset, and by the filters that they were logged for. Catch-up
//! reads and retention work on the index, and read only the messages that they return or copy.
//!
//! ```text
//! Append ──> page ──┐
//!                   ├── at each snapshot point ──> blocks: lists and postings on disk
//! Compact ──> run ──┘
//! ```
//!
//! A *page* is a small, temporary block, so that taking a snapshot of the index costs little.
//!
//! - `block`: the index of a range of offsets.
//! - `bloom`: what a paged block keeps in memory.
//! - `list_cache`, `postings`: cache the parts of a block that are on disk.
//! - `snapshot`: a point-in-time copy of all blocks, and queries on it.
//! - `offsets`: finds the Raft entry that appended a message.

mod block;
mod bloom;
mod list_cache;
mod offsets;
mod postings;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use block::{Block, BlockBuilder, BlockRecord};
pub(crate) use block::{FilterSet, Lists, PointLists, Posting, PostingList};
use list_cache::ListCache;
pub(super) use offsets::{OffsetIndex, OffsetsRecord};
use parking_lot::Mutex;
pub(crate) use postings::{AttachmentId, Attachments, IndexError};
use postings::{PostingsCache, PostingsLocation};
use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::{FetchedMessage, RunSource, ShardState};
use rkyv::{Archive, Deserialize, Serialize};
pub(crate) use snapshot::{Coverage, Expiry, Extent, IndexSnapshot, Period, Subscriptions};

const PAGE_MESSAGES: usize = 512;
/// A snapshot point is due after this many messages, however small they are.
const POINT_MESSAGES: usize = 16_384;
/// A block with about 20 lists is not worth paging, until such blocks take this fraction of the
/// index's memory.
const MAX_RESIDENT_BYTES: usize = 2_048;
const MAX_RESIDENT_FRACTION: usize = 10;
/// The part of the index's memory that the blocks leave to the cache of lists.
const MIN_CACHE_FRACTION: usize = 5;

/// The index by filter.
#[derive(Debug, Default)]
pub(super) struct MessageIndex {
    /// The memory for the stored blocks and `list_cache` together.
    max_bytes: usize,
    /// The blocks of appended messages, one for each snapshot point, in offset order.
    appended: VecDeque<Extent>,
    /// The block of each run.
    runs: BTreeMap<RunSource, Extent>,
    /// What is left of `runs` and `appended`, in offset order.
    older: Arc<[Extent]>,
    /// The messages appended since the last snapshot point: full pages, then the open one.
    pages: VecDeque<Extent>,
    open_page: BlockBuilder,
    open_page_start: Offset,
    messages_since_point: usize,
    cache: Arc<PostingsCache>,
    list_cache: Arc<Mutex<ListCache>>,
}

/// The blocks that were completed at one snapshot point. The postings of the `n`th are attachment
/// `n`.
#[derive(Debug, Default, Archive, Serialize, Deserialize)]
pub(super) struct BlocksRecord(Vec<ExtentRecord>);

#[derive(Debug, Archive, Serialize, Deserialize)]
struct ExtentRecord {
    /// `None` for appended messages.
    run: Option<RunSource>,
    offsets: Range<Offset>,
    block: BlockRecord,
}

/// What the index stores at a snapshot point.
#[derive(Debug, Default)]
pub(super) struct SealedBlocks {
    pub(super) record: BlocksRecord,
    pub(super) attachments: Vec<Vec<u8>>,
    /// What the blocks add to the size of the shard.
    pub(super) charge: u64,
}

impl MessageIndex {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            ..Self::default()
        }
    }

    /// Empties the index, which then takes the messages from offset `start` on.
    pub(super) fn restart_at(&mut self, start: Offset) {
        *self = Self::new(self.max_bytes);
        self.open_page_start = start;
    }

    /// Must be called in offset order.
    pub(super) fn add_appended(&mut self, message: &FetchedMessage<'_>, share_bytes: u32) {
        let posting = Posting::new(message, share_bytes);
        self.open_page.push(message.filters, posting);
        self.messages_since_point += 1;
        if self.open_page.len() >= PAGE_MESSAGES {
            self.close_page(message.offset.next());
        }
    }

    fn close_page(&mut self, end: Offset) {
        let start = mem::replace(&mut self.open_page_start, end);
        let page = mem::take(&mut self.open_page).finish_temporary();
        self.pages.push_back(in_memory(start..end, page));
    }

    /// Each message comes with its share of the entry. Must be followed by [`Self::update`].
    pub(super) fn add_run<'a>(
        &mut self,
        source: RunSource,
        offsets: Range<Offset>,
        messages: impl Iterator<Item = (FetchedMessage<'a>, u32)>,
    ) {
        let mut builder = BlockBuilder::default();
        for (message, share_bytes) in messages {
            builder.push(message.filters, Posting::new(&message, share_bytes));
        }
        self.messages_since_point += builder.len();
        self.runs
            .insert(source, in_memory(offsets, builder.finish()));
    }

    /// Forgets the messages that `state` has trimmed or compacted.
    pub(super) fn update(&mut self, state: &ShardState) {
        let compacted_to = state.compacted_to();
        for extents in [&mut self.appended, &mut self.pages] {
            extents.retain(|extent| extent.offsets.end > compacted_to);
            if let Some(first) = extents.front_mut() {
                first.offsets.start = first.offsets.start.max(compacted_to);
            }
        }
        self.open_page_start = self.open_page_start.max(compacted_to);
        let mut older = Vec::with_capacity(self.runs.len() + self.appended.len());
        let mut sources = BTreeSet::new();
        for run in state.runs_after(Offset::default()) {
            sources.insert(run.source);
            // The block is missing on a replica that lacks the run's entry.
            if let Some(extent) = self.runs.get(&run.source) {
                older.push(Extent {
                    offsets: run.start..run.end,
                    ..extent.clone()
                });
            }
        }
        self.runs.retain(|source, _| sources.contains(source));
        older.extend(self.appended.iter().cloned());
        debug_assert!(older.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start));
        let oldest_point = older.iter().filter_map(Extent::point).min();
        self.older = older.into();
        let room = self.max_bytes.saturating_sub(self.block_bytes());
        let mut cache = self.list_cache.lock();
        cache.remove_before(oldest_point.unwrap_or_else(|| state.last_applied().next()));
        cache.fit_to(room.max(self.max_bytes / MIN_CACHE_FRACTION));
    }

    fn block_bytes(&self) -> usize {
        let extents = self.runs.values().chain(&self.appended);
        extents.map(|extent| extent.block.memory_size()).sum()
    }

    pub(super) fn memory_size(&self) -> usize {
        self.block_bytes() + self.list_cache.lock().memory_size()
    }

    /// Moves the lists of the larger blocks of a new `point` to the cache. Must be followed by
    /// [`Self::update`].
    fn page_out(&mut self, point: ShardIndex) {
        let earlier = self.older.iter().filter(|extent| extent.point().is_some());
        let resident = earlier.filter(|extent| extent.block.bloom().is_none());
        let resident_bytes: usize = resident.map(|extent| extent.block.memory_size()).sum();
        let has_room = resident_bytes < self.max_bytes / MAX_RESIDENT_FRACTION;
        let mut by_number = BTreeMap::new();
        let mut has_paged = false;
        for extent in self.runs.values_mut().chain(self.appended.back_mut()) {
            let Some(id) = extent.attachment().filter(|id| id.point == point) else {
                continue;
            };
            let lists = Arc::clone(extent.block.resident_lists());
            if lists.memory_size() > MAX_RESIDENT_BYTES || !has_room {
                extent.block = Arc::new(extent.block.paged(lists.bloom()));
                has_paged = true;
            }
            by_number.insert(id.number, lists);
        }
        if has_paged {
            let lists = by_number.into_values().collect();
            self.list_cache.lock().insert(point, lists);
            self.fold_blooms();
        }
    }

    /// Trades precision for memory until the blocks fit, starting with the most precise ones.
    fn fold_blooms(&mut self) {
        let max_bytes = self.max_bytes - self.max_bytes / MIN_CACHE_FRACTION;
        let mut bytes = self.block_bytes();
        while bytes > max_bytes {
            let folds = |extent: &Extent| extent.block.bloom()?.folds();
            let extents = self.runs.values().chain(&self.appended);
            let Some(fewest) = extents.filter_map(folds).min() else {
                return;
            };
            for extent in self.runs.values_mut().chain(&mut self.appended) {
                if bytes > max_bytes
                    && let Some(bloom) = extent.block.bloom()
                    && bloom.folds() == Some(fewest)
                {
                    let folded = bloom.folded();
                    bytes -= bloom.memory_size() - folded.memory_size();
                    extent.block = Arc::new(extent.block.paged(folded));
                }
            }
        }
    }

    pub(super) const fn is_point_due(&self) -> bool {
        self.messages_since_point >= POINT_MESSAGES
    }

    /// Completes the blocks of the entries up to `state`, which is a new snapshot point. The caller
    /// must store the attachments before it releases its lock on the index.
    pub(super) fn seal(&mut self, state: &ShardState) -> SealedBlocks {
        let point = state.last_applied();
        let mut sealed = SealedBlocks::default();
        if let Some(mut merged) = self.merge_pages(state.next_offset()) {
            sealed.add(point, None, &mut merged, &self.cache);
            self.appended.push_back(merged);
        }
        let new_runs = self.runs.iter_mut().rev();
        for (source, run) in new_runs.take_while(|(_, run)| run.point().is_none()) {
            sealed.add(point, Some(*source), run, &self.cache);
        }
        self.messages_since_point = 0;
        self.page_out(point);
        self.update(state);
        sealed
    }

    /// Returns one block for all pages up to `end`, or `None` if they have no offsets.
    fn merge_pages(&mut self, end: Offset) -> Option<Extent> {
        self.close_page(end);
        let pages = mem::take(&mut self.pages);
        let offsets = pages.front()?.offsets.start..end;
        let mut builder = BlockBuilder::default();
        for page in &pages {
            if let PostingsLocation::Memory(postings) = &page.postings {
                builder.extend(&page.block, postings);
            }
        }
        (!offsets.is_empty()).then(|| in_memory(offsets, builder.finish()))
    }

    /// Adds the blocks that [`Self::seal`] returned for `state`.
    pub(super) fn restore(&mut self, state: &ShardState, record: &BlocksRecord) {
        let point = state.last_applied();
        for (number, stored) in (0..).zip(&record.0) {
            let extent = Extent {
                offsets: stored.offsets.clone(),
                block: Arc::new(Block::from_record(&stored.block)),
                postings: PostingsLocation::Stored(AttachmentId { point, number }),
            };
            match stored.run {
                Some(source) => _ = self.runs.insert(source, extent),
                None => self.appended.push_back(extent),
            }
        }
        self.open_page_start = state.next_offset();
        self.page_out(point);
        self.update(state);
    }

    /// `end` is the shard's next offset.
    pub(super) fn snapshot(&self, end: Offset, store: Arc<dyn Attachments>) -> IndexSnapshot {
        let mut newer: Vec<Extent> = self.pages.iter().cloned().collect();
        if self.open_page_start < end {
            let page = self.open_page.finish_temporary();
            newer.push(in_memory(self.open_page_start..end, page));
        }
        IndexSnapshot {
            older: Arc::clone(&self.older),
            newer,
            end,
            cache: Arc::clone(&self.cache),
            list_cache: Arc::clone(&self.list_cache),
            store,
        }
    }
}

impl ArchivedBlocksRecord {
    pub(super) fn to_lists(&self) -> PointLists {
        let lists = self.0.iter().map(|extent| extent.block.to_lists());
        lists.map(Arc::new).collect()
    }
}

impl SealedBlocks {
    /// Turns the postings of `extent` into the next attachment of `point`.
    fn add(
        &mut self,
        point: ShardIndex,
        run: Option<RunSource>,
        extent: &mut Extent,
        cache: &PostingsCache,
    ) {
        let number = self.attachments.len() as u32;
        let id = AttachmentId { point, number };
        let location = mem::replace(&mut extent.postings, PostingsLocation::Stored(id));
        let PostingsLocation::Memory(postings) = location else {
            panic!("the block for {:?} is stored twice", extent.offsets);
        };
        self.attachments.push(postings::encode(&postings));
        cache.insert(id, postings);
        self.charge += extent.block.charge();
        self.record.0.push(ExtentRecord {
            run,
            offsets: extent.offsets.clone(),
            block: extent.block.to_record(),
        });
    }
}

fn in_memory(offsets: Range<Offset>, (block, postings): (Block, Vec<Posting>)) -> Extent {
    Extent {
        offsets,
        block: Arc::new(block),
        postings: PostingsLocation::Memory(Arc::new(postings)),
    }
}
