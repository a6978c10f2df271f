//! Generates the plan of a Raft run from a seed: cluster size, client load and fault schedule.

use std::collections::BTreeSet;
use std::fmt;

use quorate_checkers::rng::Rng;

use crate::engine::fault::{Fault, FaultKind};
use crate::engine::scenario::SnapshotPolicy;

/// No fault starts before this time, so that the cluster can form.
const FIRST_FAULT_MS: u64 = 3_000;

/// All parameters of a run that are fixed before it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    /// Number of initial voters, which are nodes 1 to `founders`.
    pub founders: u64,
    /// Number of further nodes that run from the start but are not yet in the Raft group.
    pub spares: u64,
    /// The time at which load and faults end and the recovery phase starts.
    pub load_ms: u64,
    pub load: Load,
    /// Maximum disk sync latency in the absence of disk faults.
    pub sync_ms: u64,
    pub snapshots: SnapshotPolicy,
    pub faults: Vec<Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub clients_per_node: u64,
    /// Maximum delay between two operations of a client.
    pub think_ms: u64,
    /// Percentage of operations that read a setting, a retained message or a route.
    pub read_percent: u64,
    /// Percentage of operations that claim, release or read the ownership of an MQTT client ID.
    pub claim_percent: u64,
    /// Padding added to setting values, so that logs and snapshots grow.
    pub value_bytes: usize,
}

impl Plan {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[0]);
        let founders = if rng.percent(20) { 5 } else { 3 };
        let spares = u64::from(rng.percent(30));
        let load_ms = FIRST_FAULT_MS + rng.between(8_000, 14_000);
        let load = Load {
            clients_per_node: if founders == 5 { 1 } else { 2 },
            think_ms: *rng.pick(&[20, 40, 80]),
            read_percent: rng.between(25, 50),
            claim_percent: rng.between(10, 30),
            value_bytes: *rng.pick(&[0, 20, 200]),
        };
        let snapshots = SnapshotPolicy::for_seed(seed, &mut rng);
        let sync_ms = *rng.pick(&[1, 3, 8]);
        let mut planner = FaultPlanner {
            rng,
            founders,
            spares,
            load_ms,
            faults: Vec::new(),
        };
        planner.add_episodes();
        // Use a separate RNG stream, so that node removal does not alter the rest of a seed's plan.
        planner.rng = Rng::derive(seed, &[3]);
        if planner.rng.percent(20) {
            planner.remove_node();
        }
        planner.faults.sort_by_key(|fault| fault.from_ms);
        Self {
            seed,
            founders,
            spares,
            load_ms,
            load,
            sync_ms,
            snapshots,
            faults: planner.faults,
        }
    }

    pub fn nodes(&self) -> Vec<u64> {
        (1..=self.founders + self.spares).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "seed {}: {} cores and {} spare, load for {:.3} s, {} clients per node, \
             syncs up to {} ms, shortened request timeouts, {}",
            self.seed,
            self.founders,
            self.spares,
            self.load_ms as f64 / 1000.0,
            self.load.clients_per_node,
            self.sync_ms,
            self.snapshots,
        )?;
        for fault in &self.faults {
            writeln!(formatter, "  {fault}")?;
        }
        Ok(())
    }
}

struct FaultPlanner {
    rng: Rng,
    founders: u64,
    spares: u64,
    load_ms: u64,
    faults: Vec<Fault>,
}

impl FaultPlanner {
    fn add_episodes(&mut self) {
        for _ in 0..self.rng.between(2, 5) {
            self.add_episode();
        }
    }

    /// Adds one random failure episode, which may combine several overlapping faults.
    fn add_episode(&mut self) {
        let start_ms = self.rng.between(FIRST_FAULT_MS, self.load_ms - 2_000);
        match self.rng.below(17) {
            0 | 1 => self.crash(start_ms),
            2 | 16 => self.full_outage(start_ms),
            3 => self.rolling_power_loss(start_ms),
            4 => self.pause(start_ms),
            5 | 6 => self.isolate(start_ms),
            7 => self.one_way_partition(start_ms),
            8 | 9 => self.bridge_partition(start_ms),
            10 => self.lossy_network(start_ms),
            11 => self.slow_disk(start_ms),
            12 => self.broken_disk(start_ms),
            13 => self.clock_jump(start_ms),
            _ => self.change_membership(start_ms),
        }
    }

