//! The index of a range of offsets.
//!
//! A *posting* describes one message. A block groups its postings into *lists*, one for each set of
//! filters that messages were logged for, so every message is in exactly one list. The postings
//! are kept apart, and are needed only to look inside a list.
//!
//! A fleet with a filter for each device can need a list for each message. A block with more than a
//! few lists is therefore *paged*: only a Bloom filter of their topic filters stays in memory.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::{Arc, LazyLock, OnceLock};

use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{BacklogSize, BacklogSpan, FetchedMessage, LoggedFor, Record};
use quorate_model::topic::filter::TopicFilter;
use rkyv::rancor::{Panic, ResultExt};
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::bloom::Bloom;

/// The approximate size of a compressed posting on disk.
const POSTING_BYTES: u32 = 16;
/// The same for a list, without its filters.
const LIST_BYTES: usize = 40;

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
#[derive(Clone, Debug)]
pub(crate) struct FilterSet {
    /// The sets of all lists of the block, so that loading it allocates nothing for each.
    text: Arc<str>,
    range: Range<u32>,
}

/// A filter with its hash, so that it can be looked up in many blocks.
#[derive(Clone, Debug)]
pub(crate) struct FilterKey {
    hash: u64,
    filter: TopicFilter,
}

#[derive(Debug)]
pub(crate) struct PostingList {
    pub(crate) filters: FilterSet,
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
    /// The sum over the lists.
    pub(crate) stored_bytes: u64,
    pub(super) lists: Residency,
}

/// What a block keeps in memory of its lists.
#[derive(Debug)]
pub(super) enum Residency {
    Resident(Arc<Lists>),
    /// Only a stored block can be paged.
    Paged(Bloom),
}

/// The lists of one block.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    lists: Box<[PostingList]>,
    /// Each filter of each list, sorted. Built by the first lookup, which a survey never makes.
    by_filter: OnceLock<Box<[FilterPlace]>>,
    /// Includes `by_filter`, even before it is built.
    memory_size: usize,
}

/// The lists of each block of a snapshot point, in the order of its attachments.
pub(crate) type PointLists = Vec<Arc<Lists>>;

#[derive(Clone, Copy, Debug)]
struct FilterPlace {
    hash: u32,
    list: u32,
    /// Where the filter starts in the list's encoded set.
    start: u32,
}

/// The form in which a block is stored.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(super) struct BlockRecord {
    bounds: Bounds,
    lists: Vec<(String, ListTotals)>,
}

/// Collects the messages of a block. Those with equal filters must be added in offset order.
#[derive(Debug, Default)]
pub(super) struct BlockBuilder {
    /// The encoded filter sets. Consecutive messages with the same set share it.
    text: String,
    messages: Vec<(Range<usize>, Posting)>,
}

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
    /// A filter can occur more than once.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        LoggedFor::new(self.encoded()).texts()
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.range.len()
    }

    fn encoded(&self) -> &str {
        &self.text[self.range.start as usize..self.range.end as usize]
    }
}

impl FilterKey {
    pub(crate) fn new(filter: TopicFilter) -> Self {
        let hash = hash_filter(filter.as_str());
        Self { hash, filter }
    }
}

