//! Measures the backlogs of given sessions and groups in one shard, exactly and from the index
//! alone.

use quorate_model::message_log::BacklogSpan;

use crate::message_log::index::{
    Coverage, Extent, IndexError, IndexSnapshot, Lists, Period, Subscriptions,
};

/// A span of extents ends once it holds `SPAN_GROWTH / max_spans` of the backlog so far. With 64
/// spans that is a quarter, and they cover more than 10,000 extents.
const SPAN_GROWTH: u64 = 16;

/// One backlog, oldest first, in at most `max_spans` spans. Up to half of them are single messages.
/// The others consist of whole extents, and the last one takes all that remains.
///
/// Only whole spans can be dropped. They therefore grow in proportion to what precedes them, so
/// that one of them ends close to any amount that is to be dropped.
struct Spans {
    spans: Vec<BacklogSpan>,
    max_spans: usize,
    /// The sum over `spans`.
    stored_bytes: u64,
}

/// Lists the unconsumed messages in `period` for each of `readers`. May wait for the disk.
pub(crate) fn measure(
    index: &IndexSnapshot,
    readers: &[Subscriptions],
    period: Period,
    max_spans: usize,
) -> Result<Vec<Vec<BacklogSpan>>, IndexError> {
    let readers: Vec<_> = readers.iter().map(|reader| (reader, period)).collect();
    measure_each(index, &readers, max_spans)
}

/// Like [`measure`], with a period for each reader.
pub(crate) fn measure_each(
    index: &IndexSnapshot,
    readers: &[(&Subscriptions, Period)],
    max_spans: usize,
) -> Result<Vec<Vec<BacklogSpan>>, IndexError> {
    let empty = |_| Spans {
        spans: Vec::new(),
        max_spans: max_spans.max(1),
        stored_bytes: 0,
    };
    let mut backlogs: Vec<Spans> = readers.iter().map(empty).collect();
    // The extents are the outer loop, so that each is loaded only once.
    for extent in index.extents() {
        let may_need = |(subscriptions, period): &(&Subscriptions, Period)| {
            period.coverage(&extent.block.bounds) != Coverage::Nothing
                && extent.may_match(subscriptions)
        };
        if !readers.iter().any(may_need) {
            continue;
        }
        let lists = index.lists(extent)?;
        for (&(subscriptions, period), backlog) in readers.iter().zip(&mut backlogs) {
            if subscriptions.next() < extent.offsets.end {
                backlog.add_extent(index, extent, &lists, subscriptions, period)?;
            }
        }
    }
    Ok(backlogs.into_iter().map(|backlog| backlog.spans).collect())
}

impl Spans {
    const fn has_room_for_messages(&self) -> bool {
        self.spans.len() < self.max_spans / 2
    }

    fn push(&mut self, span: BacklogSpan) {
        let min_bytes = self.min_bytes_of_last();
        self.stored_bytes += span.size.stored_bytes;
        match self.spans.last_mut() {
            Some(last) if last.size.stored_bytes < min_bytes => last.extend(span),
            _ => self.spans.push(span),
        }
    }

    /// The size that the last span must reach before another one begins.
    const fn min_bytes_of_last(&self) -> u64 {
        if self.spans.len() >= self.max_spans {
            u64::MAX
        } else if self.spans.len() > self.max_spans / 2 {
            self.stored_bytes * SPAN_GROWTH / self.max_spans as u64
        } else {
            0
        }
    }

    fn add_extent(
        &mut self,
        index: &IndexSnapshot,
        extent: &Extent,
        lists: &Lists,
        subscriptions: &Subscriptions,
        period: Period,
    ) -> Result<(), IndexError> {
        // The messages that get no span of their own.
        let mut remainder = Vec::new();
        let mut partial = Vec::new();
        for found in extent.matches(lists, subscriptions) {
            let totals = &found.list.totals;
            let bounds = extent.block.bounds_of(found.list);
            let unconsumed = extent.coverage(found.list, found.position);
            match unconsumed.min(period.coverage(&bounds)) {
                Coverage::Nothing => {}
                Coverage::Everything if !self.has_room_for_messages() => {
                    remainder.push(BacklogSpan {
                        time: bounds.min_time,
                        end: totals.last.next(),
                        size: totals.size(),
                    });
                }
                Coverage::Everything | Coverage::NeedsPostings => partial.push(found),
            }
        }
        let postings = if partial.is_empty() {
            Vec::new()
        } else {
            extent.unconsumed(&index.postings(extent)?, &partial)
        };
        for posting in postings.iter().filter(|posting| period.contains(posting)) {
            if self.has_room_for_messages() {
                self.push(posting.span());
            } else {
                remainder.push(posting.span());
            }
        }
        if let Some(mut total) = remainder.pop() {
            remainder.into_iter().for_each(|span| total.extend(span));
            self.push(total);
        }
        Ok(())
    }
}
