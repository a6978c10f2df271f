//! Startup recovery of the segment engine: rebuilds the index, segment by segment. The newest
//! segment is replayed, which verifies every frame. Older ones are loaded from their index files,
//! so that startup does not read the whole log.
//!
//! Frames are numbered consecutively across all segments. A torn (partly written) final frame is
//! dropped. A gap in the numbers, or an acknowledged frame whose keys are lost, is corruption.

use std::path::Path;
use std::sync::Arc;

use crate::StoreError;
use crate::engine::disk::sync_file;
use crate::engine::segments::SegmentOptions;
use crate::engine::segments::file::SegmentFile;
use crate::engine::segments::frame::{
    BLOCK_BYTES, DecodedWrite, FRAME_HEADER_BYTES, FrameHeader, HeaderError, SegmentHeader,
    VERSION, decode_writes, round_up_to_block,
};
use crate::engine::segments::index::{Index, ValueLocation};
use crate::engine::segments::index_file::{self, IndexFile, IndexedWrite};
use crate::engine::segments::open_index::OpenIndex;
use crate::engine::segments::readers::ReaderCache;
use crate::engine::segments::salvage;
use crate::engine::segments::spares::{SpareSegments, list_segments};
use crate::engine::segments::state::{Segment, State};
use crate::engine::watermark::Watermark;

/// Replay reads this much at a time, unless a frame is larger.
const READ_BYTES: usize = 1 << 20;

/// Recovers the engine state from `directory`, creating the first segment if there is none.
pub(crate) fn open(directory: &Path, options: SegmentOptions) -> Result<State, StoreError> {
    let paths = list_segments(directory)?;
    let readers = Arc::default();
    // Validate all segment headers first, so that a store with an invalid or newer header is
    // rejected before any file is changed.
    let files = paths.iter().map(|path| open_segment(path, &readers));
    let files = files.collect::<Result<Vec<_>, _>>()?;
    // The watermark is created before the first segment. If segments exist without a watermark, it
    // has been lost, and `Watermark::open` fails.
    if files.is_empty() && !Watermark::exists(directory)? {
        Watermark::create(directory)?;
    }
    let watermark = Watermark::open(directory)?;
    let spares = SpareSegments::open(directory, options)?;
    let mut state = State::new(spares, watermark, readers);
    // The segment number and first frame number that the next file must have.
    let mut expected: Option<(u64, u64)> = None;
    let mut rebuilt_indexes = Vec::new();
    let mut files = files.into_iter().enumerate().peekable();
    while let Some((position, segment)) = files.next() {
        let number = segment.header.number;
        let first_frame = segment.header.first_frame;
        if let Some((next_number, next_frame)) = expected
            && (number, first_frame) != (next_number, next_frame)
        {
            let detail = format!(
                "it starts with frame {first_frame}, but frame {next_frame} in segment \
                 {next_number} was expected"
            );
            return Err(StoreError::corrupt(segment.file.path.display(), detail));
        }
        let Some((_, next)) = files.peek() else {
            replay_segment(&mut state, segment)?;
            break;
        };
        let path = &paths[position];
        let seal = segment.seal(next.header.first_frame);
        let index = IndexFile::load(path, seal);
        let has_index = index.is_some();
        let following_frame = match index {
            Some(index) => load_segment(&mut state, segment, index),
            None => replay_segment(&mut state, segment)?,
        };
        let writes = state.take_newest_writes();
        if !has_index {
            rebuilt_indexes.push((path, IndexFile { seal, writes }));
        }
        expected = Some((number + 1, following_frame));
    }
    // The loop cannot notice that the oldest segments or the newest frames are missing. This call
    // detects both by comparing with the watermark.
    state.check_complete(directory)?;
    // Only now is it known that the replayed segments hold all the frames that their seals claim.
    for (path, index) in rebuilt_indexes {
        index.store(path);
    }
    index_file::remove_orphans(directory, &paths)?;
    state.prepare_for_writes()?;
    Ok(state)
}

fn open_segment(path: &Path, readers: &Arc<ReaderCache>) -> Result<Segment, StoreError> {
    let file = SegmentFile::new(path, readers)?;
    let location = || path.display().to_string();
    let header = SegmentHeader::decode(&file.read(0, BLOCK_BYTES.min(file.size))?);
    match header {
        Ok(header) => Ok(Segment::new(header, file)),
        Err(HeaderError::NewerVersion { version }) => Err(StoreError::NewerFormat {
            location: location(),
            found: version,
            supported: VERSION,
        }),
        Err(HeaderError::Corrupt) => {
            let detail = "its segment header is invalid";
            Err(StoreError::corrupt(location(), detail))
        }
    }
}

/// Like [`replay_segment`], but takes the writes from `index`. The segment needs no sync, because
/// its frames were durable before the next segment was created.
fn load_segment(state: &mut State, segment: Segment, index: IndexFile) -> u64 {
    state.push_segment(segment);
    for write in index.writes {
        state.index_write(write);
    }
    index.seal.end_frame
}