fn hash_filter(filter: &str) -> u64 {
    xxh3_64_with_seed(filter.as_bytes(), *HASH_SEED)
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

impl Lists {
    /// Takes the encoded filter set and the totals of each list.
    fn new(lists: &[(&str, ListTotals)]) -> Self {
        let text: String = lists.iter().map(|(filters, _)| *filters).collect();
        let text = Arc::<str>::from(text);
        let filter_count = LoggedFor::new(&text).texts().count();
        let mut end = 0;
        let to_list = |&(encoded, totals): &(&str, ListTotals)| {
            let start = end;
            end += encoded.len() as u32;
            let filters = FilterSet {
                text: Arc::clone(&text),
                range: start..end,
            };
            PostingList { filters, totals }
        };
        let lists: Box<[PostingList]> = lists.iter().map(to_list).collect();
        let by_filter_bytes = filter_count * size_of::<FilterPlace>();
        Self {
            memory_size: size_of_val(&*lists) + text.len() + by_filter_bytes,
            lists,
            by_filter: OnceLock::new(),
        }
    }

    pub(crate) fn all(&self) -> &[PostingList] {
        &self.lists
    }

    /// The indexes of the lists whose messages were logged for a filter, in no particular order.
    pub(super) fn find<'a>(&'a self, key: &'a FilterKey) -> impl Iterator<Item = usize> + 'a {
        let by_filter = self.by_filter.get_or_init(|| self.places());
        let hash = key.hash as u32;
        let candidates = &by_filter[by_filter.partition_point(|place| place.hash < hash)..];
        let same_hash = candidates
            .iter()
            .take_while(move |place| place.hash == hash);
        let found = same_hash.filter(|place| {
            let encoded = self.lists[place.list as usize].filters.encoded();
            let mut filters = LoggedFor::new(&encoded[place.start as usize..]).texts();
            filters.next() == Some(key.filter.as_str())
        });
        found.map(|place| place.list as usize)
    }

    fn places(&self) -> Box<[FilterPlace]> {
        let mut places = Vec::with_capacity(self.lists.len());
        for (list, PostingList { filters, .. }) in (0..).zip(&self.lists) {
            let mut start = 0;
            for filter in filters.iter() {
                let hash = hash_filter(filter) as u32;
                places.push(FilterPlace { hash, list, start });
                // A terminator follows each filter.
                start += filter.len() as u32 + 1;
            }
        }
        places.sort_unstable_by_key(|place| place.hash);
        places.into()
    }

    pub(super) fn bloom(&self) -> Bloom {
        let filters = self.lists.iter().flat_map(|list| list.filters.iter());
        Bloom::new(filters.map(hash_filter).collect())
    }

    pub(super) const fn memory_size(&self) -> usize {
        self.memory_size
    }
}

impl ArchivedBlockRecord {
    pub(super) fn to_lists(&self) -> Lists {
        let lists = self.lists.iter().map(|list| {
            let totals = rkyv::deserialize::<ListTotals, Panic>(&list.1).always_ok();
            (list.0.as_str(), totals)
        });
        Lists::new(&lists.collect::<Vec<_>>())
    }
}

impl Block {
    fn new(bounds: Bounds, lists: &[(&str, ListTotals)]) -> Self {
        let sizes = lists.iter().map(|(_, totals)| totals.size().stored_bytes);
        Self {
            bounds,
            stored_bytes: sizes.sum(),
            lists: Residency::Resident(Arc::new(Lists::new(lists))),
        }
    }

    /// The lists of a block that has not been paged yet.
    pub(super) fn resident_lists(&self) -> &Arc<Lists> {
        let Residency::Resident(lists) = &self.lists else {
            panic!("a block was paged before it was stored");
        };
        lists
    }

    pub(super) const fn paged(&self, bloom: Bloom) -> Self {
        Self {
            bounds: self.bounds,
            stored_bytes: self.stored_bytes,
            lists: Residency::Paged(bloom),
        }
    }

    pub(super) const fn bloom(&self) -> Option<&Bloom> {
        match &self.lists {
            Residency::Resident(_) => None,
            Residency::Paged(bloom) => Some(bloom),
        }
    }

    /// False only if no list has the filter.
    pub(super) fn may_have(&self, key: &FilterKey) -> bool {
        self.bloom().is_none_or(|bloom| bloom.may_contain(key.hash))
    }

    pub(super) fn memory_size(&self) -> usize {
        match &self.lists {
            Residency::Resident(lists) => lists.memory_size(),
            Residency::Paged(bloom) => bloom.memory_size(),
        }
    }

    /// The bounds for one list. Other consumers' messages in the block may expire much sooner.
    pub(crate) const fn bounds_of(&self, list: &PostingList) -> Bounds {
        Bounds {
            min_expires: list.totals.min_expires,
            max_expires: list.totals.max_expires,
            ..self.bounds
        }
    }

    pub(super) fn to_record(&self) -> BlockRecord {
        let lists = self.resident_lists().all().iter();
        let lists = lists.map(|list| (list.filters.encoded().to_owned(), list.totals));
        BlockRecord {
            bounds: self.bounds,
            lists: lists.collect(),
        }
    }

    pub(super) fn from_record(record: &BlockRecord) -> Self {
        let lists = record.lists.iter();
        let lists = lists.map(|(filters, totals)| (filters.as_str(), *totals));
        Self::new(record.bounds, &lists.collect::<Vec<_>>())
    }

    /// What a block from [`BlockBuilder::finish`] adds to the size of its shard.
    pub(super) fn charge(&self) -> u64 {
        let charge = |list: &PostingList| {
            let postings = list.totals.messages * POSTING_BYTES;
            u64::from(list_charge(list.filters.encoded()) + postings)
        };
        self.resident_lists().all().iter().map(charge).sum()
    }
}

const fn list_charge(encoded_filters: &str) -> u32 {
    (LIST_BYTES + encoded_filters.len()) as u32
}

impl BlockBuilder {
    pub(super) const fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn push(&mut self, filters: LoggedFor<'_>, posting: Posting) {
        let filters = filters.as_str();
        if !self.text.ends_with(filters) {
            self.text.push_str(filters);
        }
        let end = self.text.len();
        self.messages.push((end - filters.len()..end, posting));
    }

    /// Adds the messages of a block from [`Self::finish_temporary`].
    pub(super) fn extend(&mut self, block: &Block, postings: &[Posting]) {
        for list in block.resident_lists().all() {
            for posting in list.slice(postings) {
                self.push(LoggedFor::new(list.filters.encoded()), *posting);
            }
        }
    }

    /// Builds a block that is to be stored. The first message of each list pays for the list.
    pub(super) fn finish(&self) -> (Block, Vec<Posting>) {
        self.build(list_charge)
    }

    /// Builds a block that is to be merged into a larger one.
    pub(super) fn finish_temporary(&self) -> (Block, Vec<Posting>) {
        self.build(|_| 0)
    }

    fn build(&self, charge: impl Fn(&str) -> u32) -> (Block, Vec<Posting>) {
        let messages = self.messages.iter();
        let messages = messages.map(|(range, posting)| (&self.text[range.clone()], posting));
        let mut sorted: Vec<_> = messages.collect();
        // The sort is stable, so each list stays in offset order.
        sorted.sort_by_key(|(filters, _)| *filters);
        let mut postings = Vec::with_capacity(sorted.len());
        let mut lists = Vec::new();
        for messages in sorted.chunk_by(|(a, _), (b, _)| a == b) {
            let (filters, _) = messages[0];
            let start = postings.len();
            postings.extend(messages.iter().map(|(_, posting)| **posting));
            let first: &mut Posting = &mut postings[start];
            first.stored_bytes = first.stored_bytes.saturating_add(charge(filters));
            lists.push((filters, ListTotals::of(&postings, start..postings.len())));
        }
        (Block::new(Bounds::of(&postings), &lists), postings)
    }
}
