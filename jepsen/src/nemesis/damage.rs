//! Whom a fault strikes, and how badly: what it may excuse. Pure.

use quorate_checkers::history::FaultEffect;

use super::{DiskTrouble, Kind};

/// The nodes, by their numbers.
pub(super) struct Ranks {
    pub(super) cores: Vec<usize>,
    pub(super) all: Vec<usize>,
}

/// `nodes` are the fault's targets.
pub(super) fn of(kind: &Kind, nodes: &[usize], ranks: &Ranks) -> (Vec<usize>, FaultEffect) {
    let (struck, harm) = match kind {
        Kind::Partition(_) => (smaller_side(nodes, ranks), FaultEffect::Silence),
        Kind::Deaf(_) | Kind::Mute(_) | Kind::Pause(_) => (nodes.to_vec(), FaultEffect::Silence),
        Kind::Kill(_) | Kind::Restart(_) | Kind::Replace(_) => (nodes.to_vec(), FaultEffect::Death),
        Kind::Disk { trouble, .. } => match trouble {
            DiskTrouble::Slow { .. } => (ranks.all.clone(), FaultEffect::Delay),
            _ => (nodes.to_vec(), FaultEffect::Death),
        },
        Kind::Bridge { .. } | Kind::Packet(_) => (ranks.all.clone(), FaultEffect::Delay),
        Kind::Clock { .. } | Kind::Grow => (Vec::new(), FaultEffect::None),
    };
    let left = ranks.cores.iter().filter(|core| !struck.contains(core));
    let is_decisive = matches!(harm, FaultEffect::Silence | FaultEffect::Death);
    if is_decisive && 2 * left.count() <= ranks.cores.len() {
        // Without a majority of cores, no leader hears of anybody.
        return (ranks.all.clone(), FaultEffect::Silence);
    }
    (struck, harm)
}

/// The side that has no majority of the cores. If none has, either will do.
fn smaller_side(side: &[usize], ranks: &Ranks) -> Vec<usize> {
    let cores = ranks
        .cores
        .iter()
        .filter(|core| side.contains(core))
        .count();
    if 2 * cores <= ranks.cores.len() {
        return side.to_vec();
    }
    let others = ranks.all.iter().filter(|node| !side.contains(node));
    others.copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_without_a_majority_are_struck() {
        let ranks = Ranks {
            cores: vec![0, 1, 2],
            all: vec![0, 1, 2, 3, 4],
        };
        let partition = Kind::Partition(Vec::new());
        for (side, expected) in [
            (&[0][..], &[0][..]),
            (&[0, 3], &[0, 3]),
            (&[0, 1, 3], &[2, 4]),
            (&[0, 1, 2], &[3, 4]),
            (&[3], &[3]),
        ] {
            let (struck, harm) = of(&partition, side, &ranks);
            assert_eq!((&struck[..], harm), (expected, FaultEffect::Silence));
        }
        let kill = Kind::Kill(Vec::new());
        assert_eq!(of(&kill, &[0, 3], &ranks), (vec![0, 3], FaultEffect::Death));
        assert_eq!(
            of(&kill, &[0, 1], &ranks),
            (ranks.all.clone(), FaultEffect::Silence)
        );
    }
}
