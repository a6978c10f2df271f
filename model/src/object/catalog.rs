//! The objects in the view, and the commands that change them.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::connector::{MAX_CONNECTOR_BYTES, Options};
use super::definition::{DeliveryPolicy, InvalidSpec, Object, ObjectKind, ObjectName, ObjectSpec};
use super::partition::{
    self, HeldPublishers, MAX_NUMBERS, ObjectShard, Partition, Partitioning, Partitionings, Phase,
    fair_limit,
};
use super::payload_schema::{
    MAX_SCHEMA_BYTES, MAX_SCHEMAS, MAX_TOTAL_SCHEMA_BYTES, PayloadSchema, SchemaId, SchemaRegistry,
};
use super::placement::{Relocation, Relocations};
use super::publisher::{ObjectUsage, Part};
use super::sink::Edition;
use super::topic_index::TopicIndex;
use crate::digest::RowHasher;
use crate::ids::{Digest, NodeId, ObjectId, Revision, TenantId, Timestamp};
use crate::quota::TenantObjects;
use crate::session::event::selects_disconnects;
use crate::stable_hash::ClientHash;
use crate::table::{Row, Schema, SingleRow, Table};

/// This and `MAX_CONNECTORS` count each partition.
pub const MAX_OBJECTS: usize = 10_000;
/// How many of those may be sinks or sources.
pub const MAX_CONNECTORS: usize = 1_000;
/// Bounds the work of removing messages from a stream, which is repeated for each of its sinks.
pub const MAX_SINKS_PER_STREAM: usize = 32;

/// Bounds the work of placing an object next to one with overlapping topics.
const MAX_COMPARED_OBJECTS: usize = 256;

/// Statuses, usages and relocations belong to partitions. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub(crate) objects: Table<Objects>,
    /// Has no row for a default status.
    pub(crate) statuses: Table<Statuses>,
    /// Has no row for a default usage.
    pub(crate) usages: Table<Usages>,
    pub(crate) relocations: Table<Relocations>,
    pub(crate) partitionings: Table<Partitionings>,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) last_id: SingleRow<ObjectId>,
    by_name: OrdMap<(ObjectKind, ObjectName), ObjectId>,
    /// Only the tenants that have an object.
    by_tenant: OrdMap<TenantId, TenantObjects>,
    connectors: OrdSet<ObjectId>,
    /// By object and number.
    partitions: OrdMap<(ObjectId, u8), Partition>,
    /// The partitions that are closed, but not empty.
    unfinished: OrdSet<ObjectId>,
    /// The objects whose number of partitions has changed, by the revision of the latest change.
    repartitioned: OrdSet<(Revision, ObjectId)>,
    /// The objects that capture the `disconnected` events of any client.
    capturing_disconnects: OrdSet<ObjectId>,
    by_topic: TopicIndex,
}

/// A copy of the objects' names, settings and partitions, without their statuses or usages.
#[derive(Debug, Default)]
pub struct Definitions {
    objects: Table<Objects>,
    partitionings: Table<Partitionings>,
}

impl Definitions {
    /// The tenants of the objects that have been created, changed or deleted in `later`.
    pub fn changed_tenants(&self, later: &Self) -> BTreeSet<TenantId> {
        let edited = self.objects.changes_to(&later.objects);
        let repartitioned = self.partitionings.changes_to(&later.partitionings);
        let edited = edited.iter().map(|(id, _)| id);
        let ids = edited.chain(repartitioned.iter().map(|(id, _)| id));
        let versions = ids.flat_map(|id| [self.objects.get(id), later.objects.get(id)]);
        versions
            .flatten()
            .map(|object| object.name.tenant())
            .collect()
    }
}

/// What a command depends on, besides the catalog.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandContext {
    pub(crate) time: Timestamp,
    pub(crate) revision: Revision,
    pub(crate) object_shards: u8,
}

#[cfg(test)]
impl Catalog {
    /// Decides and applies a command, in a cluster with one object shard.
    pub(crate) fn execute(
        &mut self,
        command: CatalogCommand,
        time: Timestamp,
    ) -> Result<(), CatalogRejection> {
        let context = CommandContext {
            time,
            revision: Revision::new(1),
            object_shards: 1,
        };
        self.apply(self.decide(command, context)?);
        Ok(())
    }
}

/// What every node must know about a partition's messages. Its shard's leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectStatus {
    pub fill: Fill,
    /// A limit has recently removed unacknowledged messages of a queue or sink, or those of a stream
    /// before their maximum age.
    pub is_dropping: bool,
    /// The oldest unacknowledged message has reached the alarm age.
    pub is_lagging: bool,
    pub has_dead_letters: bool,
    /// Only for the delayed messages: some are stored, so one node must wait for them.
    pub needs_publisher: bool,
    /// The keys of the principals, addresses and clients for which the object is full, whatever its
    /// `fill`, in ascending order. It is overfull for those whose [reserve key](Self::reserve_key) is
    /// here too.
    pub refused_keys: Vec<u64>,
}

/// Which messages an object still accepts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub enum Fill {
    #[default]
    HasRoom,
    /// Only wills and client events, which cannot be refused.
    Full,
    /// None.
    Overfull,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum CatalogCommand {
    Create {
        name: ObjectName,
        spec: ObjectSpec,
        /// Empty unless the object is a connector.
        secrets: Options,
    },
    /// Rejected unless the object still has the `expected` settings.
    Update {
        id: ObjectId,
        expected: ObjectSpec,
        spec: ObjectSpec,
        /// Empty unless the object is a connector.
        secrets: Options,
    },
    Delete {
        id: ObjectId,
    },
    SetStatus {
        id: ObjectId,
        status: ObjectStatus,
    },
    /// Needs cluster version 4.
    SetUsage {
        id: ObjectId,
        usage: Box<ObjectUsage>,
    },
    /// Gives up the earlier editions that a sink's partition no longer needs. Needs cluster version 4.
    PruneEditions {
        id: ObjectId,
        numbers: Vec<u64>,
    },
    /// Moves a connector's worker. Needs cluster version 4.
    Relocate {
        id: ObjectId,
        from: NodeId,
        to: NodeId,
    },
    /// Reports the progress of a closed partition. Needs cluster version 4.
    SetPhase {
        id: ObjectId,
        phase: Phase,
    },
    /// Rejected unless `id` is the schema's next version. Needs cluster version 4.
    AddSchema {
        id: SchemaId,
        descriptor_set: Vec<u8>,
    },
    /// Needs cluster version 4.
    DeleteSchema {
        name: ObjectName,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Error, Archive, Serialize, Deserialize)]
