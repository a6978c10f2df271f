//! Finds out who holds the messages of a shard, from the index alone.
//!
//! A subscription holds the messages of its filter from some offset on. The survey visits the
//! extents from the newest to the oldest, and keeps a running total for each filter. On passing the
//! start of a subscription, it charges that total to the subscriber. The work is thus proportional
//! to the number of posting lists plus the number of subscriptions, not to their product.
//!
//! A held position also has an end. It joins with the extent that contains that end, and is charged
//! what the total grows by from there.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_model::ids::{Offset, Revision, ShardIndex};
use quorate_model::message_log::{BacklogSize, Holder, HolderUsage, ShardSurvey, Usage};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ReadPosition, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;

use crate::message_log::index::{
    Coverage, Expiry, Extent, IndexError, IndexSnapshot, Period, PostingList,
};

/// Limits the size of a report to about 25,000 consumers.
const MAX_REPORT_BYTES: usize = 3 << 20;
/// A whole fleet may hold one broadcast. Beyond this many subscribers of a filter, which is more
/// than a report can list, the smaller ones only add to the holders that are known already.
const MAX_CONSUMERS_PER_FILTER: usize = 100_000;
/// The size of a consumer or holder in a report, excluding its name.
const ENTRY_BYTES: usize = 48;

pub(crate) struct Survey<'a> {
    sessions: &'a SessionsSnapshot,
    filters: Vec<FilterUsage>,
    /// The stored size of the messages that are needed.
    live_bytes: u64,
    /// The same by the snapshot point that they hold back. Includes all messages that were too new
    /// for the survey.
    pub(crate) live_bytes_by_point: BTreeMap<ShardIndex, u64>,
    pub(crate) has_newer_messages: bool,
}

/// The subscribers of one filter, and what they hold.
struct FilterUsage {
    /// Those that hold the messages visited so far, each with the offset at which it starts. In
    /// ascending order of that offset.
    holding: Vec<(Offset, ReaderId)>,
    /// The held positions that the survey has not reached, in ascending order of their end.
    unreached: Vec<(ReadPosition, ReaderId)>,
    /// The running total at which each held position has joined `holding`.
    joined_at: BTreeMap<(Offset, ReaderId), Usage>,
    /// The running total.
    size: BacklogSize,
    share: f64,
    /// The other subscribers that hold any message, with the smallest usage first.
    charged: Vec<(ReaderId, Usage)>,
}

/// A list that the subscribers of one filter hold.
struct HeldList<'a> {
    /// The filter's index in `Survey::filters`.
    slot: usize,
    list: &'a PostingList,
    /// The number of filters among which the list is divided.
    filter_count: usize,
}

/// The state of a survey in progress.
struct Sweep<'a> {
    index: &'a IndexSnapshot,
    shard: u8,
    expiry: Expiry,
    /// For each extent, the highest revision up to it, and its first offset.
    revisions: Vec<(Revision, Offset)>,
    /// Indexes into `survey.filters`.
    by_filter: HashMap<TopicFilter, usize>,
    survey: Survey<'a>,
}

impl<'a> Survey<'a> {
    /// Leaves out the extents that have a message after `period`. May wait for the disk.
    pub(crate) fn run(
        index: &'a IndexSnapshot,
        sessions: &'a SessionsSnapshot,
        shard: u8,
        period: Period,
    ) -> Result<Self, IndexError> {
        let mut highest = Revision::default();
        let revisions = index.extents().map(|extent| {
            highest = highest.max(extent.block.bounds.max_revision);
            (highest, extent.offsets.start)
        });
        let mut sweep = Sweep {
            index,
            shard,
            expiry: period.expiry,
            revisions: revisions.collect(),
            by_filter: HashMap::new(),
            survey: Self {
                sessions,
                filters: Vec::new(),
                live_bytes: 0,
                live_bytes_by_point: BTreeMap::new(),
                has_newer_messages: false,
            },
        };
        for extent in index.extents().rev() {
            let live_bytes = if extent.block.bounds.max_time > period.until {
                sweep.survey.has_newer_messages = true;
                extent.block.stored_bytes
            } else {
                sweep.visit(extent)?
            };
            if let Some(point) = extent.point() {
                *sweep.survey.live_bytes_by_point.entry(point).or_default() += live_bytes;
            }
        }
        let mut survey = sweep.survey;
        for filter in &mut survey.filters {
            filter.charge_while(|_| true);
            filter
                .charged
                .sort_by_key(|(_, usage)| usage.size.stored_bytes);
        }
        Ok(survey)
    }

