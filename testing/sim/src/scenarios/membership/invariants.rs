//! The invariants of the membership scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::cluster::candidate::JoinCredential;
use quorate_model::cluster::event::EventKind;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId, TokenId};

use crate::engine::scenario::{Invariant, Invariants};
use crate::scenarios::membership::event::{AppliedState, Event, Observation};
use crate::scenarios::membership::plan::MembershipPlan;

#[derive(Debug)]
pub struct RunSummary {
    /// Time from the end of the faults until the cluster had converged; `None` if it did not.
    pub settle_time: Option<Duration>,
    pub final_states: Vec<FinalState>,
}

/// The final replicated state of one member of the cluster under test.
#[derive(Debug)]
pub struct FinalState {
    pub machine: u64,
    pub cluster: ClusterId,
    pub revision: u64,
    pub digest: u128,
    /// The keys of the workload's acknowledged writes (cluster settings) that this member holds.
    pub present_keys: BTreeSet<String>,
}

pub fn all() -> Invariants<MembershipPlan> {
    vec![
        ("unique identity", Box::new(UniqueIdentity::default())),
        ("single cluster", Box::new(SingleCluster::default())),
        ("single-use tokens", Box::new(SingleUseTokens::default())),
        ("permanent removal", Box::new(PermanentRemoval::default())),
        ("membership log", Box::new(MembershipLog::default())),
        ("state consistency", Box::new(StateConsistency::default())),
        ("durability", Box::new(Durability::default())),
    ]
}

/// A node ID is bound to one name and one machine forever, and no two members have the same name at
/// the same time.
#[derive(Debug, Default)]
struct UniqueIdentity {
    /// The name with which each node ID was first seen.
    names: BTreeMap<(ClusterId, NodeId), NodeName>,
    /// The machine that first used each node ID.
    machines: BTreeMap<(ClusterId, NodeId), u64>,
}

impl Invariant<MembershipPlan> for UniqueIdentity {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Applied(state) => self.check_members(state),
            Observation::NodeStatus {
                cluster: Some(cluster),
                node: Some(node),
                ..
            } => {
                let owner = *self
                    .machines
                    .entry((*cluster, *node))
                    .or_insert(event.machine);
                if owner == event.machine {
                    return Ok(());
                }
                Err(format!(
                    "uses node ID {node} of cluster {cluster}, already used by machine {owner}"
                ))
            }
            _ => Ok(()),
        }
    }
}

impl UniqueIdentity {
    fn check_members(&mut self, state: &AppliedState) -> Result<(), String> {
        let mut seen_names = BTreeSet::new();
        for member in &state.members {
            let entry = self.names.entry((state.cluster, member.id));
            let name = entry.or_insert_with(|| member.name.clone());
            if *name != member.name {
                return Err(format!(
                    "node {} changed its name from {name} to {}",
                    member.id, member.name
                ));
            }
            if !seen_names.insert(&member.name) {
                return Err(format!("two members are named {}", member.name));
            }
        }
        Ok(())
    }
}

/// Only one cluster ever has more than one member, so no node joins the wrong cluster. A node may
/// form a single-node cluster before it joins or after it leaves.
#[derive(Debug, Default)]
struct SingleCluster {
    /// The first cluster that was seen with several members.
    multi_node_cluster: Option<ClusterId>,
}

impl Invariant<MembershipPlan> for SingleCluster {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        if state.members.len() < 2 {
            return Ok(());
        }
        let expected = *self.multi_node_cluster.get_or_insert(state.cluster);
        if expected == state.cluster {
            return Ok(());
        }
        Err(format!(
            "clusters {} and {expected} both have several members",
            state.cluster
        ))
    }
}

/// A join token admits only one node, even if several nodes present it.
#[derive(Debug, Default)]
struct SingleUseTokens {
    /// The first node that each token admitted.
    admitted: BTreeMap<TokenId, NodeId>,
}

impl Invariant<MembershipPlan> for SingleUseTokens {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        for entry in &state.membership_events {
            let EventKind::Admitted {
                node,
                credential: JoinCredential::Token(token),
                ..
            } = entry
            else {
                continue;
            };
            let first_node = *self.admitted.entry(*token).or_insert(*node);
            if first_node != *node {
                return Err(format!(
                    "token {token} admitted both {first_node} and {node}"
                ));
            }
        }
        Ok(())
    }
}

/// A removed node's ID gets a tombstone and never becomes a member again.
#[derive(Debug, Default)]
struct PermanentRemoval {
    /// The revision at which each node was removed.
    removed_at: BTreeMap<(ClusterId, NodeId), u64>,
    /// The latest revision seen of each cluster, and its members at that revision.
    latest_members: BTreeMap<ClusterId, (u64, BTreeSet<NodeId>)>,
}

