//! An operator's request to even out the nodes' connections, and the planning of its rounds. The
//! progress is replicated, so a new leader continues where the old one stopped.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::Revision;
use crate::table::Row;

/// How far the busiest and the idlest node may differ, in percent of the mean.
const TOLERANCE_PERCENT: u64 = 5;
const MAX_FUTILE_ROUNDS: u32 = 8;
const BILLION: u64 = 1_000_000_000;

/// The running or most recent rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Rebalance {
    /// The revision of the request, which identifies the rebalance.
    pub started: Revision,
    /// The number of clients to move per second.
    pub rate: u32,
    pub progress: RebalanceProgress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RebalanceProgress {
    pub phase: RebalancePhase,
    pub moved: u64,
    /// The number of clients once nine in ten of the last round have reconnected.
    pub expected_clients: Option<u64>,
    /// The lowest imbalance so far, in billionths of all clients.
    best_imbalance: u64,
    /// The rounds since the imbalance last fell.
    futile_rounds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RebalancePhase {
    Running,
    Balanced,
    /// The leader gave up, because the clients kept returning to the same nodes, or stayed away.
    Stalled,
}

impl RebalanceProgress {
    pub const START: Self = Self {
        phase: RebalancePhase::Running,
        moved: 0,
        expected_clients: None,
        best_imbalance: BILLION,
        futile_rounds: 0,
    };

    /// Returns how many clients each node is to disconnect, at most `budget` in all, or ends the
    /// rebalance. `counts` holds the number of clients of each node.
    pub fn plan_round(&mut self, counts: &[u64], budget: u64) -> Vec<u64> {
        let (Some(min), Some(max)) = (counts.iter().min(), counts.iter().max()) else {
            self.phase = RebalancePhase::Stalled;
            return Vec::new();
        };
        let total: u64 = counts.iter().sum();
        let mean = total / counts.len() as u64;
        if max - min <= (mean * TOLERANCE_PERCENT / 100).max(1) {
            self.phase = RebalancePhase::Balanced;
            return Vec::new();
        }
        let excess = counts.iter().map(|count| count.saturating_sub(mean));
        let mut total_excess: u64 = excess.clone().sum();
        let imbalance = total_excess.saturating_mul(BILLION) / total;
        if imbalance < self.best_imbalance {
            self.best_imbalance = imbalance;
            self.futile_rounds = 0;
        } else {
            self.futile_rounds = self.futile_rounds.saturating_add(1);
        }
        let mut budget = budget.min(total_excess);
        // A smaller shortfall is put down to clients that have left by themselves.
        let missing = self.expected_clients.unwrap_or(0).saturating_sub(total);
        let are_clients_lost = missing > budget / 2;
        if are_clients_lost || self.futile_rounds >= MAX_FUTILE_ROUNDS {
            self.phase = RebalancePhase::Stalled;
            return Vec::new();
        }
        self.moved = self.moved.saturating_add(budget);
        self.expected_clients = Some(total - budget / 10);
        let share = |excess: u64| {
            let share = (excess * budget).div_ceil(total_excess.max(1));
            budget -= share;
            total_excess -= excess;
            share
        };
        excess.map(share).collect()
    }
}

impl Row for Rebalance {
    const TAG: u8 = 53;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.started.get());
        hasher.write_u64(u64::from(self.rate));
        hasher.write_u64(self.progress.phase as u64);
        hasher.write_u64(self.progress.moved);
        hasher.write_option(self.progress.expected_clients);
        hasher.write_u64(self.progress.best_imbalance);
        hasher.write_u64(u64::from(self.progress.futile_rounds));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds with a load balancer that `choose`s a node from the counts, the node that a
    /// client has left, and the number of clients placed so far.
    fn simulate(
        mut counts: Vec<u64>,
        choose: impl Fn(&[u64], usize, usize) -> usize,
    ) -> (RebalanceProgress, Vec<u64>) {
        let mut progress = RebalanceProgress::START;
        let mut placed = 0;
        while progress.phase == RebalancePhase::Running {
            let orders = progress.plan_round(&counts, 1_000);
            assert!(orders.iter().sum::<u64>() <= 1_000);
            for (from, count) in orders.into_iter().enumerate() {
                for _ in 0..count {
                    counts[from] -= 1;
                    let to = choose(&counts, from, placed);
                    counts[to] += 1;
                    placed += 1;
                }
            }
        }
        (progress, counts)
    }

    #[test]
    fn least_connections_moves_only_the_excess() {
        let idlest =
            |counts: &[u64], _, _| (0..counts.len()).min_by_key(|node| counts[*node]).unwrap();
        let (progress, counts) = simulate(vec![4_500, 4_500, 0], idlest);
        assert_eq!(
            (progress.phase, progress.moved),
            (RebalancePhase::Balanced, 3_000)
        );
        assert_eq!(counts, [3_000; 3]);
    }

    #[test]
    fn round_robin_converges() {
        let (progress, counts) = simulate(vec![3_000, 4_000, 3_000, 0, 0], |counts, _, placed| {
            placed % counts.len()
        });
        assert_eq!(progress.phase, RebalancePhase::Balanced);
        assert!(
            counts.iter().all(|count| count.abs_diff(2_000) <= 100),
            "{counts:?}"
        );
    }

    #[test]
    fn gives_up_if_clients_return_to_their_node() {
        let (progress, _) = simulate(vec![100, 0], |_, from, _| from);
        assert_eq!(progress.phase, RebalancePhase::Stalled);
    }

    #[test]
    fn gives_up_after_one_round_if_most_clients_stay_away() {
        for (returned, phase) in [
            (0, RebalancePhase::Stalled),
            (300, RebalancePhase::Stalled),
            // Others may have left by themselves.
            (600, RebalancePhase::Running),
        ] {
            let mut progress = RebalanceProgress::START;
            assert_eq!(progress.plan_round(&[10_000, 0], 1_000), [1_000, 0]);
            let orders = progress.plan_round(&[9_000, returned], 1_000);
            assert_eq!(progress.phase, phase, "{returned}");
            assert_eq!(orders.is_empty(), phase == RebalancePhase::Stalled);
        }
    }
}
