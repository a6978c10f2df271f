//! The partitions of an object, and the shards that store them. See `docs/design/partitions.md`.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU8;

use rkyv::{Archive, Deserialize, Serialize};

use super::definition::{Object, ObjectKind};
use crate::digest::RowHasher;
use crate::ids::{ObjectId, Offset, Revision};
use crate::stable_hash::ClientHash;
use crate::table::Schema;

/// The most partitions that take an object's messages at a time.
pub const MAX_PARTITIONS: u8 = 32;

/// The most that an object can have in its lifetime. The highest number stays unused, so that no
/// [`PartitionOffset`] is `Offset::MAX`.
pub(super) const MAX_NUMBERS: usize = u8::MAX as usize;

const OBJECT_BITS: u32 = 40;

/// Has room for the jump of a restore, which is to the time in microseconds.
const OFFSET_BITS: u32 = 56;

/// A position in `ShardMap::object_shards`, as opposed to the number of a shard.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub struct ObjectShard(pub u8);

/// A partition only moves forward through these, unless the cluster is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum Phase {
    Open,
    /// A later generation takes the messages. This one may still have some waiting.
    Closing,
    /// It is sealed, and has only dead letters, which may have been retried since.
    Drained,
    Empty,
}

/// All partitions that an object has had. They are numbered in this order.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Partitioning {
    /// Oldest first. Only the partitions of the last are open.
    generations: Vec<Generation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
struct Generation {
    /// The revision from which brokers append to it. 0 for the first.
    since: Revision,
    partitions: Vec<(ObjectShard, Phase)>,
}

/// What the catalog derives for each partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// A copy of the object, with the partition's ID.
    pub object: Object,
    pub shard: ObjectShard,
    pub phase: Phase,
    /// Its position in its generation, which has `count` partitions.
    pub index: u8,
    pub count: u8,
    /// The revision at which the next generation took over. `None` while it is open.
    pub closed_at: Option<Revision>,
    /// Its publishers may have earlier messages waiting. A sink must deliver nothing yet, and a
    /// queue nothing of its [`HeldPublishers`].
    pub is_held: bool,
}

/// The publishers whose messages in a partition must wait for those in earlier generations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldPublishers {
    /// For good, unless the cluster is restored.
    Nobody,
    /// Their keys, in ascending order.
    Only(Vec<u64>),
    All,
}

impl HeldPublishers {
    pub fn contains(&self, key: u64) -> bool {
        match self {
            Self::Nobody => false,
            Self::Only(keys) => keys.binary_search(&key).is_ok(),
            Self::All => true,
        }
    }
}

/// A place among the messages of all partitions of an object. The first partition's are its
/// shard's offsets.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub struct PartitionOffset {
    pub number: u8,
    pub offset: Offset,
}

impl ObjectShard {
    /// Also stores the delayed messages, and is the only one in cluster version 3.
    pub const FIRST: Self = Self(0);
}

impl ObjectId {
    /// The object that this is, or is a partition of.
    pub const fn object(self) -> Self {
        Self::new(self.get() & ((1 << OBJECT_BITS) - 1))
    }

    pub const fn partition_number(self) -> u8 {
        (self.get() >> OBJECT_BITS) as u8
    }

    /// The first partition has the object's own ID.
    #[must_use]
    pub const fn partition(self, number: u8) -> Self {
        Self::new(self.object().get() | (number as u64) << OBJECT_BITS)
    }
}

impl PartitionOffset {
    pub const fn new(partition: ObjectId, offset: Offset) -> Self {
        Self {
            number: partition.partition_number(),
            offset,
        }
    }

    /// As one number, with the same order. This is a message's ID for operators and consumers.
    pub fn pack(self) -> Offset {
        let offset = self.offset.get().min((1 << OFFSET_BITS) - 1);
        Offset::new(u64::from(self.number) << OFFSET_BITS | offset)
    }

    pub const fn unpack(packed: Offset) -> Self {
        Self {
            number: (packed.get() >> OFFSET_BITS) as u8,
            offset: Offset::new(packed.get() & ((1 << OFFSET_BITS) - 1)),
        }
    }
}

impl fmt::Display for PartitionOffset {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pack().fmt(formatter)
    }
}

impl Default for Partitioning {
    fn default() -> Self {
        Self::new(vec![ObjectShard::FIRST])
    }
}

