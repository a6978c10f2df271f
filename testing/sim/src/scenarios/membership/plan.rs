//! Generates the plan of a membership run from a seed: admin actions, faults and crash points.

use std::collections::BTreeSet;
use std::fmt;

use quorate_checkers::rng::Rng;
use quorate_core::FaultPoint;

use crate::engine::fault::{Fault, FaultKind};
use crate::engine::scenario::SnapshotPolicy;
use crate::engine::world::CrashPoint;

/// Time by which every machine has formed its initial single-node cluster.
const STARTUP_MS: u64 = 1_500;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipPlan {
    pub seed: u64,
    /// The number of machines. Their IDs start at 1.
    pub machines: u64,
    /// Duration of the load stage. Admin actions, faults and writes end with it; recovery follows.
    pub load_ms: u64,
    /// Maximum duration of a disk sync, outside slow-disk faults.
    pub max_sync_ms: u64,
    pub snapshots: SnapshotPolicy,
    pub actions: Vec<ScheduledAction>,
    /// Crashes that are triggered by a protocol step.
    pub crash_points: Vec<CrashPoint>,
    /// Process, network and disk faults that start and end at fixed times.
    pub faults: Vec<Fault>,
    /// If set, the machines bootstrap a cluster through discovery instead of being told to join.
    pub discovery: Option<DiscoveryPlan>,
}

/// How newly started cores discover each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveryPlan {
    /// Number of cores needed to form the cluster.
    pub expected_cores: u16,
    /// `discovered_at_ms[a][b]` is when machine `a + 1` discovers machine `b + 1`.
    pub discovered_at_ms: Vec<Vec<u64>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledAction {
    pub at_ms: u64,
    pub action: AdminAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminAction {
    /// Makes the machine join or leave the cluster.
    SetGoal { machine: u64, goal: Goal },
    /// Two machines try to join with the same single-use token.
    JoinRace([u64; 2]),
    /// Has another member remove the machine while it is down. The machine then pursues
    /// `next_goal`.
    ForceLeave { machine: u64, next_goal: Goal },
    /// Changes the machine's address while it is down.
    ChangeAddress { machine: u64 },
    /// Replaces the cluster's certificate authority.
    RotateCa,
}

/// Whether a machine should be a member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    Member,
    /// The machine should leave. If `forms_own_cluster` is set, it then starts a new cluster.
    NonMember {
        forms_own_cluster: bool,
    },
}

impl MembershipPlan {
    /// A plan in which the cluster grows from machine 1 and changes through admin actions.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[100]);
        let machines = *rng.pick(&[3, 3, 4, 4, 5]);
        let load_ms = rng.between(15_000, 25_000);
        let max_sync_ms = *rng.pick(&[1, 3, 8]);
        let snapshots = SnapshotPolicy::for_seed(seed, &mut rng);
        let mut planner = Planner {
            rng,
            machines,
            load_ms,
            members: BTreeSet::from([1]),
            actions: Vec::new(),
            faults: Vec::new(),
        };
        planner.plan_actions();
        planner.plan_faults();
        let rotates_ca = seed % 5 == 2;
        if rotates_ca {
            planner.plan_rotation();
        }
        let mut crash_points = planner.plan_crash_points(&FaultPoint::MEMBERSHIP);
        if rotates_ca {
            crash_points.extend(planner.plan_crash_points(&FaultPoint::CA_ROTATION));
        }
        planner.faults.sort_by_key(|fault| fault.from_ms);
        Self {
            seed,
            machines,
            load_ms,
            max_sync_ms,
            snapshots,
            actions: planner.actions,
            crash_points,
            faults: planner.faults,
            discovery: None,
        }
    }

    /// A plan in which all machines start together and must bootstrap one cluster through
    /// discovery.
    pub fn bootstrap(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[103]);
        let expected_cores = *rng.pick(&[2_u16, 3, 3]);
        let min_machines = u64::from(expected_cores);
        // Forming a cluster takes the exclusive support of `expected_cores` cores. With fewer than
        // twice that number, no fault can produce two clusters.
        let machines = rng.between(min_machines, 2 * min_machines - 1);
        let load_ms = rng.between(12_000, 20_000);
        let mut planner = Planner {
            rng,
            machines,
            load_ms,
            members: BTreeSet::new(),
            actions: Vec::new(),
            faults: Vec::new(),
        };
        planner.plan_faults();
        let mut crash_points = planner.plan_crash_points(&FaultPoint::BOOTSTRAP);
        crash_points.extend(planner.plan_crash_points(&FaultPoint::MEMBERSHIP));
        planner.faults.sort_by_key(|fault| fault.from_ms);
        let mut rng = planner.rng;
        // The core with the lowest name founds the cluster. Delay part of the discovery, so that
        // several machines each believe that they are that core.
        let initially_known_percent = *rng.pick(&[50, 70, 70]);
        let discovery_time = |rng: &mut Rng| {
            if rng.percent(initially_known_percent) {
                0
            } else {
                rng.between(load_ms / 4, load_ms)
            }
        };
        let discovered_at_ms = (0..machines)
            .map(|_| (0..machines).map(|_| discovery_time(&mut rng)).collect())
            .collect();
        let max_sync_ms = *rng.pick(&[1, 3, 8, 100]);
        Self {
            seed,
            machines,
            load_ms,
            max_sync_ms,
            snapshots: SnapshotPolicy::for_seed(seed, &mut Rng::derive(seed, &[199])),
            actions: Vec::new(),
            crash_points,
            faults: planner.faults,
            discovery: Some(DiscoveryPlan {
                expected_cores,
                discovered_at_ms,
            }),
        }
    }

    pub fn machines(&self) -> Vec<u64> {
        (1..=self.machines).collect()
    }
}

