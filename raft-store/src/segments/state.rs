use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;

use crate::segments::file::SegmentFile;
use crate::segments::frame::{BLOCK_BYTES, Frame, SegmentHead, whole_blocks};
use crate::segments::index::{Index, ValueLocation};
use crate::segments::key::Key;
use crate::segments::spares::SpareSegments;
use crate::watermark::Watermark;
use crate::{StoreError, Tree, Write};

/// A frame that has become as large as this is written without being asked for.
const FRAME_BYTES: usize = 4 << 20;

/// What is left in a segment is written anew if it is no more than this part of it: what is
/// gained is more than what it costs, so that comes to an end.
const LEFT_PART: usize = 4;

pub(crate) struct State {
    /// Oldest first; there is always one.
    segments: VecDeque<Segment>,
    index: Index,
    /// What was written and is on no disk yet.
    frame: Frame,
    next_frame: u64,
    /// Where in the newest segment the frame goes.
    at: usize,
    spares: SpareSegments,
    watermark: Watermark,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) head: SegmentHead,
    pub(crate) file: Arc<SegmentFile>,
    /// How many keys of the log have their value here.
    log_keys: usize,
    /// What the values of all other keys come to that have them here.
    other_bytes: usize,
}

/// A value that was found, not read.
pub(crate) enum Value {
    Held(Vec<u8>),
    Stored {
        file: Arc<SegmentFile>,
        place: ValueLocation,
    },
}

impl Value {
    pub(crate) fn read(self) -> Result<Vec<u8>, StoreError> {
        match self {
            Self::Held(value) => Ok(value),
            Self::Stored { file, place } => file.read(place.at as usize, place.length as usize),
        }
    }
}

impl Segment {
    pub(crate) fn new(head: SegmentHead, file: SegmentFile) -> Self {
        Self {
            head,
            file: Arc::new(file),
            log_keys: 0,
            other_bytes: 0,
        }
    }
}

impl State {
    /// With nothing but the files; [`State::found`] says what is in them.
    pub(crate) fn new(spares: SpareSegments, watermark: Watermark) -> Self {
        Self {
            segments: VecDeque::new(),
            index: Index::default(),
            frame: Frame::new(),
            next_frame: 0,
            at: 0,
            spares,
            watermark,
        }
    }

    /// Appends a segment that was read up to `at`, with this frame to come next.
    pub(crate) fn add(&mut self, segment: Segment) {
        self.spares.grow_from(segment.file.bytes());
        self.segments.push_back(segment);
    }

    pub(crate) fn go_on_at(&mut self, at: usize, next_frame: u64) {
        (self.at, self.next_frame) = (at, next_frame);
    }

    /// Fails if the replayed segments lack acknowledged frames at either end.
    pub(crate) fn check_complete(&self, directory: &Path) -> Result<(), StoreError> {
        let first = self.watermark.first_segment();
        if self
            .segments
            .front()
            .is_some_and(|oldest| oldest.head.number > first)
        {
            let detail = format!("segment {first} is missing");
            return Err(StoreError::corrupt(directory.display(), detail));
        }
        self.watermark.check(directory, self.next_frame)
    }

    /// Begins the first segment if there is none.
    pub(crate) fn begin(&mut self) -> Result<(), StoreError> {
        match self.segments.is_empty() {
            true => self.add_segment(0),
            false => self.prepare(),
        }
    }

    pub(crate) fn put(&mut self, tree: Tree, key: Key, place: ValueLocation) {
        let before = self.index.put(tree, key, place);
        self.forget(tree, before);
        if let Some(segment) = self.segment_mut(place.segment) {
            segment.count(tree, place);
        }
    }

    pub(crate) fn remove(&mut self, tree: Tree, key: Key) {
        let before = self.index.remove(tree, key);
        self.forget(tree, before);
    }

    pub(crate) fn find(&self, tree: Tree, key: Key) -> Option<Value> {
        let place = self.index.get(tree, key)?;
        let segment = self.segment(place.segment)?;
        let at = place.at as usize;
        if Some(place.segment) == self.newest().map(|it| it.head.number) && at >= self.at {
            let begin = at - self.at;
            let value = &self.frame.bytes()[begin..begin + place.length as usize];
            return Some(Value::Held(value.to_vec()));
        }
        let file = Arc::clone(&segment.file);
        Some(Value::Stored { file, place })
    }

    pub(crate) fn keys(&self, tree: Tree, from: &[u8], to: &[u8], limit: usize) -> Vec<Key> {
        let [from, to] = [from, to].map(Key::bound);
        self.index.keys(tree, from, to, limit)
    }

    pub(crate) fn last(&self, tree: Tree) -> Option<Key> {
        self.index.last(tree)
    }

