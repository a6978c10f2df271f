//! Which further failures the cluster survives now, judged by the actual voters of each Raft group
//! and not by the planned ones. See `docs/design/placement.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use quorate_admin::api::FaultTolerance;
use quorate_core::CoreNode;
use quorate_model::cluster::zone::CoreZones;
use quorate_model::ids::NodeId;
use quorate_model::state::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::local_node::LocalNode;
use super::members::Query;

/// As long as the cluster status waits for a node.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);

/// A leader's `VoterHealth`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LedGroup {
    /// `None` for the metadata group.
    shard: Option<u8>,
    term: u64,
    voter_sets: Vec<BTreeSet<u64>>,
    in_sync: BTreeSet<u64>,
}

/// The groups that each responding core leads.
pub(super) type Answers = BTreeMap<NodeId, Vec<LedGroup>>;

pub(super) fn led_groups(core: &CoreNode) -> Vec<LedGroup> {
    let groups = core.led_groups().into_iter();
    let groups = groups.map(|(shard, health)| LedGroup {
        shard,
        term: health.term,
        voter_sets: health.voter_sets,
        in_sync: health.in_sync,
    });
    groups.collect()
}

/// Asks every core, and returns what [`assess`] does.
pub(super) async fn survey(node: &LocalNode) -> Option<FaultTolerance> {
    let limit = node.config.cluster.timeouts().with_latency(REPORT_TIMEOUT);
    let ask = |core: NodeId| async move {
        let groups = node.members.ask_once(core, &Query::LedGroups, limit).await;
        Some((core, groups.ok()?))
    };
    let cores = node.members.select(|member| member.roles.is_core());
    let cores: Vec<NodeId> = cores.iter().map(|core| core.id).collect();
    let answers = join_all(cores.into_iter().map(ask)).await;
    let answers: Answers = answers.into_iter().flatten().collect();
    node.view(|view| assess(view, &answers)).ok()?
}

/// `None` at a cluster version whose cores need not report their groups.
pub(super) fn assess(view: &ClusterView, answers: &Answers) -> Option<FaultTolerance> {
    let layout = view.log_layout().filter(|_| view.accepts_profiles())?;
    Some(judge(layout.shard_count(), &view.cores().zones, answers))
}

fn judge(shard_count: u8, zones: &CoreZones, answers: &Answers) -> FaultTolerance {
    let stalled = FaultTolerance::default();
    let mut cores = usize::MAX;
    let mut all_have_zones = true;
    let mut critical_zones = BTreeSet::new();
    for shard in (0..shard_count).map(Some).chain([None]) {
        let groups = answers.values().flatten();
        let leaders = groups.filter(|group| group.shard == shard);
        let Some(group) = leaders.max_by_key(|group| group.term) else {
            return stalled;
        };
        for voters in &group.voter_sets {
            let in_sync = voters.intersection(&group.in_sync).copied();
            let mut healthy: BTreeSet<NodeId> = in_sync.map(NodeId::new).collect();
            // A quiescent leader takes seconds to miss a follower.
            healthy.retain(|core| answers.contains_key(core));
            let Some(spare) = healthy.len().checked_sub(voters.len() / 2 + 1) else {
                return stalled;
            };
            cores = cores.min(spare);
            for &core in &healthy {
                all_have_zones &= zones.get(core).is_some();
                if zones.count_with(core, &healthy) > spare {
                    critical_zones.extend(zones.get(core).map(ToString::to_string));
                }
            }
        }
    }
    FaultTolerance {
        has_majorities: true,
        cores: cores as u32,
        any_zone: all_have_zones && critical_zones.is_empty(),
        critical_zones: critical_zones.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::zone::Zone;

    use super::*;

    /// Five cores in the zones a, a, b, b and c. Those in `behind` lag in the only shard.
    fn tolerance(shard_voters: &[&[u64]], behind: &[u64]) -> FaultTolerance {
        let ids = || (1..=5).map(NodeId::new);
        let zones = ["a", "a", "b", "b", "c"].map(|zone| Zone::new(zone).unwrap());
        let metadata = LedGroup {
            shard: None,
            term: 1,
            voter_sets: vec![(1..=5).collect()],
            in_sync: (1..=5).collect(),
        };
        let sets = shard_voters.iter().map(|set| set.iter().copied().collect());
        let shard = LedGroup {
            shard: Some(0),
            term: 1,
            voter_sets: sets.collect(),
            in_sync: (1..=5).filter(|core| !behind.contains(core)).collect(),
        };
        let mut answers: Answers = ids().map(|core| (core, Vec::new())).collect();
        answers.insert(NodeId::new(1), vec![metadata, shard]);
        judge(1, &ids().zip(zones).collect(), &answers)
    }

    #[test]
    fn tolerance_counts_the_voters_in_sync_of_every_configuration() {
        let summary = |voters: &[&[u64]], behind: &[u64]| {
            let found = tolerance(voters, behind);
            assert_eq!(found.any_zone, found.critical_zones.is_empty());
            format!("{}{}", found.cores, found.critical_zones.concat())
        };
        assert_eq!(summary(&[&[1, 2, 3, 4, 5]], &[]), "2");
        assert_eq!(summary(&[&[1, 2, 3, 4, 5]], &[2]), "1b");
        assert_eq!(summary(&[&[1, 3, 5], &[2, 3, 5]], &[]), "1");
        assert_eq!(summary(&[&[1, 3, 5], &[1, 2, 5]], &[]), "1a");
        assert_eq!(summary(&[&[1, 3, 5]], &[5]), "0ab");
        assert!(!tolerance(&[&[1, 3, 5]], &[3, 5]).has_majorities);
    }
}