impl Partitioning {
    pub(super) fn new(shards: Vec<ObjectShard>) -> Self {
        let mut partitioning = Self {
            generations: Vec::new(),
        };
        partitioning.replace(shards, Revision::default());
        partitioning
    }

    /// Closes the open partitions, and opens one on each of `shards`.
    pub(super) fn replace(&mut self, shards: Vec<ObjectShard>, since: Revision) {
        for phase in self.phases_mut() {
            *phase = Phase::Closing.max(*phase);
        }
        let partitions = shards.into_iter().map(|shard| (shard, Phase::Open));
        self.generations.push(Generation {
            since,
            partitions: partitions.collect(),
        });
    }

    /// Adds the `missed` partitions, by number, and then opens new ones in place of those that were
    /// open. Their generations are unknown, so each gets its own, which keeps any order. A number
    /// that no shard has used becomes a partition without messages.
    pub(super) fn adopt(&mut self, missed: &BTreeMap<u8, ObjectShard>, since: Revision) {
        let (Some(current), Some(&highest)) = (self.generations.last(), missed.keys().max()) else {
            return;
        };
        let mut open: Vec<ObjectShard> =
            current.partitions.iter().map(|(shard, _)| *shard).collect();
        for number in self.len()..=usize::from(highest) {
            let shard = missed.get(&(number as u8)).copied();
            self.replace(vec![shard.unwrap_or(ObjectShard::FIRST)], since);
        }
        // If no number is left, the last of the missed partitions stays open.
        open.truncate(MAX_NUMBERS.saturating_sub(self.len()));
        if !open.is_empty() {
            self.replace(open, since);
        }
    }

    fn phases_mut(&mut self) -> impl Iterator<Item = &mut Phase> {
        let generations = self.generations.iter_mut();
        generations.flat_map(|generation| generation.partitions.iter_mut().map(|(_, phase)| phase))
    }

    /// Has no effect on an open partition, or one that is further on.
    pub(super) fn advance(&mut self, number: u8, next: Phase) {
        if let Some(phase) = self.phases_mut().nth(number.into())
            && *phase != Phase::Open
        {
            *phase = next.max(*phase);
        }
    }

    /// For shards that may be older than the catalog.
    pub(super) fn close_again(&mut self) {
        for phase in self.phases_mut() {
            *phase = Phase::Closing.min(*phase);
        }
    }

    pub(super) fn len(&self) -> usize {
        let generations = self.generations.iter();
        generations
            .map(|generation| generation.partitions.len())
            .sum()
    }

    pub(super) fn phase(&self, number: u8) -> Option<Phase> {
        let generations = self.generations.iter();
        let mut partitions = generations.flat_map(|generation| &generation.partitions);
        partitions.nth(number.into()).map(|(_, phase)| *phase)
    }

    /// The number of the partition for a message that is routed as of `revision`.
    pub(super) fn select(&self, publisher: Option<ClientHash>, revision: Revision) -> u8 {
        let mut first = 0;
        let mut number = 0;
        for generation in &self.generations {
            if generation.since > revision {
                break;
            }
            let count = generation.partitions.len() as u64;
            let index = publisher.and_then(|hash| hash.0.checked_rem(count));
            number = first + index.unwrap_or(0);
            first += count;
        }
        number as u8
    }

    /// In the order of their numbers.
    pub(super) fn derive(&self, object: &Object) -> Vec<Partition> {
        let mut derived = Vec::new();
        let mut follows_closing = false;
        for (position, generation) in self.generations.iter().enumerate() {
            let successor = self.generations.get(position + 1);
            for (index, &(shard, phase)) in (0..).zip(&generation.partitions) {
                let id = object.id.partition(derived.len() as u8);
                derived.push(Partition {
                    object: Object {
                        id,
                        ..object.clone()
                    },
                    shard,
                    phase,
                    index,
                    count: generation.partitions.len() as u8,
                    closed_at: successor.map(|successor| successor.since),
                    is_held: follows_closing && object.spec.keeps_order(),
                });
            }
            let mut phases = generation.partitions.iter().map(|(_, phase)| *phase);
            follows_closing |= phases.any(|phase| phase == Phase::Closing);
        }
        derived
    }
}

impl Partition {
    pub const fn id(&self) -> ObjectId {
        self.object.id
    }

