//! The write path of the segment engine: buffers writes in the *pending frame*, appends frames to
//! the newest segment, and reclaims old segments.
//!
//! A value is *live* until it is overwritten or removed. Segments are *reclaimed* (their files
//! reused or deleted) strictly oldest first, once they hold no live log entries or snapshot points
//! and their other live values have been durably copied to the newest segment.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;

use crate::engine::segments::file::{SegmentFile, SegmentWriter};
use crate::engine::segments::frame::{BLOCK_BYTES, Frame, SegmentHeader, round_up_to_block};
use crate::engine::segments::index::{Index, Key, ValueLocation};
use crate::engine::segments::index_file::{self, IndexFile, IndexedWrite, Seal};
use crate::engine::segments::open_index::OpenIndex;
use crate::engine::segments::readers::ReaderCache;
use crate::engine::segments::spares::SpareSegments;
use crate::engine::segments::values::ValueRef;
use crate::engine::watermark::Watermark;
use crate::{StoreError, Tree, Write};

/// The pending frame is written without waiting for a sync if a batch would grow it past this size.
const MAX_FRAME_BYTES: usize = 4 << 20;

/// A segment is reclaimed only if its live values take at most `1 / RECLAIM_LIVE_DIVISOR` of it.
/// Rewriting them then costs less space than it frees.
const RECLAIM_LIVE_DIVISOR: usize = 4;

pub(crate) struct State {
    /// Oldest first, and numbered consecutively. Never empty once the engine is open.
    segments: VecDeque<Segment>,
    /// Writes the newest segment. `None` only during replay.
    writer: Option<SegmentWriter>,
    readers: Arc<ReaderCache>,
    index: Index,
    /// A copy of the few values of `Tree::Meta`, which no other replica has.
    metadata: BTreeMap<Key, Vec<u8>>,
    /// The writes in the newest segment and the pending frame, for the segment's index file.
    newest_writes: Vec<IndexedWrite>,
    /// The pending frame: writes that have not reached the disk yet.
    frame: Frame,
    /// The number that the pending frame will be given. Frames are numbered from 0 across all
    /// segments, so this is also the number of frames written so far.
    next_frame: u64,
    /// The offset in the newest segment at which the pending frame will be written.
    write_offset: usize,
    /// The value of `next_frame` when this process last saved the open index.
    indexed_frames: u64,
    spares: SpareSegments,
    watermark: Watermark,
}

pub(crate) enum SegmentEnd {
    Sealed(Seal),
    Open { written_bytes: usize },
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<SegmentFile>,
    /// Number of live keys of the `Log` and `Points` trees whose values are in this segment.
    live_log_keys: usize,
    /// Total size of the live values of the other trees in this segment.
    live_other_bytes: usize,
}

impl Segment {
    pub(crate) fn new(header: SegmentHeader, file: SegmentFile) -> Self {
        Self {
            header,
            file: Arc::new(file),
            live_log_keys: 0,
            live_other_bytes: 0,
        }
    }

    /// The seal of this segment, given that the next one starts with frame `end_frame`.
    pub(crate) fn seal(&self, end_frame: u64) -> Seal {
        Seal {
            number: self.header.number,
            salt: self.header.salt,
            file_bytes: self.file.size as u64,
            end_frame,
        }
    }

    fn add_live_value(&mut self, tree: Tree, location: ValueLocation) {
        match tree {
            Tree::Log | Tree::Points => self.live_log_keys += 1,
            Tree::Meta | Tree::Snapshot => self.live_other_bytes += location.length as usize,
        }
    }

    fn remove_live_value(&mut self, tree: Tree, location: ValueLocation) {
        match tree {
            Tree::Log | Tree::Points => self.live_log_keys -= 1,
            Tree::Meta | Tree::Snapshot => self.live_other_bytes -= location.length as usize,
        }
    }

    fn is_empty(&self) -> bool {
        self.live_log_keys == 0 && self.live_other_bytes == 0
    }

    fn is_reclaimable(&self) -> bool {
        self.live_log_keys == 0 && self.live_other_bytes <= self.file.size / RECLAIM_LIVE_DIVISOR
    }
}

impl State {
    /// Creates a state without segments, to be filled by replaying the segment files.
    pub(crate) fn new(
        spares: SpareSegments,
        watermark: Watermark,
        readers: Arc<ReaderCache>,
    ) -> Self {
        Self {
            segments: VecDeque::new(),
            writer: None,
            readers,
            index: Index::default(),
            metadata: BTreeMap::new(),
            newest_writes: Vec::new(),
            frame: Frame::new(),
            next_frame: 0,
            write_offset: 0,
            indexed_frames: 0,
            spares,
            watermark,
        }
    }

