//! The index of a range of offsets.
//!
//! A *posting* describes one message. A block groups its postings into *lists*, one for each set of
//! filters that messages were logged for, so every message is in exactly one list. The totals of
//! the lists stay in memory. The postings are kept apart, and are needed only to look inside a
//! list.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{BacklogSize, BacklogSpan, FetchedMessage, LoggedFor, Record};
use quorate_model::topic::filter::TopicFilter;
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The approximate size of a compressed posting on disk.
const POSTING_BYTES: u32 = 16;
/// Charged for each filter of a list, in addition to its length. It exceeds the memory that the
/// list takes, so `sessions.max_log_bytes` also bounds the memory of the index.
const LIST_CHARGE_BYTES: usize = 256;
const MIN_SWEPT_SETS: usize = 16_384;

/// Secret, so that clients cannot choose filters that collide. It never affects results.
static HASH_SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8));

/// A stored posting, as little-endian words. A resume may decode millions of them, and rkyv's
/// validation of each field then takes longer than the reads.
type EncodedPosting = [[u8; 8]; 5];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) offset: Offset,
    pub(crate) view_revision: Revision,
    pub(crate) time: Timestamp,
    /// `Timestamp::NEVER` without a Message Expiry Interval.
    pub(crate) expires: Timestamp,
    bytes: u32,
    stored_bytes: u32,
}

/// The filters that a message was logged for.
#[derive(Debug)]
pub(crate) struct FilterSet {
    encoded: Arc<str>,
    /// Sorted.
    filters: Box<[TopicFilter]>,
}

/// Lets all blocks of a shard share each filter set.
#[derive(Debug, Default)]
pub(super) struct FilterSets {
    sets: HashMap<Arc<str>, Arc<FilterSet>>,
    /// The number of sets at which the unused ones are removed next.
    sweep_at: usize,
}

/// A filter with its hash, so that it can be looked up in many blocks.
#[derive(Clone, Debug)]
pub(crate) struct FilterKey {
    hash: u32,
    filter: TopicFilter,
}

#[derive(Debug)]
pub(crate) struct PostingList {
    pub(crate) filters: Arc<FilterSet>,
    pub(crate) totals: ListTotals,
}

#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct ListTotals {
    /// The offsets of the first and the last message.
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// Where the list starts in the block's postings.
    position: u32,
    messages: u32,
    /// A block holds only a few megabytes, so these sums fit.
    bytes: u32,
    stored_bytes: u32,
    min_expires: Timestamp,
    max_expires: Timestamp,
}

/// The lowest and highest values among the postings of a block.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Bounds {
    pub(crate) min_revision: Revision,
    pub(crate) max_revision: Revision,
    pub(crate) min_time: Timestamp,
    pub(crate) max_time: Timestamp,
    pub(crate) min_expires: Timestamp,
    pub(crate) max_expires: Timestamp,
}

#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) bounds: Bounds,
    pub(crate) lists: Box<[PostingList]>,
    /// The hash of each filter of each list, with the index of the list. Sorted.
    by_filter: Box<[(u32, u32)]>,
}

/// The form in which a block is stored.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(super) struct BlockRecord {
    bounds: Bounds,
    lists: Vec<(String, ListTotals)>,
}

/// Collects the messages of a block. Those with equal filters must be added in offset order.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockBuilder(Vec<(Arc<FilterSet>, Posting)>);

impl Posting {
    /// `share_bytes` is the message's share of its entry.
    pub(super) fn new(message: &FetchedMessage<'_>, share_bytes: u32) -> Self {
        let expires = Record::decode(message.body).and_then(|record| record.expires);
        Self {
            offset: message.offset,
            view_revision: message.view_revision,
            time: message.time,
            expires: expires.unwrap_or(Timestamp::NEVER),
            bytes: (message.topic.len() + message.body.len()) as u32,
            stored_bytes: share_bytes + POSTING_BYTES,
        }
    }

    pub(crate) const fn size(&self) -> BacklogSize {
        BacklogSize {
            messages: 1,
            bytes: self.bytes as u64,
            stored_bytes: self.stored_bytes as u64,
        }
    }

