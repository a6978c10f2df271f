//! Fixtures for this crate's unit tests: a cluster member, and a candidate (a node that asks to
//! join).

use crate::cluster::candidate::Candidate;
use crate::cluster::member::{Liveness, Member, Roles};
use crate::cluster::node_name::NodeName;
use crate::ids::{Incarnation, NodeId};

/// A core (Raft member) that is up and has never restarted. `id` must be at least 1.
#[allow(clippy::unwrap_used)]
pub(crate) fn member(id: u64, name: &str) -> Member {
    Member {
        id: NodeId::new(id),
        name: NodeName::new(name).unwrap(),
        roles: Roles::Core,
        // A stand-in for the node's public key.
        key: [id as u8; 32],
        addresses: vec!["10.0.0.1:4370".to_owned()],
        version: "0.1.0".to_owned(),
        // Increases whenever the node restarts or rejoins.
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        // The node is not leaving the cluster.
        retiring: false,
    }
}

/// The join candidate that corresponds to `member(id, name)`.
pub(crate) fn candidate(id: u64, name: &str) -> Candidate {
    let Member {
        id,
        name,
        roles,
        key,
        addresses,
        version,
        ..
    } = member(id, name);
    Candidate {
        id,
        name,
        roles,
        key,
        addresses,
        version,
    }
}
