//! Stores a large value as several small *parts* under consecutive keys.
//!
//! sled, one of the Raft store's key-value engines, keeps about 16 values in each *page*, and
//! writes pages to 4 MiB regions of its file called *segments*. A page larger than a quarter of a
//! segment goes to a separate blob file instead, which sled never syncs. Limiting each value to
//! [`MAX_PART_BYTES`] avoids blob files.

use crate::engine::DEFAULT_PART_BYTES;
use crate::engine::sled::SEGMENT_BYTES;
use crate::format::keys;
use crate::{Engine, StoreError, Tree, Write};

/// Maximum size of a part in sled. 24 parts (a full page of 16, one being inserted, and 7 more while pages
/// are merged) stay below a quarter of a sled segment.
const MAX_PART_BYTES: usize = DEFAULT_PART_BYTES;
const _: () = assert!(24 * MAX_PART_BYTES < SEGMENT_BYTES / 4);

/// Maximum number of parts per value. This allows 64 MiB, far more than any log entry or snapshot
/// chunk.
const MAX_PARTS: u16 = ((64 << 20) / MAX_PART_BYTES) as u16;

/// Appends the writes that store `bytes` under `prefix` in the keyspace `tree`. Part 0 is written
/// last, so after a crash the value is either complete or absent. An empty value has no parts, and
/// so reads back as absent.
pub(crate) fn put(
    writes: &mut Vec<Write>,
    tree: Tree,
    prefix: &[u8],
    bytes: &[u8],
) -> Result<(), StoreError> {
    put_in_parts_of(MAX_PART_BYTES, writes, tree, prefix, bytes)
}

/// Like [`put`], for an engine that takes larger parts.
pub(crate) fn put_in_parts_of(
    part_bytes: usize,
    writes: &mut Vec<Write>,
    tree: Tree,
    prefix: &[u8],
    bytes: &[u8],
) -> Result<(), StoreError> {
    assert!(
        part_bytes.is_multiple_of(MAX_PART_BYTES),
        "`get` would not recognise a full part"
    );
    let max_bytes = usize::from(MAX_PARTS) * MAX_PART_BYTES;
    let count = u16::try_from(bytes.len().div_ceil(part_bytes)).ok();
    let Some(count) = count.filter(|_| bytes.len() <= max_bytes) else {
        let length = bytes.len();
        let cause = format!("a value of {length} bytes exceeds the limit of {max_bytes} bytes");
        return Err(StoreError::disk(
            "write",
            format!("{tree}/{prefix:02x?}"),
            cause,
        ));
    };
    for (part_number, part) in (0..count).zip(bytes.chunks(part_bytes)).rev() {
        writes.push(Write::put(
            tree,
            keys::part(prefix, part_number),
            part.to_vec(),
        ));
    }
    Ok(())
}

/// Reads a value stored by [`put`], or `None` if its first part is absent. Other missing parts go
/// unnoticed here; the caller detects them when it verifies the checksum inside the value.
pub(crate) fn get(
    engine: &dyn Engine,
    tree: Tree,
    prefix: &[u8],
) -> Result<Option<Vec<u8>>, StoreError> {
    // Most values have a single part, so try a point lookup before a range scan.
    let Some(mut bytes) = engine.get(tree, &keys::part(prefix, 0))? else {
        return Ok(None);
    };
    if bytes.len().is_multiple_of(MAX_PART_BYTES) {
        let from = keys::part(prefix, 1);
        let to = keys::part(prefix, u16::MAX);
        let parts = engine.range(tree, &from, &to, MAX_PARTS.into())?;
        bytes.reserve_exact(parts.iter().map(|(_, part)| part.len()).sum());
        for (_, part) in parts {
            bytes.extend_from_slice(&part);
        }
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryEngine;
    use crate::engine::batches::write_cost;

    #[test]
    fn values_of_all_sizes_round_trip() {
        let engine = MemoryEngine::new();
        let part = MAX_PART_BYTES;
        let lengths = [0, 1, part - 1, part, part + 1, 2 * part, (8 << 20) + 7];
        for (index, length) in lengths.into_iter().enumerate() {
            let bytes: Vec<u8> = (0..length).map(|position| (position % 251) as u8).collect();
            let prefix = keys::log(index as u64);
            let mut writes = Vec::new();
            put(&mut writes, Tree::Log, &prefix, &bytes).unwrap();
            assert!(writes.iter().all(|write| write_cost(write) <= part));
            for write in writes {
                assert_eq!(get(&engine, Tree::Log, &prefix).unwrap(), None);
                engine.write(vec![write]).unwrap();
            }
            let actual = get(&engine, Tree::Log, &prefix).unwrap();
            assert_eq!(actual, (length > 0).then_some(bytes));
        }
    }

    #[test]
    fn oversized_value_is_rejected() {
        let bytes = vec![0; usize::from(MAX_PARTS) * MAX_PART_BYTES + 1];
        let mut writes = Vec::new();
        put(&mut writes, Tree::Log, b"prefix", &bytes).unwrap_err();
        assert!(writes.is_empty());
    }
}