    /// Whether it needs a worker or consumers now.
    pub fn is_served(&self) -> bool {
        let holds_by_publisher = self.object.spec.kind() == ObjectKind::Queue;
        self.phase != Phase::Empty && (!self.is_held || holds_by_publisher)
    }
}

/// `count` of the `available` shards in turn, from `first` on.
pub(super) fn spread(first: ObjectShard, count: NonZeroU8, available: u8) -> Vec<ObjectShard> {
    let positions = usize::from(first.0)..usize::from(first.0) + usize::from(count.get());
    let shard = |position: usize| ObjectShard((position % usize::from(available.max(1))) as u8);
    positions.map(shard).collect()
}

/// How much of `total` one may take next to others of these sizes: all that they leave, and at least
/// as much as any of them may.
pub fn fair_limit(total: u64, mut others: Vec<u64>) -> u64 {
    others.sort_unstable();
    let mut rest = total;
    let mut sharing = others.len() as u64 + 1;
    for size in others {
        if size >= rest / sharing {
            break;
        }
        rest -= size;
        sharing -= 1;
    }
    rest / sharing
}

/// Has no row for a default partitioning.
pub(crate) struct Partitionings;

impl Schema for Partitionings {
    const TAG: u8 = 96;
    type Key = ObjectId;
    type Value = Partitioning;

    fn hash(id: &ObjectId, partitioning: &Partitioning, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        for generation in &partitioning.generations {
            hasher.write_u64(generation.since.get());
            hasher.write_u64(generation.partitions.len() as u64);
            for (shard, phase) in &generation.partitions {
                hasher.write_u64(shard.0.into());
                hasher.write_u64(*phase as u64);
            }
        }
    }

    fn row_bytes(_: &ObjectId, partitioning: &Partitioning) -> usize {
        32 + 24 * partitioning.generations.len() + 2 * partitioning.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn publisher_keeps_its_partition_until_its_node_follows_the_change() {
        let mut partitioning = Partitioning::default();
        let three = NonZeroU8::new(3).unwrap();
        partitioning.replace(spread(ObjectShard(1), three, 2), Revision::new(10));
        let select = |hash, revision| partitioning.select(hash, Revision::new(revision));
        assert_eq!(select(Some(ClientHash(5)), 9), 0);
        assert_eq!(select(Some(ClientHash(5)), 10), 3);
        assert_eq!(select(None, 10), 1);
    }

    #[test]
    fn missed_partitions_are_closed_unless_no_number_is_left() {
        let adopt = |highest| {
            let mut partitioning = Partitioning::new(vec![ObjectShard(1), ObjectShard(2)]);
            let missed = BTreeMap::from([(highest, ObjectShard(3))]);
            partitioning.adopt(&missed, Revision::new(10));
            let selected = partitioning.select(Some(ClientHash(1)), Revision::new(10));
            (partitioning.phase(highest), selected)
        };
        assert_eq!(adopt(4), (Some(Phase::Closing), 6));
        assert_eq!(adopt(253), (Some(Phase::Closing), 254));
        assert_eq!(adopt(254), (Some(Phase::Open), 254));
    }

    proptest! {
        #[test]
        fn partitions_share_one_limit(
            total in 1_000..1_000_000_u64,
            sizes in prop::collection::vec(0..1_000_000_u64, 1..8),
        ) {
            let limit_of = |index: usize| {
                let mut others = sizes.clone();
                others.remove(index);
                fair_limit(total, others)
            };
            let kept: u64 = (0..sizes.len()).map(|index| sizes[index].min(limit_of(index))).sum();
            let held: u64 = sizes.iter().sum();
            prop_assert!(kept <= total);
            prop_assert!(kept + sizes.len() as u64 >= held.min(total));
            prop_assert!(limit_of(0) >= total / sizes.len() as u64);
        }

        #[test]
        fn packing_keeps_the_order(a in (0..255_u8, 0..1_u64 << 52), b in (0..255_u8, 0..1_u64 << 52)) {
            let [a, b] = [a, b].map(|(number, offset)| PartitionOffset {
                number,
                offset: Offset::new(offset),
            });
            prop_assert_eq!(a.cmp(&b), a.pack().cmp(&b.pack()));
            prop_assert_eq!(PartitionOffset::unpack(a.pack()), a);
        }
    }
}
