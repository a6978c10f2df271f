//! Rules for when a node may leave or be forcibly removed without the Raft group losing its quorum.

use std::collections::BTreeSet;

use crate::ids::NodeId;

/// The voters of the Raft group, and the nodes that are currently responding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterHealth {
    pub voters: BTreeSet<NodeId>,
    pub alive: BTreeSet<NodeId>,
}

/// Why a node may not be removed. The messages are shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaveRefusal {
    #[error("this is the last core; removing it would lose the cluster state")]
    LastCore,
    #[error(
        "no quorum: {alive} of {voters} cores are responding and {needed} are needed; \
bring more cores back"
    )]
    NoQuorum {
        alive: usize,
        voters: usize,
        needed: usize,
    },
    #[error(
        "without this node, {alive} of {voters} cores would be responding and {needed} are needed; \
bring a core back or add one first"
    )]
    WouldLoseQuorum {
        alive: usize,
        voters: usize,
        needed: usize,
    },
    #[error(
        "the node is still responding; ask it to leave instead, so that it can hand over its state"
    )]
    StillAlive,
    #[error(
        "another core's disk is nearly full, so it cannot take over from this one; free space \
there, or remove that core first"
    )]
    OtherDiskFull,
}

impl VoterHealth {
    /// The numbers of live voters and of all voters, other than `excluded`.
    pub(super) fn count(&self, excluded: Option<NodeId>) -> (usize, usize) {
        let voters = self.voters.iter().filter(|node| Some(**node) != excluded);
        let alive = voters.clone().filter(|node| self.alive.contains(*node));
        (alive.count(), voters.count())
    }
}

/// Checks whether a live node may leave voluntarily. A non-voter (replicant or learner) may leave
/// whenever there is a quorum to commit its removal.
pub fn check_leave(health: &VoterHealth, node: NodeId) -> Result<(), LeaveRefusal> {
    let (alive, voters) = health.count(None);
    let needed = majority(voters);
    if alive < needed {
        return Err(LeaveRefusal::NoQuorum {
            alive,
            voters,
            needed,
        });
    }
    // For a non-voter the counts stay the same, so the remaining checks pass.
    let (alive, voters) = health.count(Some(node));
    let needed = majority(voters);
    if voters == 0 {
        return Err(LeaveRefusal::LastCore);
    }
    if alive < needed {
        return Err(LeaveRefusal::WouldLoseQuorum {
            alive,
            voters,
            needed,
        });
    }
    Ok(())
}

/// Keeps a voter that stores messages from leaving them to one that does not. A voter whose own
/// disk is full may always go, so that this check can never keep every core from leaving.
pub fn check_room_to_leave(
    voters: &BTreeSet<NodeId>,
    node: NodeId,
    is_full: impl Fn(NodeId) -> bool,
) -> Result<(), LeaveRefusal> {
    let stores_messages = voters.contains(&node) && !is_full(node);
    if stores_messages && voters.iter().copied().any(is_full) {
        return Err(LeaveRefusal::OtherDiskFull);
    }
    Ok(())
}

/// Checks whether an unreachable node may be forcibly removed. `is_responding` is whether the
/// node has just answered a status request.
pub fn check_force_leave(
    health: &VoterHealth,
    node: NodeId,
    is_responding: bool,
) -> Result<(), LeaveRefusal> {
    if is_responding {
        return Err(LeaveRefusal::StillAlive);
    }
    check_leave(health, node)
}

pub(super) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::voter_health;

    #[test]
    fn leave_must_preserve_quorum() {
        let leave = |voters, dead: &[u64], node| {
            check_leave(&voter_health(voters, dead), NodeId::new(node))
        };
        assert_eq!(leave(3, &[], 1), Ok(()));
        assert_eq!(leave(2, &[], 1), Ok(()));
        assert_eq!(leave(1, &[], 1), Err(LeaveRefusal::LastCore));
        assert_eq!(
            leave(3, &[3], 1),
            Err(LeaveRefusal::WouldLoseQuorum {
                alive: 1,
                voters: 2,
                needed: 2
            })
        );
        assert_eq!(
            leave(3, &[2, 3], 1),
            Err(LeaveRefusal::NoQuorum {
                alive: 1,
                voters: 3,
                needed: 2
            })
        );
        // A replicant is not a voter, so it may leave whenever there is a quorum.
        assert_eq!(leave(1, &[], 9), Ok(()));
        assert!(leave(3, &[2, 3], 9).is_err());
    }

    #[test]
    fn voter_with_a_full_disk_must_leave_before_one_with_room() {
        let voters = voter_health(4, &[]).voters;
        let leave = |full: &[u64], node| {
            check_room_to_leave(&voters, NodeId::new(node), |id| full.contains(&id.get()))
        };
        assert_eq!(leave(&[], 1), Ok(()));
        assert_eq!(leave(&[4], 1), Err(LeaveRefusal::OtherDiskFull));
        assert_eq!(leave(&[4], 4), Ok(()));
        assert_eq!(leave(&[1, 2, 3, 4], 1), Ok(()));
        // Node 9 is not a voter.
        assert_eq!(leave(&[4], 9), Ok(()));
        assert_eq!(leave(&[9], 1), Ok(()));
    }

    #[test]
    fn force_leave_requires_dead_node_and_quorum() {
        let force = |voters, dead: &[u64], node, is_responding| {
            let health = voter_health(voters, dead);
            check_force_leave(&health, NodeId::new(node), is_responding)
        };
        assert_eq!(force(3, &[3], 3, false), Ok(()));
        assert_eq!(force(3, &[], 3, true), Err(LeaveRefusal::StillAlive));
        assert!(force(3, &[2, 3], 3, false).is_err());
        assert_eq!(force(5, &[4, 5], 5, false), Ok(()));
        // A replicant, too, can be forced out only if it is not responding.
        assert!(force(3, &[], 9, true).is_err());
        assert_eq!(force(3, &[], 9, false), Ok(()));
    }
}
