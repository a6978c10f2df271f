//! The Protobuf schemas that rules decode with: `/api/v1/schemas`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The latest version of a schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaInfo {
    /// The name that `schema_decode` takes.
    pub name: String,
    /// Starts at 1, and rises with each update.
    pub version: u32,
    /// When this version was stored, in RFC 3339 format.
    pub created: String,
    /// Size of its descriptor set, in bytes.
    pub bytes: u64,
    /// The sinks that use any version, in their rule or for waiting messages.
    pub sinks: Vec<String>,
    /// The earlier versions that sinks still use, oldest first.
    pub earlier_versions: Vec<u32>,
}

/// A schema with its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaDetails {
    /// Its version and users.
    pub schema: SchemaInfo,
    /// The full names of its message types, sorted.
    pub message_types: Vec<String>,
    /// Its descriptor set, in Base64.
    pub descriptor_set: String,
}

/// Request to create a schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchema {
    /// Letters, digits, `_`, `-` and `.`.
    pub name: String,
    /// The output of `protoc --include_imports --descriptor_set_out`, in Base64.
    pub descriptor_set: String,
}

/// Request to replace a schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaUpdate {
    /// The output of `protoc --include_imports --descriptor_set_out`, in Base64.
    pub descriptor_set: String,
}
