//! The storage format: how Raft's types are stored as the keys and values of an engine.

#[cfg(test)]
mod golden_tests;
pub(crate) mod identify;
pub(crate) mod keys;
pub(crate) mod parts;
pub(crate) mod points;
pub(crate) mod record;
pub(crate) mod types;

use crate::format::types::Entry;
use crate::{Engine, StoreError, Tree};

/// Reads and decodes the entry at `index` from `engine`, and returns it with its stored size.
pub(crate) fn read_entry(engine: &dyn Engine, index: u64) -> Result<(Entry, usize), StoreError> {
    let location = || format!("log entry {index}");
    let bytes = parts::get(engine, Tree::Log, &keys::log(index))?;
    let bytes = bytes.ok_or_else(|| StoreError::corrupt(location(), "it is missing"))?;
    let entry: Entry = record::decode_entry(&bytes)
        .map_err(|error| StoreError::from_frame_error(location(), &error))?;
    if entry.log_id.index != index {
        let found_index = entry.log_id.index;
        let detail = format!("its key holds entry {found_index} instead");
        return Err(StoreError::corrupt(location(), detail));
    }
    Ok((entry, bytes.len()))
}
