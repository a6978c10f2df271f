//! Stores snapshot points: for each, one summary record and any number of attachment records.

use quorate_model::protocol::frame;

use crate::format::record::{self, AttachmentRecord, SummaryRecord};
use crate::format::types::SnapshotMeta;
use crate::format::{keys, parts};
use crate::{Engine, PointRecord, StoreError, Tree, Write};

/// A snapshot point that the machine has taken.
#[derive(Debug)]
pub(crate) struct Point {
    /// The index of the entry after which the point was taken.
    pub(crate) index: u64,
    /// The log ID of that entry, and the membership at it.
    pub(crate) meta: SnapshotMeta,
    /// The index of the previous point or snapshot. `None` stands for the initial state.
    pub(crate) previous: Option<u64>,
    pub(crate) record: PointRecord,
}

/// Returns the writes that store `point`. The summary comes last, and a point without one does not
/// exist.
pub(crate) fn encode(point: &Point) -> Result<Vec<Write>, StoreError> {
    let index = point.index;
    let mut writes = Vec::new();
    for (number, attachment) in (0..).zip(&point.record.attachments) {
        let record = AttachmentRecord {
            index,
            number,
            bytes: attachment.clone(),
        };
        let bytes = frame::encode(record::ATTACHMENT, &record);
        let prefix = keys::attachment(index, number);
        parts::put(&mut writes, Tree::Points, &prefix, &bytes)?;
    }
    let record = SummaryRecord::new(&point.meta, point.previous, point.record.summary.clone());
    let bytes = frame::encode(record::SUMMARY, &record);
    parts::put(&mut writes, Tree::Points, &keys::summary(index), &bytes)?;
    Ok(writes)
}

/// Returns the lowest index, not below `from`, that has any key. The point may be incomplete.
pub(crate) fn next_index(engine: &dyn Engine, from: u64) -> Result<Option<u64>, StoreError> {
    let keys = engine.keys(Tree::Points, &keys::point(from), keys::UPPER_BOUND, 1)?;
    let Some(key) = keys.first() else {
        return Ok(None);
    };
    let Some(index) = keys::parse_point(key) else {
        let detail = format!("{key:02x?} is not a valid key");
        return Err(StoreError::corrupt("the list of snapshot points", detail));
    };
    Ok(Some(index))
}

pub(crate) fn read_summary(
    engine: &dyn Engine,
    index: u64,
) -> Result<Option<SummaryRecord>, StoreError> {
    let Some(bytes) = parts::get(engine, Tree::Points, &keys::summary(index))? else {
        return Ok(None);
    };
    let record: SummaryRecord = frame::decode(record::SUMMARY, &bytes)
        .map_err(|error| StoreError::from_frame_error(point_name(index), &error))?;
    if record.index() != Some(index) {
        let detail = "its key holds another point";
        return Err(StoreError::corrupt(point_name(index), detail));
    }
    Ok(Some(record))
}

pub(crate) fn read_attachment(
    engine: &dyn Engine,
    index: u64,
    number: u32,
) -> Result<Option<Vec<u8>>, StoreError> {
    let location = || format!("attachment {number} of {}", point_name(index));
    let Some(bytes) = parts::get(engine, Tree::Points, &keys::attachment(index, number))? else {
        return Ok(None);
    };
    let record: AttachmentRecord = frame::decode(record::ATTACHMENT, &bytes)
        .map_err(|error| StoreError::from_frame_error(location(), &error))?;
    if record.index != index || record.number != number {
        let detail = "its key holds another attachment";
        return Err(StoreError::corrupt(location(), detail));
    }
    Ok(Some(record.bytes))
}

/// Identifies a point in error messages.
pub(crate) fn point_name(index: u64) -> String {
    format!("snapshot point {index}")
}