    /// Reports the holders that have a consumer for which `is_listed` returns true.
    pub(crate) fn report(&self, is_listed: impl Fn(&ReaderId, &Usage) -> bool) -> ShardSurvey {
        let mut holders = BTreeMap::<Holder, (Usage, BTreeMap<&ReaderId, Usage>)>::new();
        for filter in &self.filters {
            // A holder's subscribers of one filter hold nothing that the largest of them does not.
            let mut counted = BTreeSet::new();
            let mut listed_count = 0;
            for (rank, (consumer, usage)) in filter.charged.iter().rev().enumerate() {
                // Those that will not be listed must not crowd out the others.
                let is_within_limit =
                    listed_count < MAX_CONSUMERS_PER_FILTER && is_listed(consumer, usage);
                listed_count += usize::from(is_within_limit);
                let is_recorded = is_within_limit || rank < MAX_CONSUMERS_PER_FILTER;
                let user = self.sessions.user_of(consumer);
                let holder = Holder::of(consumer, user.as_ref(), self.sessions.last_tenant());
                if !is_recorded && !holders.contains_key(&holder) {
                    continue;
                }
                let is_first =
                    matches!(holder, Holder::Anonymous(_)) || counted.insert(holder.clone());
                let (total, consumers) = holders.entry(holder).or_default();
                if is_first {
                    total.size += usage.size;
                }
                total.share += usage.share;
                if is_recorded || consumers.contains_key(consumer) {
                    *consumers.entry(consumer).or_default() += *usage;
                }
            }
        }
        let mut listed = Vec::new();
        for (holder, (usage, consumers)) in holders {
            let consumers = consumers.into_iter();
            let consumers = consumers.filter(|(consumer, usage)| is_listed(consumer, usage));
            let mut consumers: Vec<_> = consumers.map(|(id, usage)| (id.clone(), usage)).collect();
            consumers.sort_by_key(|(_, usage)| Reverse(usage.size.stored_bytes));
            if !consumers.is_empty() {
                listed.push(HolderUsage {
                    holder,
                    usage,
                    consumers,
                });
            }
        }
        listed.sort_by_key(|holder| Reverse(holder.usage.size.stored_bytes));
        truncate(&mut listed);
        ShardSurvey {
            live_bytes: self.live_bytes,
            has_newer_messages: self.has_newer_messages,
            holders: listed,
        }
    }
}

/// Keeps the first holders with one consumer each, and then the further consumers of the first.
fn truncate(holders: &mut Vec<HolderUsage>) {
    let bytes = |consumer: &(ReaderId, Usage)| ENTRY_BYTES + consumer.0.name().len();
    let mut room = MAX_REPORT_BYTES;
    let mut take = |bytes: usize| {
        room = room.saturating_sub(bytes);
        room > 0
    };
    let count = holders.iter().take_while(|holder| {
        let user = holder.holder.user().map_or(0, |user| user.as_str().len());
        take(2 * bytes(&holder.consumers[0]) + user)
    });
    holders.truncate(count.count());
    let mut room = MAX_REPORT_BYTES;
    for holder in holders {
        let further = holder.consumers[1..].iter().take_while(|consumer| {
            room = room.saturating_sub(bytes(consumer));
            room > 0
        });
        holder.consumers.truncate(1 + further.count());
    }
}

