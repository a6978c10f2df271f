//! The Protobuf *schemas* with which rules decode payloads. The state machine does not interpret
//! them; `quorate-connectors` does.
//!
//! A version never changes, and each edition of a sink names the ones that it uses. Replacing a
//! schema is thus an edit of its sinks, and their waiting messages keep the earlier version.

use std::fmt;
use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use super::definition::ObjectName;
use crate::digest::RowHasher;
use crate::ids::{TenantId, Timestamp};
use crate::table::{Schema, Table};

pub const MAX_SCHEMA_BYTES: usize = 256 * 1024;
/// This and `MAX_TOTAL_SCHEMA_BYTES` count each version.
pub const MAX_SCHEMAS: usize = 256;
pub const MAX_TOTAL_SCHEMA_BYTES: usize = 8 << 20;

/// One version of a schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct SchemaId {
    pub name: ObjectName,
    /// From 1.
    pub version: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PayloadSchema {
    pub id: SchemaId,
    pub created: Timestamp,
    /// An encoded `FileDescriptorSet`.
    pub descriptor_set: Vec<u8>,
}

/// Holds the latest version of each schema, and the earlier ones that a sink uses. Cloning takes
/// constant time.
#[derive(Clone, Debug, Default)]
pub struct SchemaRegistry {
    pub(crate) rows: Table<PayloadSchemas>,
}

impl SchemaId {
    pub(super) const MAX_ENCODED_BYTES: usize = 160;

    /// Adds nothing for an empty list.
    pub(super) fn hash_all(ids: &[Self], hasher: &mut RowHasher) {
        for id in ids {
            id.hash(hasher);
        }
    }

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_str(self.name.as_str());
        hasher.write_u64(self.version.into());
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} version {}", self.name.plain(), self.version)
    }
}

impl SchemaRegistry {
    pub fn get(&self, id: &SchemaId) -> Option<&PayloadSchema> {
        self.rows.get(id).map(Arc::as_ref)
    }

    pub fn latest(&self, name: &ObjectName) -> Option<&PayloadSchema> {
        let last = SchemaId {
            name: name.clone(),
            version: u32::MAX,
        };
        let (id, schema) = self.rows.last_up_to(&last)?;
        (id.name == *name).then_some(schema.as_ref())
    }

    /// All versions, by name and then oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &PayloadSchema> {
        self.rows.iter().map(|(_, schema)| schema.as_ref())
    }

    /// Like [`Self::iter`].
    pub fn of_tenant(&self, tenant: TenantId) -> impl Iterator<Item = &PayloadSchema> {
        let all = self.iter();
        all.filter(move |schema| schema.id.name.tenant() == tenant)
    }

    pub fn is_latest(&self, id: &SchemaId) -> bool {
        self.latest(&id.name).is_some_and(|latest| latest.id == *id)
    }

    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        let total: usize = self.iter().map(|schema| schema.descriptor_set.len()).sum();
        bytes <= MAX_SCHEMA_BYTES
            && self.rows.len() < MAX_SCHEMAS
            && total + bytes <= MAX_TOTAL_SCHEMA_BYTES
    }

    /// Whether one more version would stay within the share of `tenant`.
    pub(super) fn has_room_in(&self, tenant: TenantId, bytes: usize) -> bool {
        let size = |schema: &PayloadSchema| schema.descriptor_set.len();
        let total_bytes: usize = self.iter().map(size).sum();
        let own_bytes: usize = self.of_tenant(tenant).map(size).sum();
        let own = self.of_tenant(tenant).count();
        tenant.has_room(own, self.rows.len(), MAX_SCHEMAS)
            && tenant.has_room_for(bytes, own_bytes, total_bytes, MAX_TOTAL_SCHEMA_BYTES)
    }

    /// The registry as it would be with `schema`, for planning changes that depend on it.
    #[must_use]
    pub fn with(mut self, schema: PayloadSchema) -> Self {
        self.insert(schema);
        self
    }

    pub(crate) fn insert(&mut self, schema: PayloadSchema) {
        self.rows.insert(schema.id.clone(), Arc::new(schema));
    }

    pub(super) fn select(&self, is_selected: impl Fn(&SchemaId) -> bool) -> Vec<SchemaId> {
        let ids = self.iter().map(|schema| &schema.id);
        ids.filter(|id| is_selected(id)).cloned().collect()
    }
}

pub(crate) struct PayloadSchemas;

impl Schema for PayloadSchemas {
    const TAG: u8 = 201;
    type Key = SchemaId;
    type Value = Arc<PayloadSchema>;

    fn hash(id: &SchemaId, schema: &Arc<PayloadSchema>, hasher: &mut RowHasher) {
        id.hash(hasher);
        hasher.write_u64(schema.created.get());
        hasher.write_bytes(&schema.descriptor_set);
    }

    fn row_bytes(_: &SchemaId, schema: &Arc<PayloadSchema>) -> usize {
        32 + SchemaId::MAX_ENCODED_BYTES + schema.descriptor_set.len()
    }
}
