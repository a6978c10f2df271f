//! Fatal errors of a core node. The messages are shown to operators, mostly at startup.

use std::io;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::NodeId;
use quorate_model::version::TooOld;
use quorate_raft_store::StoreError;
use quorate_transport::{CaError, CredentialsError, TransportError};

use crate::local::platform::DiskError;
use crate::raft::replica::StartError;

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{0}")]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("failed to bind the cluster transport socket: {0}")]
    Socket(io::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Authority(#[from] CaError),
    #[error(
        "the data directory belongs to node {stored}, but node.name is {configured}; a node \
         cannot be renamed, so restore node.name or use another data directory"
    )]
    NameMismatch {
        stored: NodeName,
        configured: NodeName,
    },
    #[error(
        "this node joined as {stored}, but node.roles is {configured}; restore node.roles, or \
         leave the cluster before changing it"
    )]
    RolesMismatch { stored: Roles, configured: Roles },
    #[error(
        "this node is in cluster {stored}, but cluster.name is {configured}; a cluster cannot be \
         renamed, so restore cluster.name"
    )]
    ClusterNameMismatch {
        stored: ClusterName,
        configured: ClusterName,
    },
    #[error("transport.cert is for {certificate}, but this node is {name} with roles {roles}")]
    CertificateMismatch {
        certificate: String,
        name: NodeName,
        roles: Roles,
    },
    /// During bootstrap, this node gave its promise to `founder`.
    #[error(
        "this node promised during bootstrap to form a cluster with {founder}, but is now \
         configured to form one on its own"
    )]
    AlreadyPromised { founder: NodeName },
    #[error("the Raft store of node {node} is missing")]
    StoreMissing { node: NodeId },
    #[error("{reason}; this node knows no other core to rebuild it from, and has deleted nothing")]
    Unrepairable { reason: String },
    #[error(
        "the identity file is damaged or missing, and without discovery this node cannot find its \
         cluster; it has deleted nothing"
    )]
    IdentityLost,
    #[error("the restore of a backup into this data directory has not finished")]
    RestoreInterrupted,
    #[error(transparent)]
    ClusterTooOld(#[from] TooOld),
    #[error("{0}")]
    Failed(String),
}

impl NodeError {
    /// Whether a store has lost data, which only a rebuild from the other cores can restore.
    pub(crate) const fn is_damage(&self) -> bool {
        match self {
            Self::Store(error) | Self::Start(StartError::Store(error)) => error.is_damage(),
            Self::StoreMissing { .. } => true,
            _ => false,
        }
    }
}
