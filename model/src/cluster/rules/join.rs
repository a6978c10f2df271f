//! Who may become a member, and why not.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::candidate::Candidate;
use crate::cluster::member::{Liveness, Member, Roles};
use crate::cluster::node_name::NodeName;
use crate::ids::{NodeId, Timestamp};
use crate::limits::{MAX_CORES, MAX_MEMBERS};

/// How long a replicant that is down keeps its name: longer than a restart takes, or two of the same
/// name would replace each other.
const RESTART_MS: u64 = 10_000;
/// The same for one that was admitted and has never been up.
const ARRIVAL_MS: u64 = 60_000;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    #[error(
        "node {node} was removed from this cluster; join again, and it is admitted as a new node"
    )]
    Entombed { node: NodeId },
    #[error(
        "the name {name} belongs to node {holder}; choose another, or force the old node to leave"
    )]
    NameTaken { name: NodeName, holder: NodeId },
    #[error(
        "node {node} is leaving the cluster; wait until it has left, \
         then join again, and it is admitted as a new node"
    )]
    Retiring { node: NodeId },
    #[error("node {node} is a member under the name {name}, which cannot change")]
    NameChanged { node: NodeId, name: NodeName },
    #[error("node {node} is a member with the roles {roles}; it must leave before it takes others")]
    RolesChanged { node: NodeId, roles: Roles },
    #[error("node {node} is a member, and was admitted with another key")]
    OtherKey { node: NodeId },
    #[error("its addresses or its version are too long")]
    AttributesTooLong,
    #[error("the cluster has {limit} members, which is the most it can have")]
    Full { limit: u64 },
    #[error(
        "the cluster has {limit} cores, which is the most it can have; \
         let the node join as a replicant, or let a core leave first"
    )]
    TooManyCores { limit: u64 },
    #[error(
        "node {node} has its id from an older version; let it begin with an empty data directory"
    )]
    OldId { node: NodeId },
}