/// Draws the random actions, faults and crash points of a plan. Its methods only schedule them.
struct Planner {
    rng: Rng,
    machines: u64,
    load_ms: u64,
    /// The machines that are members after the actions planned so far.
    members: BTreeSet<u64>,
    actions: Vec<ScheduledAction>,
    faults: Vec<Fault>,
}

impl Planner {
    fn plan_actions(&mut self) {
        let mut at_ms = STARTUP_MS + self.rng.below(500);
        // Never combine address changes with forced removals. A node removed while down learns of
        // its removal from the members it knows, and cannot find them if they have moved.
        let mut has_moved = false;
        let mut has_force_removed = false;
        while at_ms + 3_000 < self.load_ms {
            let members: Vec<u64> = self.members.iter().copied().collect();
            let non_members: Vec<u64> = (1..=self.machines)
                .filter(|machine| !self.members.contains(machine))
                .collect();
            let should_grow = members.len() < 3 || self.rng.percent(40);
            if !non_members.is_empty() && should_grow {
                self.join(at_ms, &non_members);
            } else {
                let machine = *self.rng.pick(&members);
                match self.rng.below(4) {
                    0 if !has_moved && !has_force_removed => {
                        has_moved = true;
                        self.change_address(at_ms, machine);
                    }
                    1 if !has_moved && members.len() > 2 => {
                        has_force_removed = true;
                        self.force_leave(at_ms, machine);
                    }
                    _ => self.leave(at_ms, machine),
                }
            }
            at_ms += self.rng.between(300, 5_000);
        }
    }

    fn schedule(&mut self, at_ms: u64, action: AdminAction) {
        self.actions.push(ScheduledAction { at_ms, action });
        self.actions.sort_by_key(|scheduled| scheduled.at_ms);
    }

    fn join(&mut self, at_ms: u64, non_members: &[u64]) {
        if let [first, second, ..] = *non_members
            && self.rng.percent(40)
        {
            self.members.extend([first, second]);
            return self.schedule(at_ms, AdminAction::JoinRace([first, second]));
        }
        let machine = *self.rng.pick(non_members);
        self.members.insert(machine);
        let goal = Goal::Member;
        self.schedule(at_ms, AdminAction::SetGoal { machine, goal });
    }

    fn leave(&mut self, at_ms: u64, machine: u64) {
        if self.members.len() < 2 {
            return;
        }
        self.members.remove(&machine);
        let forms_own_cluster = self.rng.percent(30);
        let goal = Goal::NonMember { forms_own_cluster };
        self.schedule(at_ms, AdminAction::SetGoal { machine, goal });
    }

    fn force_leave(&mut self, at_ms: u64, machine: u64) {
        let next_goal = if self.rng.percent(50) {
            Goal::Member
        } else {
            self.members.remove(&machine);
            Goal::NonMember {
                forms_own_cluster: false,
            }
        };
        let down_ms = self.rng.between(2_000, 6_000);
        self.add_fault(at_ms, down_ms, FaultKind::Kill(vec![machine]));
        self.schedule(
            at_ms + 1_000,
            AdminAction::ForceLeave { machine, next_goal },
        );
    }

    fn change_address(&mut self, at_ms: u64, machine: u64) {
        let down_ms = self.rng.between(100, 3_000);
        self.add_fault(at_ms, down_ms, FaultKind::Kill(vec![machine]));
        self.schedule(at_ms + 50, AdminAction::ChangeAddress { machine });
    }

