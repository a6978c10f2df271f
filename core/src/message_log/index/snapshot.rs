//! A point-in-time copy of a shard's index, and the queries that all its users share. They may read
//! the disk, and so must not run on an async thread.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::{Offset, Revision, ShardIndex, Timestamp};
use quorate_model::state::ReadPosition;
use quorate_model::topic::filter::TopicFilter;

use super::block::{Block, Bounds, FilterKey, Lists, Posting, PostingList, Residency};
use super::list_cache::ListCache;
use super::postings::{
    AttachmentId, Attachments, IndexError, Postings, PostingsCache, PostingsLocation,
};

/// The part of a block whose messages have been neither trimmed nor moved by a compaction.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(crate) offsets: Range<Offset>,
    pub(crate) block: Arc<Block>,
    pub(super) postings: PostingsLocation,
}

/// The extents are disjoint and in offset order, and cover every message of the shard.
#[derive(Clone)]
pub(crate) struct IndexSnapshot {
    pub(super) older: Arc<[Extent]>,
    /// The messages appended since the last snapshot point.
    pub(super) newer: Vec<Extent>,
    pub(super) end: Offset,
    pub(super) cache: Arc<PostingsCache>,
    pub(super) list_cache: Arc<Mutex<ListCache>>,
    pub(super) store: Arc<dyn Attachments>,
}

/// Which messages have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// By `sessions.max_message_age`.
    pub(crate) appended_before: Timestamp,
    /// By the Message Expiry Interval.
    pub(crate) expires_before: Timestamp,
}

/// Selects the messages that have not expired, and were appended by `until`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period {
    pub(crate) expiry: Expiry,
    pub(crate) until: Timestamp,
}

/// How many of some messages a query selects, as far as that is known without their postings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Coverage {
    Nothing,
    NeedsPostings,
    Everything,
}

/// The subscriptions of one session or group in one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriptions(Vec<(FilterKey, ReadPosition)>);

/// A list that a session or group subscribes to, and where it reads that list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Match<'a> {
    pub(crate) list: &'a PostingList,
    pub(crate) position: ReadPosition,
}

impl IndexSnapshot {
    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    pub(crate) fn extents(&self) -> impl DoubleEndedIterator<Item = &Extent> {
        self.older.iter().chain(&self.newer)
    }

    /// The extents that end after `offset`.
    pub(crate) fn extents_after(&self, offset: Offset) -> impl Iterator<Item = &Extent> {
        let is_before = |extent: &Extent| extent.offsets.end <= offset;
        let older = &self.older[self.older.partition_point(is_before)..];
        let newer = &self.newer[self.newer.partition_point(is_before)..];
        older.iter().chain(newer)
    }

    /// The offset from which the entries and postings are probably still in memory.
    pub(crate) fn recent_start(&self) -> Offset {
        let last_stored = self.older.last();
        last_stored.map_or_else(Offset::default, |extent| extent.offsets.start)
    }

    /// The highest revision at which any message was routed.
    pub(crate) fn max_revision(&self) -> Revision {
        let revisions = self
            .extents()
            .map(|extent| extent.block.bounds.max_revision);
        revisions.max().unwrap_or_default()
    }

    /// Returns a lower bound for the offsets of the messages routed at `revision` or later.
    pub(crate) fn first_routed_since(&self, revision: Revision) -> Offset {
        let mut extents = self.extents();
        let first = extents.find(|extent| extent.block.bounds.max_revision >= revision);
        first.map_or(self.end, |extent| extent.offsets.start)
    }

    /// Returns a lower bound for the offset of the next message of `subscriptions`, at or after
    /// `from`. Does no I/O.
    pub(crate) fn first_match(&self, subscriptions: &Subscriptions, from: Offset) -> Offset {
        let mut extents = self.extents_after(subscriptions.next().max(from));
        let first = extents.find_map(|extent| {
            if !extent.may_match(subscriptions) {
                return None;
            }
            let Some(lists) = self.lists_in_memory(extent) else {
                return Some(subscriptions.next().max(extent.offsets.start));
            };
            let matches = extent.matches(&lists, subscriptions);
            let first = matches.iter().map(Match::first_offset).min()?;
            Some(first.max(extent.offsets.start))
        });
        first.unwrap_or(self.end).max(from)
    }