pub enum CatalogRejection {
    #[error("a {0} named `{1}` exists already")]
    Exists(ObjectKind, ObjectName),
    #[error("the stream, queue, sink or source has been deleted")]
    Deleted,
    #[error("the settings have been changed meanwhile; try again")]
    Changed,
    #[error("whether a queue is ordered cannot be changed; create another queue")]
    FixedSetting,
    #[error(
        "a cluster can have at most {MAX_OBJECTS} streams, queues, sinks and sources, and at \
         most {MAX_CONNECTORS} of the last two, counting each partition"
    )]
    TooMany,
    #[error(transparent)]
    Invalid(#[from] InvalidSpec),
    #[error("there is no stream named `{0}`")]
    NoStream(ObjectName),
    #[error("sink `{0}` reads this stream; delete the sink first")]
    StreamInUse(ObjectName),
    #[error("the stream that a sink reads cannot be changed; create another sink")]
    FixedStream,
    #[error("at most {MAX_SINKS_PER_STREAM} sinks can read one stream")]
    TooManySinks,
    #[error("an object can have {MAX_NUMBERS} partitions in its lifetime; create another")]
    TooManyPartitions,
    #[error("there is no schema named `{0}`")]
    NoSchema(ObjectName),
    #[error(
        "sink `{0}` uses this schema, in its rule or for messages that wait from before an edit"
    )]
    SchemaInUse(ObjectName),
    #[error(
        "a schema can have {MAX_SCHEMA_BYTES} bytes, and a cluster {MAX_SCHEMAS} schemas of \
         {MAX_TOTAL_SCHEMA_BYTES} bytes together, counting each version in use"
    )]
    SchemaLimit,
    #[error(
        "the tenant has used its share of the cluster's objects, sinks and sources, or schemas; \
         delete some"
    )]
    TenantShare,
    #[error("whether a sink spans all tenants cannot be changed; create another sink")]
    FixedSpan,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum CatalogChange {
    ObjectSet(Object),
    ObjectRemoved(ObjectId),
    StatusSet(ObjectId, ObjectStatus),
    UsageSet(ObjectId, Box<ObjectUsage>),
    Relocated(ObjectId, Relocation),
    /// `ObjectSet`, with a new partitioning.
    ObjectPartitioned(Box<(Object, Partitioning)>),
    SchemaAdded(Box<PayloadSchema>),
    SchemaRemoved(ObjectName),
}

static DEFAULT_STATUS: ObjectStatus = ObjectStatus {
    fill: Fill::HasRoom,
    is_dropping: false,
    is_lagging: false,
    has_dead_letters: false,
    needs_publisher: false,
    refused_keys: Vec::new(),
};

static DEFAULT_USAGE: ObjectUsage = ObjectUsage {
    full_in_secs: None,
    largest: Vec::new(),
    largest_in_dead_letters: Vec::new(),
    cap_bytes: None,
    waiting_bytes: 0,
    dead_letter_bytes: 0,
    waiting_publishers: None,
};

impl ObjectStatus {
    /// Whether the object refuses any publisher.
    pub fn is_refusing(&self) -> bool {
        self.fill != Fill::HasRoom || !self.refused_keys.is_empty()
    }

    /// The key that also refuses the wills and client events of the publishers with `key`.
    pub const fn reserve_key(key: u64) -> u64 {
        !key
    }

    /// Which messages the object accepts from the holder, address and client with these keys.
    pub fn fill_for(&self, keys: [u64; 3]) -> Fill {
        if self.refuses_any(keys.map(Self::reserve_key)) {
            Fill::Overfull
        } else if self.refuses_any(keys) {
            self.fill.max(Fill::Full)
        } else {
            self.fill
        }
    }

    /// Whether the holder, address or client with one of these keys is refused by name.
    pub fn refuses_any<const N: usize>(&self, keys: [u64; N]) -> bool {
        keys.iter()
            .any(|key| self.refused_keys.binary_search(key).is_ok())
    }
}

impl Catalog {
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// For the ID of a partition, returns the whole object.
    pub fn get(&self, id: ObjectId) -> Option<&Object> {
        self.objects.get(&id.object())
    }

    pub fn partition(&self, id: ObjectId) -> Option<&Partition> {
        let partition = self.partitions.get(&(id.object(), id.partition_number()));
        partition.filter(|partition| partition.id() == id)
    }

    /// All that the object has had, in the order of their numbers.
    pub fn partitions_of(&self, id: ObjectId) -> impl Iterator<Item = &Partition> {
        let object = id.object();
        let entries = self.partitions.range((object, 0)..=(object, u8::MAX));
        entries.map(|(_, partition)| partition)
    }

    /// Those that can hold messages.
    pub fn live_partitions_of(&self, id: ObjectId) -> impl Iterator<Item = &Partition> {
        let all = self.partitions_of(id);
        all.filter(|partition| partition.phase != Phase::Empty)
    }

