//! What a core says of itself to others that look for a cluster.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::member::Roles;
use crate::cluster::node_name::NodeName;
use crate::ids::{ClusterId, NodeId};

/// A node's word that it helps to form this cluster and no other. It is on the disk before
/// anybody hears of it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BootstrapPromise {
    /// Who is to form it, and gives this word to itself first.
    pub founder: NodeId,
    pub founder_name: NodeName,
    pub cluster: ClusterId,
}

/// A node as it answered.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeResponse {
    pub node: NodeId,
    pub name: NodeName,
    pub roles: Roles,
    /// That it is in, or has begun to form.
    pub cluster: Option<ClusterId>,
    /// It is on its way into a cluster that it has found.
    pub is_joining: bool,
    /// With how many cores it forms a cluster, if it does.
    pub expects: Option<u16>,
    pub promise: Option<BootstrapPromise>,
}