    pub(super) const fn encode(&self) -> EncodedPosting {
        let sizes = (self.stored_bytes as u64) << 32 | self.bytes as u64;
        [
            self.offset.get().to_le_bytes(),
            self.view_revision.get().to_le_bytes(),
            self.time.get().to_le_bytes(),
            self.expires.get().to_le_bytes(),
            sizes.to_le_bytes(),
        ]
    }

    pub(super) const fn decode(encoded: &EncodedPosting) -> Self {
        let [offset, view_revision, time, expires, sizes] = *encoded;
        let sizes = u64::from_le_bytes(sizes);
        Self {
            offset: Offset::new(u64::from_le_bytes(offset)),
            view_revision: Revision::new(u64::from_le_bytes(view_revision)),
            time: Timestamp::new(u64::from_le_bytes(time)),
            expires: Timestamp::new(u64::from_le_bytes(expires)),
            bytes: sizes as u32,
            stored_bytes: (sizes >> 32) as u32,
        }
    }

    pub(crate) const fn span(&self) -> BacklogSpan {
        BacklogSpan {
            time: self.time,
            end: self.offset.next(),
            size: self.size(),
        }
    }
}

impl FilterSet {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        self.filters.iter()
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    fn charge(&self) -> usize {
        self.encoded.len() + self.filters.len() * LIST_CHARGE_BYTES
    }
}

impl FilterSets {
    pub(super) fn get(&mut self, filters: LoggedFor<'_>) -> Arc<FilterSet> {
        if let Some(set) = self.sets.get(filters.as_str()) {
            return Arc::clone(set);
        }
        if self.sets.len() >= self.sweep_at {
            self.sets.retain(|_, set| Arc::strong_count(set) > 1);
            self.sweep_at = MIN_SWEPT_SETS.max(2 * self.sets.len());
        }
        let mut sorted: Vec<TopicFilter> = filters.filters().collect();
        sorted.sort_unstable();
        sorted.dedup();
        let set = Arc::new(FilterSet {
            encoded: filters.as_str().into(),
            filters: sorted.into(),
        });
        self.sets.insert(Arc::clone(&set.encoded), Arc::clone(&set));
        set
    }
}

impl FilterKey {
    pub(crate) fn new(filter: TopicFilter) -> Self {
        let hash = hash_filter(&filter);
        Self { hash, filter }
    }
}

fn hash_filter(filter: &TopicFilter) -> u32 {
    xxh3_64_with_seed(filter.as_str().as_bytes(), *HASH_SEED) as u32
}

impl ListTotals {
    fn of(postings: &[Posting], range: Range<usize>) -> Self {
        let list = &postings[range.clone()];
        let size: BacklogSize = list.iter().map(Posting::size).sum();
        let expiries = || list.iter().map(|posting| posting.expires);
        Self {
            first: postings[range.start].offset,
            last: postings[range.end - 1].offset,
            position: range.start as u32,
            messages: list.len() as u32,
            bytes: u32::try_from(size.bytes).unwrap_or(u32::MAX),
            stored_bytes: u32::try_from(size.stored_bytes).unwrap_or(u32::MAX),
            min_expires: expiries().min().unwrap_or_default(),
            max_expires: expiries().max().unwrap_or_default(),
        }
    }

    pub(crate) const fn size(&self) -> BacklogSize {
        BacklogSize {
            messages: self.messages as u64,
            bytes: self.bytes as u64,
            stored_bytes: self.stored_bytes as u64,
        }
    }
}

impl PostingList {
    /// This list's part of its block's `postings`, in offset order.
    pub(crate) fn slice<'a>(&self, postings: &'a [Posting]) -> &'a [Posting] {
        &postings[self.totals.position as usize..][..self.totals.messages as usize]
    }
}

impl Bounds {
    fn of(postings: &[Posting]) -> Self {
        let revisions = || postings.iter().map(|posting| posting.view_revision);
        let times = || postings.iter().map(|posting| posting.time);
        let expiries = || postings.iter().map(|posting| posting.expires);
        Self {
            min_revision: revisions().min().unwrap_or_default(),
            max_revision: revisions().max().unwrap_or_default(),
            min_time: times().min().unwrap_or_default(),
            max_time: times().max().unwrap_or_default(),
            min_expires: expiries().min().unwrap_or_default(),
            max_expires: expiries().max().unwrap_or_default(),
        }
    }
}

