//! The messages that have been removed after an object's cursor.
//!
//! A *gap* is a run of them. Both its ends say how much the object has had up to there, so the
//! stream offsets of later messages can be counted after a compaction has freed the run. It also
//! makes gaps a set: adding one twice, or two that overlap, gives their union.
//!
//! A flood that is interleaved with other messages leaves a gap for each of those. Gaps are
//! therefore stored in *pages*, as differences, and take about eight bytes each.

use std::iter;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use rkyv::{Archive, Deserialize, Serialize};

use super::rows::{Amount, ObjectCursor};
use crate::digest::RowHasher;
use crate::ids::{ObjectId, Offset};
use crate::packed::encoding::{Reader, Writer};
use crate::table::{Schema, Table};

const GAPS_PER_PAGE: usize = 64;

/// An [`ObjectCursor`] without its time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Place {
    pub offset: Offset,
    /// All earlier messages that the object has ever had.
    pub passed: Amount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Gap {
    /// Has the offset of the first removed message.
    pub start: Place,
    /// Has the offset that follows the last removed message.
    pub end: Place,
}

/// An object's gaps ascend, and a message that it holds precedes each.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps {
    /// By the offset at which the page's last gap ends.
    pub(super) pages: Table<GapPages>,
    totals: OrdMap<ObjectId, GapTotals>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GapTotals {
    pub(super) gaps: u64,
    pub(super) removed: Amount,
}

pub(super) struct GapPages;

impl ObjectCursor {
    pub const fn place(self) -> Place {
        Place {
            offset: self.offset,
            passed: self.passed,
        }
    }
}

impl Place {
    fn numbers(self) -> [u64; 3] {
        [self.offset.get(), self.passed.messages, self.passed.bytes]
    }

    /// Whether at least one message lies between the two.
    pub(super) fn precedes(self, later: Self) -> bool {
        self.offset < later.offset
            && self.passed.messages < later.passed.messages
            && self.passed.bytes <= later.passed.bytes
    }

    fn write_after(self, previous: Self, page: &mut Writer) {
        for (number, base) in self.numbers().into_iter().zip(previous.numbers()) {
            page.varint(number - base);
        }
    }

    fn read_after(previous: Self, page: &mut Reader<'_>) -> Option<Self> {
        let mut numbers = previous.numbers();
        for number in &mut numbers {
            *number = number.checked_add(page.varint()?)?;
        }
        let [offset, messages, bytes] = numbers;
        Some(Self {
            offset: Offset::new(offset),
            passed: Amount { messages, bytes },
        })
    }
}

impl Gap {
    pub fn amount(self) -> Amount {
        self.end.passed - self.start.passed
    }
}

impl Gaps {
    pub(super) fn totals(&self, id: ObjectId) -> GapTotals {
        self.totals.get(&id).copied().unwrap_or_default()
    }

    /// The gaps that end after `offset`.
    pub(super) fn after(&self, id: ObjectId, offset: Offset) -> impl Iterator<Item = Gap> {
        let pages = self.pages_from(id, Bound::Excluded(offset));
        let gaps = pages.flat_map(|(_, page)| decode(page));
        gaps.skip_while(move |gap| gap.end.offset <= offset)
    }

    /// The last gap that starts at or before `offset`.
    pub(super) fn last_up_to(&self, id: ObjectId, offset: Offset) -> Option<Gap> {
        let pages = self.pages_from(id, self.previous_page(id, offset));
        let gaps = pages.flat_map(|(_, page)| decode(page));
        gaps.take_while(|gap| gap.start.offset <= offset).last()
    }

    /// The gaps that are new or have grown in `later`, a modified clone.
    pub(super) fn added_in(&self, later: &Self) -> Vec<(ObjectId, Gap)> {
        let mut added = Vec::new();
        for ((id, _), page) in self.pages.changes_to(&later.pages) {
            let mut gaps = decode(page.as_deref().unwrap_or_default()).peekable();
            let Some(first) = gaps.peek() else {
                continue;
            };
            let mut old = self.after(id, first.start.offset).peekable();
            for gap in gaps {
                while old.next_if(|old| old.end.offset < gap.end.offset).is_some() {}
                if old.peek() != Some(&gap) {
                    added.push((id, gap));
                }
            }
        }
        added
    }

    /// Adds gaps, and joins those that touch. Changes nothing if they contradict the stored ones.
    pub(super) fn insert(&mut self, id: ObjectId, new: Vec<Gap>) {
        let first = new.iter().map(|gap| gap.start.offset).min();
        let last = new.iter().map(|gap| gap.end.offset).max();
        let Some((first, last)) = first.zip(last) else {
            return;
        };
        let mut gaps = new;
        let mut replaced = Vec::new();
        for (key, page) in self.pages_from(id, self.previous_page(id, first)) {
            gaps.extend(decode(page));
            replaced.push(key);
            if key > last {
                break;
            }
        }
        let gaps = union(gaps);
        let places = gaps.iter().flat_map(|gap| [gap.start, gap.end]);
        if !places.is_sorted_by(|earlier, later| earlier.precedes(*later)) {
            return;
        }
        for key in replaced {
            self.set_page(id, key, None);
        }
        self.add_pages(id, &gaps);
    }

