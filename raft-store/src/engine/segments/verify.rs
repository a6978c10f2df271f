//! Verifies what the next startup needs in order to find the values: each segment's header, the
//! index files, and the frames of the newest segment. What is damaged is written again.
//!
//! A damaged frame stays as it is. Its segment is sealed instead, so that startup takes its keys
//! from the index file.

use crate::StoreError;
use crate::engine::segments::SegmentEngine;
use crate::engine::segments::file::SegmentWriter;
use crate::engine::segments::frame::{BLOCK_BYTES, SegmentHeader, round_up_to_block};
use crate::engine::segments::index_file::{self, IndexFile, Seal};
use crate::engine::segments::replay::{SegmentReader, indexed_writes};
use crate::engine::segments::state::{Segment, SegmentEnd, State};
use crate::engine::{FilePosition, SCRUB_STEP_BYTES, ScrubStep};

type Step = ScrubStep<FilePosition>;

pub(super) fn step(engine: &SegmentEngine, from: FilePosition) -> Result<Step, StoreError> {
    let mut step = Step::default();
    if from == FilePosition::default() {
        engine.mutate(|state| {
            step.repaired += state.refresh_metadata()?;
            Ok(())
        })?;
    }
    let Some((segment, end)) = engine.state.lock().segment_from(from.file) else {
        return Ok(step);
    };
    let file = segment.header.number;
    let is_resumed = from.file == file && from.offset > 0;
    if !is_resumed {
        verify_header(engine, &segment, &mut step)?;
    }
    match end {
        SegmentEnd::Sealed(seal) => {
            verify_index(engine, &segment, seal, &mut step)?;
            // A segment that was the newest ends the scrub, which would otherwise chase the writer.
            let file = file + 1;
            step.next = (!is_resumed).then_some(FilePosition { file, offset: 0 });
        }
        SegmentEnd::Open { written_bytes } => {
            let start = if is_resumed { from.offset } else { BLOCK_BYTES };
            let end = written_bytes.min(start + SCRUB_STEP_BYTES);
            step.bytes += end - start;
            if let Some(offset) = verify_frames(&segment, start, end)? {
                step.next = (offset < written_bytes).then_some(FilePosition { file, offset });
                if step.next.is_none() {
                    engine.mutate(State::save_open_index)?;
                }
            } else {
                engine.mutate(|state: &mut State| state.seal(file))?;
                step.repaired += 1;
                step.next = Some(FilePosition { file, offset: end });
            }
        }
    }
    Ok(step)
}

fn verify_header(
    engine: &SegmentEngine,
    segment: &Segment,
    step: &mut Step,
) -> Result<(), StoreError> {
    let file = &segment.file;
    file.reload(0..BLOCK_BYTES);
    step.bytes += BLOCK_BYTES;
    let stored = unless_damaged(file.read(0, BLOCK_BYTES))?;
    let header = stored.and_then(|bytes| SegmentHeader::decode(&bytes).ok());
    // The lock keeps the segment from being reclaimed.
    let state = engine.state.lock();
    if !state.has_segment(segment.header.number) {
        return Ok(());
    }
    file.check_size()?;
    if header != Some(segment.header) {
        SegmentWriter::open(&file.path)?.write(0, &segment.header.encode())?;
        step.repaired += 1;
    }
    Ok(())
}

/// Returns the offset after the frames that start in `start..end`, or `None` if one is damaged.
fn verify_frames(segment: &Segment, start: usize, end: usize) -> Result<Option<usize>, StoreError> {
    segment.file.reload(start..end);
    let mut reader = SegmentReader::new(&segment.file, segment.header.salt).buffering_to(end);
    let mut offset = start;
    while offset < end {
        let Some(header) = unless_damaged(reader.frame_header(offset))?.flatten() else {
            return Ok(None);
        };
        let next = offset + round_up_to_block(header.length);
        if next > end {
            segment.file.reload(end..next);
        }
        if unless_damaged(reader.intact_frame(offset))?
            .flatten()
            .is_none()
        {
            return Ok(None);
        }
        offset = next;
    }
    Ok(Some(offset))
}

fn verify_index(
    engine: &SegmentEngine,
    segment: &Segment,
    seal: Seal,
    step: &mut Step,
) -> Result<(), StoreError> {
    let path = &segment.file.path;
    step.bytes += index_file::flush(path)?;
    if IndexFile::load(path, seal).is_some() {
        return Ok(());
    }
    step.bytes += segment.file.size;
    let rebuilt = rebuild_index(segment, seal);
    let state = engine.state.lock();
    if state.has_segment(seal.number) {
        rebuilt?.store(path);
        step.repaired += 1;
    }
    Ok(())
}

fn rebuild_index(segment: &Segment, seal: Seal) -> Result<IndexFile, StoreError> {
    let mut reader = SegmentReader::new(&segment.file, seal.salt);
    let mut offset = BLOCK_BYTES;
    let mut writes = Vec::new();
    for number in segment.header.first_frame..seal.end_frame {
        let frame = reader.intact_frame(offset)?;
        let Some((header, decoded)) = frame.filter(|(header, _)| header.number == number) else {
            let detail = format!("both its index file and frame {number} are damaged");
            return Err(StoreError::corrupt(segment.file.path.display(), detail));
        };
        writes.extend(indexed_writes(seal.number, offset, decoded));
        offset += round_up_to_block(header.length);
    }
    Ok(IndexFile { seal, writes })
}

fn unless_damaged<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}
