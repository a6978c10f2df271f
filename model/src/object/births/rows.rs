//! The rows that the cores keep for a sink that decodes Sparkplug.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkyv::rancor::Fallible;
use rkyv::ser::{Allocator, Writer};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::{ArchiveWith, AsVec, DeserializeWith, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize};

use crate::digest::RowHasher;
use crate::ids::{ObjectId, Offset, Revision, StreamOffset, TenantId, Timestamp};
use crate::stable_hash::stable_hash;
use crate::table::Schema;
use crate::text::Text;

pub(super) const ROW_OVERHEAD_BYTES: usize = 128;
pub(super) const VERSION_OVERHEAD_BYTES: usize = 32;
const MAX_VERSIONS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct BirthKey {
    pub sink: ObjectId,
    /// That of a birth. An edge node is known by the topic of its `NBIRTH`.
    #[rkyv(with = Text)]
    pub topic: Arc<str>,
    pub partition: u8,
}

/// Who is charged for a row: keys from `Author`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub struct BirthPayer {
    pub holder: u64,
    pub client: u64,
}

/// How far the messages of one partition have been examined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthMark {
    pub next: Offset,
    /// The number that the partition has given to the message after the last examined one.
    pub next_number: StreamOffset,
    /// How many messages before `next` were removed without having been examined.
    pub missed: u64,
}

/// Identifies a *chain* by its first message. A chain is a series of one edge node's messages in
/// which no birth is missing, and a birth is in force only within its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct Chain {
    pub(super) partition: u8,
    pub(super) offset: Offset,
}

/// One set of metrics. Cloning and hashing it take constant time.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthVersion {
    /// The offset from which it applies.
    pub from: Offset,
    pub added: Revision,
    /// Empty for a birth that is unknown.
    #[rkyv(with = SharedBytes)]
    pub metrics: Arc<[u8]>,
    /// That of `metrics`.
    pub hash: u64,
}

/// Archives shared bytes like a `Vec<u8>`.
pub struct SharedBytes;

/// The births on one topic in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthHistory {
    /// Oldest first.
    pub versions: Vec<BirthVersion>,
    /// There have been births before the first version.
    pub is_truncated: bool,
    /// When a birth or its absence was last recorded.
    pub latest_time: Timestamp,
    /// That of the last version. `None` if that has no metrics.
    pub(super) chain: Option<Chain>,
    /// The time of the latest message that has needed the row, to within a day.
    pub(super) used: Timestamp,
    pub(super) payer: BirthPayer,
    pub(super) changed: Revision,
}

/// Whether an edge node is known to advance `seq` from one data message to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) enum Counting {
    AfterBirth,
    AfterData,
    Proven,
}

/// The state after an edge node's latest message in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct EdgeNode {
    pub(super) chain: Chain,
    /// That of the latest `NBIRTH`; see `NodeEventKind::Death`.
    pub(super) session: Option<u64>,
    pub(super) seq: Option<u8>,
    pub(super) counting: Counting,
    /// The partition's `BirthMark::missed` at that message.
    pub(super) missed: u64,
    pub(super) time: Timestamp,
    pub(super) payer: BirthPayer,
}

/// Sums up the rows of one sink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct BirthTotal {
    /// That of the sink.
    pub(super) tenant: TenantId,
    pub(super) bytes: u64,
    /// The latest revision that has changed a history, and the latest that has removed one.
    pub(super) changed: Revision,
    pub(super) removed: Revision,
    /// By partition.
    #[rkyv(with = AsVec)]
    pub(super) marks: BTreeMap<u8, BirthMark>,
    pub(super) next_expiry: Timestamp,
    /// The topics at which the expiry of the histories, and that of the nodes, continues.
    pub(super) history_cursor: String,
    pub(super) node_cursor: String,
}

impl BirthKey {
    pub(super) fn new(sink: ObjectId, topic: &str, partition: u8) -> Self {
        Self {
            sink,
            topic: topic.into(),
            partition,
        }
    }

    pub(super) fn row_overhead(&self) -> usize {
        ROW_OVERHEAD_BYTES + self.topic.len()
    }

    fn hash(&self, payer: BirthPayer, chain: Option<Chain>, hasher: &mut RowHasher) {
        hasher.write_u64(self.sink.get());
        hasher.write_str(&self.topic);
        hasher.write_u64(self.partition.into());
        hasher.write_u64(payer.holder);
        hasher.write_u64(payer.client);
        hasher.write_option(chain.map(|chain| chain.partition.into()));
        hasher.write_option(chain.map(|chain| chain.offset.get()));
    }
}

