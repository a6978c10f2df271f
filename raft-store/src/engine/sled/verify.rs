//! Verifies sled's data file while sled runs. Reading its keys would only reach its cache.
//!
//! Each segment of the file starts with its position in sled's log, and checksummed messages
//! follow. Those before the log's stable position do not change until the segment is reused.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use sled::{DiskPtr, LogRead, MAX_MSG_HEADER_LEN, SEG_HEADER_LEN};

use crate::StoreError;
use crate::engine::disk::{self, io_error};
use crate::engine::sled::files::sled_error;
use crate::engine::sled::{SEGMENT_BYTES, log_position};
use crate::engine::{FilePosition, ScrubStep};

/// Verifies one segment.
pub(super) fn step(
    db: &sled::Db,
    path: &Path,
    from: FilePosition,
) -> Result<ScrubStep<FilePosition>, StoreError> {
    let file = File::open(path).map_err(|error| io_error("open", path, &error))?;
    let start = from.offset;
    let offset = start + SEGMENT_BYTES;
    disk::drop_cached(&file, start..offset);
    let mut step = ScrubStep::default();
    let Some(header) = read_header(&file, start) else {
        return Ok(step);
    };
    step.next = Some(FilePosition { file: 0, offset });
    let Some(position) = decode_position(header) else {
        return Ok(step);
    };
    if let Some(bytes) = verify_messages(db, start, position) {
        step.bytes = bytes;
        return Ok(step);
    }
    // If sled was reusing the segment, its header is another after this.
    db.flush()
        .map_err(|error| sled_error("write", path, &error))?;
    if read_header(&file, start) != Some(header) {
        return Ok(step);
    }
    let detail = format!("a record in the segment at byte {start} is damaged");
    Err(StoreError::corrupt(path.display(), detail))
}

fn read_header(file: &File, start: usize) -> Option<[u8; SEG_HEADER_LEN]> {
    let mut header = [0; SEG_HEADER_LEN];
    file.read_exact_at(&mut header, start as u64).ok()?;
    Some(header)
}

/// `None` for a segment that is not in use.
fn decode_position(header: [u8; SEG_HEADER_LEN]) -> Option<i64> {
    let (checksum, fields) = header.split_first_chunk()?;
    let position = i64::from_le_bytes(*fields.first_chunk()?) ^ i64::MAX;
    let is_valid = !u32::from_le_bytes(*checksum) == crc32fast::hash(fields) && position >= 0;
    is_valid.then_some(position)
}

/// Returns the size of the segment's stable messages, or `None` if one is damaged.
fn verify_messages(db: &sled::Db, start: usize, position: i64) -> Option<usize> {
    let log = &db.context.pagecache.log;
    let stable_bytes = usize::try_from(log_position(db) - position).unwrap_or(0);
    let mut offset = SEG_HEADER_LEN;
    while offset < stable_bytes.min(SEGMENT_BYTES - MAX_MSG_HEADER_LEN) {
        let pointer = DiskPtr::Inline((start + offset) as u64);
        match log.read(0, position + offset as i64, pointer).ok()? {
            LogRead::Inline(.., length)
            | LogRead::Blob(.., length)
            | LogRead::DanglingBlob(.., length)
            | LogRead::BatchManifest(_, length)
            | LogRead::Canceled(length) => offset += length as usize,
            LogRead::Cap(_) => break,
            LogRead::Corrupted => return None,
        }
    }
    Some(offset)
}
