//! A leaf of the tree: rows in key order, in one allocation.
//!
//! ```text
//! row = shared | suffix length | value length | suffix | value
//! ```
//!
//! The first three fields are varints. The row's key is the first `shared` bytes of the previous
//! key, followed by the suffix. `shared` is as large as possible, which lets a search skip most rows
//! without assembling their keys.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::{hint, iter};

use super::encoding::{Reader, Writer, common_prefix_len, well_formed};

/// Only a page with a single row is larger. Larger pages would save memory, but a search scans half
/// a page, and the first write after a snapshot copies all of it.
const MAX_BYTES: usize = 6 * CAPACITY_STEP - ALLOCATION_OVERHEAD;
const MAX_ROWS: u32 = 64;
const CACHE_LINE_BYTES: usize = 64;
/// Allocations are multiples of this, so that most writes need none, and a freed one is soon reused.
const CAPACITY_STEP: usize = 256;
/// The counts of an `Arc`, and the header of the system's allocator.
const ALLOCATION_OVERHEAD: usize = 24;

/// Clones share their bytes until one of them is written to.
#[derive(Clone, Default)]
pub(super) struct Page {
    /// The rows, followed by less than two steps of spare capacity.
    buffer: Arc<[u8]>,
    len: u32,
    rows: u32,
}

struct Row<'a> {
    shared: usize,
    suffix: &'a [u8],
    value: &'a [u8],
    /// The size of the whole encoding.
    len: usize,
}

/// Where a key is, or would be inserted.
pub(super) struct Position {
    /// The start of the first row that is not below the key, or else the end of the page.
    offset: usize,
    /// The length of the key's common prefix with the row before `offset`, and with the row at it.
    shared_with_previous: usize,
    shared_with_next: usize,
    is_found: bool,
}

/// Reads rows in order, and assembles their keys.
pub(super) struct PageCursor<'a> {
    remaining: &'a [u8],
    /// The key that was last read or sought. No passed row is above it, and no remaining row below.
    /// This key therefore starts with the bytes that the next row shares with its predecessor.
    key: Writer,
}

impl<'a> Row<'a> {
    #[inline(always)]
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (&[shared, suffix_len, value_len], body) = bytes.split_first_chunk()?;
        // Nearly always, each of the varints is one byte.
        if shared | suffix_len | value_len >= 0x80 {
            return Self::read_long(bytes);
        }
        let suffix_len = usize::from(suffix_len);
        let body_len = suffix_len + usize::from(value_len);
        let (suffix, value) = body.get(..body_len)?.split_at(suffix_len);
        Some(Self {
            shared: usize::from(shared),
            suffix,
            value,
            len: 3 + body_len,
        })
    }

    #[cold]
    fn read_long(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let shared = reader.number()?;
        let suffix_len = reader.number()?;
        let value_len = reader.number()?;
        Some(Self {
            shared,
            suffix: reader.raw(suffix_len)?,
            value: reader.raw(value_len)?,
            len: bytes.len() - reader.remaining().len(),
        })
    }

    const fn header_len(&self) -> usize {
        self.len - self.suffix.len() - self.value.len()
    }

    /// The row's header if it followed a key with which it shares `shared` bytes.
    fn header_sharing(&self, shared: usize) -> Writer {
        header(shared, self.shared + self.suffix.len(), self.value.len())
    }
}

fn header(shared: usize, key_len: usize, value_len: usize) -> Writer {
    let mut header = Writer::default();
    header.varint(shared as u64);
    header.varint((key_len - shared) as u64);
    header.varint(value_len as u64);
    header
}