/// Adds `segment` to `state` as its newest segment and applies its frames to the index. Returns the
/// number of the next frame.
fn replay_segment(state: &mut State, segment: Segment) -> Result<u64, StoreError> {
    let header = segment.header;
    let file = Arc::clone(&segment.file);
    // If the previous process was killed, some data may be readable but not durable. Sync it before
    // anything relies on it.
    sync_file(&file.path)?;
    let mut reader = SegmentReader::new(&file, header.salt);
    let saved = OpenIndex::load(&file.path)
        .filter(|saved| saved.index.seal == segment.seal(saved.index.seal.end_frame));
    state.push_segment(segment);
    // The first block holds the segment header, and each frame starts on a block boundary.
    let mut offset = BLOCK_BYTES;
    let mut next_frame = header.first_frame;
    let corrupt = |detail: String| StoreError::corrupt(file.path.display(), detail);
    // Replay until the first invalid frame. A segment may reuse the file of an obsolete one, but
    // the old frames in it are invalid, because checksums depend on each segment's random `salt`.
    loop {
        let mut found = reader.intact_frame(offset)?;
        if found.is_none()
            && let Some(saved) = &saved
            && next_frame < saved.index.seal.end_frame
        {
            state.index_remaining_writes(&saved.index.writes);
            offset = saved.end_offset as usize;
            next_frame = saved.index.seal.end_frame;
            continue;
        }
        if found.is_none() && next_frame < state.acknowledged_frames() {
            found = reader.salvaged_frame(offset, state.index())?;
        }
        let Some((frame, decoded)) = found.filter(|(frame, _)| frame.number == next_frame) else {
            break;
        };
        for write in indexed_writes(header.number, offset, decoded) {
            state.index_write(write);
        }
        offset += round_up_to_block(frame.length);
        next_frame += 1;
    }
    // Only the last frame can be torn, because each is durable before the next is written. Skip the
    // block at which replay stopped: a valid frame header in any later block means corruption.
    for block in (offset..file.size).step_by(BLOCK_BYTES).skip(1) {
        if let Some(later_frame) = reader.frame_header(block)? {
            let detail = format!(
                "frame {next_frame} is damaged, but the later frame {} exists",
                later_frame.number
            );
            return Err(corrupt(detail));
        }
    }
    state.set_write_position(offset, next_frame);
    Ok(next_frame)
}

/// Locates the writes of the frame at `offset`.
pub(super) fn indexed_writes(
    segment: u64,
    offset: usize,
    writes: Vec<DecodedWrite>,
) -> impl Iterator<Item = IndexedWrite> {
    writes
        .into_iter()
        .map(move |DecodedWrite { tree, key, value }| {
            let location = value.map(|at| ValueLocation::new(segment, offset + at.start, at.len()));
            IndexedWrite::new(tree, key, location)
        })
}

type DecodedFrame = (FrameHeader, Vec<DecodedWrite>);

/// Reads the frames of a segment through a buffer of about `READ_BYTES`.
pub(super) struct SegmentReader<'a> {
    file: &'a SegmentFile,
    salt: u64,
    buffer: Vec<u8>,
    /// The offset in the file at which `buffer` starts.
    buffer_offset: usize,
    /// Nothing beyond this offset is read ahead.
    buffer_limit: usize,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(file: &'a SegmentFile, salt: u64) -> Self {
        Self {
            file,
            salt,
            buffer: Vec::new(),
            buffer_offset: 0,
            buffer_limit: file.size,
        }
    }

    /// Reading blocks while they are being written could leave stale copies in the page cache.
    pub(super) fn buffering_to(mut self, limit: usize) -> Self {
        self.buffer_limit = limit;
        self
    }

    pub(super) fn frame_header(
        &mut self,
        offset: usize,
    ) -> Result<Option<FrameHeader>, StoreError> {
        let salt = self.salt;
        let bytes = self.read(offset, FRAME_HEADER_BYTES)?;
        Ok(FrameHeader::decode(bytes, salt))
    }

    pub(super) fn intact_frame(
        &mut self,
        offset: usize,
    ) -> Result<Option<DecodedFrame>, StoreError> {
        let salt = self.salt;
        let Some(header) = self.frame_header(offset)? else {
            return Ok(None);
        };
        let Some(body) = header.verified_body(self.read(offset, header.length)?, salt) else {
            return Ok(None);
        };
        let Some(writes) = decode_writes(body) else {
            let detail = format!("frame {} is malformed", header.number);
            return Err(StoreError::corrupt(self.file.path.display(), detail));
        };
        Ok(Some((header, writes)))
    }

    fn salvaged_frame(
        &mut self,
        offset: usize,
        index: &Index,
    ) -> Result<Option<DecodedFrame>, StoreError> {
        let salt = self.salt;
        let Some(header) = salvage::header(self.read(offset, FRAME_HEADER_BYTES)?, salt) else {
            return Ok(None);
        };
        let writes = salvage::writes(self.read(offset, header.length)?, header, salt, index);
        Ok(writes.map(|writes| (header, writes)))
    }

    /// Returns `length` bytes at `offset`, or fewer if the file ends before.
    fn read(&mut self, offset: usize, length: usize) -> Result<&[u8], StoreError> {
        let remaining = self.file.size.saturating_sub(offset);
        let length = length.min(remaining);
        let buffer_end = self.buffer_offset + self.buffer.len();
        if offset < self.buffer_offset || offset + length > buffer_end {
            let read_bytes = length.max(READ_BYTES.min(self.buffer_limit.saturating_sub(offset)));
            self.buffer = self.file.read(offset, read_bytes)?;
            self.buffer_offset = offset;
        }
        let start = offset - self.buffer_offset;
        Ok(&self.buffer[start..start + length])
    }
}