impl BirthVersion {
    pub fn hash_of(metrics: &[u8]) -> u64 {
        stable_hash(0, metrics)
    }

    pub(super) fn new(from: Offset, added: Revision, metrics: &[u8]) -> Self {
        Self {
            from,
            added,
            metrics: metrics.into(),
            hash: Self::hash_of(metrics),
        }
    }
}

impl ArchiveWith<Arc<[u8]>> for SharedBytes {
    type Archived = ArchivedVec<u8>;
    type Resolver = VecResolver;

    fn resolve_with(field: &Arc<[u8]>, resolver: Self::Resolver, out: Place<Self::Archived>) {
        ArchivedVec::<u8>::resolve_from_len(field.len(), resolver, out);
    }
}

impl<S: Fallible + Allocator + Writer + ?Sized> SerializeWith<Arc<[u8]>, S> for SharedBytes {
    fn serialize_with(field: &Arc<[u8]>, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        ArchivedVec::<u8>::serialize_from_slice(&field[..], serializer)
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<ArchivedVec<u8>, Arc<[u8]>, D> for SharedBytes {
    fn deserialize_with(field: &ArchivedVec<u8>, _: &mut D) -> Result<Arc<[u8]>, D::Error> {
        Ok(Arc::from(field.as_slice()))
    }
}

impl BirthHistory {
    pub(super) fn bytes(&self) -> usize {
        let versions = self.versions.iter();
        versions
            .map(|version| VERSION_OVERHEAD_BYTES + version.metrics.len())
            .sum()
    }

    /// Drops the oldest versions beyond the limits. A birth that repeats its predecessor adds none.
    pub(super) fn push(&mut self, version: BirthVersion, max_bytes: usize) {
        let previous = self.versions.last();
        if previous.is_none_or(|previous| previous.metrics != version.metrics) {
            self.versions.push(version);
        }
        while self.versions.len() > MAX_VERSIONS || self.bytes() > max_bytes {
            self.versions.remove(0);
            self.is_truncated = true;
        }
    }
}

pub(crate) struct BirthHistories;

pub(crate) struct BirthTotals;

pub(crate) struct EdgeNodes;

impl Schema for BirthHistories {
    const TAG: u8 = 202;
    type Key = BirthKey;
    type Value = BirthHistory;

    fn hash(key: &BirthKey, history: &BirthHistory, hasher: &mut RowHasher) {
        key.hash(history.payer, history.chain, hasher);
        hasher.write_u64(history.is_truncated.into());
        hasher.write_u64(history.latest_time.get());
        hasher.write_u64(history.used.get());
        hasher.write_u64(history.changed.get());
        for version in &history.versions {
            hasher.write_u64(version.from.get());
            hasher.write_u64(version.added.get());
            hasher.write_u64(version.hash);
        }
    }

    fn row_bytes(key: &BirthKey, history: &BirthHistory) -> usize {
        key.row_overhead() + history.bytes()
    }
}

impl Schema for BirthTotals {
    const TAG: u8 = 203;
    type Key = ObjectId;
    type Value = BirthTotal;

    fn hash(sink: &ObjectId, total: &BirthTotal, hasher: &mut RowHasher) {
        hasher.write_u64(sink.get());
        hasher.write_u64(total.tenant.get().into());
        hasher.write_u64(total.bytes);
        hasher.write_u64(total.changed.get());
        hasher.write_u64(total.removed.get());
        hasher.write_u64(total.next_expiry.get());
        hasher.write_str(&total.history_cursor);
        hasher.write_str(&total.node_cursor);
        for (partition, mark) in &total.marks {
            hasher.write_u64((*partition).into());
            hasher.write_u64(mark.next.get());
            hasher.write_u64(mark.next_number.get());
            hasher.write_u64(mark.missed);
        }
    }

    fn row_bytes(_: &ObjectId, total: &BirthTotal) -> usize {
        let cursors = total.history_cursor.len() + total.node_cursor.len();
        ROW_OVERHEAD_BYTES + cursors + 32 * total.marks.len()
    }
}

impl Schema for EdgeNodes {
    const TAG: u8 = 214;
    type Key = BirthKey;
    type Value = EdgeNode;

    fn hash(key: &BirthKey, node: &EdgeNode, hasher: &mut RowHasher) {
        key.hash(node.payer, Some(node.chain), hasher);
        hasher.write_option(node.session);
        hasher.write_option(node.seq.map(u64::from));
        hasher.write_u64(node.counting as u64);
        hasher.write_u64(node.missed);
        hasher.write_u64(node.time.get());
    }

    fn row_bytes(key: &BirthKey, _: &EdgeNode) -> usize {
        key.row_overhead()
    }
}