impl Page {
    /// Checks untrusted bytes, and passes each row to `check_row`.
    pub(super) fn parse(
        bytes: &[u8],
        mut check_row: impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> Option<Self> {
        let mut key = Writer::default();
        let mut rows = 0;
        let mut remaining = bytes;
        while !remaining.is_empty() {
            let row = Row::read(remaining)?;
            let replaced = key.get(row.shared..)?;
            if rows > 0 && row.suffix.first() <= replaced.first() {
                return None;
            }
            key.truncate(row.shared);
            key.raw(row.suffix);
            check_row(&key, row.value)?;
            rows += 1;
            remaining = &remaining[row.len..];
        }
        let page = Self::from_parts([bytes].into_iter(), rows);
        (rows > 0 && !page.is_overfull()).then_some(page)
    }

    fn from_parts<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone, rows: u32) -> Self {
        let len: usize = parts.clone().map(<[u8]>::len).sum();
        let capacity =
            (len + ALLOCATION_OVERHEAD).next_multiple_of(CAPACITY_STEP) - ALLOCATION_OVERHEAD;
        let mut buffer: Arc<[u8]> = iter::repeat_n(0, capacity).collect();
        copy_parts(parts, Arc::make_mut(&mut buffer));
        let len = well_formed(u32::try_from(len).ok());
        Self { buffer, len, rows }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.len as usize]
    }

    pub(super) const fn rows(&self) -> usize {
        self.rows as usize
    }

    pub(super) fn first_key(&self) -> Option<&[u8]> {
        Row::read(self.bytes()).map(|row| row.suffix)
    }

    pub(super) const fn is_overfull(&self) -> bool {
        self.rows > MAX_ROWS || self.rows > 1 && self.len as usize > MAX_BYTES
    }

    /// Whether the page's only row exceeds the size of a page.
    pub(super) const fn is_oversized(&self) -> bool {
        self.rows == 1 && self.len as usize > MAX_BYTES
    }

    /// Whether the two would leave a page half empty, so that it would not soon be split again.
    pub(super) const fn fits_with(&self, other: &Self) -> bool {
        self.rows + other.rows <= MAX_ROWS / 2 && (self.len + other.len) as usize <= MAX_BYTES / 2
    }

    pub(super) fn search(&self, key: &[u8]) -> Position {
        let bytes = self.bytes();
        prefetch(&bytes[..bytes.len().min(MAX_BYTES)]);
        search_rows(bytes, key, 0)
    }

    fn row_at(&self, offset: usize) -> Option<Row<'_>> {
        Row::read(&self.bytes()[offset..])
    }

    pub(super) fn value_at(&self, position: &Position) -> Option<&[u8]> {
        if !position.is_found {
            return None;
        }
        self.row_at(position.offset).map(|row| row.value)
    }

    /// Starts at the first row that is not below `key`.
    pub(super) fn seek(&self, key: &[u8]) -> PageCursor<'_> {
        let position = self.search(key);
        PageCursor {
            remaining: &self.bytes()[position.offset..],
            key: Writer::concat(&[key]),
        }
    }

    /// The shortest prefix of `key` that is above all rows. `None` if `key` itself is not.
    pub(super) fn separator_before<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let position = self.search(key);
        if position.offset < self.bytes().len() {
            return None;
        }
        key.get(..=position.shared_with_previous)
    }

    /// Inserts or replaces a row. `position` must be that of `key`, here and in `remove`.
    pub(super) fn put(&mut self, position: &Position, key: &[u8], value: &[u8]) {
        let start = position.offset;
        let shared = position.shared_with_previous;
        let mut next_header = Writer::default();
        let replaced_len = match self.row_at(start) {
            None => 0,
            Some(row) if position.is_found => row.len,
            // The next row may share more with the new key than with its old predecessor.
            Some(next) => {
                next_header = next.header_sharing(position.shared_with_next);
                next.header_len() + position.shared_with_next - next.shared
            }
        };
        let header = header(shared, key.len(), value.len());
        let parts = [&header, &key[shared..], value, &next_header];
        self.splice(start..start + replaced_len, &parts);
        self.rows += u32::from(!position.is_found);
    }

    pub(super) fn remove(&mut self, position: &Position, key: &[u8]) {
        assert!(position.is_found, "only an existing row can be removed");
        let start = position.offset;
        let removed = well_formed(self.row_at(start));
        let end = start + removed.len;
        match self.row_at(end) {
            // The next row takes over the bytes that it shared only with the removed one.
            Some(next) if next.shared > removed.shared => {
                let header = next.header_sharing(removed.shared);
                let inherited = &key[removed.shared..next.shared];
                self.splice(start..end + next.header_len(), &[&header, inherited]);
            }
            _ => self.splice(start..end, &[]),
        }
        self.rows -= 1;
    }

    fn splice(&mut self, replaced: Range<usize>, parts: &[&[u8]]) {
        let parts = parts.iter().copied();
        let inserted_len: usize = parts.clone().map(<[u8]>::len).sum();
        let old_len = self.len as usize;
        let new_len = old_len - replaced.len() + inserted_len;
        let fits = (new_len..new_len + 2 * CAPACITY_STEP).contains(&self.buffer.len());
        if fits && let Some(buffer) = Arc::get_mut(&mut self.buffer) {
            if new_len != old_len {
                buffer.copy_within(replaced.end..old_len, replaced.start + inserted_len);
            }
            copy_parts(parts, &mut buffer[replaced.start..]);
            self.len = new_len as u32;
            return;
        }
        let before = iter::once(&self.bytes()[..replaced.start]);
        let after = iter::once(&self.bytes()[replaced.end..]);
        *self = Self::from_parts(before.chain(parts).chain(after), self.rows);
    }

    /// Moves the upper half of the rows to a new page, which is returned with its separator.
    pub(super) fn split(&mut self) -> (Vec<u8>, Self) {
        assert!(self.rows > 1, "a single row cannot be split");
        let lower_rows = self.rows / 2;
        let mut cursor = self.seek(&[]);
        for _ in 0..lower_rows {
            cursor.next_row();
        }
        let lower = &self.bytes()[..self.bytes().len() - cursor.remaining.len()];
        let first = well_formed(Row::read(cursor.remaining));
        let rest = &cursor.remaining[first.len..];
        let (key, value) = well_formed(cursor.next_row());
        let header = first.header_sharing(0);
        let upper_parts = [&header, key, value, rest];
        let upper = Self::from_parts(upper_parts.into_iter(), self.rows - lower_rows);
        let separator = key[..=first.shared].to_vec();
        *self = Self::from_parts([lower].into_iter(), lower_rows);
        (separator, upper)
    }

    /// Appends a page whose keys are all higher.
    pub(super) fn merge(&mut self, upper: &Self) {
        let Some(first) = Row::read(upper.bytes()) else {
            return;
        };
        let shared = self.search(first.suffix).shared_with_previous;
        let header = first.header_sharing(shared);
        let rest = &upper.bytes()[first.header_len() + shared..];
        let parts = [self.bytes(), &header, rest];
        *self = Self::from_parts(parts.into_iter(), self.rows + upper.rows);
    }
}

