//! What a start finds in the files.

use std::path::Path;

use crate::StoreError;
use crate::segments::SegmentOptions;
use crate::segments::file::SegmentFile;
use crate::segments::frame::{
    BLOCK_BYTES, FrameHead, HeadError, SegmentHead, Stored, VERSION, stored, whole_blocks,
};
use crate::segments::index::ValueLocation;
use crate::segments::spares::{SpareSegments, segments};
use crate::segments::state::{Segment, State};
use crate::watermark::Watermark;

pub(crate) fn open(directory: &Path, options: SegmentOptions) -> Result<State, StoreError> {
    let paths = segments(directory)?;
    // Checked before anything is removed.
    let files = paths.iter().map(|path| open_segment(path));
    let files = files.collect::<Result<Vec<_>, _>>()?;
    // Created before the first segment, so segments without a watermark mean that it was lost.
    if files.is_empty() && !Watermark::exists(directory)? {
        Watermark::create(directory)?;
    }
    let watermark = Watermark::open(directory)?;
    let mut state = State::new(SpareSegments::open(directory, options)?, watermark);
    let mut next: Option<(u64, u64)> = None;
    for segment in files {
        let SegmentHead {
            number,
            first_frame,
            ..
        } = segment.head;
        if let Some((next_number, next_frame)) = next
            && (number, first_frame) != (next_number, next_frame)
        {
            let detail = format!(
                "it begins with frame {first_frame}, and frame {next_frame} was to follow in \
                 segment {next_number}"
            );
            return Err(StoreError::corrupt(segment.file.path().display(), detail));
        }
        let frames = replay(&mut state, segment)?;
        next = Some((number + 1, frames));
    }
    state.check_complete(directory)?;
    state.begin()?;
    Ok(state)
}

fn open_segment(path: &Path) -> Result<Segment, StoreError> {
    let file = SegmentFile::open(path)?;
    let place = || path.display().to_string();
    let head = SegmentHead::decode(&file.read(0, BLOCK_BYTES.min(file.bytes()))?);
    match head {
        Ok(head) => Ok(Segment::new(head, file)),
        Err(HeadError::Newer { version }) => Err(StoreError::NewerFormat {
            place: place(),
            found: version,
            known: VERSION,
        }),
        Err(HeadError::Damaged) => {
            let detail = "it does not begin like a segment";
            Err(StoreError::corrupt(place(), detail))
        }
    }
}

/// Returns the number of the frame that follows.
fn replay(state: &mut State, segment: Segment) -> Result<u64, StoreError> {
    let (head, file) = (segment.head, std::sync::Arc::clone(&segment.file));
    // Its process may have been killed before the disk had all that can be read.
    file.sync()?;
    let bytes = file.read(0, file.bytes())?;
    state.add(segment);
    let (mut at, mut next) = (BLOCK_BYTES, head.first_frame);
    let corrupt = |detail: String| StoreError::corrupt(file.path().display(), detail);
    while let Some(frame) = bytes
        .get(at..)
        .and_then(|rest| FrameHead::find(rest, head.salt))
        && frame.number == next
        && let Some(writes) = frame.writes(&bytes[at..], head.salt)
    {
        let Some(stored) = stored(writes) else {
            return Err(corrupt(format!("frame {next} holds no writes")));
        };
        for write in stored {
            match write {
                Stored::Put {
                    tree,
                    key,
                    at: within,
                    length,
                } => state.put(
                    tree,
                    key,
                    ValueLocation::new(head.number, at + within, length),
                ),
                Stored::Remove { tree, key } => state.remove(tree, key),
            }
        }
        at += whole_blocks(frame.length);
        next += 1;
    }
    // Only the last frame can be half written: it was waited for.
    let rest = bytes.get(at..).unwrap_or_default().chunks(BLOCK_BYTES);
    let later = rest
        .skip(1)
        .find_map(|block| FrameHead::find(block, head.salt));
    if let Some(later) = later {
        let detail = format!(
            "frame {next} is damaged, and frame {} is there",
            later.number
        );
        return Err(corrupt(detail));
    }
    state.go_on_at(at, next);
    Ok(next)
}
