//! The Sparkplug births that a sink has read, which name the metrics of later messages. Only cores
//! hold them. See "Sparkplug births" in `docs/design/payloads.md`.
//!
//! - `batch`: what a worker reports.
//! - `chains`: decides from that which birth is in force.
//! - `index`: finds rows by their latest change and by their payer.
//! - `ledger`: who pays for the rows, and when they are evicted or expire.
//! - `rows`: what is stored.

mod batch;
mod chains;
mod index;
mod ledger;
mod rows;

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

pub use self::batch::{Birth, BirthBatch, NodeEvent, NodeEventKind};
use self::chains::Recorder;
use self::index::Index;
use self::ledger::Ledger;
use self::rows::{BirthHistories, BirthTotals, EdgeNodes};
pub use self::rows::{BirthHistory, BirthKey, BirthMark, BirthPayer, BirthVersion, SharedBytes};
pub(crate) use self::rows::{BirthTotal, EdgeNode};
use crate::frame::{self, Format, FrameError};
use crate::ids::{ObjectId, Revision, TenantId};
use crate::table::{Schema, Table};

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 512 * 1024;
const PAGE_FORMAT: Format = Format::new(*b"QBTH", 1);
/// Bounds the metrics that the hashes in one batch stand for. A worker's batch has less, unless it
/// is forged or the hashes collide. The births beyond this get no metrics.
const MAX_REPEATED_BYTES: usize = 2 * Birth::MAX_METRICS_BYTES;

/// The revision, topic and partition of the history after which a page starts.
pub type BirthCursor = (u64, String, u8);

/// Some of the histories that have changed since a revision, or of all if one has been removed since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthPage {
    /// In the order of their latest changes. The versions that had been added by that revision come
    /// without their metrics, which the reader has.
    pub histories: Vec<(BirthKey, BirthHistory)>,
    /// `None` in the last page.
    pub next: Option<BirthCursor>,
    /// The revision of the sink's latest change.
    pub changed: Revision,
    /// That of its latest removal, which no page lists. At most `changed`.
    pub removed: Revision,
    /// By partition.
    pub marks: Vec<(u8, BirthMark)>,
}

/// Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct BirthTables {
    pub(crate) histories: Table<BirthHistories>,
    pub(crate) nodes: Table<EdgeNodes>,
    pub(crate) totals: Table<BirthTotals>,
    index: Index,
}

impl BirthPage {
    pub fn to_bytes(&self) -> Vec<u8> {
        frame::encode(PAGE_FORMAT, self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(PAGE_FORMAT, bytes)
    }
}

impl BirthTables {
    /// Takes time in proportion to the page's size.
    pub fn page(&self, sink: ObjectId, since: Revision, after: Option<BirthCursor>) -> BirthPage {
        let Some(total) = self.totals.get(&sink) else {
            return BirthPage::default();
        };
        let mut page = BirthPage {
            changed: total.changed,
            removed: total.removed,
            marks: total.marks.clone().into_iter().collect(),
            ..BirthPage::default()
        };
        if page.changed <= since {
            return page;
        }
        let (changed, topic, partition) = match after {
            Some(cursor) => cursor,
            None if page.removed > since => BirthCursor::default(),
            None => (since.get() + 1, String::new(), 0),
        };
        let start = BirthKey::new(sink, &topic, partition);
        let keys = self.index.changes_after(Revision::new(changed), start);
        let mut bytes = 0;
        for (key, history) in keys.filter_map(|key| Some((key, self.histories.get(key)?))) {
            if bytes >= PAGE_BYTES {
                page.next = page.histories.last().map(|(key, history)| {
                    (history.changed.get(), key.topic.to_string(), key.partition)
                });
                break;
            }
            let mut history = history.clone();
            for version in &mut history.versions {
                if version.added <= since {
                    version.metrics = Arc::default();
                }
            }
            bytes += BirthHistories::row_bytes(key, &history);
            page.histories.push((key.clone(), history));
        }
        page
    }

