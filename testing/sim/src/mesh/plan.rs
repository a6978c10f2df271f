//! From a seed to a plan: which nodes, which clients with which habits, and what fails
//! meanwhile. Pure.

use std::fmt;

use quorate_model::retained::QoS;

use crate::fault::{Fault, FaultKind};
use crate::schedule::Snapshots;
use quorate_checkers::rng::Rng;

/// A lease is over after 6 s: some faults last longer, and there is time after them.
const LONGEST_FAULT_MS: u64 = 9_000;
/// How far a wall clock may be off: two nodes have to agree to a day, for their certificates.
const LONGEST_JUMP_MS: u64 = 11 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshPlan {
    pub seed: u64,
    /// Machines 1, 2, ...; the replicants follow them.
    pub cores: u64,
    pub replicants: u64,
    /// Whether cores have clients, too.
    pub cores_serve: bool,
    /// Of each broker.
    pub reactors: usize,
    pub sync_ms: u64,
    /// How long a SUBACK waits at most for nodes that have not heard of its route. Long
    /// here: so it is a promise whatever fails.
    pub visibility_wait_ms: u64,
    pub snapshots: Snapshots,
    /// Counted from when all nodes serve. Faults and habits end here.
    pub load_ms: u64,
    pub clients: Vec<ClientPlan>,
    pub faults: Vec<Fault>,
    /// To measure, not to check: so many routes are added a second, while each node computes
    /// on a processor of its own.
    pub measured_changes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientPlan {
    /// From 1.
    pub number: u32,
    /// The machine that it tries first.
    pub home: u64,
    pub wanted: Vec<Wanted>,
    pub speech: Option<Speech>,
    pub keeps_session: bool,
    pub has_will: bool,
    pub habit: Option<Habit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub filter: String,
    pub qos: QoS,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Speech {
    pub topics: Vec<String>,
    pub every_ms: u64,
    pub is_retained: bool,
}

/// What a client does now and then, besides speaking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    /// Ends its connection, with a goodbye or without.
    Breaks { every_ms: u64 },
    /// Connects to another node and lets the old connection be.
    Hops { every_ms: u64 },
    /// Unsubscribes, and subscribes again.
    ChangesItsMind { every_ms: u64 },
    /// Says goodbye, and may come back too late for its session.
    StaysAway { every_ms: u64 },
}

impl ClientPlan {
    pub const fn new(number: u32, home: u64) -> Self {
        Self {
            number,
            home,
            wanted: Vec::new(),
            speech: None,
            keeps_session: false,
            has_will: false,
            habit: None,
        }
    }
}

impl Habit {
    pub const fn every_ms(self) -> u64 {
        match self {
            Self::Breaks { every_ms }
            | Self::Hops { every_ms }
            | Self::ChangesItsMind { every_ms }
            | Self::StaysAway { every_ms } => every_ms,
        }
    }
}

impl MeshPlan {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[200]);
        let cores = 3;
        let replicants = rng.between(2, 4);
        let cores_serve = rng.percent(25);
        let load_ms = rng.between(6_000, 14_000);
        let mut plan = Self {
            seed,
            cores,
            replicants,
            cores_serve,
            reactors: rng.between(1, 2) as usize,
            sync_ms: *rng.pick(&[1, 3, 8]),
            visibility_wait_ms: 60_000,
            snapshots: Snapshots {
                min_log_bytes: *rng.pick(&[4_000, 20_000, 200_000]),
                tail_entries: *rng.pick(&[0, 4, 50]),
            },
            load_ms,
            clients: Vec::new(),
            faults: Vec::new(),
            measured_changes: None,
        };
        plan.invite(&mut rng);
        plan.invite_truant(&mut Rng::derive(seed, &[206]));
        plan.plan_faults(&mut Rng::derive(seed, &[203]));
        plan.plan_jumps(&mut Rng::derive(seed, &[205]));
        plan.faults.sort_by_key(|fault| fault.from_ms);
        plan
    }

    /// Without clients and faults.
    pub fn measuring(replicants: u64, changes_per_second: u64) -> Self {
        Self {
            replicants,
            cores_serve: false,
            reactors: 1,
            sync_ms: 1,
            snapshots: Snapshots {
                min_log_bytes: 4 << 20,
                tail_entries: 256,
            },
            clients: Vec::new(),
            faults: Vec::new(),
            measured_changes: Some(changes_per_second),
            ..Self::new(1)
        }
    }

    pub fn machines(&self) -> Vec<u64> {
        (1..=self.cores + self.replicants).collect()
    }

    /// Those that have clients.
    pub fn serving(&self) -> Vec<u64> {
        let first = if self.cores_serve { 1 } else { self.cores + 1 };
        (first..=self.cores + self.replicants).collect()
    }

    /// The plan with one thing less that goes wrong, or one client less.
    pub fn without(&self, index: usize) -> Option<Self> {
        let mut shorter = self.clone();
        let faults = self.faults.len();
        if index < faults {
            shorter.faults.remove(index);
        } else if index < faults + self.clients.len() {
            shorter.clients.remove(index - faults);
        } else {
            return None;
        }
        Some(shorter)
    }

    fn invite(&mut self, rng: &mut Rng) {
        let serving = self.serving();
        // Who listens stays; one on each node at least, so that every route is used.
        for home in serving.clone() {
            let filters =
                *rng.pick(&[&["t/#"][..], &["t/+", "w/#", "s/#"], &["t/0", "t/1", "r/#"]]);
            let client = self.welcome(home);
            client.wanted = filters.iter().map(|it| wanted(rng, it)).collect();
            client.keeps_session = rng.percent(30);
            let every_ms = *rng.pick(&[300, 700, 1_500]);
            client.habit = match rng.below(5) {
                0 | 1 => Some(Habit::ChangesItsMind { every_ms: 2_000 }),
                2 if client.keeps_session => Some(Habit::Hops { every_ms }),
                3 if client.keeps_session => Some(Habit::Breaks { every_ms }),
                _ => None,
            };
        }
        for _ in 0..rng.between(2, 3) {
            let home = *rng.pick(&serving);
            let client = self.welcome(home);
            client.speech = Some(Speech {
                topics: topics(&["t/0", "t/1", "s/0"]),
                every_ms: *rng.pick(&[40, 100, 300]),
                is_retained: false,
            });
            client.keeps_session = rng.percent(50);
            if rng.percent(50) {
                client.habit = Some(Habit::Breaks { every_ms: 2_500 });
            }
        }
        for _ in 0..2 {
            let home = *rng.pick(&serving);
            let client = self.welcome(home);
            client.speech = Some(Speech {
                topics: topics(&["r/0", "r/1"]),
                every_ms: 400,
                is_retained: true,
            });
        }
        for _ in 0..rng.between(2, 3) {
            let home = *rng.pick(&serving);
            let client = self.welcome(home);
            client.wanted = vec![wanted(rng, "$share/group/s/#")];
            // Who takes what comes with QoS 0 stays, or some would be lost.
            let is_careful = client.wanted[0].qos != QoS::AtMostOnce;
            client.keeps_session = is_careful && home.is_multiple_of(2);
            if client.keeps_session && client.number.is_multiple_of(2) {
                client.habit = Some(Habit::Hops { every_ms: 1_000 });
            }
        }
        for habit in [
            Habit::Hops { every_ms: 1_500 },
            Habit::Breaks { every_ms: 1_500 },
        ] {
            let home = *rng.pick(&serving);
            let client = self.welcome(home);
            client.wanted = vec![wanted(rng, "t/0")];
            client.has_will = true;
            client.habit = Some(habit);
        }
    }

    /// Not always: others fill the time as well.
    fn invite_truant(&mut self, rng: &mut Rng) {
        if self.seed.is_multiple_of(3) {
            let home = *rng.pick(&self.serving());
            let client = self.welcome(home);
            client.wanted = vec![wanted(rng, "t/0")];
            client.keeps_session = true;
            client.habit = Some(Habit::StaysAway { every_ms: 1_500 });
        }
    }

    fn welcome(&mut self, home: u64) -> &mut ClientPlan {
        let number = self.clients.len() as u32 + 1;
        self.clients.push(ClientPlan::new(number, home));
        let last = self.clients.last_mut();
        last.unwrap_or_else(|| unreachable!("one was added"))
    }

    fn plan_faults(&mut self, rng: &mut Rng) {
        let machines = self.machines();
        for _ in 0..rng.between(0, 3) {
            let from_ms = rng.between(500, self.load_ms - 1_000);
            let lasts = match rng.percent(30) {
                true => rng.between(5_000, LONGEST_FAULT_MS),
                false => rng.between(100, 4_000),
            };
            let one = *rng.pick(&machines);
            let other = *rng.pick(&machines);
            let kind = match rng.below(12) {
                0 | 1 => FaultKind::Kill(vec![one]),
                2 => FaultKind::PowerLoss(vec![one]),
                3 => FaultKind::Kill((1..=self.cores).collect()),
                4 | 5 => FaultKind::Pause(vec![one]),
                6 | 7 => FaultKind::Isolate(vec![one]),
                8 if one != other => FaultKind::Cut(vec![(one, other)]),
                9 if one != other => FaultKind::CutOneWay(vec![(one, other)]),
                10 => FaultKind::Delay {
                    max_ms: rng.between(20, 150),
                },
                _ => FaultKind::Loss {
                    loss_permille: rng.between(20, 200),
                    duplicate_permille: rng.between(0, 200),
                },
            };
            self.faults.push(Fault {
                from_ms,
                to_ms: (from_ms + lasts).min(self.load_ms),
                kind,
            });
        }
    }

    /// Sets wall clocks, each once at most.
    fn plan_jumps(&mut self, rng: &mut Rng) {
        for node in self.machines() {
            if rng.percent(15) {
                let from_ms = rng.between(500, self.load_ms - 1_000);
                let by_ms = rng.between(0, 2 * LONGEST_JUMP_MS) as i64 - LONGEST_JUMP_MS as i64;
                self.faults.push(Fault {
                    from_ms,
                    to_ms: from_ms + 1,
                    kind: FaultKind::ClockJump { node, by_ms },
                });
            }
        }
    }
}

