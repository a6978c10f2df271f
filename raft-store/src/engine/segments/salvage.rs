//! Recovers the keys of an acknowledged frame that fails its checksum and has no index file. Its
//! values stay as they are, and their own checksums show which are damaged.
//!
//! A wrong key could hide a vote or shorten the log. The keys are therefore accepted only if the
//! damage is found in a value and every key is one that the store would have written next, or if
//! flipping one bit restores the frame's checksum.

use quorate_model::protocol::frame::{Format, decode_raw};

use crate::Tree;
use crate::engine::segments::frame::{
    DecodedWrite, FRAME_HEADER_BYTES, FrameHeader, decode_writes,
};
use crate::engine::segments::index::{Index, Key};
use crate::engine::{DEFAULT_PART_BYTES, bit_flip};

pub(crate) fn header(bytes: &[u8], salt: u64) -> Option<FrameHeader> {
    let decode = |bytes: &[u8]| FrameHeader::decode(bytes, salt);
    decode(bytes).or_else(|| decode(&bit_flip::correct(bytes, |bytes| decode(bytes).is_some())?))
}

/// `index` holds the writes of all earlier frames.
pub(crate) fn writes(
    frame: &[u8],
    header: FrameHeader,
    salt: u64,
    index: &Index,
) -> Option<Vec<DecodedWrite>> {
    let is_intact = |frame: &[u8]| header.verified_body(frame, salt).is_some();
    let decoded = decode_writes(frame.get(FRAME_HEADER_BYTES..header.length)?);
    if is_intact(frame) {
        return decoded;
    }
    if let Some(writes) = decoded
        && has_damaged_record(frame, &writes)
        && are_keys_expected(&writes, index)
    {
        return Some(writes);
    }
    let corrected = bit_flip::correct(frame, is_intact)?;
    decode_writes(header.verified_body(&corrected, salt)?)
}

/// Whether a record, all of whose parts are in the frame, fails its checksum.
fn has_damaged_record(frame: &[u8], writes: &[DecodedWrite]) -> bool {
    let is_same_record =
        |a: &DecodedWrite, b: &DecodedWrite| a.tree == b.tree && split_key(a).0 == split_key(b).0;
    let records = writes.chunk_by(is_same_record);
    let mut records = records.filter_map(|parts| join_parts(frame, parts));
    records.any(|record| match record[..] {
        [a, b, c, d, low, high, ..] => {
            let format = Format::new([a, b, c, d], u16::from_le_bytes([low, high]));
            decode_raw(format, &record).is_err()
        }
        _ => false,
    })
}

/// The parts of a record are written last to first. `None` if some may be missing.
fn join_parts(frame: &[u8], parts: &[DecodedWrite]) -> Option<Vec<u8>> {
    let mut record = Vec::new();
    for (number, part) in parts.iter().rev().enumerate() {
        if usize::from(split_key(part).1) != number {
            return None;
        }
        record.extend_from_slice(&frame[part.value.clone()?]);
    }
    (!record.len().is_multiple_of(DEFAULT_PART_BYTES)).then_some(record)
}

/// The key of the write's record, and the number of its part.
fn split_key(write: &DecodedWrite) -> (Vec<u8>, u16) {
    let key = write.key.to_bytes();
    match key.split_last_chunk() {
        Some((record, part)) if write.tree != Tree::Meta => {
            (record.to_vec(), u16::from_be_bytes(*part))
        }
        _ => (key, 0),
    }
}

/// Whether the writes only extend the log, add records, update known metadata and remove the oldest
/// keys.
fn are_keys_expected(writes: &[DecodedWrite], index: &Index) -> bool {
    let mut last_entry = index.last(Tree::Log).and_then(entry_index);
    let mut removals = [0; Tree::ALL.len()];
    writes.iter().all(|write| {
        let tree = write.tree;
        if write.value.is_none() {
            let removed = &mut removals[tree.index()];
            *removed += 1;
            let older = index.keys(tree, Key::range_bound(&[]), write.key, *removed);
            return tree != Tree::Meta && older.len() < *removed;
        }
        let exists = index.get(tree, write.key).is_some();
        match tree {
            Tree::Meta => exists,
            Tree::Points | Tree::Snapshot => !exists,
            Tree::Log => {
                let previous = std::mem::replace(&mut last_entry, entry_index(write.key));
                let pair = last_entry.zip(previous);
                let step = pair.and_then(|(entry, previous)| entry.checked_sub(previous));
                !exists && matches!(step, Some(0 | 1))
            }
        }
    })
}

fn entry_index(key: Key) -> Option<u64> {
    let [index @ .., _, _] = <[u8; 10]>::try_from(key.to_bytes()).ok()?;
    Some(u64::from_be_bytes(index))
}