    /// All of them go into one frame, which is there as a whole or not at all.
    pub(crate) fn write(&mut self, batch: &[Write]) -> Result<(), StoreError> {
        let length = batch.iter().map(Frame::length_of).sum();
        self.make_room(length)?;
        for write in batch {
            let (segment, at) = (self.newest_number(), self.at + self.frame.len());
            self.frame.push(write);
            match write {
                Write::Put { tree, key, value } => {
                    let at = at + Frame::length_of(write) - value.len();
                    let place = ValueLocation::new(segment, at, value.len());
                    self.put(*tree, short(key), place);
                }
                Write::Remove { tree, key } => self.remove(*tree, short(key)),
            }
        }
        Ok(())
    }

    /// Returns when all that was written is durable.
    pub(crate) fn sync(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.watermark.advance(self.next_frame)?;
        self.free_oldest()?;
        self.prepare()
    }

    /// Has the next file made in time.
    fn prepare(&mut self) -> Result<(), StoreError> {
        let Some(newest) = self.newest() else {
            return Ok(());
        };
        match self.at > newest.file.bytes() / 2 {
            true => self.spares.prepare(),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if self.frame.is_empty() {
            return Ok(());
        }
        let Some(newest) = self.segments.back() else {
            panic!("a frame without a segment");
        };
        let sealed = self.frame.seal(self.next_frame, newest.head.salt);
        newest.file.write(self.at, sealed)?;
        self.at += sealed.len();
        self.next_frame += 1;
        self.frame.clear();
        Ok(())
    }

    fn make_room(&mut self, length: usize) -> Result<(), StoreError> {
        let room = self.newest().map_or(0, |newest| newest.file.bytes()) - self.at;
        let needed = self.frame.len() + length;
        if !self.frame.is_empty() && (needed > FRAME_BYTES || whole_blocks(needed) > room) {
            self.flush()?;
            return self.make_room(length);
        }
        match whole_blocks(needed) > room {
            true => self.add_segment(needed),
            false => Ok(()),
        }
    }

    /// With room for a frame of that length.
    fn add_segment(&mut self, length: usize) -> Result<(), StoreError> {
        let head = SegmentHead {
            number: self.newest().map_or(1, |newest| newest.head.number + 1),
            first_frame: self.next_frame,
            salt: RandomState::new().hash_one(self.next_frame),
        };
        let least = BLOCK_BYTES + whole_blocks(length);
        let file = self.spares.take(head, least)?;
        self.segments.push_back(Segment::new(head, file));
        self.at = BLOCK_BYTES;
        Ok(())
    }

    /// Lets go of the oldest segments, one after the other: a removal in one of them is of no
    /// use any more only when nothing older is left.
    fn free_oldest(&mut self) -> Result<(), StoreError> {
        while let Some(oldest) = self.segments.front()
            && self.segments.len() > 1
            && oldest.is_worth_freeing()
        {
            let (number, file) = (oldest.head.number, Arc::clone(&oldest.file));
            for tree in [Tree::Meta, Tree::Snapshot] {
                for (key, place) in self.index.in_segment(tree, number) {
                    let value = file.read(place.at as usize, place.length as usize)?;
                    let key = key.to_bytes();
                    self.write(&[Write::Put { tree, key, value }])?;
                }
            }
            self.flush()?;
            self.watermark
                .release_segments_through(number, self.next_frame)?;
            drop(file);
            let Some(freed) = self.segments.pop_front() else {
                break;
            };
            assert!(freed.is_empty(), "{freed:?} was to be empty");
            self.spares.give_back(freed.file)?;
        }
        Ok(())
    }

    fn forget(&mut self, tree: Tree, place: Option<ValueLocation>) {
        if let Some(place) = place
            && let Some(segment) = self.segment_mut(place.segment)
        {
            segment.uncount(tree, place);
        }
    }

    fn newest(&self) -> Option<&Segment> {
        self.segments.back()
    }

    fn newest_number(&self) -> u64 {
        self.newest().map_or(0, |newest| newest.head.number)
    }

    fn segment(&self, number: u64) -> Option<&Segment> {
        let oldest = self.segments.front()?.head.number;
        self.segments.get(usize::try_from(number - oldest).ok()?)
    }

    fn segment_mut(&mut self, number: u64) -> Option<&mut Segment> {
        let oldest = self.segments.front()?.head.number;
        let at = usize::try_from(number - oldest).ok()?;
        self.segments.get_mut(at)
    }
}

impl Segment {
    fn count(&mut self, tree: Tree, place: ValueLocation) {
        match tree {
            Tree::Log => self.log_keys += 1,
            Tree::Meta | Tree::Snapshot => self.other_bytes += place.length as usize,
        }
    }

    fn uncount(&mut self, tree: Tree, place: ValueLocation) {
        match tree {
            Tree::Log => self.log_keys -= 1,
            Tree::Meta | Tree::Snapshot => self.other_bytes -= place.length as usize,
        }
    }

    fn is_empty(&self) -> bool {
        self.log_keys == 0 && self.other_bytes == 0
    }

    fn is_worth_freeing(&self) -> bool {
        self.log_keys == 0 && self.other_bytes <= self.file.bytes() / LEFT_PART
    }
}

/// All keys of this crate are short.
fn short(key: &[u8]) -> Key {
    match Key::new(key) {
        Some(key) => key,
        None => panic!("the key {key:02x?} is too long"),
    }
}