    /// Registers a segment as the newest, before its frames are written or replayed.
    pub(crate) fn push_segment(&mut self, segment: Segment) {
        if let Some(newest) = self.newest() {
            assert_eq!(
                segment.header.number,
                newest.header.number + 1,
                "segments must be numbered consecutively"
            );
        }
        assert!(
            self.newest_writes.is_empty(),
            "the previous segment has not been sealed"
        );
        self.segments.push_back(segment);
        let sizes = self.segments.iter().map(|segment| segment.file.size);
        self.spares.grow_with(sizes.sum());
    }

    /// Called during replay, to make writing resume after the last intact frame.
    pub(crate) fn set_write_position(&mut self, write_offset: usize, next_frame: u64) {
        self.write_offset = write_offset;
        self.next_frame = next_frame;
    }

    /// Fails if replay found less than the watermark requires: the oldest segment is missing, or
    /// the newest acknowledged frames are.
    pub(crate) fn check_complete(&self, directory: &Path) -> Result<(), StoreError> {
        let first_required = self.watermark.first_segment();
        if self
            .segments
            .front()
            .is_some_and(|oldest| oldest.header.number > first_required)
        {
            let detail = format!("segment {first_required} is missing");
            return Err(StoreError::corrupt(directory.display(), detail));
        }
        self.watermark.check(directory, self.next_frame)
    }

    /// Completes startup. Creates the first segment if there is none; otherwise starts
    /// preallocating the next file if the newest segment is more than half full.
    pub(crate) fn prepare_for_writes(&mut self) -> Result<(), StoreError> {
        let Some(newest) = self.newest() else {
            return self.add_segment(0);
        };
        self.writer = Some(SegmentWriter::open(&newest.file.path)?);
        for key in self.keys(Tree::Meta, &[], &[0xff; 16], usize::MAX) {
            let value = self
                .locate(Tree::Meta, key)
                .map(ValueRef::read)
                .transpose()?;
            self.metadata.extend(value.map(|value| (key, value)));
        }
        self.preallocate_if_half_full()
    }

    /// Applies a write in the newest segment to the index and the live counts. Writes nothing to
    /// disk.
    pub(crate) fn index_write(&mut self, write: IndexedWrite) {
        let Some(newest) = self.segments.back_mut() else {
            panic!("there is no segment for {write:?}");
        };
        let previous = match write.location(newest.header.number) {
            Some(location) => {
                newest.add_live_value(write.tree, location);
                self.index.put(write.tree, write.key, location)
            }
            None => self.index.remove(write.tree, write.key),
        };
        self.mark_dead(write.tree, previous);
        self.newest_writes.push(write);
    }

    /// Applies the writes of the open index that follow those replayed so far.
    pub(crate) fn index_remaining_writes(&mut self, writes: &[IndexedWrite]) {
        let replayed = self.newest_writes.len();
        for write in writes.iter().skip(replayed) {
            self.index_write(*write);
        }
    }

    /// Writes the pending frame, and then the open index unless that is current.
    pub(crate) fn save_open_index(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        let is_current = self.indexed_frames == self.next_frame;
        let Some(newest) = self.newest().filter(|_| !is_current) else {
            return Ok(());
        };
        let index = IndexFile {
            seal: newest.seal(self.next_frame),
            writes: self.newest_writes.clone(),
        };
        let end_offset = self.write_offset as u64;
        if (OpenIndex { index, end_offset }).store(&newest.file.path) {
            self.indexed_frames = self.next_frame;
        }
        Ok(())
    }

    /// Takes the writes of the newest segment, which must be done before another is pushed.
    pub(crate) fn take_newest_writes(&mut self) -> Vec<IndexedWrite> {
        std::mem::take(&mut self.newest_writes)
    }

    pub(crate) fn locate(&self, tree: Tree, key: Key) -> Option<ValueRef> {
        let location = self.index.get(tree, key)?;
        let segment = self.segment(location.segment)?;
        let offset = location.offset as usize;
        // A value is indexed at the offset that it will have on disk. If that is at or past
        // `write_offset` in the newest segment, the value is still in the pending frame.
        if Some(location.segment) == self.newest().map(|newest| newest.header.number)
            && offset >= self.write_offset
        {
            let frame_offset = offset - self.write_offset;
            let value = &self.frame.bytes()[frame_offset..frame_offset + location.length as usize];
            return Some(ValueRef::Buffered(value.to_vec()));
        }
        let file = Arc::clone(&segment.file);
        Some(ValueRef::OnDisk { file, location })
    }

