//! Remembers which entries have which term, so that an entry's log ID outlives damage to it.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::format::types::LogId;

/// By term, the indexes from the first to the last entry that was appended or read. At startup,
/// openraft reads the entries on both sides of each change of term, so they then cover the log.
#[derive(Debug, Default)]
pub(crate) struct KnownTerms(BTreeMap<u64, Range<u64>>);

impl KnownTerms {
    pub(crate) fn add(&mut self, id: LogId) {
        let own = id.index..id.index + 1;
        let known = self.0.entry(id.leader_id.term).or_insert(own.clone());
        *known = known.start.min(own.start)..known.end.max(own.end);
    }

    pub(crate) fn log_id(&self, index: u64) -> Option<LogId> {
        let (term, _) = self.0.iter().find(|(_, known)| known.contains(&index))?;
        Some(LogId::new_term_index(*term, index))
    }

    /// Forgets the entries outside `log`.
    pub(crate) fn retain(&mut self, log: Range<u64>) {
        self.0.retain(|_, known| {
            *known = known.start.max(log.start)..known.end.min(log.end);
            known.start < known.end
        });
    }
}
