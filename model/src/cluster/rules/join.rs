//! Rules for admitting a node to the member table: identity and name conflicts, and size limits.
//! Cores are the Raft members; replicants only serve MQTT clients.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::candidate::Candidate;
use crate::cluster::member::{Liveness, Member, Roles};
use crate::cluster::node_name::NodeName;
use crate::ids::{NodeId, Timestamp};
use crate::limits::{MAX_CORES, MAX_MEMBERS};

/// How long a replicant that is down keeps its name. Must be longer than a restart takes, or two
/// nodes with the same name would keep replacing each other.
const RESTART_GRACE_MS: u64 = 10_000;
/// How long a replicant that was admitted but has never been up keeps its name.
const FIRST_START_GRACE_MS: u64 = 60_000;

/// Why a node may not join. The messages are shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    #[error("node {node} was removed from this cluster; join again to be admitted as a new node")]
    Removed { node: NodeId },
    #[error(
        "the name {name} belongs to node {holder}; choose another, or force the old node to leave"
    )]
    NameTaken { name: NodeName, holder: NodeId },
    #[error(
        "node {node} is leaving the cluster; wait until it has left, \
then join again to be admitted as a new node"
    )]
    Retiring { node: NodeId },
    #[error("node {node} is already a member named {name}; its name cannot change")]
    NameChanged { node: NodeId, name: NodeName },
    #[error(
        "node {node} is already a member with roles {roles}; it must leave before changing roles"
    )]
    RolesChanged { node: NodeId, roles: Roles },
    #[error("node {node} is already a member and was admitted with a different key")]
    KeyMismatch { node: NodeId },
    #[error("the node's addresses or version exceed the size limits")]
    AttributesTooLong,
    #[error("the cluster has reached its limit of {limit} members")]
    Full { limit: u64 },
    #[error(
        "the cluster has reached its limit of {limit} cores; \
join the node as a replicant, or remove a core first"
    )]
    TooManyCores { limit: u64 },
    #[error("node {node} has an ID from an older version; start it with an empty data directory")]
    LegacyId { node: NodeId },
}

/// Checks whether `candidate` may join, and returns the member that it replaces, if any.
///
/// A replicant that loses its disk comes back with a new ID, so a new replicant replaces one of the
/// same name that has been down long enough. Joining is idempotent: a member may join again with
/// the same name, roles and public key, unless it is leaving (`retiring`).
///
/// `was_removed` says that the candidate's ID belonged to a member that has since been removed.
pub fn check_join<'a>(
    members: impl Iterator<Item = &'a Member>,
    was_removed: bool,
    candidate: &Candidate,
    now: Timestamp,
) -> Result<Option<NodeId>, JoinRefusal> {
    let node = candidate.id;
    if was_removed {
        return Err(JoinRefusal::Removed { node });
    }
    // The ID is in the range reserved for internal pseudo nodes, which only older versions
    // assigned.
    if !node.is_real_node() {
        return Err(JoinRefusal::LegacyId { node });
    }
    if !candidate.is_within_limits() {
        return Err(JoinRefusal::AttributesTooLong);
    }
    let (mut count, mut cores) = (0, 0);
    let mut is_member = false;
    let mut replaced = None;
    for member in members {
        count += 1;
        cores += usize::from(member.roles.is_core());
        if member.id == node {
            is_member = true;
            if member.retiring {
                return Err(JoinRefusal::Retiring { node });
            }
            check_unchanged(member, candidate)?;
        } else if member.name == candidate.name && can_replace(member, candidate, now) {
            replaced = Some(member.id);
            count -= 1;
        } else if member.name == candidate.name {
            return Err(JoinRefusal::NameTaken {
                name: candidate.name.clone(),
                holder: member.id,
            });
        }
    }
    if is_member {
        return Ok(None);
    }
    if count >= MAX_MEMBERS {
        let limit = MAX_MEMBERS as u64;
        return Err(JoinRefusal::Full { limit });
    }
    if candidate.roles.is_core() && cores >= MAX_CORES {
        let limit = MAX_CORES as u64;
        return Err(JoinRefusal::TooManyCores { limit });
    }
    Ok(replaced)
}

fn can_replace(member: &Member, candidate: &Candidate, now: Timestamp) -> bool {
    let Liveness::Down { since } = member.liveness else {
        return false;
    };
    // The incarnation counts the member's starts, so 0 means that it has never been up.
    let grace_ms = match member.incarnation.get() {
        0 => FIRST_START_GRACE_MS,
        _ => RESTART_GRACE_MS,
    };
    let are_replicants = !member.roles.is_core() && !candidate.roles.is_core();
    are_replicants && now.millis_since(since) > grace_ms
}