    /// The first partition of the latest generation.
    pub fn first_open_partition(&self, id: ObjectId) -> Option<&Partition> {
        let mut all = self.partitions_of(id);
        all.find(|partition| partition.phase == Phase::Open)
    }

    pub(super) fn all_partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.values()
    }

    /// The partitions of the sinks and sources that can hold messages.
    pub fn connector_partitions(&self) -> impl Iterator<Item = &Partition> {
        let connectors = self.connectors.iter();
        connectors.flat_map(|id| self.live_partitions_of(*id))
    }

    /// The partitions that are closed, but not empty.
    pub fn unfinished_partitions(&self) -> impl Iterator<Item = &Partition> {
        self.unfinished.iter().filter_map(|id| self.partition(*id))
    }

    pub fn held_publishers(&self, id: ObjectId) -> HeldPublishers {
        let Some(partition) = self.partition(id).filter(|partition| partition.is_held) else {
            return HeldPublishers::Nobody;
        };
        let first_of_generation = id.partition_number() - partition.index;
        let earlier = self.partitions_of(id).take(first_of_generation.into());
        let mut held = Vec::new();
        for closing in earlier.filter(|earlier| earlier.phase == Phase::Closing) {
            let Some(keys) = &self.usage(closing.id()).waiting_publishers else {
                return HeldPublishers::All;
            };
            held.extend_from_slice(keys);
        }
        held.sort_unstable();
        HeldPublishers::Only(held)
    }

    /// The revision of the latest change in any object's number of partitions, or 0.
    pub fn repartitioned_at(&self) -> Revision {
        let latest = self.repartitioned.get_max();
        latest.map(|(revision, _)| *revision).unwrap_or_default()
    }

    /// The partition of an object for a message that is routed as of `revision`, and its shard.
    #[inline]
    pub fn select_partition(
        &self,
        object: ObjectId,
        publisher: Option<ClientHash>,
        revision: Revision,
    ) -> (ObjectId, ObjectShard) {
        let Some(partitioning) = self.partitionings.get(&object) else {
            return (object, ObjectShard::FIRST);
        };
        let id = object.partition(partitioning.select(publisher, revision));
        (id, self.shard_of(id).unwrap_or_default())
    }

    /// `None` for an unknown partition.
    pub fn shard_of(&self, id: ObjectId) -> Option<ObjectShard> {
        if id == ObjectId::DELAYED {
            return Some(ObjectShard::FIRST);
        }
        Some(self.partition(id)?.shard)
    }

    /// A partition's share of the size limit for `part` of its object.
    pub fn limit(&self, id: ObjectId, part: Part) -> u64 {
        let Some(object) = self.get(id) else {
            return u64::MAX;
        };
        if !self.partitionings.contains(&object.id) {
            return object.spec.max_bytes;
        }
        let others = self.live_partitions_of(id).map(Partition::id);
        let others = others.filter(|other| *other != id);
        let sizes = others.map(|other| self.usage(other).bytes(part));
        fair_limit(object.spec.max_bytes, sizes.collect())
    }

    /// The worst of the statuses of an object's partitions.
    pub fn overall_status(&self, object: ObjectId) -> ObjectStatus {
        let mut overall = ObjectStatus::default();
        for partition in self.live_partitions_of(object) {
            let status = self.status(partition.id());
            overall.fill = overall.fill.max(status.fill);
            overall.is_dropping |= status.is_dropping;
            overall.is_lagging |= status.is_lagging;
            overall.has_dead_letters |= status.has_dead_letters;
            overall.refused_keys.extend(&status.refused_keys);
        }
        overall.refused_keys.sort_unstable();
        overall
    }

    pub fn overall_usage(&self, object: ObjectId) -> ObjectUsage {
        let partitions = self.live_partitions_of(object);
        let usages = Vec::from_iter(partitions.map(|partition| self.usage(partition.id())));
        ObjectUsage::combine(&usages)
    }

    pub fn find(&self, kind: ObjectKind, name: &ObjectName) -> Option<&Object> {
        let id = self.by_name.get(&(kind, name.clone()))?;
        self.get(*id)
    }

    /// In the order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = &Object> {
        self.objects.iter().map(|(_, object)| object)
    }

    /// The sinks and sources, in the order of their IDs.
    pub fn connectors(&self) -> impl Iterator<Item = &Object> {
        self.connectors.iter().filter_map(|id| self.get(*id))
    }

    /// The sinks and sources that are not paused.
    pub fn running_connectors(&self) -> impl Iterator<Item = &Object> {
        self.connectors()
            .filter(|object| object.spec.connector().is_some_and(|spec| !spec.is_paused))
    }

    pub fn usage_of(&self, tenant: TenantId) -> TenantObjects {
        self.by_tenant.get(&tenant).copied().unwrap_or_default()
    }

    /// The tenants that have an object.
    pub(crate) fn owners(&self) -> impl Iterator<Item = TenantId> {
        self.by_tenant.keys().copied()
    }

    /// Takes the object with this ID, if there is one, out of its tenant's usage.
    fn refund(&mut self, id: ObjectId) {
        let Some(object) = self.objects.get(&id) else {
            return;
        };
        let tenant = object.name.tenant();
        let usage = self.by_tenant.entry(tenant).or_default();
        usage.count -= 1;
        usage.reserved_bytes -= u128::from(object.spec.reserved_bytes());
        if usage.count == 0 {
            self.by_tenant.remove(&tenant);
        }
    }

    /// The stream that a sink reads.
    pub fn stream_of(&self, sink: &ObjectSpec) -> Option<&Object> {
        self.find(ObjectKind::Stream, sink.input_stream()?)
    }

    /// The sinks that read `object`, if that is a stream.
    pub fn sinks_of(&self, object: &Object) -> impl Iterator<Item = &Object> {
        let is_stream = object.spec.kind() == ObjectKind::Stream;
        self.connectors()
            .filter(move |sink| is_stream && sink.spec.input_stream() == Some(&object.name))
    }

    pub const fn schemas(&self) -> &SchemaRegistry {
        &self.schemas
    }

    /// The sinks of which any edition uses any version of the schema.
    pub fn users_of_schema(&self, name: &ObjectName) -> impl Iterator<Item = &Object> {
        self.connectors()
            .filter(move |sink| sink.spec.used_schemas().any(|id| id.name == *name))
    }

    pub(crate) fn captures_disconnects(&self) -> bool {
        !self.capturing_disconnects.is_empty()
    }

    pub fn status(&self, id: ObjectId) -> &ObjectStatus {
        self.statuses.get(&id).unwrap_or(&DEFAULT_STATUS)
    }

    /// The statuses that differ from the default.
    pub fn statuses(&self) -> impl Iterator<Item = (ObjectId, &ObjectStatus)> {
        self.statuses.iter().map(|(id, status)| (*id, status))
    }

    pub fn usage(&self, id: ObjectId) -> &ObjectUsage {
        self.usages.get(&id).unwrap_or(&DEFAULT_USAGE)
    }

    /// The usages that differ from the default.
    pub fn usages(&self) -> impl Iterator<Item = (ObjectId, &ObjectUsage)> {
        self.usages.iter().map(|(id, usage)| (*id, usage))
    }

    pub fn relocation(&self, id: ObjectId) -> Option<&Relocation> {
        self.relocations.get(&id)
    }

    /// `None` unless the object exists and can have consumers.
    pub fn policy(&self, id: ObjectId) -> Option<DeliveryPolicy> {
        if id == ObjectId::DELAYED {
            return Some(DeliveryPolicy::DELAYED);
        }
        self.partition(id)?.object.spec.policy()
    }

    /// Whether the object or partition exists.
    pub fn contains(&self, id: ObjectId) -> bool {
        self.shard_of(id).is_some()
    }

    /// False for an object or partition that is newer than this copy of the catalog.
    pub fn is_deleted(&self, id: ObjectId) -> bool {
        id.object() <= self.last_id() && !self.contains(id.object())
    }

    /// Whether this is a partition of a known object, but newer than this copy of the catalog.
    pub(crate) fn has_missed(&self, id: ObjectId) -> bool {
        let is_valid = usize::from(id.partition_number()) < MAX_NUMBERS;
        is_valid && self.get(id).is_some() && !self.contains(id)
    }

    fn last_id(&self) -> ObjectId {
        self.last_id.get().copied().unwrap_or(ObjectId::DELAYED)
    }

    /// Replaces `matching` with the objects that capture `topic`, in ascending order.
    #[inline]
    pub fn find_matching(&self, topic: &str, matching: &mut Vec<ObjectId>) {
        matching.clear();
        if self.is_empty() {
            return;
        }
        let index = self.by_topic.get_or_build(|| self.iter());
        index.for_each_match(topic, |ids| matching.extend(ids));
        matching.sort_unstable();
        matching.dedup();
    }

    /// Returns the change that `command` makes.
    pub(crate) fn decide(
        &self,
        command: CatalogCommand,
        context: CommandContext,
    ) -> Result<CatalogChange, CatalogRejection> {
        let time = context.time;
        if command.secret_bytes() > MAX_CONNECTOR_BYTES {
            return Err(InvalidSpec::ConnectorSize.into());
        }
        match command {
            CatalogCommand::Create { name, spec, .. } => {
                spec.check()?;
                spec.check_owner(name.tenant())?;
                if self.find(spec.kind(), &name).is_some() {
                    return Err(CatalogRejection::Exists(spec.kind(), name));
                }
                self.check_room(name.tenant(), &spec)?;
                self.check_schemas(spec.used_schemas())?;
                if let Some(name) = spec.input_stream() {
                    let stream = self.find(ObjectKind::Stream, name);
                    let stream = stream.ok_or_else(|| CatalogRejection::NoStream(name.clone()))?;
                    if self.sinks_of(stream).count() >= MAX_SINKS_PER_STREAM {
                        return Err(CatalogRejection::TooManySinks);
                    }
                }
                let object = Object {
                    id: ObjectId::new(self.last_id().get() + 1),
                    name,
                    created: time,
                    spec,
                };
                let partitioning = Partitioning::new(self.place(&object, context.object_shards));
                Ok(self.change_of(object, partitioning))
            }
            CatalogCommand::Update {
                id,
                expected,
                mut spec,
                ..
            } => {
                spec.check()?;
                let object = self.get(id).ok_or(CatalogRejection::Deleted)?.clone();
                if !object.spec.is_equivalent_to(&expected) {
                    return Err(CatalogRejection::Changed);
                }
                let order = |spec: &ObjectSpec| spec.policy().map(|policy| policy.is_ordered);
                if spec.kind() != expected.kind() || order(&spec) != order(&expected) {
                    return Err(CatalogRejection::FixedSetting);
                }
                if spec.input_stream() != expected.input_stream() {
                    return Err(CatalogRejection::FixedStream);
                }
                if spec.spans_tenants() != expected.spans_tenants() {
                    return Err(CatalogRejection::FixedSpan);
                }
                spec.check_owner(object.name.tenant())?;
                // The command may predate the pruning of an edition, whose schemas can be gone.
                spec.prune_editions(|edition| {
                    let was_earlier = |old: &Edition| old.number == edition.number;
                    expected.earlier_editions().iter().any(was_earlier)
                        && self.check_schemas(edition.schemas.iter()).is_err()
                });
                self.check_schemas(spec.used_schemas())?;
                let mut partitioning = self.partitioning(object.id);
                let object = Object { spec, ..object };
                let count = object.spec.partitions();
                if count != expected.partitions() {
                    self.check_room(object.name.tenant(), &object.spec)?;
                    if partitioning.len() + usize::from(count.get()) > MAX_NUMBERS {
                        return Err(CatalogRejection::TooManyPartitions);
                    }
                    let shards = self.place(&object, context.object_shards);
                    partitioning.replace(shards, context.revision);
                }
                Ok(self.change_of(object, partitioning))
            }
            CatalogCommand::PruneEditions { id, numbers } => {
                let mut object = self.get(id).ok_or(CatalogRejection::Deleted)?.clone();
                object.spec.prune_ends(|edition, partition| {
                    partition == id.partition_number() && numbers.contains(&edition)
                });
                Ok(CatalogChange::ObjectSet(object))
            }
            CatalogCommand::SetPhase { id, phase } => {
                let object = self.get(id).ok_or(CatalogRejection::Deleted)?.clone();
                let mut partitioning = self.partitioning(object.id);
                partitioning.advance(id.partition_number(), phase);
                Ok(self.change_of(object, partitioning))
            }
            CatalogCommand::Delete { id } => {
                let object = self.get(id).ok_or(CatalogRejection::Deleted)?;
                if let Some(sink) = self.sinks_of(object).next() {
                    return Err(CatalogRejection::StreamInUse(sink.name.clone()));
                }
                Ok(CatalogChange::ObjectRemoved(object.id))
            }
            CatalogCommand::AddSchema { id, descriptor_set } => {
                let latest = self.schemas.latest(&id.name);
                if id.version.checked_sub(1) != Some(latest.map_or(0, |old| old.id.version)) {
                    return Err(CatalogRejection::Changed);
                }
                if !self.schemas.has_room_for(descriptor_set.len()) {
                    return Err(CatalogRejection::SchemaLimit);
                }
                let tenant = id.name.tenant();
                if !self.schemas.has_room_in(tenant, descriptor_set.len()) {
                    return Err(CatalogRejection::TenantShare);
                }
                Ok(CatalogChange::SchemaAdded(Box::new(PayloadSchema {
                    id,
                    created: time,
                    descriptor_set,
                })))
            }
            CatalogCommand::DeleteSchema { name } => {
                if self.schemas.latest(&name).is_none() {
                    return Err(CatalogRejection::NoSchema(name));
                }
                if let Some(sink) = self.users_of_schema(&name).next() {
                    return Err(CatalogRejection::SchemaInUse(sink.name.clone()));
                }
                Ok(CatalogChange::SchemaRemoved(name))
            }
            CatalogCommand::Relocate { id, from, to } => {
                self.partition(id).ok_or(CatalogRejection::Deleted)?;
                Ok(CatalogChange::Relocated(id, Relocation { from, to, time }))
            }
            CatalogCommand::SetStatus { id, status } if self.is_live(id) => {
                Ok(CatalogChange::StatusSet(id, status))
            }
            CatalogCommand::SetUsage { id, usage } if self.is_live(id) => {
                Ok(CatalogChange::UsageSet(id, usage))
            }
            CatalogCommand::SetStatus { .. } | CatalogCommand::SetUsage { .. } => {
                Err(CatalogRejection::Deleted)
            }
        }
    }

    /// The proposer has seen these versions, so one that is missing has just been removed.
    fn check_schemas<'a>(
        &self,
        mut ids: impl Iterator<Item = &'a SchemaId>,
    ) -> Result<(), CatalogRejection> {
        if ids.any(|id| self.schemas.get(id).is_none()) {
            return Err(CatalogRejection::Changed);
        }
        Ok(())
    }

    /// Removes the versions that have been replaced, and that no sink uses.
    fn prune_schemas(&mut self) {
        let mut unused = self.schemas.select(|id| !self.schemas.is_latest(id));
        if unused.is_empty() {
            return;
        }
        for used in self.connectors().flat_map(|sink| sink.spec.used_schemas()) {
            unused.retain(|id| id != used);
        }
        for id in unused {
            self.schemas.rows.remove(&id);
        }
    }

    /// Fails unless the partitions of `spec` can be added.
    fn check_room(&self, tenant: TenantId, spec: &ObjectSpec) -> Result<(), CatalogRejection> {
        let added = usize::from(spec.partitions().get());
        let is_connector = spec.connector().is_some();
        let workers = self.connector_partitions().count();
        let lacks_workers = is_connector && workers + added > MAX_CONNECTORS;
        if self.partitions.len() + added > MAX_OBJECTS || lacks_workers {
            return Err(CatalogRejection::TooMany);
        }
        if tenant.is_default() {
            return Ok(());
        }
        let is_own = |partition: &&Partition| partition.object.name.tenant() == tenant;
        let own = self.all_partitions().filter(is_own).count();
        let own_workers = self.connector_partitions().filter(is_own).count();
        let has_rows = tenant.has_room_for(added, own, self.partitions.len(), MAX_OBJECTS);
        let has_workers = tenant.has_room_for(added, own_workers, workers, MAX_CONNECTORS);
        if !has_rows || (is_connector && !has_workers) {
            return Err(CatalogRejection::TenantShare);
        }
        Ok(())
    }

    fn partitioning(&self, object: ObjectId) -> Partitioning {
        self.partitionings.get(&object).cloned().unwrap_or_default()
    }

    /// The shards for a new generation of the object's partitions.
    fn place(&self, object: &Object, available: u8) -> Vec<ObjectShard> {
        let first = if available <= 1 || object.spec.kind() == ObjectKind::Source {
            ObjectShard::FIRST
        } else {
            let neighbour = self.stream_of(&object.spec);
            let neighbour = neighbour.or_else(|| self.find_overlapping(object));
            let shard = neighbour.and_then(|other| {
                let mut partitions = self.partitions_of(other.id);
                Some(partitions.find(|first| first.phase == Phase::Open)?.shard)
            });
            shard.unwrap_or_else(|| self.least_used_shard(object.id, available))
        };
        partition::spread(first, object.spec.partitions(), available)
    }

    fn find_overlapping(&self, object: &Object) -> Option<&Object> {
        let topics = object.spec.captured_topics();
        let mut candidates = self.iter().take(MAX_COMPARED_OBJECTS);
        candidates.find(|other| {
            let mut others = other.spec.captured_topics().iter();
            other.id != object.id
                && others.any(|other| topics.iter().any(|own| own.overlaps(other.as_str())))
        })
    }

    fn least_used_shard(&self, ignored: ObjectId, available: u8) -> ObjectShard {
        let mut counts = vec![0_usize; available.into()];
        for partition in self.partitions.values() {
            let is_counted = partition.phase == Phase::Open
                && partition.id().object() != ignored
                && partition.object.spec.captures_messages();
            if is_counted && let Some(count) = counts.get_mut(usize::from(partition.shard.0)) {
                *count += 1;
            }
        }
        let least = (0..available).min_by_key(|shard| counts[usize::from(*shard)]);
        ObjectShard(least.unwrap_or(0))
    }

    /// Also takes the empty partitions out of the editions, which they no longer review.
    fn change_of(&self, mut object: Object, partitioning: Partitioning) -> CatalogChange {
        let is_empty = |number| {
            partitioning
                .phase(number)
                .is_none_or(|phase| phase == Phase::Empty)
        };
        object.spec.prune_ends(|_, number| is_empty(number));
        if partitioning == self.partitioning(object.id) {
            return CatalogChange::ObjectSet(object);
        }
        CatalogChange::ObjectPartitioned(Box::new((object, partitioning)))
    }

    /// Brings all that depends on an object's partitions in line with its rows, if it has any.
    fn derive_partitions(&mut self, id: ObjectId) {
        let previous = Vec::from_iter(self.partitions_of(id).map(Partition::id));
        for partition in &previous {
            if let Some(removed) = self.partitions.remove(&(id, partition.partition_number()))
                && let Some(closed_at) = removed.closed_at
            {
                self.repartitioned.remove(&(closed_at, id));
                self.unfinished.remove(partition);
            }
        }
        let partitioning = self.partitioning(id);
        let object = self.objects.get(&id);
        for partition in object.map_or_else(Vec::new, |object| partitioning.derive(object)) {
            if let Some(closed_at) = partition.closed_at {
                self.repartitioned.insert((closed_at, id));
            }
            if matches!(partition.phase, Phase::Closing | Phase::Drained) {
                self.unfinished.insert(partition.id());
            }
            let number = partition.id().partition_number();
            self.partitions.insert((id, number), partition);
        }
        for partition in previous {
            if !self.is_live(partition) {
                self.statuses.remove(&partition);
                self.usages.remove(&partition);
                self.relocations.remove(&partition);
            }
        }
    }

    fn is_live(&self, id: ObjectId) -> bool {
        let partition = self.partition(id);
        id == ObjectId::DELAYED || partition.is_some_and(|found| found.phase != Phase::Empty)
    }

    /// The changes after which every closed partition is sealed and drained again.
    pub(crate) fn close_again(&self) -> Vec<CatalogChange> {
        let mut changes = Vec::new();
        for (id, partitioning) in self.partitionings.iter() {
            let mut partitioning = partitioning.clone();
            partitioning.close_again();
            let object = self.get(*id).cloned();
            changes.extend(object.map(|object| self.change_of(object, partitioning)));
        }
        for (id, usage) in self.usages() {
            if usage.waiting_publishers.is_some() {
                let mut usage = Box::new(usage.clone());
                usage.waiting_publishers = None;
                changes.push(CatalogChange::UsageSet(id, usage));
            }
        }
        changes
    }

    /// Adds the partitions that this copy [has missed](Self::has_missed), with their shards.
    pub(crate) fn adopt(&mut self, missed: &[(ObjectId, ObjectShard)], since: Revision) {
        let mut by_object = BTreeMap::<ObjectId, BTreeMap<u8, ObjectShard>>::new();
        for &(id, shard) in missed {
            let shards = by_object.entry(id.object()).or_default();
            shards.insert(id.partition_number(), shard);
        }
        for (id, shards) in by_object {
            let Some(object) = self.get(id).cloned() else {
                continue;
            };
            let mut partitioning = self.partitioning(id);
            partitioning.adopt(&shards, since);
            let change = self.change_of(object, partitioning);
            self.apply(change);
        }
    }

    pub(crate) fn apply(&mut self, change: CatalogChange) {
        match change {
            CatalogChange::ObjectPartitioned(partitioned) => {
                let (object, partitioning) = *partitioned;
                self.partitionings.insert(object.id, partitioning);
                self.apply(CatalogChange::ObjectSet(object));
            }
            CatalogChange::ObjectSet(object) => {
                self.last_id.set(Some(self.last_id().max(object.id)));
                let name = (object.spec.kind(), object.name.clone());
                self.by_name.insert(name, object.id);
                if object.spec.connector().is_some() {
                    self.connectors.insert(object.id);
                }
                if object
                    .spec
                    .captured_topics()
                    .iter()
                    .any(selects_disconnects)
                {
                    self.capturing_disconnects.insert(object.id);
                } else {
                    self.capturing_disconnects.remove(&object.id);
                }
                let id = object.id;
                self.refund(id);
                let usage = self.by_tenant.entry(object.name.tenant()).or_default();
                usage.count += 1;
                usage.reserved_bytes += u128::from(object.spec.reserved_bytes());
                self.by_topic.replace(self.objects.get(&id), Some(&object));
                self.objects.insert(id, object);
                self.prune_schemas();
                self.derive_partitions(id);
            }
            CatalogChange::ObjectRemoved(id) => {
                self.refund(id);
                if let Some(object) = self.objects.remove(&id) {
                    self.by_topic.replace(Some(&object), None);
                    self.by_name.remove(&(object.spec.kind(), object.name));
                }
                self.partitionings.remove(&id);
                self.derive_partitions(id);
                self.connectors.remove(&id);
                self.prune_schemas();
                self.capturing_disconnects.remove(&id);
            }
            CatalogChange::SchemaAdded(schema) => {
                self.schemas.insert(*schema);
                self.prune_schemas();
            }
            CatalogChange::SchemaRemoved(name) => {
                for id in self.schemas.select(|id| id.name == name) {
                    self.schemas.rows.remove(&id);
                }
            }
            CatalogChange::Relocated(id, relocation) => _ = self.relocations.insert(id, relocation),
            CatalogChange::StatusSet(id, status) => {
                if status == DEFAULT_STATUS {
                    self.statuses.remove(&id);
                } else {
                    self.statuses.insert(id, status);
                }
            }
            CatalogChange::UsageSet(id, usage) => {
                if *usage == DEFAULT_USAGE {
                    self.usages.remove(&id);
                } else {
                    self.usages.insert(id, *usage);
                }
            }
        }
    }

    pub(crate) fn restore(&mut self, rows: Vec<(ObjectId, Object)>) {
        for (_, object) in rows {
            self.apply(CatalogChange::ObjectSet(object));
        }
    }

    pub(crate) fn restore_partitionings(&mut self, rows: Vec<(ObjectId, Partitioning)>) {
        for (id, partitioning) in rows {
            self.partitionings.insert(id, partitioning);
            self.derive_partitions(id);
        }
    }

    /// Takes constant time.
    pub fn definitions(&self) -> Definitions {
        Definitions {
            objects: self.objects.clone(),
            partitionings: self.partitionings.clone(),
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        self.objects
            .digest()
            .with(self.statuses.digest())
            .with(self.usages.digest())
            .with(self.relocations.digest())
            .with(self.partitionings.digest())
            .with(self.schemas.rows.digest())
            .with(self.last_id.digest())
    }

    pub(crate) fn validate(&self) {
        self.objects.validate();
        self.statuses.validate();
        self.usages.validate();
        self.relocations.validate();
        self.partitionings.validate();
        self.schemas.rows.validate();
        assert_eq!(self.by_name.len(), self.objects.len());
    }
}