    fn plan_faults(&mut self) {
        for _ in 0..self.rng.between(0, 4) {
            let from_ms = self.rng.between(STARTUP_MS, self.load_ms - 2_000);
            let duration_ms = self.rng.between(200, 5_000);
            let machine = self.rng.between(1, self.machines);
            let kind = match self.rng.below(9) {
                0 | 1 => FaultKind::PowerLoss(vec![machine]),
                2 => FaultKind::Kill(vec![machine]),
                3 => FaultKind::Pause(vec![machine]),
                4 | 5 => FaultKind::Isolate(vec![machine]),
                6 => FaultKind::Loss {
                    loss_permille: self.rng.between(20, 200),
                    duplicate_permille: self.rng.between(0, 200),
                },
                7 => FaultKind::Delay {
                    max_ms: self.rng.between(20, 200),
                },
                _ => FaultKind::SlowDisk {
                    node: machine,
                    max_ms: self.rng.between(30, 400),
                },
            };
            self.add_fault(from_ms, duration_ms, kind);
        }
    }

    /// Schedules a CA rotation and drops all planned departures. A removed node that stays down
    /// until the old CA is retired would no longer trust any member that could report its removal.
    fn plan_rotation(&mut self) {
        self.actions.retain(|scheduled| match scheduled.action {
            AdminAction::SetGoal { goal, .. } => goal == Goal::Member,
            AdminAction::ForceLeave { .. } => false,
            AdminAction::JoinRace(_)
            | AdminAction::ChangeAddress { .. }
            | AdminAction::RotateCa => true,
        });
        let at_ms = self.rng.between(STARTUP_MS + 500, self.load_ms - 3_000);
        self.schedule(at_ms, AdminAction::RotateCa);
    }

    fn add_fault(&mut self, from_ms: u64, duration_ms: u64, kind: FaultKind) {
        self.faults.push(Fault {
            from_ms,
            to_ms: (from_ms + duration_ms).min(self.load_ms),
            kind,
        });
    }

    fn plan_crash_points(&mut self, points: &[FaultPoint]) -> Vec<CrashPoint> {
        let count = self.rng.below(4);
        let random_crash_point = |rng: &mut Rng| CrashPoint {
            point: *rng.pick(points),
            skip_count: rng.below(3),
            loses_power: rng.percent(50),
            down_ms: rng.between(50, 4_000),
        };
        (0..count)
            .map(|_| random_crash_point(&mut self.rng))
            .collect()
    }
}

impl fmt::Display for MembershipPlan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "membership seed {}: {} machines, load for {:.3} s, syncs up to {} ms, shortened \
             request timeouts, {}",
            self.seed,
            self.machines,
            self.load_ms as f64 / 1000.0,
            self.max_sync_ms,
            self.snapshots,
        )?;
        if let Some(discovery) = &self.discovery {
            writeln!(formatter, "  discovery: {discovery:?}")?;
        }
        for scheduled in &self.actions {
            writeln!(
                formatter,
                "  {:6.3}  {:?}",
                scheduled.at_ms as f64 / 1000.0,
                scheduled.action
            )?;
        }
        for fault in &self.faults {
            writeln!(formatter, "  {fault}")?;
        }
        self.crash_points
            .iter()
            .try_for_each(|crash_point| writeln!(formatter, "  {crash_point:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_deterministic_and_never_empties_cluster() {
        for seed in 0..300 {
            let plan = MembershipPlan::new(seed);
            assert_eq!(plan, MembershipPlan::new(seed));
            assert!(plan.actions.len() > 1, "{plan}");
            let mut members = BTreeSet::from([1]);
            for scheduled in &plan.actions {
                match scheduled.action {
                    AdminAction::SetGoal { machine, goal }
                    | AdminAction::ForceLeave {
                        machine,
                        next_goal: goal,
                    } => {
                        match goal {
                            Goal::Member => members.insert(machine),
                            Goal::NonMember { .. } => members.remove(&machine),
                        };
                    }
                    AdminAction::JoinRace(machines) => members.extend(machines),
                    AdminAction::ChangeAddress { .. } | AdminAction::RotateCa => {}
                }
                assert!(!members.is_empty(), "{plan}");
            }
            for fault in &plan.faults {
                assert!(
                    fault.from_ms < fault.to_ms && fault.to_ms <= plan.load_ms,
                    "{plan}"
                );
            }
        }
    }
}
