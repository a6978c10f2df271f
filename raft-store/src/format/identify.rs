//! Works out the log IDs of damaged entries. A replica that knows them can go on voting, and can
//! take each entry from any replica that has one with the same ID.
//!
//! Terms never decrease, and each term starts with a blank entry. An entry thus has the term of
//! its predecessor unless it is blank, which its length shows. The engine keeps that length apart
//! from the damaged bytes.

use std::ops::{Range, RangeInclusive};

use quorate_model::protocol::frame::{self, HEADER_BYTES};

use crate::engine::bit_flip;
use crate::format::types::{Entry, EntryPayload, LogId};
use crate::format::{keys, parts, read_entry, record};
use crate::{Engine, StoreError, Tree};

/// A store with more damaged entries is rebuilt as a whole.
pub(crate) const MAX_DAMAGED_ENTRIES: usize = 65_536;
/// How many terms are tried for a damaged blank entry.
const MAX_TRIED_TERMS: usize = 100_000;

/// What is known about the stored entries without reading them.
#[derive(Clone, Debug)]
pub(crate) struct StoredLog {
    pub(crate) indexes: Range<u64>,
    /// The entry before the first.
    pub(crate) purged: Option<LogId>,
    /// No entry has a higher term.
    pub(crate) max_term: u64,
}

impl StoredLog {
    /// Returns the IDs of the consecutive damaged entries around `index`, or `None` if any is
    /// uncertain.
    pub(crate) fn identify(
        &self,
        engine: &dyn Engine,
        index: u64,
    ) -> Result<Option<Vec<LogId>>, StoreError> {
        let before = first_intact(engine, (self.indexes.start..index).rev())?;
        let before = before.map(|entry| entry.log_id).or(self.purged);
        let after = first_intact(engine, index + 1..self.indexes.end)?;
        let start = before.map_or(0, |before| before.index + 1);
        let end = after.as_ref().map(|after| after.log_id.index);
        let end = end.unwrap_or(self.indexes.end);
        if start < self.indexes.start || end - start > MAX_DAMAGED_ENTRIES as u64 {
            return Ok(None);
        }
        // The first entry of a group is its initial membership, in term 0.
        let mut term = before.map_or(0, |before| before.leader_id.term);
        let after_term = after.as_ref().map(|after| after.log_id.leader_id.term);
        let max_term = after_term.unwrap_or(self.max_term);
        let continues_term = after.is_some_and(|after| after.payload != EntryPayload::Blank);
        let mut ids = Vec::new();
        for index in start..end {
            if continues_term && index + 1 == end {
                term = max_term;
            } else if term < max_term {
                let Some(found) = term_of(engine, index, term..=max_term) else {
                    return Ok(None);
                };
                term = found;
            }
            ids.push(LogId::new_term_index(term, index));
        }
        Ok(Some(ids))
    }
}

/// Recovers a damaged entry that is blank, or in which only one bit has flipped.
pub(crate) fn reconstruct(engine: &dyn Engine, log_id: LogId) -> Option<Entry> {
    let stored = parts::get(engine, Tree::Log, &keys::log(log_id.index)).ok()??;
    if is_blank(&stored) {
        return Some(blank(log_id));
    }
    let is_intact = |bytes: &[u8]| frame::decode_raw(record::LOG, bytes).is_ok();
    let entry = record::decode_entry(&bit_flip::correct(&stored, is_intact)?).ok()?;
    (entry.log_id == log_id).then_some(entry)
}

fn first_intact(
    engine: &dyn Engine,
    indexes: impl Iterator<Item = u64>,
) -> Result<Option<Entry>, StoreError> {
    for index in indexes.take(MAX_DAMAGED_ENTRIES) {
        match read_entry(engine, index) {
            Ok((entry, _)) => return Ok(Some(entry)),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// `terms` starts with that of the previous entry.
fn term_of(engine: &dyn Engine, index: u64, terms: RangeInclusive<u64>) -> Option<u64> {
    let stored = parts::get(engine, Tree::Log, &keys::log(index)).ok()??;
    if !is_blank(&stored) {
        return Some(*terms.start());
    }
    // Only the checksum is evidence. A damaged body can be that of another term.
    let checksum = HEADER_BYTES - 8..HEADER_BYTES;
    terms.take(MAX_TRIED_TERMS).find(|term| {
        let encoded = record::encode_entry(&blank(LogId::new_term_index(*term, index)));
        let pairs = encoded[checksum.clone()]
            .iter()
            .zip(&stored[checksum.clone()]);
        pairs.filter(|(expected, found)| expected != found).count() <= 1
    })
}

/// All other entries are longer.
pub(crate) fn is_blank(stored: &[u8]) -> bool {
    stored.len() == record::encode_entry(&blank(LogId::new_term_index(0, 0))).len()
}

pub(crate) const fn blank(log_id: LogId) -> Entry {
    let payload = EntryPayload::Blank;
    Entry { log_id, payload }
}