impl Block {
    fn new(bounds: Bounds, lists: Box<[PostingList]>) -> Self {
        let mut by_filter = Vec::with_capacity(lists.len());
        for (index, list) in (0..).zip(&lists) {
            let hashes = list.filters.iter().map(hash_filter);
            by_filter.extend(hashes.map(|hash| (hash, index)));
        }
        by_filter.sort_unstable();
        by_filter.dedup();
        Self {
            bounds,
            lists,
            by_filter: by_filter.into(),
        }
    }

    /// The indexes of the lists whose messages were logged for a filter, in ascending order.
    pub(crate) fn lists_for<'a>(&'a self, key: &'a FilterKey) -> impl Iterator<Item = usize> + 'a {
        let start = self.by_filter.partition_point(|(hash, _)| *hash < key.hash);
        let same_hash = self.by_filter[start..].iter();
        let same_hash = same_hash.take_while(|(hash, _)| *hash == key.hash);
        let indexes = same_hash.map(|(_, index)| *index as usize);
        indexes.filter(|index| {
            let filters = &self.lists[*index].filters.filters;
            filters.binary_search(&key.filter).is_ok()
        })
    }

    /// The bounds for one list. Other consumers' messages in the block may expire much sooner.
    pub(crate) const fn bounds_of(&self, list: &PostingList) -> Bounds {
        Bounds {
            min_expires: list.totals.min_expires,
            max_expires: list.totals.max_expires,
            ..self.bounds
        }
    }

    pub(super) fn message_count(&self) -> usize {
        let counts = self.lists.iter().map(|list| list.totals.messages as usize);
        counts.sum()
    }

    pub(super) fn to_record(&self) -> BlockRecord {
        let lists = self.lists.iter();
        let lists = lists.map(|list| (list.filters.encoded.to_string(), list.totals));
        BlockRecord {
            bounds: self.bounds,
            lists: lists.collect(),
        }
    }

    pub(super) fn from_record(record: &BlockRecord, sets: &mut FilterSets) -> Self {
        let lists = record.lists.iter().map(|(filters, totals)| PostingList {
            filters: sets.get(LoggedFor::new(filters)),
            totals: *totals,
        });
        Self::new(record.bounds, lists.collect())
    }

    /// What a block from [`BlockBuilder::finish`] adds to the size of its shard.
    pub(super) fn charge(&self) -> u64 {
        let lists: usize = self.lists.iter().map(|list| list.filters.charge()).sum();
        (lists + self.message_count() * POSTING_BYTES as usize) as u64
    }
}

impl BlockBuilder {
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, filters: Arc<FilterSet>, posting: Posting) {
        self.0.push((filters, posting));
    }

    /// Adds the messages of a block from [`Self::finish_temporary`].
    pub(super) fn extend(&mut self, block: &Block, postings: &[Posting]) {
        for list in &block.lists {
            for posting in list.slice(postings) {
                self.push(Arc::clone(&list.filters), *posting);
            }
        }
    }

    /// Builds a block that is to be stored. The first message of each list pays for the list.
    pub(super) fn finish(self) -> (Block, Vec<Posting>) {
        self.build(|filters| u32::try_from(filters.charge()).unwrap_or(u32::MAX))
    }

    /// Builds a block that is to be merged into a larger one.
    pub(super) fn finish_temporary(self) -> (Block, Vec<Posting>) {
        self.build(|_| 0)
    }

    fn build(mut self, charge: impl Fn(&FilterSet) -> u32) -> (Block, Vec<Posting>) {
        // The sort is stable, so each list stays in offset order.
        self.0.sort_by(|(a, _), (b, _)| a.encoded.cmp(&b.encoded));
        let mut postings = Vec::with_capacity(self.0.len());
        let mut lists = Vec::new();
        for messages in self.0.chunk_by(|(a, _), (b, _)| Arc::ptr_eq(a, b)) {
            let filters = Arc::clone(&messages[0].0);
            let start = postings.len();
            postings.extend(messages.iter().map(|(_, posting)| *posting));
            let first = &mut postings[start];
            first.stored_bytes = first.stored_bytes.saturating_add(charge(&filters));
            let totals = ListTotals::of(&postings, start..postings.len());
            lists.push(PostingList { filters, totals });
        }
        (Block::new(Bounds::of(&postings), lists.into()), postings)
    }
}