impl CatalogCommand {
    pub const fn secrets(&self) -> Option<&Options> {
        match self {
            Self::Create { secrets, .. } | Self::Update { secrets, .. } => Some(secrets),
            Self::Delete { .. }
            | Self::SetStatus { .. }
            | Self::SetUsage { .. }
            | Self::Relocate { .. }
            | Self::SetPhase { .. }
            | Self::AddSchema { .. }
            | Self::DeleteSchema { .. }
            | Self::PruneEditions { .. } => None,
        }
    }

    fn secret_bytes(&self) -> usize {
        self.secrets().map_or(0, Options::encoded_bytes)
    }

    /// An upper bound on the encoded size.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let contents = match self {
            Self::Create { spec, .. } => spec.encoded_bytes(),
            Self::Update { expected, spec, .. } => expected.encoded_bytes() + spec.encoded_bytes(),
            Self::Delete { .. } | Self::Relocate { .. } | Self::SetPhase { .. } => 0,
            Self::AddSchema { descriptor_set, .. } => descriptor_set.len(),
            Self::DeleteSchema { name } => name.as_str().len(),
            Self::PruneEditions { numbers, .. } => 8 * numbers.len(),
            Self::SetStatus { id, status } => Statuses::row_bytes(id, status),
            Self::SetUsage { id, usage } => Usages::row_bytes(id, usage),
        };
        512 + contents + self.secret_bytes()
    }
}