    /// Schedules a fault, cut short at the end of the load phase. Instantaneous faults, such as
    /// clock jumps and membership changes, are given a duration of 1 ms.
    fn add(&mut self, from_ms: u64, duration_ms: u64, kind: FaultKind) {
        let to_ms = (from_ms + duration_ms).min(self.load_ms);
        if from_ms < to_ms {
            self.faults.push(Fault {
                from_ms,
                to_ms,
                kind,
            });
        }
    }

    fn random_nodes(&mut self, count: u64) -> Vec<u64> {
        let mut nodes: Vec<u64> = (1..=self.founders + self.spares).collect();
        self.rng.shuffle(&mut nodes);
        nodes.truncate(count as usize);
        nodes.sort_unstable();
        nodes
    }

    fn random_node(&mut self) -> u64 {
        self.rng.between(1, self.founders + self.spares)
    }

    fn random_minority_size(&mut self) -> u64 {
        self.rng.between(1, (self.founders - 1) / 2)
    }

    fn crash(&mut self, start_ms: u64) {
        let count = self.random_minority_size();
        let nodes = self.random_nodes(count);
        let duration_ms = self.rng.between(100, 5_000);
        let kind = outage(nodes, self.rng.percent(60));
        self.add(start_ms, duration_ms, kind);
    }

    /// Takes all nodes down at once and restarts them at different times. Often slows the disks
    /// first, so that there are unsynced writes to lose.
    fn full_outage(&mut self, start_ms: u64) {
        let is_power_loss = self.rng.percent(80);
        let slow_disks_first = self.rng.percent(60);
        let slow_ms = self.rng.between(20, 200);
        let outage_ms = start_ms + if slow_disks_first { 1_000 } else { 0 };
        for node in 1..=self.founders + self.spares {
            if slow_disks_first {
                let max_ms = slow_ms;
                self.add(start_ms, 1_500, FaultKind::SlowDisk { node, max_ms });
            }
            let duration_ms = self.rng.between(100, 2_000);
            let kind = outage(vec![node], is_power_loss);
            self.add(outage_ms, duration_ms, kind);
        }
    }

    /// Cuts the power of one node after another. This exposes a cluster that acknowledges an entry
    /// before a quorum has synced it, because such an entry can be lost.
    fn rolling_power_loss(&mut self, start_ms: u64) {
        let nodes = self.random_nodes(self.founders);
        let mut next_ms = start_ms;
        for node in nodes {
            let duration_ms = self.rng.between(50, 800);
            self.add(next_ms, duration_ms, FaultKind::PowerLoss(vec![node]));
            next_ms += self.rng.between(20, 1_200);
        }
    }

    fn pause(&mut self, start_ms: u64) {
        let count = self.random_minority_size();
        let nodes = self.random_nodes(count);
        let duration_ms = self.rng.between(200, 4_000);
        self.add(start_ms, duration_ms, FaultKind::Pause(nodes));
    }

    fn isolate(&mut self, start_ms: u64) {
        let count = self.rng.between(1, self.founders / 2 + 1);
        let nodes = self.random_nodes(count);
        let duration_ms = self.rng.between(500, 6_000);
        self.add(start_ms, duration_ms, FaultKind::Isolate(nodes));
    }

    fn one_way_partition(&mut self, start_ms: u64) {
        let node = self.random_node();
        let outbound = self.rng.percent(50);
        let pairs = (1..=self.founders + self.spares)
            .filter(|other| *other != node)
            .map(|other| {
                if outbound {
                    (node, other)
                } else {
                    (other, node)
                }
            })
            .collect();
        let duration_ms = self.rng.between(500, 5_000);
        self.add(start_ms, duration_ms, FaultKind::PartitionOneWay(pairs));
    }

    /// Partitions the voters so that each can reach only one of them, the bridge, and restarts the
    /// bridge repeatedly. Tests that the bridge's vote survives a restart: otherwise it could vote
    /// for two candidates in one term.
    fn bridge_partition(&mut self, start_ms: u64) {
        let bridge = self.rng.between(1, self.founders);
        let others: Vec<u64> = (1..=self.founders).filter(|node| *node != bridge).collect();
        let mut pairs = Vec::new();
        for (index, node) in others.iter().enumerate() {
            pairs.extend(others[index + 1..].iter().map(|other| (*node, *other)));
        }
        let duration_ms = self.rng.between(3_000, 7_000);
        self.add(start_ms, duration_ms, FaultKind::Partition(pairs));
        let mut next_ms = start_ms + self.rng.between(0, 1_000);
        while next_ms < start_ms + duration_ms {
            let downtime_ms = self.rng.between(20, 300);
            let kind = outage(vec![bridge], self.rng.percent(50));
            self.add(next_ms, downtime_ms, kind);
            next_ms += self.rng.between(400, 2_000);
        }
    }