    /// Forgets the gaps that a cursor at `place` has reached. Returns the end of the last one if
    /// that is further on.
    pub(super) fn pass(&mut self, id: ObjectId, place: Place) -> Option<Place> {
        let mut reached = place;
        loop {
            let Some((key, page)) = self.pages_from(id, Bound::Unbounded).next() else {
                break;
            };
            if decode(page)
                .next()
                .is_some_and(|gap| reached.precedes(gap.start))
            {
                break;
            }
            let mut rest = Vec::new();
            for gap in decode(page) {
                if reached.precedes(gap.start) {
                    rest.push(gap);
                } else if reached.precedes(gap.end) {
                    reached = gap.end;
                }
            }
            self.set_page(id, key, None);
            self.add_pages(id, &rest);
        }
        (reached != place).then_some(reached)
    }

    /// Removes up to `max_pages` of a deleted object's pages.
    pub(super) fn forget(&mut self, id: ObjectId, max_pages: usize) {
        let pages = self.pages_from(id, Bound::Unbounded).take(max_pages);
        let keys: Vec<Offset> = pages.map(|(key, _)| key).collect();
        for key in keys {
            self.set_page(id, key, None);
        }
    }

    /// Replaces the gaps of `id` with the pages of `other` that end after `offset`. Both objects
    /// then share their memory.
    pub(super) fn replace(&mut self, id: ObjectId, other: ObjectId, offset: Offset) {
        self.forget(id, usize::MAX);
        let pages = self.pages.clone();
        for ((_, key), page) in pages.range((other, offset.next())..=(other, Offset::MAX)) {
            self.set_page(id, *key, Some(Arc::clone(page)));
        }
    }

    /// Includes the last page that ends at or before `offset`.
    fn previous_page(&self, id: ObjectId, offset: Offset) -> Bound<Offset> {
        match self.pages.last_up_to(&(id, offset)) {
            Some(((owner, key), _)) if *owner == id => Bound::Included(*key),
            _ => Bound::Unbounded,
        }
    }

    fn pages_from(
        &self,
        id: ObjectId,
        from: Bound<Offset>,
    ) -> impl Iterator<Item = (Offset, &[u8])> {
        let from = match from {
            Bound::Unbounded => Bound::Included((id, Offset::default())),
            bound => bound.map(|offset| (id, offset)),
        };
        let pages = self.pages.range((from, Bound::Unbounded));
        let pages = pages.take_while(move |((owner, _), _)| *owner == id);
        pages.map(|((_, key), page)| (*key, &page[..]))
    }

    fn add_pages(&mut self, id: ObjectId, gaps: &[Gap]) {
        if gaps.is_empty() {
            return;
        }
        let pages = gaps.len().div_ceil(GAPS_PER_PAGE);
        for chunk in gaps.chunks(gaps.len().div_ceil(pages)) {
            let mut page = Writer::default();
            let mut previous = Place::default();
            for place in chunk.iter().flat_map(|gap| [gap.start, gap.end]) {
                place.write_after(previous, &mut page);
                previous = place;
            }
            self.set_page(id, previous.offset, Some(Arc::from(&page[..])));
        }
    }

    /// The only writer of `pages` and `totals`.
    pub(super) fn set_page(&mut self, id: ObjectId, key: Offset, new: Option<Arc<[u8]>>) {
        let mut totals = self.totals(id);
        for gap in decode(new.as_deref().unwrap_or_default()) {
            totals.gaps += 1;
            totals.removed = totals.removed + gap.amount();
        }
        let old = match new {
            Some(page) => self.pages.insert((id, key), page),
            None => self.pages.remove(&(id, key)),
        };
        for gap in decode(old.as_deref().unwrap_or_default()) {
            totals.gaps -= 1;
            totals.removed = totals.removed - gap.amount();
        }
        if totals.gaps == 0 {
            self.totals.remove(&id);
        } else {
            self.totals.insert(id, totals);
        }
    }
}

fn decode(page: &[u8]) -> impl Iterator<Item = Gap> {
    let mut page = Reader::new(page);
    let mut previous = Place::default();
    iter::from_fn(move || {
        let start = Place::read_after(previous, &mut page)?;
        let end = Place::read_after(start, &mut page)?;
        previous = end;
        Some(Gap { start, end })
    })
}

fn union(mut gaps: Vec<Gap>) -> Vec<Gap> {
    gaps.sort_by_key(|gap| gap.start.passed.messages);
    gaps.dedup_by(|later, earlier| {
        let reach = earlier.end.passed.messages;
        if later.start.passed.messages > reach {
            return false;
        }
        if later.end.passed.messages > reach {
            earlier.end = later.end;
        }
        true
    });
    gaps
}

impl Schema for GapPages {
    const TAG: u8 = 110;
    type Key = (ObjectId, Offset);
    type Value = Arc<[u8]>;

    fn hash((id, _): &Self::Key, page: &Arc<[u8]>, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_bytes(page);
    }

    fn row_bytes(_: &Self::Key, page: &Arc<[u8]>) -> usize {
        96 + page.len()
    }
}