pub(crate) struct Objects;

pub(crate) struct Statuses;

pub(crate) struct Usages;

impl Schema for Objects {
    const TAG: u8 = 90;
    type Key = ObjectId;
    type Value = Object;

    fn hash(id: &ObjectId, object: &Object, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_str(object.name.as_str());
        hasher.write_u64(object.created.get());
        object.spec.hash(hasher);
    }

    fn row_bytes(_: &ObjectId, object: &Object) -> usize {
        object.spec.encoded_bytes()
    }
}

impl Schema for Statuses {
    const TAG: u8 = 91;
    type Key = ObjectId;
    type Value = ObjectStatus;

    fn hash(id: &ObjectId, status: &ObjectStatus, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_u64(status.fill as u64);
        hasher.write_u64(u64::from(status.is_dropping));
        hasher.write_u64(u64::from(status.is_lagging));
        hasher.write_u64(u64::from(status.has_dead_letters));
        hasher.write_u64(u64::from(status.needs_publisher));
        for key in &status.refused_keys {
            hasher.write_u64(*key);
        }
    }

    fn row_bytes(_: &ObjectId, status: &ObjectStatus) -> usize {
        32 + 8 * status.refused_keys.len()
    }
}

impl Schema for Usages {
    const TAG: u8 = 89;
    type Key = ObjectId;
    type Value = ObjectUsage;

