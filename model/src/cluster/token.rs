//! Join tokens: expiring credentials that an operator creates and a node presents to join the
//! cluster.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::member::Roles;
use crate::ids::{NodeId, Timestamp};

/// Length of an Ed25519 public key.
pub const TOKEN_KEY_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Token {
    pub role: TokenRole,
    /// The token's public key. The private key is the token's secret, which the cluster does not
    /// store.
    pub key: [u8; TOKEN_KEY_BYTES],
    pub created: Timestamp,
    pub created_by: NodeId,
    pub expires: Timestamp,
    /// The node that this token admitted, if its role is `Core`. Such tokens are single-use.
    pub used_by: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TokenRole {
    /// A single node with the core role, with or without the replicant role.
    Core,
    /// Any number of nodes that have only the replicant role.
    Replicant,
}

impl Token {
    pub fn has_expired(&self, now: Timestamp) -> bool {
        now >= self.expires
    }
}

impl TokenRole {
    pub fn admits(self, roles: Roles) -> bool {
        match self {
            Self::Core => roles.is_core(),
            Self::Replicant => roles == Roles::Replicant,
        }
    }
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Core => "core",
            Self::Replicant => "replicant",
        })
    }
}
