//! Messages exchanged during bootstrap, when new cores (Raft members) probe each other to find an
//! existing cluster or to agree on which of them (the founder) creates one.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::member::Roles;
use crate::cluster::node_name::NodeName;
use crate::ids::{ClusterId, NodeId};

/// A node's promise to help form this cluster and no other. It is persisted before any other node
/// learns of it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BootstrapPromise {
    /// The node that will create the cluster. It makes this promise itself before it asks the other
    /// cores to make it too.
    pub founder: NodeId,
    pub founder_name: NodeName,
    pub cluster: ClusterId,
}

/// A node's bootstrap status, as reported in response to a probe.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeResponse {
    pub node: NodeId,
    pub name: NodeName,
    pub roles: Roles,
    /// The cluster that the node belongs to or is already creating. A promise alone does not set
    /// this field.
    pub cluster: Option<ClusterId>,
    /// The node is in the process of joining a cluster that it has found.
    pub is_joining: bool,
    /// The node's `cluster.bootstrap_expect`: how many cores it needs to form a cluster. `None` if
    /// it only joins existing clusters.
    pub expected_cores: Option<u16>,
    pub promise: Option<BootstrapPromise>,
}
