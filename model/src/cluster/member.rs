//! A node's record in the cluster's member table: identity, roles, incarnation and liveness.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::lease::Lease;
use crate::cluster::node_name::NodeName;
use crate::ids::{Incarnation, NodeId, Timestamp};
use crate::limits::{CommandLimit, MAX_ADDRESS_BYTES, MAX_ADDRESSES, MAX_VERSION_BYTES};

/// Length of an Ed25519 public key.
pub const NODE_KEY_BYTES: usize = 32;

/// `name`, `roles` and `key` never change for a given `id`. `incarnation` never decreases, and a
/// member that is down comes up only under a higher one.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    pub roles: Roles,
    /// The public key that the node was admitted with. A repeated join request for this member must
    /// prove possession of the private key.
    pub key: [u8; NODE_KEY_BYTES],
    pub addresses: Vec<String>,
    /// The release that the node runs. It may end with `NO_KAFKA_SUFFIX`.
    pub version: String,
    /// The newest cluster version that this release supports.
    pub max_version: u16,
    /// The bytes of memory that the node may use, if known. They bound the default quotas.
    pub memory_limit: Option<u64>,
    /// Increases whenever the node restarts or rejoins. Requests from earlier incarnations are
    /// rejected.
    pub incarnation: Incarnation,
    pub liveness: Liveness,
    /// Matters only while the node is up and has the replicant role.
    pub lease: Lease,
    /// The node is leaving the cluster; this cannot be undone. A core remains a member and keeps
    /// voting until Raft has removed it from the voters: a group of two could not commit the
    /// removal of a voter that had already gone.
    pub retiring: bool,
}

/// A core stores the cluster state as a Raft member; a replicant serves MQTT clients. One process
/// can be both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Roles {
    Core,
    Replicant,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Liveness {
    Up,
    /// The node has joined but not yet started, or it has stopped, or stayed suspended for too long.
    Down {
        since: Timestamp,
    },
}

impl Roles {
    pub const fn is_core(self) -> bool {
        matches!(self, Self::Core | Self::Both)
    }

    pub const fn is_replicant(self) -> bool {
        matches!(self, Self::Replicant | Self::Both)
    }
}

impl Member {
    pub fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    /// A suspended node keeps its clients and routes, but no other node waits for it.
    pub fn is_suspended(&self) -> bool {
        self.is_up() && self.lease.is_suspended
    }

    /// Whether the node may be acknowledging the packets of clients.
    pub fn is_serving(&self) -> bool {
        self.is_up() && self.roles.is_replicant() && !self.lease.is_suspended
    }

    /// Whether this is a core that is not leaving, and so should be or become a Raft voter.
    pub fn is_staying_core(&self) -> bool {
        self.roles.is_core() && !self.retiring
    }

    /// Whether this node must be upgraded before the cluster version can become `version`. A
    /// replicant that is down need not: it holds no data, and is refused if it returns.
    pub fn blocks_upgrade_to(&self, version: u16) -> bool {
        self.max_version < version && (self.is_up() || self.roles.is_core())
    }

    pub fn is_within_limits(&self) -> bool {
        exceeded_attribute_limit(&self.addresses, &self.version).is_none()
    }
}

/// Returns the kind and value of the first size limit that a node's addresses or version exceed.
pub(crate) fn exceeded_attribute_limit(
    addresses: &[String],
    version: &str,
) -> Option<(CommandLimit, usize)> {
    let longest = addresses.iter().map(String::len).max().unwrap_or(0);
    let count = addresses.len();
    let version = version.len();
    let checks = [
        (count, CommandLimit::MemberAddresses, MAX_ADDRESSES),
        (longest, CommandLimit::MemberAddress, MAX_ADDRESS_BYTES),
        (version, CommandLimit::MemberVersion, MAX_VERSION_BYTES),
    ];
    let mut exceeded = checks.into_iter().filter(|(size, _, limit)| size > limit);
    exceeded.next().map(|(_, kind, limit)| (kind, limit))
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Core => "core",
            Self::Replicant => "replicant",
            Self::Both => "core,replicant",
        })
    }
}
