//! Autoclean: selects members to remove automatically because they have been down for too long.

use crate::cluster::member::{Liveness, Member};
use crate::cluster::rules::leave::{VoterHealth, majority};
use crate::ids::{NodeId, Timestamp};

/// Autoclean never removes a voter unless this many live voters remain.
const MIN_REMAINING_CORES: usize = 3;

/// How long a node of each role may be down before it is removed. `None` disables removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutocleanPolicy {
    pub replicants_ms: Option<u64>,
    pub cores_ms: Option<u64>,
}

impl AutocleanPolicy {
    pub const NEVER: Self = Self {
        replicants_ms: None,
        cores_ms: None,
    };
}

/// Returns the nodes to remove now, in the order of `members`. At most one of them is a core, and a
/// voter is included only if a live majority of at least three voters remains.
pub fn members_to_autoclean<'a>(
    members: impl Iterator<Item = &'a Member>,
    health: &VoterHealth,
    policy: AutocleanPolicy,
    now: Timestamp,
) -> Vec<NodeId> {
    let mut removable = Vec::new();
    let mut core_selected = false;
    for member in members {
        let Liveness::Down { since } = member.liveness else {
            continue;
        };
        let down_for_ms = now.millis_since(since);
        let is_due = |limit_ms: Option<u64>| limit_ms.is_some_and(|limit| down_for_ms >= limit);
        if !member.roles.is_core() {
            if is_due(policy.replicants_ms) {
                removable.push(member.id);
            }
        } else if is_due(policy.cores_ms) && !core_selected && can_remove_core(health, member.id) {
            core_selected = true;
            removable.push(member.id);
        }
    }
    removable
}

/// Whether enough live voters would remain without `node`. Removing a non-voter is always safe.
fn can_remove_core(health: &VoterHealth, node: NodeId) -> bool {
    if !health.voters.contains(&node) {
        return true;
    }
    // Only live voters count: one that is down adds no fault tolerance.
    let (alive, voters) = health.count(Some(node));
    alive >= majority(voters).max(MIN_REMAINING_CORES)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::samples::{core, member, replicant, voter_health};

    const POLICY: AutocleanPolicy = AutocleanPolicy {
        replicants_ms: Some(300_000),
        cores_ms: Some(86_400_000),
    };

    fn down(mut member: Member, since: u64) -> Member {
        let since = Timestamp::new(since);
        member.liveness = Liveness::Down { since };
        member
    }

    fn removed_ids(
        members: &[Member],
        health: &VoterHealth,
        policy: AutocleanPolicy,
        now: u64,
    ) -> Vec<u64> {
        members_to_autoclean(members.iter(), health, policy, Timestamp::new(now))
            .into_iter()
            .map(NodeId::get)
            .collect()
    }

    #[test]
    fn replicant_is_removed_after_timeout() {
        let [first, second] = [8, 9].map(replicant).map(member);
        let members = [member(core(1)), down(first, 1_000), down(second, 2_000)];
        let health = voter_health(1, &[]);
        assert!(removed_ids(&members, &health, POLICY, 300_999).is_empty());
        assert_eq!(removed_ids(&members, &health, POLICY, 301_000), [8]);
        assert_eq!(removed_ids(&members, &health, POLICY, 302_000), [8, 9]);
        let disabled = AutocleanPolicy {
            replicants_ms: None,
            ..POLICY
        };
        assert!(removed_ids(&members, &health, disabled, u64::MAX).is_empty());
        // A clock that has gone backwards removes no member.
        assert!(removed_ids(&members, &health, POLICY, 0).is_empty());
    }

    #[test]
    fn core_is_removed_only_if_three_live_voters_remain() {
        let removed = |voters: u64, dead: &[u64], policy: AutocleanPolicy, now: u64| {
            let members: Vec<_> = dead.iter().map(|id| down(member(core(*id)), 0)).collect();
            removed_ids(&members, &voter_health(voters, dead), policy, now)
        };
        let deadline = 86_400_000;
        assert!(removed(3, &[3], POLICY, deadline).is_empty());
        assert_eq!(removed(4, &[4], POLICY, deadline), [4]);
        assert_eq!(removed(5, &[4, 5], POLICY, deadline), [4]);
        assert!(removed(5, &[3, 4, 5], POLICY, deadline).is_empty());
        assert!(removed(4, &[4], POLICY, deadline - 1).is_empty());
        let keep_cores = AutocleanPolicy {
            cores_ms: None,
            ..POLICY
        };
        assert!(removed(4, &[4], keep_cores, deadline).is_empty());
    }
}
