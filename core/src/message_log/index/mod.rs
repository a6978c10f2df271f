//! Finds the messages of a shard by offset, and by the filters that they were logged for. Catch-up
//! reads and retention work on the index, and read only the messages that they return or copy.
//!
//! ```text
//! Append ──> page ──┐
//!                   ├── at each snapshot point ──> blocks: totals in memory, postings on disk
//! Compact ──> run ──┘
//! ```
//!
//! A *page* is a small, temporary block, so that taking a snapshot of the index costs little.
//!
//! - `block`: the index of a range of offsets.
//! - `postings`: stores and caches the part of a block that is not kept in memory.
//! - `snapshot`: a point-in-time copy of all blocks, and queries on it.
//! - `offsets`: finds the Raft entry that appended a message.

mod block;
mod offsets;
mod postings;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use block::{Block, BlockBuilder, BlockRecord, FilterSets};
pub(crate) use block::{FilterSet, Posting, PostingList};
pub(super) use offsets::{OffsetIndex, OffsetsRecord};
pub(crate) use postings::{AttachmentId, Attachments, IndexError};
use postings::{PostingsCache, PostingsLocation};
use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::{FetchedMessage, RunSource, ShardState};
use rkyv::{Archive, Deserialize, Serialize};
pub(crate) use snapshot::{Coverage, Expiry, Extent, IndexSnapshot, Period, Subscriptions};

const PAGE_MESSAGES: usize = 512;
/// A snapshot point is due after this many messages, however small they are.
const POINT_MESSAGES: usize = 16_384;

/// The index by filter.
#[derive(Debug, Default)]
pub(super) struct MessageIndex {
    filter_sets: FilterSets,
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
    /// An index for the messages from offset `start` on.
    pub(super) fn starting_at(start: Offset) -> Self {
        Self {
            open_page_start: start,
            ..Self::default()
        }
    }

    /// Must be called in offset order.
    pub(super) fn add_appended(&mut self, message: &FetchedMessage<'_>, share_bytes: u32) {
        let filters = self.filter_sets.get(message.filters);
        let posting = Posting::new(message, share_bytes);
        self.open_page.push(filters, posting);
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
            let filters = self.filter_sets.get(message.filters);
            builder.push(filters, Posting::new(&message, share_bytes));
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
        self.older = older.into();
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
                block: Arc::new(Block::from_record(&stored.block, &mut self.filter_sets)),
                postings: PostingsLocation::Stored(AttachmentId { point, number }),
            };
            match stored.run {
                Some(source) => _ = self.runs.insert(source, extent),
                None => self.appended.push_back(extent),
            }
        }
        self.open_page_start = state.next_offset();
        self.update(state);
    }

    /// `end` is the shard's next offset.
    pub(super) fn snapshot(&self, end: Offset, store: Arc<dyn Attachments>) -> IndexSnapshot {
        let mut newer: Vec<Extent> = self.pages.iter().cloned().collect();
        if self.open_page_start < end {
            let page = self.open_page.clone().finish_temporary();
            newer.push(in_memory(self.open_page_start..end, page));
        }
        IndexSnapshot {
            older: Arc::clone(&self.older),
            newer,
            end,
            cache: Arc::clone(&self.cache),
            store,
        }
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
