//! The read path of the segment engine: reads located values without holding the engine's lock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::StoreError;
use crate::engine::segments::file::SegmentFile;
use crate::engine::segments::frame::BLOCK_BYTES;
use crate::engine::segments::index::ValueLocation;

/// Values share one read if at most this many bytes lie between them. This spans the padding of a
/// frame and the header of the next.
const MAX_GAP_BYTES: usize = 2 * BLOCK_BYTES;
/// A larger value gets a read of its own, which costs less than copying it out of a shared one.
const MAX_SHARING_BYTES: usize = 128 << 10;

/// A located value.
pub(crate) enum ValueRef {
    /// Copied from the pending frame.
    Buffered(Vec<u8>),
    /// Holding `file` keeps it from being overwritten, even if its segment is reclaimed meanwhile.
    OnDisk {
        file: Arc<SegmentFile>,
        location: ValueLocation,
    },
}

impl ValueRef {
    pub(crate) fn read(self) -> Result<Vec<u8>, StoreError> {
        match self {
            Self::Buffered(value) => Ok(value),
            Self::OnDisk { file, location } => {
                file.read(location.offset as usize, location.length as usize)
            }
        }
    }
}

/// Reads `values`, and returns them in the same order. Small neighbours on disk take a single read.
pub(crate) fn read_all(values: Vec<ValueRef>) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut results = vec![Vec::new(); values.len()];
    let mut on_disk = Vec::new();
    for (position, value) in values.into_iter().enumerate() {
        match value {
            ValueRef::Buffered(value) => results[position] = value,
            ValueRef::OnDisk { file, location } => on_disk.push(DiskValue {
                position,
                file,
                segment: location.segment,
                range: location.range(),
            }),
        }
    }
    on_disk.sort_unstable_by_key(|value| (value.segment, value.range.start));
    for run in on_disk.chunk_by(DiskValue::shares_read_with) {
        let first = &run[0];
        let last = &run[run.len() - 1];
        let start = first.range.start;
        let bytes = first.file.read(start, last.range.end - start)?;
        if run.len() == 1 {
            results[first.position] = bytes;
            continue;
        }
        for value in run {
            let range = value.range.start - start..value.range.end - start;
            results[value.position] = bytes[range].to_vec();
        }
    }
    Ok(results)
}

/// Replaces what the kernel has cached of `values`.
pub(crate) fn reload(values: Vec<ValueRef>) {
    let mut spans = BTreeMap::new();
    for value in values {
        if let ValueRef::OnDisk { file, location } = value {
            let range = location.range();
            let (_, span) = spans
                .entry(location.segment)
                .or_insert((file, range.clone()));
            *span = span.start.min(range.start)..span.end.max(range.end);
        }
    }
    for (file, span) in spans.into_values() {
        file.reload(span);
    }
}

struct DiskValue {
    /// The value's position among the results.
    position: usize,
    file: Arc<SegmentFile>,
    segment: u64,
    /// Never overlaps that of another value in the segment.
    range: Range<usize>,
}

impl DiskValue {
    fn shares_read_with(&self, next: &Self) -> bool {
        let are_small = self.range.len().max(next.range.len()) <= MAX_SHARING_BYTES;
        let are_close =
            self.segment == next.segment && next.range.start <= self.range.end + MAX_GAP_BYTES;
        are_small && are_close
    }
}