fn wanted(rng: &mut Rng, filter: &str) -> Wanted {
    Wanted {
        filter: filter.to_owned(),
        qos: *rng.pick(&[QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]),
    }
}

fn topics(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

impl fmt::Display for MeshPlan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            formatter,
            "mesh seed {}: {} cores{}, {} replicants, {} reactors each, load for {:.3} s, syncs up \
             to {} ms, snapshots from {} bytes of log, {} entries kept",
            self.seed,
            self.cores,
            if self.cores_serve { " that serve" } else { "" },
            self.replicants,
            self.reactors,
            self.load_ms as f64 / 1000.0,
            self.sync_ms,
            self.snapshots.min_log_bytes,
            self.snapshots.tail_entries,
        )?;
        for client in &self.clients {
            writeln!(formatter, "  {client:?}")?;
        }
        let mut faults = self.faults.iter();
        faults.try_for_each(|fault| writeln!(formatter, "  {fault}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_one_plan_whose_faults_end_with_the_load() {
        for seed in 0..300 {
            let plan = MeshPlan::new(seed);
            assert_eq!(plan, MeshPlan::new(seed));
            for fault in &plan.faults {
                let is_within = fault.from_ms < fault.to_ms && fault.to_ms <= plan.load_ms;
                assert!(is_within, "{plan}");
            }
        }
    }
}
