//! Plans the next Raft membership change, so that the group's voters converge on the cores in the
//! member table. The leader executes one step at a time.
//!
//! A member that is leaving is marked `retiring`; all others are *staying*.

use std::collections::BTreeSet;

use crate::cluster::member::Member;
use crate::ids::NodeId;

/// The Raft group's membership, as seen by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMembership {
    pub leader: NodeId,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// Nodes that responded recently and whose log is close to the leader's.
    pub caught_up: BTreeSet<NodeId>,
    /// Leaving nodes that must stay in the member table for now, because a shard depends on them.
    pub deferred_removals: BTreeSet<NodeId>,
    /// Voters that must not be demoted yet, for example until a replacement has been promoted.
    pub deferred_demotions: BTreeSet<NodeId>,
}

/// One change to the Raft group or the member table. The next step is planned after this one has
/// been committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileStep {
    AddLearner(NodeId),
    /// `voters` is the complete new set. [`next_step`] adds one voter at a time.
    Promote {
        voters: BTreeSet<NodeId>,
    },
    /// Demotes one voter to a learner. `voters` is the complete new set.
    Demote {
        voters: BTreeSet<NodeId>,
    },
    /// Removes a leaving node that no longer votes from the member table.
    RemoveMember(NodeId),
    RemoveLearner(NodeId),
}

/// Returns the next step towards a group whose voters are exactly the cores that are not leaving.
/// `None` means that the group has converged or that no step is possible yet.
///
/// A leaving node is first demoted, then removed from the member table, and finally removed as a
/// learner. Removals come before additions, and the leader is demoted last.
pub fn next_step<'a>(
    members: impl Iterator<Item = &'a Member>,
    raft: &RaftMembership,
) -> Option<ReconcileStep> {
    let mut members: Vec<&Member> = members.collect();
    members.sort_unstable_by_key(|member| member.id);
    let step = next_removal(&members, raft).or_else(|| next_addition(&members, raft))?;
    if let ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters } = &step {
        let changed = voters.symmetric_difference(&raft.voters).count();
        assert_eq!(changed, 1, "{step:?} must change exactly one voter");
        assert!(!voters.is_empty(), "the last voter must not be demoted");
    }
    Some(step)
}

/// Returns the first of these steps that is possible: demote a follower that should not vote,
/// remove a leaving member, remove a learner that is not a core in the member table, demote the
/// leader if it should not vote.
fn next_removal(members: &[&Member], raft: &RaftMembership) -> Option<ReconcileStep> {
    let is_core = |node| members.iter().any(|m| m.id == node && m.roles.is_core());
    let stays = |node| members.iter().any(|m| m.id == node && m.is_staying_core());
    let voters = raft.voters.difference(&raft.deferred_demotions).copied();
    let mut to_demote = voters.filter(|node| !stays(*node));
    let is_leader = |node: &NodeId| *node == raft.leader;
    if let Some(voter) = to_demote.clone().find(|node| !is_leader(node)) {
        return demotion(voter, raft);
    }
    if let Some(node) = removable_member(members, raft) {
        return Some(ReconcileStep::RemoveMember(node));
    }
    let mut learners = raft.learners.difference(&raft.voters).copied();
    if let Some(learner) = learners.find(|node| !is_core(*node)) {
        return Some(ReconcileStep::RemoveLearner(learner));
    }
    to_demote
        .find(is_leader)
        .and_then(|leader| demotion(leader, raft))
}

/// Finds a leaving member that is ready for removal. A core qualifies only if another core stays:
/// the state machine would reject removing the last one on every attempt.
fn removable_member(members: &[&Member], raft: &RaftMembership) -> Option<NodeId> {
    let has_staying_core = members.iter().any(|member| member.is_staying_core());
    let is_removable = |member: &&&Member| {
        let has_vote = raft.voters.contains(&member.id);
        let is_unblocked = !has_vote && !raft.deferred_removals.contains(&member.id);
        member.retiring && is_unblocked && (has_staying_core || !member.roles.is_core())
    };
    members.iter().find(is_removable).map(|member| member.id)
}

/// The step that demotes `voter`, or `None` if it is the last one: a group without voters could
/// never change again.
fn demotion(voter: NodeId, raft: &RaftMembership) -> Option<ReconcileStep> {
    let mut voters = raft.voters.clone();
    voters.remove(&voter);
    (!voters.is_empty()).then_some(ReconcileStep::Demote { voters })
}

