//! Translates a network fault, such as a partition, into faults on the directed links between
//! nodes.

use crate::cluster::Link;
use crate::plan::fault::{FaultKind, LinkFaults};

const BLOCKED: LinkFaults = LinkFaults {
    is_blocked: true,
    loss_permille: 0,
    duplicate_permille: 0,
    delay_ms: 0,
    jitter_ms: 0,
};

/// Returns the links that the fault affects. `targets` are node indices: for a partition, the nodes
/// on one side. A bridge fault is a partition in which one node, the first target, still reaches
/// both sides.
pub(super) fn faulty_links(
    kind: &FaultKind,
    targets: &[usize],
    node_count: usize,
) -> Vec<(Link, LinkFaults)> {
    let is_target = |node: usize| targets.contains(&node);
    let faults_for = |(from, to): Link| match kind {
        FaultKind::Partition(_) => (is_target(from) != is_target(to)).then_some(BLOCKED),
        FaultKind::DropInbound(_) => is_target(to).then_some(BLOCKED),
        FaultKind::DropOutbound(_) => is_target(from).then_some(BLOCKED),
        FaultKind::Bridge { .. } => {
            let crosses = is_target(from) != is_target(to);
            let is_bridge = |node: usize| targets.first() == Some(&node);
            (crosses && !is_bridge(from) && !is_bridge(to)).then_some(BLOCKED)
        }
        // Packet loss, duplication and delay apply to every link.
        FaultKind::Packet(faults) => Some(*faults),
        _ => None,
    };
    let links = (0..node_count).flat_map(|from| (0..node_count).map(move |to| (from, to)));
    let links = links.filter(|(from, to)| from != to);
    links
        .filter_map(|link| Some((link, faults_for(link)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::fault::Target;

    #[test]
    fn partitions_block_the_expected_links() {
        let target = Target::Core(0);
        let partition = FaultKind::Partition(vec![target]);
        let bridge = FaultKind::Bridge {
            bridge: target,
            side: vec![Target::Core(1)],
        };
        let cases: [(FaultKind, &[usize], &[Link]); 4] = [
            (partition, &[0], &[(0, 1), (0, 2), (1, 0), (2, 0)]),
            (FaultKind::DropInbound(target), &[0], &[(1, 0), (2, 0)]),
            (FaultKind::DropOutbound(target), &[0], &[(0, 1), (0, 2)]),
            (bridge, &[0, 1], &[(1, 2), (2, 1)]),
        ];
        for (kind, targets, expected) in cases {
            let links = faulty_links(&kind, targets, 3).into_iter();
            let blocked: Vec<Link> = links.map(|(link, _)| link).collect();
            assert_eq!(blocked, expected, "{kind:?}");
        }
    }
}