    fn hash(id: &ObjectId, usage: &ObjectUsage, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_option(usage.full_in_secs);
        hasher.write_option(usage.cap_bytes);
        hasher.write_u64(usage.waiting_bytes);
        hasher.write_u64(usage.dead_letter_bytes);
        let keys = usage.waiting_publishers.as_deref();
        hasher.write_option(keys.map(|keys| keys.len() as u64));
        for key in keys.unwrap_or_default() {
            hasher.write_u64(*key);
        }
        for holdings in [&usage.largest, &usage.largest_in_dead_letters] {
            hasher.write_u64(holdings.len() as u64);
            for holding in holdings {
                hasher.write_u64(u64::from(holding.percent));
                for name in [&holding.publisher.principal, &holding.publisher.client_id] {
                    hasher.write_u64(u64::from(name.is_some()));
                    hasher.write_str(name.as_deref().unwrap_or_default());
                }
            }
        }
    }

    fn row_bytes(_: &ObjectId, usage: &ObjectUsage) -> usize {
        let length = |name: &Option<String>| name.as_ref().map_or(0, String::len);
        let mut bytes = 96 + 8 * usage.waiting_publishers.as_ref().map_or(0, Vec::len);
        for holding in usage.largest.iter().chain(&usage.largest_in_dead_letters) {
            let publisher = &holding.publisher;
            bytes += 64 + length(&publisher.principal) + length(&publisher.client_id);
        }
        bytes
    }
}

