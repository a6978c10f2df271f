//! Rules for admitting a node to the member table: identity and name conflicts, and size limits.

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
    let mut count = 0;
    let mut cores = 0;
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
    // A replicant's credential admits any number of nodes, which must not keep a core out.
    let reserved = if candidate.roles.is_core() {
        0
    } else {
        MAX_CORES.saturating_sub(cores)
    };
    if count + reserved >= MAX_MEMBERS {
        let limit = (MAX_MEMBERS - reserved) as u64;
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
    use std::assert_matches;

    use super::*;
    use crate::ids::Incarnation;
    use crate::samples::{candidate, core, member, named, replicant};

    const NOW: Timestamp = Timestamp::new(1_000);

    fn check(members: &[Member], candidate: &Candidate) -> Result<Option<NodeId>, JoinRefusal> {
        check_join(members.iter(), false, candidate, NOW)
    }

    #[test]
    fn conflicting_or_oversized_candidates_are_refused() {
        let members = [1, 2].map(core).map(member);
        assert_eq!(check(&members, &core(3)), Ok(None));
        assert_eq!(check(&members, &core(2)), Ok(None));
        let removed = check_join(members.iter(), true, &core(3), NOW);
        assert_matches!(removed, Err(JoinRefusal::Removed { .. }));
        let name_taken = check(&members, &named("core2@h", core(3))).unwrap_err();
        assert_eq!(
            name_taken.to_string(),
            "the name core2@h belongs to node 0000000000000002; choose another, or force the old \
             node to leave"
        );
        let mut other_key = core(2);
        let mut long_version = core(3);
        other_key.key = [9; 32];
        long_version.version = "v".repeat(65);
        let node = NodeId::new(2);
        let name = core(2).name;
        let roles = Roles::Core;
        for (candidate, refusal) in [
            (
                named("other@h", core(2)),
                JoinRefusal::NameChanged { node, name },
            ),
            (replicant(2), JoinRefusal::RolesChanged { node, roles }),
            (other_key, JoinRefusal::KeyMismatch { node }),
            (long_version, JoinRefusal::AttributesTooLong),
        ] {
            assert_eq!(check(&members, &candidate), Err(refusal));
        }
    }

    #[test]
    fn replicant_replaces_down_member_of_the_same_name() {
        let mut members = [core(1), replicant(2)].map(member);
        let newcomer = named("core2@h", replicant(3));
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
        // A core holds Raft state, so only `Command::ReplaceMember` replaces it.
        members[1].roles = Roles::Both;
        assert_eq!(check(&members, 61_001), name_taken(2));
    }

    #[test]
    fn leaving_member_cannot_rejoin() {
        let mut members = [1, 2].map(core).map(member);
        members[1].retiring = true;

        let node = NodeId::new(2);
        let refusal = JoinRefusal::Retiring { node };
        assert_eq!(
            refusal.to_string(),
            "node 0000000000000002 is leaving the cluster; wait until it has left, \
then join again to be admitted as a new node"
        );
        // `Retiring` takes precedence over `NameChanged`, whose advice would not help.
        for name in ["core2@h", "other@h"] {
            assert_eq!(check(&members, &named(name, core(2))), Err(refusal.clone()));
        }
        assert_eq!(check(&members, &core(1)), Ok(None));
        let result = check(&members, &named("core2@h", core(3)));
        assert_matches!(result, Err(JoinRefusal::NameTaken { .. }));
    }

    #[test]
    fn full_cluster_admits_only_existing_members() {
        let limit = MAX_MEMBERS as u64;
        let members: Vec<_> = (1..=limit).map(replicant).map(member).collect();
        assert_eq!(check(&members, &replicant(7)), Ok(None));
        let full = Err(JoinRefusal::Full { limit });
        assert_eq!(check(&members, &core(limit + 1)), full);
    }

    #[test]
    fn replicants_cannot_fill_the_slots_of_cores() {
        let limit = (MAX_MEMBERS - MAX_CORES) as u64;
        let members: Vec<_> = (1..=limit).map(replicant).map(member).collect();
        assert_eq!(check(&members[1..], &replicant(limit + 1)), Ok(None));
        let full = Err(JoinRefusal::Full { limit });
        assert_eq!(check(&members, &replicant(limit + 1)), full);
        assert_eq!(check(&members, &core(limit + 1)), Ok(None));
    }

    #[test]
    fn core_count_has_its_own_limit() {
        let limit = MAX_CORES as u64;
        let mut members: Vec<_> = (1..=limit).map(core).map(member).collect();
        for roles in [Roles::Core, Roles::Both] {
            let result = check(&members, &candidate(limit + 1, roles));
            assert_eq!(result, Err(JoinRefusal::TooManyCores { limit }), "{roles}");
        }
        assert_eq!(check(&members, &replicant(limit + 1)), Ok(None));
        // An existing core can still rejoin.
        assert_eq!(check(&members, &core(limit)), Ok(None));
        members[4].roles = Roles::Replicant;
        assert_eq!(check(&members, &core(limit + 1)), Ok(None));
    }
}