/// A core is added as a learner even while it is down, since learners do not affect the quorum. It
/// is promoted once it is up and has caught up.
fn next_addition(members: &[&Member], raft: &RaftMembership) -> Option<ReconcileStep> {
    let staying = members.iter().filter(|member| member.is_staying_core());
    let mut missing = staying.filter(|core| !raft.voters.contains(&core.id));
    missing.find_map(|core| {
        if !raft.learners.contains(&core.id) {
            return Some(ReconcileStep::AddLearner(core.id));
        }
        (core.is_up() && raft.caught_up.contains(&core.id)).then(|| {
            let mut voters = raft.voters.clone();
            voters.insert(core.id);
            ReconcileStep::Promote { voters }
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::member::{Liveness, Roles};
    use crate::ids::Timestamp;
    use crate::samples::{core, member};

    type Ids = &'static [u64];

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    /// A Raft group in which every node has caught up.
    fn raft_group(leader: u64, voters: &[u64], learners: &[u64]) -> RaftMembership {
        let voters = nodes(voters);
        let learners = nodes(learners);
        RaftMembership {
            leader: NodeId::new(leader),
            caught_up: voters.union(&learners).copied().collect(),
            deferred_removals: BTreeSet::new(),
            deferred_demotions: BTreeSet::new(),
            voters,
            learners,
        }
    }

    fn cores(ids: &[u64]) -> Vec<Member> {
        ids.iter().map(|id| member(core(*id))).collect()
    }

    fn step(members: &[Member], raft: &RaftMembership) -> Option<ReconcileStep> {
        next_step(members.iter(), raft)
    }

    fn promote(voters: &[u64]) -> Option<ReconcileStep> {
        let voters = nodes(voters);
        Some(ReconcileStep::Promote { voters })
    }

    fn demote(voters: &[u64]) -> Option<ReconcileStep> {
        let voters = nodes(voters);
        Some(ReconcileStep::Demote { voters })
    }

    #[test]
    fn next_step_moves_voters_towards_member_table() {
        let add = |id| Some(ReconcileStep::AddLearner(NodeId::new(id)));
        let remove = |id| Some(ReconcileStep::RemoveLearner(NodeId::new(id)));
        // Columns: cores in the member table, leader, voters, learners, expected step.
        let table: [(Ids, u64, Ids, Ids, _); 16] = [
            (&[1, 2, 3], 1, &[1, 2, 3], &[], None),
            (&[1, 2, 3], 1, &[1], &[], add(2)),
            (&[1, 2, 3], 1, &[1], &[2], promote(&[1, 2])),
            (&[1, 2, 3], 1, &[1], &[3], add(2)),
            (&[1, 2, 3], 1, &[1, 2], &[3], promote(&[1, 2, 3])),
            (&[1, 2], 1, &[1, 2, 3], &[], demote(&[1, 2])),
            (&[1, 2], 1, &[1, 2], &[3], remove(3)),
            (&[2], 2, &[1, 2, 3], &[], demote(&[2, 3])),
            // Removals come first, and the leader is demoted last.
            (&[1, 2, 4], 1, &[1, 2, 3], &[], demote(&[1, 2])),
            (&[3, 4], 1, &[1, 2, 3], &[5], demote(&[1, 3])),
            (&[3, 4], 1, &[1, 3], &[2, 5], remove(2)),
            (&[3, 4], 1, &[1, 3], &[], demote(&[3])),
            // The last voter stays until another has been promoted.
            (&[2], 1, &[1], &[], add(2)),
            (&[2], 1, &[1], &[2], promote(&[1, 2])),
            (&[2], 1, &[1, 2], &[], demote(&[2])),
            (&[], 1, &[1], &[], None),
        ];
        for (ids, leader, voters, learners, expected) in table {
            let actual = step(&cores(ids), &raft_group(leader, voters, learners));
            assert_eq!(actual, expected, "{ids:?} {leader} {voters:?} {learners:?}");
        }
    }

    #[test]
    fn promotion_requires_live_caught_up_core() {
        let mut members = cores(&[1, 2, 3]);
        let mut raft = raft_group(1, &[1], &[2, 3]);
        raft.caught_up = nodes(&[1, 3]);
        assert_eq!(step(&members, &raft), promote(&[1, 3]));
        let since = Timestamp::new(5);
        members[2].liveness = Liveness::Down { since };
        assert_eq!(step(&members, &raft), None);
        raft.caught_up = nodes(&[1, 2, 3]);
        assert_eq!(step(&members, &raft), promote(&[1, 2]));
        // A core that is down keeps its vote, and can still be added as a learner.
        assert_eq!(step(&members, &raft_group(1, &[1, 2, 3], &[])), None);
        let added = step(&members, &raft_group(1, &[1, 2], &[]));
        assert_eq!(added, Some(ReconcileStep::AddLearner(NodeId::new(3))));
    }

    #[test]
    fn deferred_demotion_lets_additions_go_first() {
        let members = cores(&[1, 3]);
        let mut raft = raft_group(1, &[1, 2], &[]);
        raft.deferred_demotions = nodes(&[2]);
        let add = Some(ReconcileStep::AddLearner(NodeId::new(3)));
        assert_eq!(step(&members, &raft), add);
        raft.learners = nodes(&[3]);
        assert_eq!(step(&members, &raft), None);
        raft.caught_up = nodes(&[1, 2, 3]);
        assert_eq!(step(&members, &raft), promote(&[1, 2, 3]));
        // Other voters can still be demoted in the meantime.
        raft.voters = nodes(&[1, 2, 4]);
        assert_eq!(step(&members, &raft), demote(&[1, 2]));
    }

    #[test]
    fn only_members_with_core_role_vote() {
        let mut members = cores(&[1, 2, 3]);
        members[1].roles = Roles::Replicant;
        members[2].roles = Roles::Both;
        let raft = raft_group(1, &[1, 2, 3], &[]);
        assert_eq!(step(&members, &raft), demote(&[1, 3]));
    }

    /// Cores with the given `ids`, of which those in `leaving` are retiring.
    fn cores_with_leaving(ids: &[u64], leaving: &[u64]) -> Vec<Member> {
        let mut members = cores(ids);
        for member in &mut members {
            member.retiring = leaving.contains(&member.id.get());
        }
        members
    }

    #[test]
    fn leaving_core_is_demoted_before_removal() {
        let remove = |id| Some(ReconcileStep::RemoveMember(NodeId::new(id)));
        let remove_learner = |id| Some(ReconcileStep::RemoveLearner(NodeId::new(id)));
        let add = |id| Some(ReconcileStep::AddLearner(NodeId::new(id)));
        // Columns: cores, leaving cores, leader, voters, learners, expected step.
        let table: [(Ids, Ids, u64, Ids, Ids, _); 17] = [
            // In a group of two, the leaving core helps to commit its own demotion.
            (&[1, 2], &[2], 1, &[1, 2], &[], demote(&[1])),
            (&[1, 2], &[2], 1, &[1], &[2], remove(2)),
            (&[1], &[], 1, &[1], &[2], remove_learner(2)),
            (&[1, 2], &[2], 1, &[1], &[], remove(2)),
            // The leader is demoted last, and the next leader removes it.
            (&[1, 2, 3], &[1, 3], 1, &[1, 2, 3], &[], demote(&[1, 2])),
            (&[1, 2, 3], &[1, 3], 1, &[1, 2], &[3], remove(3)),
            (&[1, 2], &[1], 1, &[1, 2], &[3], remove_learner(3)),
            (&[1, 2], &[1], 1, &[1, 2], &[], demote(&[2])),
            (&[1, 2], &[1], 2, &[2], &[1], remove(1)),
            // The last voter stays until another has been promoted.
            (&[1, 2], &[1], 1, &[1], &[], add(2)),
            (&[1, 2], &[1], 1, &[1], &[2], promote(&[1, 2])),
            // Removals come before additions, and a leaving learner is never promoted.
            (&[1, 2, 3], &[2], 1, &[1], &[2], remove(2)),
            (&[1, 2, 3], &[2, 3], 1, &[1], &[3], remove(2)),
            (&[1, 2, 3], &[3], 1, &[1, 2], &[4], remove(3)),
            // If every core is leaving, the last one is not removed.
            (&[1], &[1], 2, &[2], &[1], None),
            (&[1, 2], &[1, 2], 1, &[1], &[2], None),
            (&[1], &[1], 1, &[1], &[], None),
        ];
        for (ids, leaving, leader, voters, learners, expected) in table {
            let raft = raft_group(leader, voters, learners);
            let actual = step(&cores_with_leaving(ids, leaving), &raft);
            assert_eq!(actual, expected, "{ids:?} {leaving:?} {raft:?}");
        }
    }

    #[test]
    fn leaving_replicant_is_removed_immediately() {
        let remove = Some(ReconcileStep::RemoveMember(NodeId::new(2)));
        let mut members = cores_with_leaving(&[1, 2], &[2]);
        members[1].roles = Roles::Replicant;
        assert_eq!(step(&members, &raft_group(1, &[1], &[])), remove);
        assert_eq!(step(&members, &raft_group(1, &[1], &[2])), remove);
        assert_eq!(step(&members, &raft_group(1, &[1, 2], &[])), demote(&[1]));
        // This holds even if every core is leaving and the replicant is down.
        members[0].retiring = true;
        let since = Timestamp::new(5);
        members[1].liveness = Liveness::Down { since };
        assert_eq!(step(&members, &raft_group(1, &[1], &[])), remove);
    }

    /// Applies `step` to the model. Learners catch up immediately, and a demoted leader is
    /// succeeded by the voter with the highest ID.
    fn apply_step(members: &mut Vec<Member>, raft: &mut RaftMembership, step: ReconcileStep) {
        let before = raft.voters.clone();
        match step {
            ReconcileStep::AddLearner(node) => {
                assert!(!before.contains(&node) && raft.learners.insert(node));
                raft.caught_up.insert(node);
            }
            ReconcileStep::Promote { voters } => {
                let added: Vec<_> = voters.difference(&before).copied().collect();
                assert!(before.is_subset(&voters) && added.len() == 1, "{voters:?}");
                assert!(raft.learners.remove(&added[0]), "{voters:?}");
                raft.voters = voters;
            }
            ReconcileStep::Demote { voters } => {
                let removed: Vec<_> = before.difference(&voters).copied().collect();
                assert!(
                    voters.is_subset(&before) && removed.len() == 1,
                    "{voters:?}"
                );
                raft.learners.insert(removed[0]);
                raft.voters = voters;
            }
            ReconcileStep::RemoveMember(node) => {
                let index = members.iter().position(|member| member.id == node);
                let removed = members.remove(index.unwrap());
                assert!(removed.retiring && !before.contains(&node), "{removed:?}");
                assert!(members.iter().any(|member| member.roles.is_core()));
            }
            ReconcileStep::RemoveLearner(node) => assert!(raft.learners.remove(&node)),
        }
        assert!(!raft.voters.is_empty());
        if !raft.voters.contains(&raft.leader) {
            raft.leader = raft.voters.last().copied().unwrap_or_default();
        }
    }

    /// Applies steps until none is left.
    fn converge(members: &mut Vec<Member>, raft: &mut RaftMembership) {
        for _ in 0..64 {
            let Some(step) = step(members, raft) else {
                return;
            };
            apply_step(members, raft, step);
        }
        panic!("reconciliation did not converge: {members:?} {raft:?}");
    }

    /// Generates cores and replicants, some of them leaving, with an arbitrary Raft group.
    fn initial_state() -> impl Strategy<Value = (Vec<Member>, RaftMembership)> {
        let ids = |min_len| prop::collection::btree_set(1..9_u64, min_len..8);
        let leader = any::<prop::sample::Index>();
        (ids(1), ids(0), ids(0), ids(1), ids(0), leader).prop_map(
            |(core_ids, other_ids, leaving, voters, learners, leader)| {
                let ids: Vec<u64> = core_ids.union(&other_ids).copied().collect();
                let leaving: Vec<u64> = leaving.into_iter().collect();
                let mut members = cores_with_leaving(&ids, &leaving);
                for member in &mut members {
                    if !core_ids.contains(&member.id.get()) {
                        member.roles = Roles::Replicant;
                    }
                }
                let learners: Vec<u64> = learners.difference(&voters).copied().collect();
                let voters: Vec<u64> = voters.into_iter().collect();
                let leader = voters[leader.index(voters.len())];
                (members, raft_group(leader, &voters, &learners))
            },
        )
    }

    proptest! {
        /// Assumes that at least one core is staying. In production, the `RetireMember` command
        /// refuses to mark the last staying core as leaving.
        #[test]
        fn voters_converge_to_staying_cores(
            (mut members, mut raft) in initial_state(),
            staying in any::<prop::sample::Index>(),
        ) {
            if !members.iter().any(Member::is_staying_core) {
                let mut cores: Vec<&mut Member> =
                    members.iter_mut().filter(|member| member.roles.is_core()).collect();
                let index = staying.index(cores.len());
                cores[index].retiring = false;
            }
            let mut expected = members.clone();
            expected.retain(|member| !member.retiring);
            let staying = expected.iter().filter(|member| member.is_staying_core());
            let voters: BTreeSet<NodeId> = staying.map(|member| member.id).collect();
            converge(&mut members, &mut raft);
            prop_assert_eq!(members, expected);
            prop_assert_eq!(raft.voters, voters);
            prop_assert_eq!(raft.learners, nodes(&[]));
        }

        /// The only staying core can be forcibly removed, leaving only retiring cores.
        /// Reconciliation must still terminate with a voter, and complete once a new core joins.
        #[test]
        fn group_of_leaving_cores_waits_for_new_core((start, mut raft) in initial_state()) {
            let mut members = start;
            for member in &mut members {
                member.retiring |= member.roles.is_core();
            }
            converge(&mut members, &mut raft);
            prop_assert!(members.iter().any(|member| member.roles.is_core()));
            members.push(member(core(9)));
            converge(&mut members, &mut raft);
            prop_assert!(!members.iter().any(|member| member.retiring));
            prop_assert_eq!(raft.voters, nodes(&[9]));
            prop_assert_eq!(raft.learners, nodes(&[]));
        }
    }
}