impl Row for ObjectId {
    const TAG: u8 = 92;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{StreamInput, StreamStart};
    use crate::topic::filter::TopicFilter;

    const ACME: TenantId = TenantId::new(1);
    const OTHER: TenantId = TenantId::new(2);

    fn spec(kind: ObjectKind, tenant: TenantId, topic: &str) -> ObjectSpec {
        ObjectSpec::new(kind, vec![TopicFilter::in_tenant(tenant, topic).unwrap()])
    }

    fn spanning(kind: ObjectKind) -> ObjectSpec {
        let mut spec = spec(kind, TenantId::DEFAULT, "a/#");
        spec.topics.push(spec.topics[0].for_all_tenants().unwrap());
        spec
    }

    fn create(
        catalog: &mut Catalog,
        tenant: TenantId,
        name: &str,
        spec: ObjectSpec,
    ) -> Result<(), CatalogRejection> {
        let command = CatalogCommand::Create {
            name: ObjectName::in_tenant(tenant, name).unwrap(),
            spec,
            secrets: Options::default(),
        };
        catalog.execute(command, Timestamp::new(0))
    }

    #[test]
    fn object_names_nothing_of_another_tenant() {
        let catalog = &mut Catalog::default();
        create(catalog, OTHER, "s", spec(ObjectKind::Stream, OTHER, "#")).unwrap();
        let mut reader = spec(ObjectKind::Sink, ACME, "#");
        reader.sink_mut().unwrap().input = Some(StreamInput {
            stream: ObjectName::in_tenant(OTHER, "s").unwrap(),
            start: StreamStart::Latest,
            rewinds: 0,
        });
        for foreign in [
            spec(ObjectKind::Stream, OTHER, "#"),
            spec(ObjectKind::Queue, TenantId::DEFAULT, "#"),
            reader,
        ] {
            let result = create(catalog, ACME, "s", foreign);
            assert_eq!(result, Err(InvalidSpec::OtherTenant.into()));
        }
        create(catalog, ACME, "s", spec(ObjectKind::Stream, ACME, "#")).unwrap();
        let upstream = spec(ObjectKind::Source, TenantId::DEFAULT, "#");
        create(catalog, ACME, "s", upstream).unwrap();
    }

