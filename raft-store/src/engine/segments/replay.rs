//! Startup recovery of the segment engine: replays all frames in order to rebuild the index.
//!
//! Frames are numbered consecutively across all segments. A torn (partly written) final frame is
//! dropped. A gap in the numbers, or the loss of an acknowledged frame, is corruption.

use std::path::Path;

use crate::StoreError;
use crate::engine::segments::SegmentOptions;
use crate::engine::segments::file::SegmentFile;
use crate::engine::segments::frame::{
    BLOCK_BYTES, DecodedWrite, FrameHeader, HeaderError, SegmentHeader, VERSION, decode_writes,
    round_up_to_block,
};
use crate::engine::segments::index::ValueLocation;
use crate::engine::segments::spares::{SpareSegments, list_segments};
use crate::engine::segments::state::{Segment, State};
use crate::engine::watermark::Watermark;

/// Recovers the engine state from `directory`, creating the first segment if there is none.
pub(crate) fn open(directory: &Path, options: SegmentOptions) -> Result<State, StoreError> {
    let paths = list_segments(directory)?;
    // Validate all segment headers first, so that a store with an invalid or newer header is
    // rejected before any file is changed.
    let files = paths.iter().map(|path| open_segment(path));
    let files = files.collect::<Result<Vec<_>, _>>()?;
    // The watermark is created before the first segment. If segments exist without a watermark, it
    // has been lost, and `Watermark::open` fails.
    if files.is_empty() && !Watermark::exists(directory)? {
        Watermark::create(directory)?;
    }
    let watermark = Watermark::open(directory)?;
    let mut state = State::new(SpareSegments::open(directory, options)?, watermark);
    // The segment number and first frame number that the next file must have.
    let mut expected: Option<(u64, u64)> = None;
    for segment in files {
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
        let following_frame = replay_segment(&mut state, segment)?;
        expected = Some((number + 1, following_frame));
    }
    // The loop cannot notice that the oldest segments or the newest frames are missing. This call
    // detects both by comparing with the watermark.
    state.check_complete(directory)?;
    state.prepare_for_writes()?;
    Ok(state)
}

fn open_segment(path: &Path) -> Result<Segment, StoreError> {
    let file = SegmentFile::open(path)?;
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

/// Adds `segment` to `state` as its newest segment and applies its frames to the index. Returns the
/// number of the next frame.
fn replay_segment(state: &mut State, segment: Segment) -> Result<u64, StoreError> {
    let header = segment.header;
    let file = std::sync::Arc::clone(&segment.file);
    // If the previous process was killed, some data may be readable but not durable. Sync it before
    // anything relies on it.
    file.sync()?;
    let bytes = file.read(0, file.size)?;
    state.push_segment(segment);
    // The first block holds the segment header, and each frame starts on a block boundary.
    let mut offset = BLOCK_BYTES;
    let mut next_frame = header.first_frame;
    let corrupt = |detail: String| StoreError::corrupt(file.path.display(), detail);
    // Replay until the first invalid frame. A segment may reuse the file of an obsolete one, but
    // the old frames in it are invalid, because checksums depend on each segment's random `salt`.
    while let Some(frame) = bytes
        .get(offset..)
        .and_then(|rest| FrameHeader::decode(rest, header.salt))
        && frame.number == next_frame
        && let Some(body) = frame.verified_body(&bytes[offset..], header.salt)
    {
        let Some(decoded) = decode_writes(body) else {
            return Err(corrupt(format!("frame {next_frame} is malformed")));
        };
        for DecodedWrite { tree, key, value } in decoded {
            match value {
                Some(value) => {
                    let location =
                        ValueLocation::new(header.number, offset + value.start, value.len());
                    state.put(tree, key, location);
                }
                None => state.remove(tree, key),
            }
        }
        offset += round_up_to_block(frame.length);
        next_frame += 1;
    }
    // Only the last frame can be torn, because each is durable before the next is written. Skip the
    // block at which replay stopped: a valid frame header in any later block means corruption.
    let rest = bytes.get(offset..).unwrap_or_default().chunks(BLOCK_BYTES);
    let later_frame = rest
        .skip(1)
        .find_map(|block| FrameHeader::decode(block, header.salt));
    if let Some(later_frame) = later_frame {
        let detail = format!(
            "frame {next_frame} is damaged, but the later frame {} exists",
            later_frame.number
        );
        return Err(corrupt(detail));
    }
    state.set_write_position(offset, next_frame);
    Ok(next_frame)
}
