//! Computes which nodes a fault affects, and how. The checkers use this to decide which anomalies
//! the fault excuses.

use quorate_checkers::history::FaultEffect;

use crate::plan::fault::{DiskFault, FaultKind};

/// The cluster's members, as node indices.
pub(super) struct Members {
    pub(super) cores: Vec<usize>,
    pub(super) all: Vec<usize>,
    /// Known if the fault depends on it.
    pub(super) leader: Option<usize>,
}

/// Returns the nodes affected by a fault of this `kind` on `targets`, and its effect on them.
pub(super) fn affected_nodes(
    kind: &FaultKind,
    targets: &[usize],
    members: &Members,
) -> (Vec<usize>, FaultEffect) {
    match kind {
        FaultKind::Partition(_) => (minority_side(targets, members), FaultEffect::Unreachable),
        FaultKind::DropInbound(_) | FaultKind::DropOutbound(_) | FaultKind::Pause(_) => {
            (targets.to_vec(), FaultEffect::Unreachable)
        }
        FaultKind::Kill(_) => (targets.to_vec(), FaultEffect::Crash),
        FaultKind::Restart(_) | FaultKind::ReplaceReplicant(_) | FaultKind::Switch { .. } => {
            (targets.to_vec(), FaultEffect::Stop)
        }
        FaultKind::Corrupt { .. } | FaultKind::BitRot { .. } => {
            (targets.to_vec(), FaultEffect::Crash)
        }
        FaultKind::Disk { mode, .. } => match mode {
            DiskFault::Slow { .. } => (targets.to_vec(), FaultEffect::SlowDisk),
            // Any other disk fault may stop the node.
            _ => (targets.to_vec(), FaultEffect::Crash),
        },
        FaultKind::Bridge { .. } => (cores_without_leader(targets, members), FaultEffect::Delay),
        FaultKind::Packet(_) => (Vec::new(), FaultEffect::Delay),
        // A skewed clock or an additional core must have no visible effect, so neither excuses
        // anything.
        FaultKind::Clock { .. } | FaultKind::AddCore => (Vec::new(), FaultEffect::None),
        FaultKind::Finalize | FaultKind::Resize { .. } => (Vec::new(), FaultEffect::None),
        FaultKind::Restore => (members.all.clone(), FaultEffect::Rollback),
        // No client may hurt the others.
        FaultKind::Abuse { .. } => (Vec::new(), FaultEffect::None),
    }
}

/// Of the two sides of a partition, `side` and all other nodes, returns the one without a majority
/// of the cores. Returns `side` if neither has a majority.
fn minority_side(side: &[usize], members: &Members) -> Vec<usize> {
    let cores_in_side = members.cores.iter().filter(|core| side.contains(core));
    if 2 * cores_in_side.count() <= members.cores.len() {
        return side.to_vec();
    }
    let others = members.all.iter().filter(|node| !side.contains(node));
    others.copied().collect()
}

/// The cores that a bridged partition separates from the leader. Replicants can use the bridge,
/// which is the first target, but Raft's messages are not relayed.
fn cores_without_leader(targets: &[usize], members: &Members) -> Vec<usize> {
    let (Some((bridge, side)), Some(leader)) = (targets.split_first(), members.leader) else {
        return Vec::new();
    };
    let is_separated = |core: &usize| {
        ![*core, leader].contains(bridge) && side.contains(core) != side.contains(&leader)
    };
    members.cores.iter().copied().filter(is_separated).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_affects_the_cores_that_cannot_reach_the_leader() {
        for (leader, expected) in [(0, &[][..]), (1, &[2]), (2, &[1])] {
            let members = Members {
                cores: vec![0, 1, 2],
                all: vec![0, 1, 2, 3, 4],
                leader: Some(leader),
            };
            assert_eq!(cores_without_leader(&[0, 1, 3], &members), expected);
        }
    }

    #[test]
    fn nodes_without_a_quorum_are_affected() {
        let members = Members {
            cores: vec![0, 1, 2],
            all: vec![0, 1, 2, 3, 4],
            leader: None,
        };
        let partition = FaultKind::Partition(Vec::new());
        for (side, expected) in [
            (&[0][..], &[0][..]),
            (&[0, 3], &[0, 3]),
            (&[0, 1, 3], &[2, 4]),
            (&[0, 1, 2], &[3, 4]),
            (&[3], &[3]),
        ] {
            let (affected, effect) = affected_nodes(&partition, side, &members);
            assert_eq!(
                (&affected[..], effect),
                (expected, FaultEffect::Unreachable)
            );
        }
        // The checkers work out for themselves that a majority is lost.
        let kill = FaultKind::Kill(Vec::new());
        assert_eq!(
            affected_nodes(&kill, &[0, 1], &members),
            (vec![0, 1], FaultEffect::Crash)
        );
    }
}