    fn lossy_network(&mut self, start_ms: u64) {
        let duration_ms = self.rng.between(1_000, 8_000);
        if self.rng.percent(60) {
            let kind = FaultKind::Loss {
                loss_permille: self.rng.between(20, 300),
                duplicate_permille: self.rng.between(0, 300),
            };
            self.add(start_ms, duration_ms, kind);
        }
        if self.rng.percent(60) {
            let max_ms = self.rng.between(20, 600);
            self.add(start_ms, duration_ms, FaultKind::Delay { max_ms });
        }
    }

    fn slow_disk(&mut self, start_ms: u64) {
        let node = self.random_node();
        let max_ms = self.rng.between(30, 800);
        let duration_ms = self.rng.between(1_000, 6_000);
        self.add(start_ms, duration_ms, FaultKind::SlowDisk { node, max_ms });
    }

    fn broken_disk(&mut self, start_ms: u64) {
        let node = self.random_node();
        let duration_ms = self.rng.between(500, 4_000);
        self.add(start_ms, duration_ms, FaultKind::BrokenDisk { node });
    }

    /// Moves a node's clock by up to a day, plus a few seconds, in either direction.
    fn clock_jump(&mut self, start_ms: u64) {
        let node = self.random_node();
        let hours = self.rng.between(0, 48) as i64 - 24;
        let by_ms = hours * 3_600_000 + self.rng.between(0, 10_000) as i64 - 5_000;
        self.add(start_ms, 1, FaultKind::ClockJump { node, by_ms });
    }

    /// Removes a node from the Raft group and usually adds it back during the load phase.
    fn remove_node(&mut self) {
        let node_count = self.founders + self.spares;
        let node = self.random_node();
        let start_ms = self.rng.between(FIRST_FAULT_MS, self.load_ms - 4_000);
        let voters = (1..=self.founders).filter(|other| *other != node).collect();
        // Only a learner can be removed, so first add the node as one if it is a spare, or demote
        // it if it is a voter.
        if node > self.founders {
            self.add(start_ms, 1, FaultKind::AddLearner { node });
        } else {
            self.add(start_ms, 1, FaultKind::ChangeVoters { voters });
        }
        let remove_ms = start_ms + self.rng.between(100, 1_500);
        self.add(remove_ms, 1, FaultKind::RemoveLearner { node });
        if self.rng.percent(70) {
            let rejoin_ms = remove_ms + self.rng.between(200, 2_000);
            self.add(rejoin_ms, 1, FaultKind::AddLearner { node });
            let voters = (1..=node_count).collect();
            self.add(rejoin_ms + 300, 1, FaultKind::ChangeVoters { voters });
        }
    }

    /// Changes the voters, usually followed at once by a crash or partition.
    fn change_membership(&mut self, start_ms: u64) {
        let node_count = self.founders + self.spares;
        if self.spares > 0 {
            let node = self.founders + 1;
            self.add(start_ms, 1, FaultKind::AddLearner { node });
        }
        let count = self.rng.between(self.founders - 1, node_count);
        let voters: BTreeSet<u64> = self.random_nodes(count).into_iter().collect();
        let change_ms = start_ms + self.rng.between(100, 1_500);
        self.add(change_ms, 1, FaultKind::ChangeVoters { voters });
        match self.rng.below(3) {
            0 => self.crash(change_ms + 50),
            1 => self.isolate(change_ms + 50),
            _ => {}
        }
    }
}

fn outage(nodes: Vec<u64>, is_power_loss: bool) -> FaultKind {
    if is_power_loss {
        FaultKind::PowerLoss(nodes)
    } else {
        FaultKind::Kill(nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_deterministic_and_faults_stay_within_load_phase() {
        for seed in 0..500 {
            let plan = Plan::new(seed);
            assert_eq!(plan, Plan::new(seed));
            for fault in &plan.faults {
                assert!(FIRST_FAULT_MS <= fault.from_ms, "{fault}");
                assert!(
                    fault.from_ms < fault.to_ms && fault.to_ms <= plan.load_ms,
                    "{fault}"
                );
            }
        }
    }

    #[test]
    fn every_fault_kind_is_generated() {
        let kinds: BTreeSet<String> = (0..300)
            .flat_map(|seed| Plan::new(seed).faults)
            .map(|fault| format!("{:?}", std::mem::discriminant(&fault.kind)))
            .collect();
        assert_eq!(kinds.len(), 14);
    }
}