impl Sweep<'_> {
    /// Charges the extent's messages to their holders, and returns their stored size.
    fn visit(&mut self, extent: &Extent) -> Result<u64, IndexError> {
        if self.expiry.unexpired(&extent.block.bounds) == Coverage::Nothing {
            return Ok(0);
        }
        let mut live_bytes = 0;
        let lists = self.index.lists(extent)?;
        let mut held_lists = Vec::with_capacity(lists.all().len());
        let mut subscribed = Vec::new();
        for list in lists.all() {
            let mut from = Offset::MAX;
            for filter in list.filters.iter() {
                let Some(slot) = self.slot_of(filter) else {
                    continue;
                };
                self.survey.filters[slot].reach(extent.offsets.start);
                let start = self.survey.filters[slot].first_start();
                if self.coverage(extent, list, start) != Coverage::Nothing {
                    subscribed.push(slot);
                    from = from.min(start);
                }
            }
            live_bytes += self.size_from(extent, list, from)?.stored_bytes;
            subscribed.sort_unstable();
            subscribed.dedup();
            let filter_count = subscribed.len();
            for slot in subscribed.drain(..) {
                held_lists.push(HeldList {
                    slot,
                    list,
                    filter_count,
                });
            }
        }
        held_lists.sort_by_key(|held| held.slot);
        for lists in held_lists.chunk_by(|a, b| a.slot == b.slot) {
            self.add_lists(lists[0].slot, extent, lists)?;
        }
        self.survey.live_bytes += live_bytes;
        Ok(live_bytes)
    }

    /// How many of the list's messages from offset `from` on count.
    fn coverage(&self, extent: &Extent, list: &PostingList, from: Offset) -> Coverage {
        let unexpired = self.expiry.unexpired(&extent.block.bounds_of(list));
        unexpired.min(extent.coverage_from(list, from))
    }

    fn size_from(
        &self,
        extent: &Extent,
        list: &PostingList,
        from: Offset,
    ) -> Result<BacklogSize, IndexError> {
        match self.coverage(extent, list, from) {
            Coverage::Nothing => Ok(BacklogSize::default()),
            Coverage::Everything => Ok(list.totals.size()),
            Coverage::NeedsPostings => {
                let postings = self.index.postings(extent)?;
                let postings = extent.slice(list, &postings, from).iter();
                let unexpired = postings.filter(|posting| !self.expiry.has_expired(posting));
                Ok(unexpired.map(|posting| posting.size()).sum())
            }
        }
    }

    /// Adds one filter's lists in `extent` to its running total.
    fn add_lists(
        &mut self,
        filter: usize,
        extent: &Extent,
        lists: &[HeldList<'_>],
    ) -> Result<(), IndexError> {
        let last = lists.iter().map(|held| held.list.totals.last).max();
        let last = last.unwrap_or_default();
        self.survey.filters[filter].charge_while(|start| start > last);
        let latest_start = self.survey.filters[filter].last_start();
        let is_held_by_all = |held: &HeldList<'_>| {
            self.coverage(extent, held.list, latest_start) == Coverage::Everything
        };
        if lists.iter().all(is_held_by_all) {
            for held in lists {
                self.survey.filters[filter].add(held.list.totals.size(), held.filter_count);
            }
            return Ok(());
        }
        let usage = &mut self.survey.filters[filter];
        let postings = self.index.postings(extent)?;
        let mut messages = Vec::new();
        for held in lists {
            let unread = extent.slice(held.list, &postings, usage.first_start());
            let unexpired = unread
                .iter()
                .filter(|posting| !self.expiry.has_expired(posting));
            messages.extend(unexpired.map(|posting| (posting, held.filter_count)));
        }
        messages.sort_by_key(|(posting, _)| posting.offset);
        for (posting, filter_count) in messages.into_iter().rev() {
            usage.charge_while(|start| start > posting.offset);
            usage.add(posting.size(), filter_count);
        }
        Ok(())
    }

    /// The filter's place in `survey.filters`. Looks up its subscribers when it is first seen. One
    /// without any gets no place, because no quota bounds the number of those.
    fn slot_of(&mut self, filter: &str) -> Option<usize> {
        if let Some(slot) = self.by_filter.get(filter) {
            return Some(*slot);
        }
        let filter = TopicFilter::stored(filter).ok()?;
        let mut readers = self.survey.sessions.readers(&filter, self.shard).peekable();
        readers.peek()?;
        // Most filters of a large fleet have one subscriber.
        let mut holding = Vec::with_capacity(1);
        let mut unreached = Vec::new();
        for (reader, position) in readers {
            let start = self.start_of(position);
            if position.is_held() {
                unreached.push((position, reader));
            } else if start < self.index.end() {
                holding.push((start, reader));
            }
        }
        unreached.sort_by_key(|(position, _)| position.end);
        holding.sort_by_key(|(start, _)| *start);
        self.survey.filters.push(FilterUsage {
            holding,
            unreached,
            joined_at: BTreeMap::new(),
            size: BacklogSize::default(),
            share: 0.0,
            charged: Vec::with_capacity(1),
        });
        let slot = self.survey.filters.len() - 1;
        self.by_filter.insert(filter, slot);
        Some(slot)
    }

    /// The offset from which a subscription holds its filter's messages. It may be too low by the
    /// part of an extent that precedes the subscription.
    fn start_of(&self, position: ReadPosition) -> Offset {
        let is_before = |(revision, _): &(Revision, Offset)| *revision < position.since;
        let first = self
            .revisions
            .get(self.revisions.partition_point(is_before));
        first.map_or(Offset::MAX, |(_, start)| position.next.max(*start))
    }
}

impl FilterUsage {
    fn first_start(&self) -> Offset {
        let first = self.holding.first();
        first.map_or(Offset::MAX, |(start, _)| *start)
    }

    fn last_start(&self) -> Offset {
        let last = self.holding.last();
        last.map_or(Offset::MAX, |(start, _)| *start)
    }

    fn total(&self) -> Usage {
        Usage {
            size: self.size,
            share: self.share.ceil() as u64,
        }
    }

    /// Lets the held positions that end after `offset` join.
    fn reach(&mut self, offset: Offset) {
        let total = self.total();
        let count = self.holding.len();
        while let Some((held, reader)) = self.unreached.pop_if(|(held, _)| held.end > offset) {
            self.joined_at.insert((held.next, reader.clone()), total);
            self.holding.push((held.next, reader));
        }
        if self.holding.len() > count {
            self.holding.sort_by_key(|(start, _)| *start);
        }
    }

    /// Charges the running total to the subscribers whose start the survey has passed.
    fn charge_while(&mut self, is_passed: impl Fn(Offset) -> bool) {
        while let Some(passed) = self.holding.pop_if(|(start, _)| is_passed(*start)) {
            let mut usage = self.total();
            if let Some(earlier) = self.joined_at.remove(&passed) {
                usage.size -= earlier.size;
                usage.share -= earlier.share;
            }
            let (_, reader) = passed;
            if usage.size.messages > 0 {
                self.charged.push((reader, usage));
            }
        }
    }

    /// Adds messages that all of `holding` hold, as do the subscribers of `filter_count - 1` other
    /// filters.
    fn add(&mut self, size: BacklogSize, filter_count: usize) {
        let sharers = filter_count * self.holding.len();
        self.size += size;
        self.share += size.stored_bytes as f64 / sharers.max(1) as f64;
    }
}