    pub(crate) fn keys(&self, tree: Tree, from: &[u8], to: &[u8], limit: usize) -> Vec<Key> {
        let [from, to] = [from, to].map(Key::range_bound);
        self.index.keys(tree, from, to, limit)
    }

    pub(crate) fn last(&self, tree: Tree) -> Option<Key> {
        self.index.last(tree)
    }

    /// Adds `batch` to the pending frame. A batch never spans frames, which makes it atomic.
    pub(crate) fn write(&mut self, batch: &[Write]) -> Result<(), StoreError> {
        let length = batch.iter().map(Frame::encoded_len).sum();
        self.ensure_capacity(length)?;
        let segment = self.newest().map_or(0, |newest| newest.header.number);
        for write in batch {
            let offset = self.write_offset + self.frame.len();
            self.frame.push(write);
            let (key, location) = match write {
                Write::Put { key, value, .. } => {
                    // The value comes last in an encoded write.
                    let offset = offset + Frame::encoded_len(write) - value.len();
                    (key, Some(ValueLocation::new(segment, offset, value.len())))
                }
                Write::Remove { key, .. } => (key, None),
            };
            let key = to_index_key(key);
            self.index_write(IndexedWrite::new(write.tree(), key, location));
            if write.tree() == Tree::Meta {
                match write {
                    Write::Put { value, .. } => self.metadata.insert(key, value.clone()),
                    Write::Remove { .. } => self.metadata.remove(&key),
                };
            }
        }
        Ok(())
    }

