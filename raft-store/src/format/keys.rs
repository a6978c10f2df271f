//! Key layout of the Raft store's four trees (keyspaces). Large values are split into numbered
//! *parts*. A snapshot consists of numbered *chunks*, and is identified by a local *sequence*
//! number. Widths are in bytes.
//!
//! ```text
//! meta      "format" "vote" "committed" "purged" "snapshot"
//! log       entry index (8, big-endian) | part (2, big-endian)
//! snapshot  sequence (8) | chunk (4) | part (2)
//! points    entry index (8) | 0 for the summary (1) | part (2)
//!           entry index (8) | 1 for an attachment (1) | number (4) | part (2)
//! ```

// Keys of the `meta` tree. Their values are, in order: the version of this key layout, the Raft
// vote, the IDs of the last committed and last purged log entries, and the record that describes
// the current snapshot.
pub(crate) const FORMAT: &[u8] = b"format";
pub(crate) const VOTE: &[u8] = b"vote";
pub(crate) const COMMITTED: &[u8] = b"committed";
pub(crate) const PURGED: &[u8] = b"purged";
pub(crate) const SNAPSHOT: &[u8] = b"snapshot";

/// Width of the part number at the end of a key.
const PART_BYTES: usize = 2;
const LOG_KEY_BYTES: usize = 8 + PART_BYTES;

/// A range bound greater than every key in the `Log`, `Snapshot` and `Points` trees.
pub(crate) const UPPER_BOUND: &[u8] = &[0xff; 16];

/// Prefix of all parts of the entry at `index`. Also usable as a range bound.
pub(crate) fn log(index: u64) -> Vec<u8> {
    index.to_be_bytes().to_vec()
}

/// Prefix of all chunks of one snapshot. Also usable as a range bound.
pub(crate) fn snapshot(sequence: u64) -> Vec<u8> {
    sequence.to_be_bytes().to_vec()
}

/// Prefix of all parts of one chunk.
pub(crate) fn chunk(sequence: u64, chunk: u32) -> Vec<u8> {
    [&sequence.to_be_bytes()[..], &chunk.to_be_bytes()].concat()
}

/// Prefix of all records of the snapshot point at entry `index`. Also usable as a range bound.
pub(crate) fn point(index: u64) -> Vec<u8> {
    index.to_be_bytes().to_vec()
}

/// Prefix of all parts of a point's summary. It sorts before the attachments, so deleting a point
/// in ascending order never leaves a summary without them.
pub(crate) fn summary(index: u64) -> Vec<u8> {
    [&index.to_be_bytes()[..], &[0]].concat()
}

/// Prefix of all parts of one attachment of a point.
pub(crate) fn attachment(index: u64, number: u32) -> Vec<u8> {
    [&index.to_be_bytes()[..], &[1], &number.to_be_bytes()].concat()
}

/// Returns the entry index in a key of the `Points` tree.
pub(crate) fn parse_point(key: &[u8]) -> Option<u64> {
    key.first_chunk().copied().map(u64::from_be_bytes)
}

/// Key of one part of the value stored under `prefix`.
pub(crate) fn part(prefix: &[u8], part: u16) -> Vec<u8> {
    [prefix, &part.to_be_bytes()].concat()
}

/// Splits a log key into its entry index and part number.
pub(crate) fn parse_log(key: &[u8]) -> Option<(u64, u16)> {
    let key: &[u8; LOG_KEY_BYTES] = key.try_into().ok()?;
    let (index, part) = key.split_first_chunk::<8>()?;
    let part: [u8; PART_BYTES] = part.try_into().ok()?;
    Some((u64::from_be_bytes(*index), u16::from_be_bytes(part)))
}

/// Returns the smallest key greater than `key`.
pub(crate) fn next_key(key: &[u8]) -> Vec<u8> {
    let mut next = key.to_vec();
    next.push(0);
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_numerically_and_round_trip() {
        let mut keys = Vec::new();
        for index in [0, 1, 255, 256, u64::MAX >> 1] {
            for part_number in [0, 1, 300] {
                let key = part(&log(index), part_number);
                assert_eq!(parse_log(&key), Some((index, part_number)));
                keys.push(key);
            }
        }
        assert!(keys.is_sorted());
        assert!(keys.last().unwrap().as_slice() < UPPER_BOUND);
        assert!(part(&chunk(u64::MAX >> 1, 9), 3).as_slice() < UPPER_BOUND);
    }

    #[test]
    fn parse_log_rejects_wrong_length() {
        for length in (0..20).filter(|length| *length != LOG_KEY_BYTES) {
            assert_eq!(parse_log(&vec![0; length]), None);
        }
    }
}
