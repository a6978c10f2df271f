use std::io;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::NodeId;
use quorate_raft_store::{RECOVERY_ADVICE, StoreError};
use quorate_transport::{CaError, CredentialsError, TransportError};

use crate::node::platform::DiskError;
use crate::state::core::StartError;

/// Why a node did not start, or cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{0}")]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("the socket for other nodes was not opened: {0}")]
    Socket(io::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Authority(#[from] CaError),
    #[error(
        "this node is {stored}, and its configuration says {configured}; a name is chosen once"
    )]
    OtherName {
        stored: NodeName,
        configured: NodeName,
    },
    #[error("this node joined as {stored}, and its configuration says {configured}")]
    OtherRoles { stored: Roles, configured: Roles },
    #[error(
        "this node is in the cluster {stored}, and its configuration says {configured}; \
         a cluster keeps its name"
    )]
    OtherCluster {
        stored: ClusterName,
        configured: ClusterName,
    },
    #[error("transport.cert is for {certificate}, and this node is {name} with the roles {roles}")]
    OtherCertificate {
        certificate: String,
        name: NodeName,
        roles: Roles,
    },
    #[error(
        "this node has promised to form a cluster with {founder}, and its configuration says that \
         it forms one alone"
    )]
    Promised { founder: NodeName },
    #[error("the Raft store of node {node} is missing. {advice}", advice = RECOVERY_ADVICE)]
    LogLost { node: NodeId },
    #[error(
        "another life of this node has begun: its data directory was copied, or set back to an \
         older state"
    )]
    Outlived,
    #[error("{0}")]
    Failed(String),
}