    fn lists_in_memory(&self, extent: &Extent) -> Option<Arc<Lists>> {
        match &extent.block.lists {
            Residency::Resident(lists) => Some(Arc::clone(lists)),
            Residency::Paged(_) => self.list_cache.lock().peek(extent.attachment()?),
        }
    }

    /// All lists of the extent's block.
    pub(crate) fn lists(&self, extent: &Extent) -> Result<Arc<Lists>, IndexError> {
        let (Residency::Paged(_), Some(id)) = (&extent.block.lists, extent.attachment()) else {
            return Ok(Arc::clone(extent.block.resident_lists()));
        };
        if let Some(lists) = self.list_cache.lock().get(id) {
            return Ok(lists);
        }
        let loaded = self.store.read_lists(id.point)?;
        let loaded = loaded.ok_or(IndexError::Outdated)?;
        let mut cache = self.list_cache.lock();
        cache.insert(id.point, loaded);
        cache.peek(id).ok_or(IndexError::Outdated)
    }

    /// Like [`Self::lists`], but returns none if they are known not to match `subscriptions`.
    pub(crate) fn lists_for(
        &self,
        extent: &Extent,
        subscriptions: &Subscriptions,
    ) -> Result<Arc<Lists>, IndexError> {
        if !extent.may_match(subscriptions) {
            return Ok(Arc::default());
        }
        self.lists(extent)
    }

    /// All postings of the extent's block.
    pub(crate) fn postings(&self, extent: &Extent) -> Result<Postings, IndexError> {
        match &extent.postings {
            PostingsLocation::Memory(postings) => Ok(Arc::clone(postings)),
            PostingsLocation::Stored(id) => self.cache.load(*id, self.store.as_ref()),
        }
    }
}

impl Extent {
    /// The snapshot point up to which the Raft log cannot be purged while the extent exists. `None`
    /// if that point is yet to come.
    pub(crate) fn point(&self) -> Option<ShardIndex> {
        self.attachment().map(|id| id.point)
    }

    pub(super) const fn attachment(&self) -> Option<AttachmentId> {
        match &self.postings {
            PostingsLocation::Memory(_) => None,
            PostingsLocation::Stored(id) => Some(*id),
        }
    }

    /// False only if the extent has no unconsumed message for `subscriptions`.
    pub(crate) fn may_match(&self, subscriptions: &Subscriptions) -> bool {
        subscriptions.0.iter().any(|(key, position)| {
            let overlaps = position.next < self.offsets.end && self.offsets.start < position.end;
            overlaps && position.since <= self.block.bounds.max_revision && self.block.may_have(key)
        })
    }

