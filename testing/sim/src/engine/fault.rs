//! The faults that the simulator can inject, and the conditions that result from the active ones.
//!
//! This module has no side effects. The driver compares successive `Conditions` and applies the
//! difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A fault with its start and end, in milliseconds of simulated time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub from_ms: u64,
    pub to_ms: u64,
    pub kind: FaultKind,
}

/// What a fault does. Nodes are identified by number, starting at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultKind {
    /// Kills the processes and restarts them when the fault ends.
    Kill(Vec<u64>),
    /// Like `Kill`, but only a random prefix of the unsynced writes survives.
    PowerLoss(Vec<u64>),
    /// Asks the node to stop, like SIGTERM, and restarts it when the fault ends. The scenario
    /// passes the request on.
    Stop { node: u64 },
    /// Suspends the processes, like SIGSTOP, while time advances.
    Pause(Vec<u64>),
    /// Partitions these nodes from all others.
    Isolate(Vec<u64>),
    /// Blocks all traffic to the node, which can still send.
    DropInbound { node: u64 },
    /// Blocks traffic in both directions within each pair. Other nodes can still reach both.
    Partition(Vec<(u64, u64)>),
    /// Blocks traffic from the first to the second node of each pair.
    PartitionOneWay(Vec<(u64, u64)>),
    /// Raises the maximum latency between all nodes to `max_ms`.
    Delay { max_ms: u64 },
    /// Drops or duplicates datagrams at random.
    Loss {
        loss_permille: u64,
        duplicate_permille: u64,
    },
    /// Raises the node's maximum sync latency to `max_ms`.
    SlowDisk { node: u64, max_ms: u64 },
    /// Makes every sync fail. The node must stop, and is restarted when the fault ends.
    BrokenDisk { node: u64 },
    /// Shifts the node's wall clock once, at the start of the fault.
    ClockJump { node: u64, by_ms: i64 },
    /// Adds the node as a Raft learner at the start of the fault.
    AddLearner { node: u64 },
    /// Replaces the set of Raft voters at the start of the fault.
    ChangeVoters { voters: BTreeSet<u64> },
    /// Removes a learner from the Raft group at the start of the fault.
    RemoveLearner { node: u64 },
}

/// The combined effect of all faults that are active at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conditions {
    pub down: BTreeSet<u64>,
    pub stopped: BTreeSet<u64>,
    pub paused: BTreeSet<u64>,
    /// Directed links `(from, to)` that drop all traffic.
    pub blocked_links: BTreeSet<(u64, u64)>,
    /// Maximum latency between nodes, if a fault has raised it.
    pub delay_ms: Option<u64>,
    pub loss_permille: u64,
    pub duplicate_permille: u64,
    /// Maximum sync latency in milliseconds, by node.
    pub slow_disks: BTreeMap<u64, u64>,
    pub broken_disks: BTreeSet<u64>,
}