/// Whether `candidate` may join, and whom it replaces: a replicant that is down and has its name,
/// since replicants may lose their disks. A member that joins again with the same name,
/// roles and key is let through: joining is idempotent, until it is to leave.
pub fn check_join<'a>(
    members: impl Iterator<Item = &'a Member>,
    entombed: bool,
    candidate: &Candidate,
    now: Timestamp,
) -> Result<Option<NodeId>, JoinRefusal> {
    let node = candidate.id;
    if entombed {
        return Err(JoinRefusal::Entombed { node });
    }
    if !node.is_member() {
        return Err(JoinRefusal::OldId { node });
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
        } else if member.name == candidate.name && is_replaced(member, candidate, now) {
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

fn is_replaced(member: &Member, candidate: &Candidate, now: Timestamp) -> bool {
    let Liveness::Down { since } = member.liveness else {
        return false;
    };
    let keeps_it_ms = match member.incarnation.get() {
        0 => ARRIVAL_MS,
        _ => RESTART_MS,
    };
    let are_replicants = !member.roles.is_core() && !candidate.roles.is_core();
    are_replicants && now.millis_since(since) > keeps_it_ms
}

fn check_unchanged(member: &Member, candidate: &Candidate) -> Result<(), JoinRefusal> {
    let node = member.id;
    if member.key != candidate.key {
        return Err(JoinRefusal::OtherKey { node });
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
    fn the_reasons() {
        let members = [member(1, "core1@h"), member(2, "core2@h")];
        let check =
            |entombed, candidate: &Candidate| check_join(members.iter(), entombed, candidate, NOW);
        let refused = |candidate: &Candidate| check(false, candidate).map_err(|e| e.to_string());

        assert_eq!(check(false, &candidate(3, "core3@h")), Ok(None));
        assert_eq!(check(false, &candidate(2, "core2@h")), Ok(None));
        assert!(matches!(
            check(true, &candidate(3, "core3@h")),
            Err(JoinRefusal::Entombed { .. })
        ));
        assert_eq!(
            refused(&candidate(3, "core2@h")),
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
            Err(JoinRefusal::OtherKey { node })
        );
        let mut chatty = candidate(3, "core3@h");
        chatty.version = "v".repeat(65);
        assert_eq!(check(false, &chatty), Err(JoinRefusal::AttributesTooLong));
    }

    #[test]
    fn a_replicant_that_has_lost_its_disk_replaces_itself() {
        let mut members = [member(1, "core1@h"), member(2, "rep@h")];
        members[1].roles = Roles::Replicant;
        let mut new = candidate(3, "rep@h");
        new.roles = Roles::Replicant;
        let refused = |holder| {
            let name = new.name.clone();
            let holder = NodeId::new(holder);
            Err(JoinRefusal::NameTaken { name, holder })
        };
        let check = |members: &[Member], now: u64| {
            check_join(members.iter(), false, &new, Timestamp::new(now))
        };
        assert_eq!(check(&members, 0), refused(2));
        let since = Timestamp::new(1_000);
        members[1].liveness = Liveness::Down { since };
        assert_eq!(check(&members, 11_000), refused(2));
        assert_eq!(check(&members, 11_001), Ok(Some(NodeId::new(2))));
        // It may be on its way.
        members[1].incarnation = Incarnation::new(0);
        assert_eq!(check(&members, 61_000), refused(2));
        assert_eq!(check(&members, 61_001), Ok(Some(NodeId::new(2))));
        // What a core has promised does not go by itself.
        members[1].roles = Roles::Both;
        assert_eq!(check(&members, 61_001), refused(2));
    }

    #[test]
    fn who_is_leaving_does_not_join_again() {
        let mut members = [member(1, "core1@h"), member(2, "core2@h")];
        members[1].retiring = true;
        let check = |candidate: &Candidate| check_join(members.iter(), false, candidate, NOW);
        let node = NodeId::new(2);
        let refusal = JoinRefusal::Retiring { node };
        assert_eq!(
            refusal.to_string(),
            "node 0000000000000002 is leaving the cluster; wait until it has left, \
             then join again, and it is admitted as a new node"
        );
        // Under whatever name: no other advice would help it.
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
    fn a_full_cluster_takes_back_its_members_only() {
        let members: Vec<_> = (1..=MAX_MEMBERS as u64)
            .map(|id| Member {
                roles: Roles::Replicant,
                election_slot: None,
                ..member(id, &format!("n{id}@h"))
            })
            .collect();
        let check = |candidate: &Candidate| check_join(members.iter(), false, candidate, NOW);
        let mut known = candidate(7, "n7@h");
        known.roles = Roles::Replicant;
        assert_eq!(check(&known), Ok(None));
        assert!(matches!(
            check(&candidate(MAX_MEMBERS as u64 + 1, "new@h")),
            Err(JoinRefusal::Full { .. })
        ));
    }

    #[test]
    fn the_core_tier_has_a_bound_of_its_own() {
        let mut members: Vec<_> = (1..=MAX_CORES as u64)
            .map(|id| member(id, &format!("n{id}@h")))
            .collect();
        let check = |members: &[Member], candidate: &Candidate| {
            check_join(members.iter(), false, candidate, NOW)
        };
        let limit = MAX_CORES as u64;
        let too_many = Err(JoinRefusal::TooManyCores { limit });
        let mut new = candidate(limit + 1, "new@h");
        assert_eq!(check(&members, &new), too_many);
        new.roles = Roles::Both;
        assert_eq!(check(&members, &new), too_many);
        new.roles = Roles::Replicant;
        assert_eq!(check(&members, &new), Ok(None));
        // Who is a core already comes back.
        assert_eq!(check(&members, &candidate(limit, "n15@h")), Ok(None));
        members[4].roles = Roles::Replicant;
        assert_eq!(check(&members, &candidate(limit + 1, "new@h")), Ok(None));
    }
}