    /// Does nothing unless the batch continues the previous one of its partition, and repeats only
    /// births that are still stored. `tenant` is that of the sink.
    pub fn record(&mut self, batch: &BirthBatch, tenant: TenantId, revision: Revision) {
        let partition = batch.partition.partition_number();
        let Some(events) = self.with_repeated_metrics(batch) else {
            return;
        };
        let mut ledger = Ledger::open(self, batch.partition.object(), tenant, revision);
        if ledger.mark(partition).next != batch.from {
            return;
        }
        let mut recorder = Recorder {
            ledger: &mut ledger,
            partition,
            first_of_generation: batch.first_of_generation,
        };
        for event in &events {
            recorder.record(event);
        }
        // The time of a message keeps a sink that lags from expiring what it has yet to use.
        ledger.expire(batch.time);
        ledger.set_mark(partition, batch.to);
        ledger.close();
    }

    /// The batch's events, with the metrics that it omits. `None` if one of those has been removed.
    fn with_repeated_metrics(&self, batch: &BirthBatch) -> Option<Vec<NodeEvent>> {
        let sink = batch.partition.object();
        let partition = batch.partition.partition_number();
        let mut events = batch.events.clone();
        let mut room = MAX_REPEATED_BYTES;
        for birth in events.iter_mut().filter_map(NodeEvent::birth_mut) {
            let Some(hash) = birth.repeats.take() else {
                continue;
            };
            let key = BirthKey::new(sink, &birth.topic, partition);
            let mut versions = self.histories.get(&key)?.versions.iter();
            let repeated = versions.rfind(|version| version.hash == hash)?;
            if repeated.metrics.len() <= room {
                room -= repeated.metrics.len();
                birth.metrics = repeated.metrics.to_vec();
            }
        }
        Some(events)
    }

    /// Removes the sink's rows on the topics that `is_kept` rejects.
    pub(crate) fn retain(
        &mut self,
        sink: ObjectId,
        revision: Revision,
        is_kept: impl Fn(&str) -> bool,
    ) {
        if let Some(tenant) = self.totals.get(&sink).map(|total| total.tenant) {
            let mut ledger = Ledger::open(self, sink, tenant, revision);
            ledger.retain(is_kept);
            ledger.close();
        }
    }

    pub(crate) fn restore_histories(&mut self, rows: Vec<(BirthKey, BirthHistory)>) {
        for (key, history) in rows {
            self.index.add_history(&key, &history);
            self.histories.insert(key, history);
        }
    }

    pub(crate) fn restore_nodes(&mut self, rows: Vec<(BirthKey, EdgeNode)>) {
        for (key, node) in rows {
            self.index.add_node(&key, &node);
            self.nodes.insert(key, node);
        }
    }

    /// Pages do not report this, so it must go with a change that restarts the sink's workers.
    pub(crate) fn forget(&mut self, sink: ObjectId) {
        self.retain(sink, Revision::default(), |_| false);
        self.totals.remove(&sink);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Offset, Timestamp};

    fn batch_of(birth: &Birth, count: usize) -> BirthBatch {
        let event = NodeEvent {
            node: birth.topic.clone(),
            offset: Offset::default(),
            time: Timestamp::default(),
            missed: 0,
            seq: None,
            kind: NodeEventKind::NodeBirth {
                birth: birth.clone(),
                session: 0,
            },
        };
        BirthBatch {
            partition: ObjectId::new(1),
            rewinds: 0,
            first_of_generation: 0,
            from: Offset::default(),
            to: BirthMark::default(),
            time: Timestamp::default(),
            events: vec![event; count],
        }
    }

    #[test]
    fn repeats_of_a_birth_expand_to_a_bounded_size() {
        let mut birth = Birth {
            topic: String::from("spBv1.0/g/NBIRTH/n"),
            metrics: vec![1; Birth::MAX_METRICS_BYTES],
            repeats: None,
            payer: BirthPayer::default(),
        };
        let mut tables = BirthTables::default();
        tables.record(&batch_of(&birth, 1), TenantId::DEFAULT, Revision::new(1));

        birth.repeats = Some(BirthVersion::hash_of(&birth.metrics));
        birth.metrics.clear();
        let events = tables.with_repeated_metrics(&batch_of(&birth, 16)).unwrap();
        assert!(events[0].bytes() > Birth::MAX_METRICS_BYTES);
        let bytes: usize = events.iter().map(NodeEvent::bytes).sum();
        assert!(bytes < 3 * Birth::MAX_METRICS_BYTES, "{bytes}");
    }
}