impl Conditions {
    /// Combines the active `faults`. `nodes` lists all nodes of the cluster. Where faults overlap,
    /// the most severe value wins.
    pub fn from_faults<'a>(nodes: &[u64], faults: impl IntoIterator<Item = &'a FaultKind>) -> Self {
        let mut conditions = Self::default();
        for fault in faults {
            conditions.add(nodes, fault);
        }
        conditions
    }

    fn add(&mut self, nodes: &[u64], fault: &FaultKind) {
        match fault {
            FaultKind::Kill(down) | FaultKind::PowerLoss(down) => self.down.extend(down),
            FaultKind::Stop { node } => {
                self.stopped.insert(*node);
            }
            FaultKind::Pause(paused) => self.paused.extend(paused),
            FaultKind::Isolate(isolated) => {
                for node in isolated {
                    for other in nodes.iter().filter(|other| !isolated.contains(other)) {
                        self.block_both_ways(*node, *other);
                    }
                }
            }
            FaultKind::DropInbound { node } => {
                let others = nodes.iter().filter(|other| *other != node);
                self.blocked_links.extend(others.map(|from| (*from, *node)));
            }
            FaultKind::Partition(pairs) => {
                for (first, second) in pairs {
                    self.block_both_ways(*first, *second);
                }
            }
            FaultKind::PartitionOneWay(pairs) => self.blocked_links.extend(pairs),
            FaultKind::Delay { max_ms } => {
                self.delay_ms = Some(self.delay_ms.unwrap_or(0).max(*max_ms));
            }
            FaultKind::Loss {
                loss_permille,
                duplicate_permille,
            } => {
                self.loss_permille = self.loss_permille.max(*loss_permille);
                self.duplicate_permille = self.duplicate_permille.max(*duplicate_permille);
            }
            FaultKind::SlowDisk { node, max_ms } => {
                let sync_ms = self.slow_disks.entry(*node).or_default();
                *sync_ms = (*sync_ms).max(*max_ms);
            }
            FaultKind::BrokenDisk { node } => {
                self.broken_disks.insert(*node);
            }
            // These act once, when they start, and leave no lasting condition.
            FaultKind::ClockJump { .. }
            | FaultKind::AddLearner { .. }
            | FaultKind::ChangeVoters { .. }
            | FaultKind::RemoveLearner { .. } => {}
        }
    }

    fn block_both_ways(&mut self, first: u64, second: u64) {
        self.blocked_links.insert((first, second));
        self.blocked_links.insert((second, first));
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |ms: u64| ms as f64 / 1000.0;
        write!(
            formatter,
            "{:6.3} to {:6.3}  {}",
            seconds(self.from_ms),
            seconds(self.to_ms),
            self.kind
        )
    }
}

// This text is part of the event hash that shows whether two runs were identical, so changing it
// changes those hashes.
impl fmt::Display for FaultKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(nodes) => write!(formatter, "kill {nodes:?}"),
            Self::PowerLoss(nodes) => write!(formatter, "power loss at {nodes:?}"),
            Self::Stop { node } => write!(formatter, "planned stop of {node}"),
            Self::Pause(nodes) => write!(formatter, "pause {nodes:?}"),
            Self::Isolate(nodes) => write!(formatter, "isolate {nodes:?} from the rest"),
            Self::DropInbound { node } => write!(formatter, "drop all traffic to {node}"),
            Self::Partition(pairs) => write!(formatter, "partition between {pairs:?}"),
            Self::PartitionOneWay(pairs) => {
                write!(formatter, "one-way partition (from, to): {pairs:?}")
            }
            Self::Delay { max_ms } => write!(formatter, "delay of up to {max_ms} ms"),
            Self::Loss {
                loss_permille,
                duplicate_permille,
            } => write!(
                formatter,
                "drop {loss_permille} and duplicate {duplicate_permille} of 1000 datagrams"
            ),
            Self::SlowDisk { node, max_ms } => {
                write!(
                    formatter,
                    "slow disk at {node}: a sync takes up to {max_ms} ms"
                )
            }
            Self::BrokenDisk { node } => write!(formatter, "broken disk at {node}: EIO"),
            Self::ClockJump { node, by_ms } => {
                write!(formatter, "wall clock of {node} jumps by {by_ms} ms")
            }
            Self::AddLearner { node } => write!(formatter, "add {node} as learner"),
            Self::ChangeVoters { voters } => write!(formatter, "make {voters:?} the voters"),
            Self::RemoveLearner { node } => write!(formatter, "remove the learner {node}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_faults_combine() {
        let faults = [
            FaultKind::Kill(vec![1]),
            FaultKind::PowerLoss(vec![1, 2]),
            FaultKind::Isolate(vec![3]),
            FaultKind::PartitionOneWay(vec![(1, 2)]),
            FaultKind::Delay { max_ms: 5 },
            FaultKind::Delay { max_ms: 9 },
        ];
        let conditions = Conditions::from_faults(&[1, 2, 3], &faults);
        assert_eq!(conditions.down, [1, 2].into());
        assert_eq!(
            conditions.blocked_links,
            [(3, 1), (1, 3), (3, 2), (2, 3), (1, 2)].into()
        );
        assert_eq!(conditions.delay_ms, Some(9));
        assert_eq!(Conditions::from_faults(&[1], []), Conditions::default());
    }
}
