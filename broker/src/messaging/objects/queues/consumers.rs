//! A reactor's consumers of the object shards, and the partitions of one queue that they serve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use quorate_model::ids::{ObjectId, Offset};
use quorate_model::object::PartitionOffset;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::session::AckLedger;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::message_log::{ConsumerConfig, GroupConsumer, Settlement};

const CONFIG: ConsumerConfig = ConsumerConfig {
    max_window: 1024 * 1024,
    stuck_after_ms: 256,
};

#[derive(Debug)]
pub(super) struct Consumers {
    /// By the number of the shard. None is ever removed, because its fetch sessions are numbered.
    by_shard: BTreeMap<u8, GroupConsumer>,
    ledger: Arc<AckLedger>,
    node_bytes: Arc<AtomicU64>,
}

/// Those of a queue's partitions that this reactor consumes, or may still hold messages of. Their
/// messages are identified by packed [`PartitionOffset`]s.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    by_number: BTreeMap<u8, Partition>,
    /// Several have been told that the members have room, and each may use all of it.
    is_room_contested: bool,
}

#[derive(Debug)]
struct Partition {
    key: TopicFilter,
    shard: u8,
    is_consumed: bool,
}

impl Consumers {
    pub(super) const fn new(ledger: Arc<AckLedger>, node_bytes: Arc<AtomicU64>) -> Self {
        Self {
            by_shard: BTreeMap::new(),
            ledger,
            node_bytes,
        }
    }

    pub(super) fn of(&mut self, shard: u8) -> &mut GroupConsumer {
        self.by_shard.entry(shard).or_insert_with(|| {
            GroupConsumer::new(
                CONFIG,
                Arc::clone(&self.ledger),
                Arc::clone(&self.node_bytes),
            )
        })
    }

    pub(super) fn any(&self, condition: impl Fn(&GroupConsumer) -> bool) -> bool {
        self.by_shard.values().any(condition)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u8, &mut GroupConsumer)> {
        self.by_shard
            .iter_mut()
            .map(|(shard, consumer)| (*shard, consumer))
    }
}

impl Partitions {
    /// Consumes exactly the `served` partitions, each given with its shard, for that many `members`.
    /// Returns whether any is new.
    pub(super) fn consume(
        &mut self,
        served: &[(ObjectId, u8)],
        members: u32,
        consumers: &mut Consumers,
    ) -> bool {
        for (number, partition) in &mut self.by_number {
            let is_served = served
                .iter()
                .any(|(id, _)| id.partition_number() == *number);
            if partition.is_consumed && !is_served {
                partition.is_consumed = false;
                consumers.of(partition.shard).retire(&partition.key);
            }
        }
        let mut has_new = false;
        for &(id, shard) in served {
            let key = id.key();
            consumers.of(shard).activate(&key, members);
            let partition = Partition {
                key,
                shard,
                is_consumed: true,
            };
            let previous = self.by_number.insert(id.partition_number(), partition);
            has_new |= previous.is_none_or(|previous| !previous.is_consumed);
        }
        has_new
    }

    /// Whether these are the partitions that it consumes, in ascending order.
    pub(super) fn are(&self, served: &[(ObjectId, u8)]) -> bool {
        let all = self.by_number.iter();
        let consumed = all.filter(|(_, partition)| partition.is_consumed);
        let numbers = served.iter().map(|(id, _)| id.partition_number());
        consumed.map(|(number, _)| *number).eq(numbers)
    }

    fn consumed(&self) -> impl Iterator<Item = &Partition> {
        let all = self.by_number.values();
        all.filter(|partition| partition.is_consumed)
    }

    pub(super) const fn is_room_contested(&self) -> bool {
        self.is_room_contested
    }

    pub(super) fn settle(
        &self,
        message: Offset,
        settlement: Settlement,
        now: MonotonicTime,
        consumers: &mut Consumers,
    ) {
        let PartitionOffset { number, offset } = PartitionOffset::unpack(message);
        if let Some(Partition { key, shard, .. }) = self.by_number.get(&number) {
            consumers.of(*shard).settle(key, offset, settlement, now);
        }
    }

    /// Makes the changes so far due for a report.
    pub(super) fn flush(&self, consumers: &mut Consumers) {
        for partition in self.by_number.values() {
            consumers.of(partition.shard).flush();
        }
    }

    /// For when a member has finished a job. A partition whose surplus has been returned would
    /// otherwise send nothing for up to two seconds.
    pub(super) fn end_pauses(&self, consumers: &mut Consumers) {
        for partition in self.consumed() {
            consumers.of(partition.shard).end_pause(&partition.key);
        }
    }

    /// Each may send as much of `capacity` as the others leave, and at least an equal part, so that
    /// one's backlog starves no other. Once it is used up, their leaders prefer other reactors.
    pub(super) fn set_capacity(
        &mut self,
        capacity: usize,
        members: u32,
        consumers: &mut Consumers,
    ) {
        let mut count = 0;
        let mut total = 0;
        for Partition { key, shard, .. } in self.consumed() {
            count += 1;
            total += consumers.of(*shard).held_count(key);
        }
        let is_busy = count > 1 && total >= capacity;
        self.is_room_contested = count > 1 && !is_busy;
        for Partition { key, shard, .. } in self.consumed() {
            let consumer = consumers.of(*shard);
            let left = capacity.saturating_sub(total - consumer.held_count(key));
            let share = left.max(capacity.div_ceil(count));
            consumer.set_capacity(key, u32::try_from(share).unwrap_or(u32::MAX), members);
            consumer.set_busy(key, is_busy);
        }
    }
}
