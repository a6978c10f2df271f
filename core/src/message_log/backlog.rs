//! Measures the backlogs of given sessions and groups in one shard, exactly and from the index
//! alone.

use quorate_model::message_log::BacklogSpan;

use crate::message_log::index::{
    Coverage, Extent, IndexError, IndexSnapshot, Period, Subscriptions,
};

/// One backlog, oldest first, in at most `max_spans` spans. Up to half of them are single messages.
/// The others are whole extents, except that the last one takes all that remains.
struct Spans {
    spans: Vec<BacklogSpan>,
    max_spans: usize,
}

/// Lists the unconsumed messages in `period` for each of `readers`. May wait for the disk.
pub(crate) fn measure(
    index: &IndexSnapshot,
    readers: &[Subscriptions],
    period: Period,
    max_spans: usize,
) -> Result<Vec<Vec<BacklogSpan>>, IndexError> {
    let empty = |_| Spans {
        spans: Vec::new(),
        max_spans: max_spans.max(1),
    };
    let mut backlogs: Vec<Spans> = readers.iter().map(empty).collect();
    // The extents are the outer loop, so that the postings of each are loaded only once.
    for extent in index.extents() {
        if period.coverage(&extent.block.bounds) == Coverage::Nothing {
            continue;
        }
        for (subscriptions, backlog) in readers.iter().zip(&mut backlogs) {
            if subscriptions.next() < extent.offsets.end {
                backlog.add_extent(index, extent, subscriptions, period)?;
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
        let is_full = self.spans.len() >= self.max_spans;
        match self.spans.last_mut() {
            Some(last) if is_full => last.extend(span),
            _ => self.spans.push(span),
        }
    }

    fn add_extent(
        &mut self,
        index: &IndexSnapshot,
        extent: &Extent,
        subscriptions: &Subscriptions,
        period: Period,
    ) -> Result<(), IndexError> {
        let bounds = &extent.block.bounds;
        let may_use_totals =
            !self.has_room_for_messages() && period.coverage(bounds) == Coverage::Everything;
        // The messages that get no span of their own.
        let mut remainder = Vec::new();
        let mut partial = Vec::new();
        for found in extent.matches(subscriptions) {
            let totals = &found.list.totals;
            let coverage = extent.coverage(found.list, found.position);
            if may_use_totals && coverage == Coverage::Everything {
                remainder.push(BacklogSpan {
                    time: bounds.min_time,
                    end: totals.last.next(),
                    size: totals.size(),
                });
            } else {
                partial.push(found);
            }
        }
        let postings = index.unconsumed(extent, &partial)?;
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
