//! A node that asks to join the cluster, and the credential that admits it.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::member::{NODE_KEY_BYTES, Roles, exceeded_attribute_limit};
use crate::cluster::node_name::NodeName;
use crate::ids::{NodeId, TokenId};

/// The attributes that a joining node reports about itself. The cluster assigns the remaining
/// fields of its `Member` record.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Candidate {
    pub id: NodeId,
    pub name: NodeName,
    pub roles: Roles,
    /// The public key for which the node's certificate will be issued.
    pub key: [u8; NODE_KEY_BYTES],
    pub addresses: Vec<String>,
    /// The version of the software that the node runs.
    pub version: String,
}

/// How a candidate authenticated. The core (Raft member) that proposes the join has already checked
/// that the candidate holds the credential, so this records only which one it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum JoinCredential {
    Token(TokenId),
    /// The cores' shared secret, which admits a node with any roles.
    Cookie,
    /// The certified key of the core that the candidate replaces.
    Certificate,
    /// The shared secret that admits only replicants.
    ReplicantSecret,
}

impl Candidate {
    pub fn is_within_limits(&self) -> bool {
        exceeded_attribute_limit(&self.addresses, &self.version).is_none()
    }
}

impl fmt::Display for JoinCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(id) => write!(f, "token {id}"),
            Self::Cookie => f.write_str("cookie"),
            Self::Certificate => f.write_str("certificate"),
            Self::ReplicantSecret => f.write_str("replicant secret"),
        }
    }
}