impl Invariant<MembershipPlan> for PermanentRemoval {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let current_members: BTreeSet<NodeId> =
            state.members.iter().map(|member| member.id).collect();
        for node in &current_members {
            let removed_at = self.removed_at.get(&(state.cluster, *node));
            // A lagging node may still report the membership from before the removal.
            if let Some(revision) = removed_at.filter(|revision| **revision <= state.revision) {
                return Err(format!(
                    "{node} is a member at revision {}, but was removed at revision {revision}",
                    state.revision
                ));
            }
        }
        // Only the first node to apply a revision updates the records.
        let (latest_revision, members) = self.latest_members.entry(state.cluster).or_default();
        if *latest_revision < state.revision {
            for node in members.difference(&current_members) {
                self.removed_at
                    .insert((state.cluster, *node), state.revision);
                if !state.tombstones.contains(node) {
                    return Err(format!("{node} was removed without a tombstone"));
                }
            }
            *latest_revision = state.revision;
            *members = current_members;
        }
        Ok(())
    }
}

/// Replaying the admissions and removals recorded in a cluster's state always yields its current
/// set of members.
#[derive(Debug, Default)]
struct MembershipLog {
    clusters: BTreeMap<ClusterId, ReplayedMembers>,
}

/// The members according to the membership log, replayed up to `revision`.
#[derive(Debug)]
struct ReplayedMembers {
    revision: u64,
    members: BTreeSet<NodeId>,
}

impl Invariant<MembershipPlan> for MembershipLog {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let members: BTreeSet<NodeId> = state.members.iter().map(|member| member.id).collect();
        let Some(replayed) = self.clusters.get_mut(&state.cluster) else {
            // The founding members have no admission events, so start from the first state.
            let revision = state.revision;
            self.clusters
                .insert(state.cluster, ReplayedMembers { revision, members });
            return Ok(());
        };
        if state.revision <= replayed.revision {
            // Every node reports each Raft entry; replay it only once.
            return Ok(());
        }
        replayed.revision = state.revision;
        replayed.replay(state);
        if replayed.members == members {
            return Ok(());
        }
        Err(format!(
            "members at revision {} are {members:?}, but the membership log yields {:?}",
            state.revision, replayed.members
        ))
    }
}

impl ReplayedMembers {
    fn replay(&mut self, state: &AppliedState) {
        for entry in &state.membership_events {
            match entry {
                EventKind::Admitted { node, .. } => {
                    self.members.insert(*node);
                }
                EventKind::Removed { node, .. } => {
                    self.members.remove(node);
                }
                _ => {}
            }
        }
    }
}

/// Nodes of one cluster that have applied the same revision have the same state digest.
#[derive(Debug, Default)]
struct StateConsistency {
    /// The first digest reported for each `(cluster, revision)`, and the machine that reported it.
    digests: BTreeMap<(ClusterId, u64), (u128, u64)>,
}

impl Invariant<MembershipPlan> for StateConsistency {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let key = (state.cluster, state.revision);
        let (digest, first_machine) = *self
            .digests
            .entry(key)
            .or_insert((state.digest, event.machine));
        if digest == state.digest {
            return Ok(());
        }
        Err(format!(
            "digest at revision {} is {:032x}, but machine {first_machine} has {digest:032x}",
            state.revision, state.digest
        ))
    }

    /// Checks the states read directly from the nodes at the end of the run. `observe` sees only
    /// what a node reports at the moment it applies a revision.
    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        for state in &summary.final_states {
            let expected = self.digests.get(&(state.cluster, state.revision));
            if let Some((digest, first_machine)) =
                expected.filter(|(digest, _)| *digest != state.digest)
            {
                return Err(format!(
                    "machine {} ends with digest {:032x} at revision {}, but machine \
                     {first_machine} had {digest:032x}",
                    state.machine, state.digest, state.revision
                ));
            }
        }
        Ok(())
    }
}

/// At the end of a run, every member holds every key whose write its cluster acknowledged.
#[derive(Debug, Default)]
struct Durability {
    /// The `(cluster, key, revision)` of each acknowledged write.
    acked_writes: Vec<(ClusterId, String, u64)>,
}

impl Invariant<MembershipPlan> for Durability {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        if let Observation::WriteAcked {
            cluster,
            key,
            revision,
        } = &event.observation
        {
            self.acked_writes.push((*cluster, key.clone(), *revision));
        }
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        // There is no settle time if the cluster did not converge after the faults. Members may
        // then still lag, and the convergence check reports the failure.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        for (cluster, key, revision) in &self.acked_writes {
            for state in summary
                .final_states
                .iter()
                .filter(|state| state.cluster == *cluster)
            {
                if !state.present_keys.contains(key) {
                    return Err(format!(
                        "{key} was acknowledged at revision {revision} but is missing on machine \
                         {} at revision {}",
                        state.machine, state.revision
                    ));
                }
            }
        }
        Ok(())
    }
}