fn check_unchanged(member: &Member, candidate: &Candidate) -> Result<(), JoinRefusal> {
    let node = member.id;
    if member.key != candidate.key {
        return Err(JoinRefusal::KeyMismatch { node });
    }
    if member.name != candidate.name {
        let name = member.name.clone();
        return Err(JoinRefusal::NameChanged { node, name });
    }
    if member.roles != candidate.roles {
        let roles = member.roles;
        return Err(JoinRefusal::RolesChanged { node, roles });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;
    use crate::samples::{candidate, member};

    const NOW: Timestamp = Timestamp::new(1_000);

    #[test]
    fn conflicting_or_oversized_candidates_are_refused() {
        let members = [member(1, "core1@h"), member(2, "core2@h")];
        let check = |was_removed, candidate: &Candidate| {
            check_join(members.iter(), was_removed, candidate, NOW)
        };
        let check_message =
            |candidate: &Candidate| check(false, candidate).map_err(|e| e.to_string());

        assert_eq!(check(false, &candidate(3, "core3@h")), Ok(None));
        assert_eq!(check(false, &candidate(2, "core2@h")), Ok(None));
        assert!(matches!(
            check(true, &candidate(3, "core3@h")),
            Err(JoinRefusal::Removed { .. })
        ));
        assert_eq!(
            check_message(&candidate(3, "core2@h")),
            Err("the name core2@h belongs to node 0000000000000002; choose another, or force the old node to leave".into())
        );
        assert!(matches!(
            check(false, &candidate(2, "other@h")),
            Err(JoinRefusal::NameChanged { .. })
        ));
        let mut other_roles = candidate(2, "core2@h");
        other_roles.roles = Roles::Replicant;
        assert!(matches!(
            check(false, &other_roles),
            Err(JoinRefusal::RolesChanged {
                roles: Roles::Core,
                ..
            })
        ));
        let mut other_key = candidate(2, "core2@h");
        other_key.key = [9; 32];
        let node = NodeId::new(2);
        assert_eq!(
            check(false, &other_key),
            Err(JoinRefusal::KeyMismatch { node })
        );
        let mut long_version = candidate(3, "core3@h");
        long_version.version = "v".repeat(65);
        assert_eq!(
            check(false, &long_version),
            Err(JoinRefusal::AttributesTooLong)
        );
    }

    #[test]
    fn replicant_replaces_down_member_of_the_same_name() {
        let mut members = [member(1, "core1@h"), member(2, "rep@h")];
        members[1].roles = Roles::Replicant;
        let mut newcomer = candidate(3, "rep@h");
        newcomer.roles = Roles::Replicant;
        let name_taken = |holder| {
            let name = newcomer.name.clone();
            let holder = NodeId::new(holder);
            Err(JoinRefusal::NameTaken { name, holder })
        };
        let check = |members: &[Member], now: u64| {
            check_join(members.iter(), false, &newcomer, Timestamp::new(now))
        };
        assert_eq!(check(&members, 0), name_taken(2));
        let since = Timestamp::new(1_000);
        members[1].liveness = Liveness::Down { since };
        assert_eq!(check(&members, 11_000), name_taken(2));
        assert_eq!(check(&members, 11_001), Ok(Some(NodeId::new(2))));
        // A member that has never been up may still be starting, so it gets longer.
        members[1].incarnation = Incarnation::new(0);
        assert_eq!(check(&members, 61_000), name_taken(2));
        assert_eq!(check(&members, 61_001), Ok(Some(NodeId::new(2))));
        // A core holds Raft state and is never replaced automatically.
        members[1].roles = Roles::Both;
        assert_eq!(check(&members, 61_001), name_taken(2));
    }

    #[test]
    fn leaving_member_cannot_rejoin() {
        let mut members = [member(1, "core1@h"), member(2, "core2@h")];
        members[1].retiring = true;
        let check = |candidate: &Candidate| check_join(members.iter(), false, candidate, NOW);
        let node = NodeId::new(2);
        let refusal = JoinRefusal::Retiring { node };
        assert_eq!(
            refusal.to_string(),
            "node 0000000000000002 is leaving the cluster; wait until it has left, \
then join again to be admitted as a new node"
        );
        // `Retiring` takes precedence over `NameChanged`, whose advice would not help.
        for name in ["core2@h", "other@h"] {
            assert_eq!(check(&candidate(2, name)), Err(refusal.clone()));
        }
        assert_eq!(check(&candidate(1, "core1@h")), Ok(None));
        assert!(matches!(
            check(&candidate(3, "core2@h")),
            Err(JoinRefusal::NameTaken { .. })
        ));
    }

    #[test]
    fn full_cluster_admits_only_existing_members() {
        let members: Vec<_> = (1..=MAX_MEMBERS as u64)
            .map(|id| Member {
                roles: Roles::Replicant,
                ..member(id, &format!("n{id}@h"))
            })
            .collect();
        let check = |candidate: &Candidate| check_join(members.iter(), false, candidate, NOW);
        let mut existing = candidate(7, "n7@h");
        existing.roles = Roles::Replicant;
        assert_eq!(check(&existing), Ok(None));
        assert!(matches!(
            check(&candidate(MAX_MEMBERS as u64 + 1, "new@h")),
            Err(JoinRefusal::Full { .. })
        ));
    }

    #[test]
    fn core_count_has_its_own_limit() {
        let mut members: Vec<_> = (1..=MAX_CORES as u64)
            .map(|id| member(id, &format!("n{id}@h")))
            .collect();
        let check = |members: &[Member], candidate: &Candidate| {
            check_join(members.iter(), false, candidate, NOW)
        };
        let limit = MAX_CORES as u64;
        let too_many = Err(JoinRefusal::TooManyCores { limit });
        let mut newcomer = candidate(limit + 1, "new@h");
        assert_eq!(check(&members, &newcomer), too_many);
        newcomer.roles = Roles::Both;
        assert_eq!(check(&members, &newcomer), too_many);
        newcomer.roles = Roles::Replicant;
        assert_eq!(check(&members, &newcomer), Ok(None));
        // An existing core can still rejoin.
        assert_eq!(check(&members, &candidate(limit, "n15@h")), Ok(None));
        members[4].roles = Roles::Replicant;
        assert_eq!(check(&members, &candidate(limit + 1, "new@h")), Ok(None));
    }
}