    #[test]
    fn only_a_sink_of_the_default_tenant_spans_tenants() {
        let catalog = &mut Catalog::default();
        let stream = create(
            catalog,
            TenantId::DEFAULT,
            "s",
            spanning(ObjectKind::Stream),
        );
        assert_eq!(stream, Err(InvalidSpec::Span.into()));
        assert!(create(catalog, ACME, "s", spanning(ObjectKind::Sink)).is_err());
        create(catalog, TenantId::DEFAULT, "s", spanning(ObjectKind::Sink)).unwrap();

        let mut matching = Vec::new();
        for tenant in [TenantId::DEFAULT, ACME] {
            catalog.find_matching(&tenant.qualify_topic("a/b"), &mut matching);
            assert_eq!(matching.len(), 1);
        }
        let sink = &catalog.get(matching[0]).unwrap().spec;
        assert_eq!(sink.plain_topics(), ["a/#"]);
    }

    #[test]
    fn changes_keep_the_index_of_topics_and_spare_earlier_clones() {
        let matches = |catalog: &Catalog, topic: &str| {
            let mut matching = Vec::new();
            catalog.find_matching(&ACME.qualify_topic(topic), &mut matching);
            matching
        };
        let stream = |topic| spec(ObjectKind::Stream, ACME, topic);
        let catalog = &mut Catalog::default();
        create(catalog, ACME, "edited", stream("a/#")).unwrap();
        let edited = matches(catalog, "a/1")[0];
        create(catalog, ACME, "deleted", stream("a/#")).unwrap();
        let deleted = matches(catalog, "a/1")[1];
        let earlier = catalog.clone();

        let update = CatalogCommand::Update {
            id: edited,
            expected: catalog.get(edited).unwrap().spec.clone(),
            spec: stream("b"),
            secrets: Options::default(),
        };
        catalog.execute(update, Timestamp::new(0)).unwrap();
        assert!(catalog.by_topic.is_built());
        assert_eq!(matches(catalog, "a/1"), [deleted]);
        let delete = CatalogCommand::Delete { id: deleted };
        catalog.execute(delete, Timestamp::new(0)).unwrap();
        assert!(matches(catalog, "a/1").is_empty());
        assert_eq!(matches(catalog, "b"), [edited]);
        assert_eq!(matches(&earlier, "a/1"), [edited, deleted]);
    }

    #[test]
    fn tenant_leaves_half_of_the_connectors_to_others() {
        let catalog = &mut Catalog::default();
        let sink = |tenant| spec(ObjectKind::Sink, tenant, "t");
        for number in 0..MAX_CONNECTORS / 2 {
            create(catalog, ACME, &number.to_string(), sink(ACME)).unwrap();
        }
        let result = create(catalog, ACME, "more", sink(ACME));
        assert_eq!(result, Err(CatalogRejection::TenantShare));
        create(catalog, OTHER, "more", sink(OTHER)).unwrap();
    }
}
