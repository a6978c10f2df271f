//! What a core knows of its declarations file, which the node reads and applies.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::ObjectId;
use quorate_model::object::{Catalog, ObjectKind, ObjectName, Options};

/// This node's declarations file, which is applied again after a join.
pub trait Declarations: Send + Sync {
    /// Finds the objects and schemas that the file would create just as they are in `catalog`.
    /// `secrets` are those of the sinks and sources. No lock on the cluster state is held.
    fn unedited(
        &self,
        catalog: &Catalog,
        secrets: &BTreeMap<ObjectId, Options>,
        cluster_version: u16,
    ) -> DeclaredNames;
}

/// What the declarations file brings back after a join, and so is not data of the node's own.
#[derive(Debug, Default)]
pub struct DeclaredNames {
    pub objects: BTreeSet<(ObjectKind, ObjectName)>,
    pub schemas: BTreeSet<ObjectName>,
}