    /// The postings of `list` that are in the extent, from offset `from` on.
    pub(crate) fn slice<'a>(
        &self,
        list: &PostingList,
        postings: &'a [Posting],
        from: Offset,
    ) -> &'a [Posting] {
        let postings = list.slice(postings);
        let from = from.max(self.offsets.start);
        let postings = &postings[postings.partition_point(|posting| posting.offset < from)..];
        &postings[..postings.partition_point(|posting| posting.offset < self.offsets.end)]
    }

    /// Those of the block's `postings` that `matches` have yet to consume, in offset order.
    pub(crate) fn unconsumed(&self, postings: &[Posting], matches: &[Match<'_>]) -> Vec<Posting> {
        let mut selected = Vec::new();
        for Match { list, position } in matches {
            let unread = self.slice(list, postings, position.next).iter();
            selected.extend(
                unread.filter(|posting| position.needs(posting.offset, posting.view_revision)),
            );
        }
        selected.sort_by_key(|posting: &Posting| posting.offset);
        selected
    }

    /// How much of `list` is in the extent, from offset `from` on.
    pub(crate) fn coverage_from(&self, list: &PostingList, from: Offset) -> Coverage {
        let from = from.max(self.offsets.start);
        let totals = &list.totals;
        if totals.last < from || totals.first >= self.offsets.end {
            Coverage::Nothing
        } else if totals.first >= from && totals.last < self.offsets.end {
            Coverage::Everything
        } else {
            Coverage::NeedsPostings
        }
    }

    /// How much of `list` a reader at `position` has yet to consume.
    pub(crate) fn coverage(&self, list: &PostingList, position: ReadPosition) -> Coverage {
        let bounds = &self.block.bounds;
        let by_revision = if bounds.max_revision < position.since {
            Coverage::Nothing
        } else if bounds.min_revision >= position.since {
            Coverage::Everything
        } else {
            Coverage::NeedsPostings
        };
        let by_end = if list.totals.first.max(position.next) >= position.end {
            Coverage::Nothing
        } else if list.totals.last < position.end {
            Coverage::Everything
        } else {
            Coverage::NeedsPostings
        };
        by_revision
            .min(by_end)
            .min(self.coverage_from(list, position.next))
    }

    /// Those of the block's `lists` that may have unconsumed messages for `subscriptions`. No
    /// message is in two matches.
    pub(crate) fn matches<'a>(
        &self,
        lists: &'a Lists,
        subscriptions: &Subscriptions,
    ) -> Vec<Match<'a>> {
        let mut found = Vec::new();
        for (key, position) in &subscriptions.0 {
            for index in lists.find(key) {
                if self.coverage(&lists.all()[index], *position) != Coverage::Nothing {
                    found.push((index, *position));
                }
            }
        }
        // The subscriptions share a cursor, so the oldest needs all that the others need.
        found.sort_unstable_by_key(|(index, position)| (*index, position.end, position.since));
        found.dedup_by_key(|(index, position)| (*index, position.end));
        let to_match = |(index, position): (usize, ReadPosition)| Match {
            list: &lists.all()[index],
            position,
        };
        found.into_iter().map(to_match).collect()
    }
}

impl Match<'_> {
    /// No unconsumed message of the list has a lower offset.
    pub(crate) fn first_offset(&self) -> Offset {
        self.list.totals.first.max(self.position.next)
    }
}

impl Subscriptions {
    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    /// The lowest position, or `Offset::MAX` if there are no subscriptions.
    pub(crate) fn next(&self) -> Offset {
        let first = self.0.first();
        first.map_or(Offset::MAX, |(_, position)| position.next)
    }
}

/// All positions must have the same cursor, and all held ones the same range.
impl FromIterator<(TopicFilter, ReadPosition)> for Subscriptions {
    fn from_iter<I: IntoIterator<Item = (TopicFilter, ReadPosition)>>(positions: I) -> Self {
        let positions = positions.into_iter();
        let keyed = positions.map(|(filter, position)| (FilterKey::new(filter), position));
        let mut keyed: Vec<_> = keyed.collect();
        keyed.sort_by_key(|(_, position)| position.next);
        Self(keyed)
    }
}

impl Expiry {
    pub(crate) fn has_expired(self, posting: &Posting) -> bool {
        posting.time < self.appended_before || posting.expires < self.expires_before
    }

    /// How many messages of a block or list have not expired.
    pub(crate) fn unexpired(self, bounds: &Bounds) -> Coverage {
        let are_all_expired =
            bounds.max_time < self.appended_before || bounds.max_expires < self.expires_before;
        let is_any_expired =
            bounds.min_time < self.appended_before || bounds.min_expires < self.expires_before;
        if are_all_expired {
            Coverage::Nothing
        } else if is_any_expired {
            Coverage::NeedsPostings
        } else {
            Coverage::Everything
        }
    }
}

impl Period {
    pub(crate) fn contains(self, posting: &Posting) -> bool {
        posting.time <= self.until && !self.expiry.has_expired(posting)
    }

    pub(crate) fn coverage(self, bounds: &Bounds) -> Coverage {
        let by_time = if bounds.min_time > self.until {
            Coverage::Nothing
        } else if bounds.max_time <= self.until {
            Coverage::Everything
        } else {
            Coverage::NeedsPostings
        };
        by_time.min(self.expiry.unexpired(bounds))
    }
}