    /// Makes all writes durable, then reclaims obsolete segments.
    pub(crate) fn sync(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.watermark.advance(self.next_frame)?;
        self.reclaim_oldest_segments()?;
        self.preallocate_if_half_full()
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    pub(crate) fn acknowledged_frames(&self) -> u64 {
        self.watermark.writes()
    }

    pub(crate) fn has_segment(&self, number: u64) -> bool {
        self.segments
            .front()
            .is_some_and(|oldest| oldest.header.number <= number)
    }

    /// The oldest segment whose number is at least `number`.
    pub(crate) fn segment_from(&self, number: u64) -> Option<(Segment, SegmentEnd)> {
        let number = number.max(self.segments.front()?.header.number);
        let segment = self.segment(number)?;
        let end = match self.segment(number + 1) {
            Some(next) => SegmentEnd::Sealed(segment.seal(next.header.first_frame)),
            None => SegmentEnd::Open {
                written_bytes: self.write_offset,
            },
        };
        Some((segment.clone(), end))
    }

    /// Starts another segment, if the one with this number is still the newest.
    pub(crate) fn seal(&mut self, number: u64) -> Result<(), StoreError> {
        if self
            .newest()
            .is_none_or(|newest| newest.header.number != number)
        {
            return Ok(());
        }
        self.flush()?;
        self.add_segment(0)
    }

    /// Rewrites the watermark, and the values of `Tree::Meta` that differ from their copies.
    /// Returns the number of those.
    pub(crate) fn refresh_metadata(&mut self) -> Result<u64, StoreError> {
        let mut writes = Vec::new();
        for (key, copy) in &self.metadata {
            let Some(ValueRef::OnDisk { file, location }) = self.locate(Tree::Meta, *key) else {
                continue;
            };
            file.reload(location.range());
            let is_damaged = match file.read(location.offset as usize, copy.len()) {
                Ok(stored) => stored != *copy,
                Err(error) => error.is_damage(),
            };
            if is_damaged {
                writes.push(Write::put(Tree::Meta, key.to_bytes(), copy.clone()));
            }
        }
        if !writes.is_empty() {
            self.write(&writes)?;
            self.flush()?;
        }
        self.watermark.advance(self.next_frame)?;
        Ok(writes.len() as u64)
    }

    fn preallocate_if_half_full(&mut self) -> Result<(), StoreError> {
        match self.newest() {
            Some(newest) if self.write_offset > newest.file.size / 2 => {
                self.spares.start_preallocation()
            }
            _ => Ok(()),
        }
    }

    /// Durably writes the pending frame to the newest segment.
    fn flush(&mut self) -> Result<(), StoreError> {
        if self.frame.is_empty() {
            return Ok(());
        }
        let Some(newest) = self.segments.back() else {
            panic!("there is no segment to write the pending frame to");
        };
        let Some(writer) = &self.writer else {
            panic!("the newest segment has no writer");
        };
        let encoded = self.frame.finish(self.next_frame, newest.header.salt);
        writer.write(self.write_offset, encoded)?;
        self.write_offset += encoded.len();
        self.next_frame += 1;
        self.frame.clear();
        Ok(())
    }

    /// Ensures that the pending frame can take `length` more bytes, by flushing it or starting a
    /// new segment if necessary.
    fn ensure_capacity(&mut self, length: usize) -> Result<(), StoreError> {
        let available = self.newest().map_or(0, |newest| newest.file.size) - self.write_offset;
        let needed = self.frame.len() + length;
        if !self.frame.is_empty()
            && (needed > MAX_FRAME_BYTES || round_up_to_block(needed) > available)
        {
            self.flush()?;
            return self.ensure_capacity(length);
        }
        if round_up_to_block(needed) > available {
            self.add_segment(needed)
        } else {
            Ok(())
        }
    }

    /// Starts a new segment with space for a frame of `length` bytes.
    fn add_segment(&mut self, length: usize) -> Result<(), StoreError> {
        let header = SegmentHeader {
            number: self.newest().map_or(1, |newest| newest.header.number + 1),
            first_frame: self.next_frame,
            // Seeds the frame checksums, so that stale frames in a recycled file are invalid.
            salt: RandomState::new().hash_one(self.next_frame),
        };
        // The first block holds the segment header.
        let min_bytes = BLOCK_BYTES + round_up_to_block(length);
        let writer = self.spares.create_segment(header, min_bytes)?;
        let file = SegmentFile::new(&writer.path, &self.readers)?;
        let writes = self.take_newest_writes();
        if let Some(sealed) = self.newest() {
            assert!(
                self.frame.is_empty(),
                "sealed a segment with a pending frame"
            );
            let seal = sealed.seal(self.next_frame);
            IndexFile { seal, writes }.store(&sealed.file.path);
        }
        self.push_segment(Segment::new(header, file));
        self.writer = Some(writer);
        self.write_offset = BLOCK_BYTES;
        Ok(())
    }

    /// Reclaims segments, oldest first. The order matters: if a segment that records a removal were
    /// reclaimed before the older one that holds the value, recovery would bring the value back.
    fn reclaim_oldest_segments(&mut self) -> Result<(), StoreError> {
        // Moving values can add segments, which are left for the next sync so that this loop ends.
        let newest = self.newest().map_or(0, |newest| newest.header.number);
        while let Some(oldest) = self.segments.front()
            && oldest.header.number < newest
            && oldest.is_reclaimable()
        {
            let number = oldest.header.number;
            let file = Arc::clone(&oldest.file);
            // Move the remaining live values to the newest segment.
            for tree in [Tree::Meta, Tree::Snapshot] {
                for (key, location) in self.index.in_segment(tree, number) {
                    let value = match self.metadata.get(&key) {
                        Some(copy) if tree == Tree::Meta => copy.clone(),
                        _ => file.read(location.offset as usize, location.length as usize)?,
                    };
                    let key = key.to_bytes();
                    self.write(&[Write::Put { tree, key, value }])?;
                }
            }
            self.flush()?;
            // Record that the segment is no longer needed, or recovery would report it as lost.
            self.watermark
                .release_segments_through(number, self.next_frame)?;
            // `recycle` reuses the file only if no other reference to it remains.
            drop(file);
            let Some(reclaimed) = self.segments.pop_front() else {
                break;
            };
            assert!(
                reclaimed.is_empty(),
                "reclaimed segment still has live values: {reclaimed:?}"
            );
            index_file::remove(&reclaimed.file.path)?;
            self.spares.recycle(reclaimed.file)?;
        }
        Ok(())
    }

    /// Subtracts an overwritten or removed value from its segment's live counts.
    fn mark_dead(&mut self, tree: Tree, location: Option<ValueLocation>) {
        if let Some(location) = location
            && let Some(segment) = self.segment_mut(location.segment)
        {
            segment.remove_live_value(tree, location);
        }
    }

    fn newest(&self) -> Option<&Segment> {
        self.segments.back()
    }

    fn segment(&self, number: u64) -> Option<&Segment> {
        let oldest = self.segments.front()?.header.number;
        self.segments.get(usize::try_from(number - oldest).ok()?)
    }

    fn segment_mut(&mut self, number: u64) -> Option<&mut Segment> {
        let oldest = self.segments.front()?.header.number;
        let position = usize::try_from(number - oldest).ok()?;
        self.segments.get_mut(position)
    }
}

/// Panics if `key` is too long for the index. This crate never generates such keys.
fn to_index_key(key: &[u8]) -> Key {
    Key::new(key).unwrap_or_else(|| panic!("the key {key:02x?} is too long"))
}
