//! The Sparkplug births that a sink has read, which name the metrics of later messages. Only cores
//! hold them. See "Sparkplug births" in `docs/design/payloads.md`.

use std::ops::Bound;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::frame::{self, Format, FrameError};
use crate::ids::{ObjectId, Offset, Revision, Timestamp};
use crate::table::{Schema, Table};

const MAX_SINK_BYTES: u64 = 32 << 20;
const MAX_HISTORY_BYTES: usize = 2 << 20;
const MAX_VERSIONS: usize = 16;
const ROW_OVERHEAD_BYTES: usize = 96;
/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 512 * 1024;
const PAGE_FORMAT: Format = Format::new(*b"QBTH", 1);

/// Births that the worker of one partition has read, in the order of their offsets.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthBatch {
    pub partition: ObjectId,
    /// The worker's fencing token.
    pub rewinds: u32,
    pub births: Vec<Birth>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Birth {
    pub topic: String,
    pub offset: Offset,
    pub time: Timestamp,
    /// The names, aliases and types, in a format of the worker. Empty if there are none.
    pub metrics: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct BirthKey {
    pub sink: ObjectId,
    pub topic: String,
    pub partition: u8,
}

/// The births on one topic in one partition. No birth between its first and its latest is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthHistory {
    /// Each set of metrics, with the offset from which it applies. Oldest first.
    pub versions: Vec<(Offset, Vec<u8>)>,
    /// There have been births before the first version.
    pub is_truncated: bool,
    pub latest_offset: Offset,
    pub latest_time: Timestamp,
    changed: Revision,
}

/// Sums up the histories of one sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct BirthTotal {
    bytes: u64,
    changed: Revision,
}

/// Some of the histories that have changed since a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthPage {
    /// In the order of their keys.
    pub histories: Vec<(BirthKey, BirthHistory)>,
    pub has_more: bool,
    /// The revision of the sink's latest change.
    pub changed: Revision,
}

/// Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct BirthTables {
    pub(crate) histories: Table<BirthHistories>,
    pub(crate) totals: Table<BirthTotals>,
}

impl Birth {
    pub const MAX_TOPIC_BYTES: usize = 1_024;
    pub const MAX_METRICS_BYTES: usize = 1 << 20;

    pub const fn bytes(&self) -> usize {
        ROW_OVERHEAD_BYTES + self.topic.len() + self.metrics.len()
    }

    pub(crate) const fn is_within_limits(&self) -> bool {
        self.topic.len() <= Self::MAX_TOPIC_BYTES && self.metrics.len() <= Self::MAX_METRICS_BYTES
    }
}

impl BirthPage {
    pub fn to_bytes(&self) -> Vec<u8> {
        frame::encode(PAGE_FORMAT, self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(PAGE_FORMAT, bytes)
    }
}

impl BirthHistory {
    fn bytes(&self) -> usize {
        let versions = self.versions.iter();
        versions.map(|(_, metrics)| 32 + metrics.len()).sum()
    }

    /// Drops the oldest versions beyond the limits. A birth that repeats its predecessor adds none.
    fn push(&mut self, birth: &Birth, max_bytes: usize) {
        let previous = self.versions.last().map(|(_, metrics)| metrics);
        if previous != Some(&birth.metrics) {
            self.versions.push((birth.offset, birth.metrics.clone()));
        }
        while self.versions.len() > MAX_VERSIONS || self.bytes() > max_bytes {
            self.versions.remove(0);
            self.is_truncated = true;
        }
        self.latest_offset = birth.offset;
        self.latest_time = birth.time;
    }
}

impl BirthTables {
    /// The histories after the topic and partition `after` that have changed since a revision.
    pub fn page(&self, sink: ObjectId, since: Revision, after: Option<(String, u8)>) -> BirthPage {
        let mut page = BirthPage {
            changed: self.total(sink).changed,
            ..BirthPage::default()
        };
        if page.changed <= since {
            return page;
        }
        let (topic, partition) = after.unwrap_or_default();
        let start = Bound::Excluded(BirthKey {
            sink,
            topic,
            partition,
        });
        let rows = self.histories.range((start, Bound::Unbounded));
        let mut bytes = 0;
        for (key, history) in rows.take_while(|(key, _)| key.sink == sink) {
            if bytes >= PAGE_BYTES {
                page.has_more = true;
                break;
            }
            if history.changed > since {
                bytes += BirthHistories::row_bytes(key, history);
                page.histories.push((key.clone(), history.clone()));
            }
        }
        page
    }

    /// Every worker reads in order from the cursor, so a birth before the latest is known already.
    pub(crate) fn record(&mut self, partition: ObjectId, birth: &Birth, revision: Revision) {
        let key = BirthKey {
            sink: partition.object(),
            topic: birth.topic.clone(),
            partition: partition.partition_number(),
        };
        let mut total = self.total(key.sink);
        let mut history = BirthHistory::default();
        if let Some(stored) = self.histories.get(&key) {
            if birth.offset <= stored.latest_offset {
                return;
            }
            total.bytes -= BirthHistories::row_bytes(&key, stored) as u64;
            history = stored.clone();
        }
        let overhead = (ROW_OVERHEAD_BYTES + key.topic.len()) as u64;
        let room = MAX_SINK_BYTES.saturating_sub(total.bytes + overhead) as usize;
        // Even in a full sink, a birth must end the validity of those before it.
        if (birth.metrics.is_empty() || room <= birth.metrics.len()) && !self.has_topic(&key) {
            return;
        }
        history.push(birth, room.min(MAX_HISTORY_BYTES));
        history.changed = revision;
        total.changed = revision;
        total.bytes += BirthHistories::row_bytes(&key, &history) as u64;
        self.totals.insert(key.sink, total);
        self.histories.insert(key, history);
    }