impl<'a> PageCursor<'a> {
    pub(super) const fn is_at_end(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn move_to(&mut self, page: &'a Page) {
        self.remaining = page.bytes();
        prefetch(&self.remaining[..self.remaining.len().min(MAX_BYTES)]);
    }

    /// Skips to the first row that is not below `key`. Returns false, and does not move, unless that
    /// is certainly one of the remaining rows.
    pub(super) fn skip_to(&mut self, key: &[u8]) -> bool {
        let Some(next) = Row::read(self.remaining) else {
            return false;
        };
        let common = common_prefix_len(&self.key, key);
        if key.get(common) <= self.key.get(common) {
            return false;
        }
        let position = search_rows(self.remaining, key, common.min(next.shared));
        if position.offset == self.remaining.len() {
            return false;
        }
        self.remaining = &self.remaining[position.offset..];
        self.key.truncate(common);
        self.key.raw(&key[common..]);
        true
    }

    pub(super) fn peek(&self) -> Option<(usize, &'a [u8])> {
        Row::read(self.remaining).map(|row| (row.shared, row.suffix))
    }

    pub(super) fn peek_after(&self, prefix: &[u8]) -> Option<Option<u8>> {
        let row = Row::read(self.remaining)?;
        let shared = &self.key[..row.shared];
        let rest = if prefix.len() < shared.len() {
            shared.strip_prefix(prefix)?
        } else {
            row.suffix.strip_prefix(prefix.strip_prefix(shared)?)?
        };
        Some(rest.first().copied())
    }

    pub(super) fn next_row(&mut self) -> Option<(&[u8], &'a [u8])> {
        let row = Row::read(self.remaining)?;
        self.remaining = &self.remaining[row.len..];
        self.key.truncate(row.shared);
        self.key.raw(row.suffix);
        Some((&self.key, row.value))
    }
}

/// `key` must be above the row that precedes `bytes`, if any. `matched` is the length of their common
/// prefix, but at most what the first row of `bytes` shares.
#[inline]
fn search_rows(bytes: &[u8], key: &[u8], mut matched: usize) -> Position {
    let mut offset = 0;
    let (shared_with_next, is_found) = loop {
        let Some(row) = Row::read(&bytes[offset..]) else {
            break (0, false);
        };
        // A row that shares more than `matched` has the byte that put its predecessor below the
        // key. One that shares less has a higher byte where its predecessor equalled the key.
        if row.shared < matched {
            break (row.shared, false);
        }
        // Comparing the first byte alone passes over most of the other rows.
        if row.shared == matched && row.suffix.first() >= key.get(matched) {
            let common = common_prefix_len(row.suffix, &key[matched..]);
            match row.suffix.get(common).cmp(&key.get(matched + common)) {
                Ordering::Less => matched += common,
                order => break (matched + common, order.is_eq()),
            }
        }
        offset += row.len;
    };
    Position {
        offset,
        shared_with_previous: matched,
        shared_with_next,
        is_found,
    }
}

fn copy_parts<'a>(parts: impl Iterator<Item = &'a [u8]>, target: &mut [u8]) {
    let mut offset = 0;
    for part in parts {
        target[offset..offset + part.len()].copy_from_slice(part);
        offset += part.len();
    }
}

/// Loads all cache lines of `items` at once. A search would otherwise miss them one after another,
/// because each step depends on the last.
pub(super) fn prefetch<T: Copy>(items: &[T]) {
    for item in items.iter().step_by(CACHE_LINE_BYTES / size_of::<T>()) {
        hint::black_box(*item);
    }
}