    /// Removes the sink's histories on the topics that `is_kept` rejects. Pages do not report this,
    /// so it must go with a change that restarts the workers.
    pub(crate) fn retain(&mut self, sink: ObjectId, is_kept: impl Fn(&str) -> bool) {
        let mut total = self.total(sink);
        let before = self.histories.clone();
        let rows = before.range(first_key(sink, "")..);
        for (key, history) in rows.take_while(|(key, _)| key.sink == sink) {
            if !is_kept(&key.topic) {
                total.bytes -= BirthHistories::row_bytes(key, history) as u64;
                self.histories.remove(key);
            }
        }
        if total.bytes == 0 {
            self.totals.remove(&sink);
        } else {
            self.totals.insert(sink, total);
        }
    }

    fn total(&self, sink: ObjectId) -> BirthTotal {
        self.totals.get(&sink).copied().unwrap_or_default()
    }

    /// In any partition.
    fn has_topic(&self, key: &BirthKey) -> bool {
        let first = self
            .histories
            .range(first_key(key.sink, &key.topic)..)
            .next();
        first.is_some_and(|(other, _)| other.sink == key.sink && other.topic == key.topic)
    }
}

fn first_key(sink: ObjectId, topic: &str) -> BirthKey {
    BirthKey {
        sink,
        topic: topic.to_owned(),
        partition: 0,
    }
}

pub(crate) struct BirthHistories;

pub(crate) struct BirthTotals;

impl Schema for BirthHistories {
    const TAG: u8 = 202;
    type Key = BirthKey;
    type Value = BirthHistory;

    fn hash(key: &BirthKey, history: &BirthHistory, hasher: &mut RowHasher) {
        hasher.write_u64(key.sink.get());
        hasher.write_str(&key.topic);
        hasher.write_u64(key.partition.into());
        hasher.write_u64(history.is_truncated.into());
        hasher.write_u64(history.latest_offset.get());
        hasher.write_u64(history.latest_time.get());
        hasher.write_u64(history.changed.get());
        for (offset, metrics) in &history.versions {
            hasher.write_u64(offset.get());
            hasher.write_bytes(metrics);
        }
    }

    fn row_bytes(key: &BirthKey, history: &BirthHistory) -> usize {
        ROW_OVERHEAD_BYTES + key.topic.len() + history.bytes()
    }
}

impl Schema for BirthTotals {
    const TAG: u8 = 203;
    type Key = ObjectId;
    type Value = BirthTotal;

    fn hash(sink: &ObjectId, total: &BirthTotal, hasher: &mut RowHasher) {
        hasher.write_u64(sink.get());
        hasher.write_u64(total.bytes);
        hasher.write_u64(total.changed.get());
    }

    fn row_bytes(_: &ObjectId, _: &BirthTotal) -> usize {
        32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINK: ObjectId = ObjectId::new(1);

    fn record(tables: &mut BirthTables, topic: &str, offset: u64, metrics: &[u8]) {
        let birth = Birth {
            topic: topic.to_owned(),
            offset: Offset::new(offset),
            time: Timestamp::new(offset),
            metrics: metrics.to_vec(),
        };
        tables.record(SINK, &birth, Revision::new(offset));
    }

    fn history<'a>(tables: &'a BirthTables, topic: &str) -> Option<&'a BirthHistory> {
        tables.histories.get(&first_key(SINK, topic))
    }

    #[test]
    fn only_a_newer_birth_with_other_metrics_adds_a_version() {
        let mut tables = BirthTables::default();
        for (offset, metrics) in [(1, b"a"), (2, b"a"), (3, b"b"), (1, b"a")] {
            record(&mut tables, "t", offset, metrics);
        }
        let expected = [(1, b"a"), (3, b"b")].map(|(at, data)| (Offset::new(at), data.to_vec()));
        assert_eq!(history(&tables, "t").unwrap().versions, expected);
        assert_eq!(tables.page(SINK, Revision::new(2), None).histories.len(), 1);
        assert!(
            tables
                .page(SINK, Revision::new(3), None)
                .histories
                .is_empty()
        );
    }

    #[test]
    fn birth_that_does_not_fit_still_ends_its_predecessor() {
        let mut tables = BirthTables::default();
        let large = vec![1; Birth::MAX_METRICS_BYTES];
        record(&mut tables, "t", 1, b"a");
        for number in 2..40 {
            record(&mut tables, &number.to_string(), number, &large);
        }
        assert!(history(&tables, "39").is_none());
        assert!(tables.page(SINK, Revision::default(), None).has_more);
        record(&mut tables, "t", 40, &large);
        let ended = history(&tables, "t").unwrap();
        assert!(ended.versions.is_empty() && ended.is_truncated);
        tables.retain(SINK, |_| false);
        assert_eq!(tables.histories.len() + tables.totals.len(), 0);
    }
}
