//! Generates the fault schedule of a run. Faults never overlap, and the same settings and seed
//! always give the same schedule.

use quorate_checkers::rng::Rng;

use super::{DiskFault, FaultKind, PlannedFault, Target};
use crate::cluster::LinkFaults;
use crate::plan::Settings;
use crate::tier::Tier;

pub(super) const NONE: &str = "none";
pub(super) const ALL: &str = "all";

/// A value of `--nemesis` and the generator for its faults.
pub(super) struct Nemesis {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    generate: fn(&Settings, &mut Rng) -> FaultKind,
}

pub(super) const NEMESES: &[Nemesis] = &[
    Nemesis {
        name: "partition",
        help: "partition the nodes into two groups",
        generate: partition,
    },
    Nemesis {
        name: "oneway",
        help: "drop all packets to a node, or all packets from it",
        generate: oneway,
    },
    Nemesis {
        name: "bridge",
        help: "partition the nodes into two groups that both still reach one node",
        generate: bridge,
    },
    Nemesis {
        name: "kill",
        help: "kill nodes with SIGKILL, then restart them",
        generate: kill,
    },
    Nemesis {
        name: "pause",
        help: "suspend nodes with SIGSTOP, then resume them",
        generate: pause,
    },
    Nemesis {
        name: "clock",
        help: "skew a node's wall clock by up to 11 hours",
        generate: clock,
    },
    Nemesis {
        name: "disk",
        help: "make a core's disk slow, full or faulty, or cut its power",
        generate: disk,
    },
    Nemesis {
        name: "packet",
        help: "drop, duplicate, delay and reorder packets",
        generate: packet,
    },
    Nemesis {
        name: "member",
        help: "add, remove, replace and restart nodes",
        generate: member,
    },
];

/// The load runs on a healthy cluster for this long before the first fault.
const FIRST_FAULT_MS: u64 = 3_000;
/// The load continues for at least this long after the last fault.
const FINAL_LOAD_MS: u64 = 1_000;
/// Ranges of fault durations. The cluster marks a silent node down after 6 s, which a long
/// fault exceeds and a short one does not.
const SHORT_FAULT_MS: (u64, u64) = (1_000, 5_000);
const LONG_FAULT_MS: (u64, u64) = (7_000, 12_000);
/// A core can go two seconds without writing, so a shorter disk fault could go unnoticed.
const MIN_DISK_FAULT_MS: u64 = 4_000;
/// Range of the gap between faults, in which the cluster recovers.
const RECOVERY_GAP_MS: (u64, u64) = (4_000, 8_000);
/// Node certificates are valid only if clocks agree to within a day. With this limit, two clocks
/// differ by less than a day even if they are skewed in opposite directions.
const MAX_CLOCK_SKEW_S: u64 = 11 * 3_600;

pub(crate) fn generate_faults(settings: &Settings, rng: &mut Rng) -> Vec<PlannedFault> {
    let nemeses = NEMESES.iter();
    let nemeses =
        nemeses.filter(|nemesis| settings.nemesis == ALL || settings.nemesis == nemesis.name);
    let nemeses: Vec<&Nemesis> = nemeses.collect();
    let mut faults = Vec::new();
    let mut start_ms = FIRST_FAULT_MS;
    let deadline_ms = settings.time * 1_000 - FINAL_LOAD_MS;
    // `--nemesis none` selects no nemesis. Otherwise, the loop ends when no further fault fits.
    while !nemeses.is_empty() {
        let (low_ms, high_ms) = if rng.percent(40) {
            LONG_FAULT_MS
        } else {
            SHORT_FAULT_MS
        };
        let duration_ms = rng.between(low_ms, high_ms);
        let kind = (rng.pick(&nemeses).generate)(settings, rng);
        let min_duration_ms = match kind {
            FaultKind::Disk { .. } => MIN_DISK_FAULT_MS,
            _ => SHORT_FAULT_MS.0,
        };
        let end_ms = (start_ms + duration_ms.max(min_duration_ms)).min(deadline_ms);
        // Keep the first fault even if it is cut short, so that every run has one.
        if end_ms < start_ms + min_duration_ms && !faults.is_empty() {
            break;
        }
        faults.push(PlannedFault {
            start_ms,
            end_ms,
            kind,
        });
        start_ms = end_ms + rng.between(RECOVERY_GAP_MS.0, RECOVERY_GAP_MS.1);
    }
    faults
}

/// Picks a random node, favouring the leader because its failure is the most disruptive.
fn any_node(settings: &Settings, rng: &mut Rng) -> Target {
    match rng.below(u64::from(settings.cores + settings.replicants)) as u32 {
        _ if rng.percent(30) => Target::Leader,
        index if index < settings.cores => Target::Core(index),
        index => Target::Replicant(index - settings.cores),
    }
}

fn any_core(settings: &Settings, rng: &mut Rng) -> Target {
    match rng.percent(40) {
        true => Target::Leader,
        false => Target::Core(rng.below(u64::from(settings.cores)) as u32),
    }
}

fn any_replicant(settings: &Settings, rng: &mut Rng) -> Target {
    Target::Replicant(rng.below(u64::from(settings.replicants)) as u32)
}

fn all_cores(settings: &Settings) -> Vec<Target> {
    (0..settings.cores).map(Target::Core).collect()
}

fn all_nodes(settings: &Settings) -> Vec<Target> {
    let replicants = (0..settings.replicants).map(Target::Replicant);
    all_cores(settings).into_iter().chain(replicants).collect()
}

/// Picks a random subset of `nodes` that is neither empty nor complete.
fn random_subset(mut nodes: Vec<Target>, rng: &mut Rng) -> Vec<Target> {
    rng.shuffle(&mut nodes);
    let count = rng.between(1, nodes.len() as u64 - 1);
    nodes.truncate(count as usize);
    nodes
}

/// Picks the nodes on one side of a partition; all other nodes are on the other side.
fn partition(settings: &Settings, rng: &mut Rng) -> FaultKind {
    FaultKind::Partition(match rng.percent(50) {
        true => vec![any_node(settings, rng)],
        false => random_subset(all_nodes(settings), rng),
    })
}

fn oneway(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let target = any_node(settings, rng);
    match rng.percent(50) {
        true => FaultKind::DropInbound(target),
        false => FaultKind::DropOutbound(target),
    }
}

fn bridge(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let bridge = Target::Core(rng.below(u64::from(settings.cores)) as u32);
    let mut others = all_nodes(settings);
    others.retain(|node| *node != bridge);
    FaultKind::Bridge {
        bridge,
        side: random_subset(others, rng),
    }
}

fn kill(settings: &Settings, rng: &mut Rng) -> FaultKind {
    FaultKind::Kill(match rng.below(10) {
        0 => all_cores(settings),
        1 | 2 => vec![Target::Leader, any_replicant(settings, rng)],
        _ => vec![any_node(settings, rng)],
    })
}

fn pause(settings: &Settings, rng: &mut Rng) -> FaultKind {
    FaultKind::Pause(match rng.below(10) {
        0 => random_subset(all_nodes(settings), rng),
        _ => vec![any_node(settings, rng)],
    })
}

fn clock(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let skew_s = rng.between(60, MAX_CLOCK_SKEW_S) as i64;
    FaultKind::Clock {
        target: any_node(settings, rng),
        offset_s: if rng.percent(50) { skew_s } else { -skew_s },
    }
}

fn disk(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let can_lose_power = settings.tier == Tier::Root;
    FaultKind::Disk {
        target: any_core(settings, rng),
        mode: match rng.below(6) {
            0 | 1 => DiskFault::Slow {
                ms: rng.between(20, 300),
            },
            2 => DiskFault::IoErrors,
            3 => DiskFault::Full,
            _ if can_lose_power => DiskFault::PowerLoss,
            _ => DiskFault::IoErrors,
        },
    }
}

fn packet(_: &Settings, rng: &mut Rng) -> FaultKind {
    FaultKind::Packet(LinkFaults {
        is_blocked: false,
        loss_permille: rng.between(5, 100),
        duplicate_permille: rng.below(200),
        delay_ms: rng.below(30),
        jitter_ms: rng.below(50),
    })
}

/// Picks a membership change. Two of them include a removal: an added core leaves when the fault
/// ends, and a replaced replicant is removed and wiped before it rejoins.
fn member(settings: &Settings, rng: &mut Rng) -> FaultKind {
    match rng.below(3) {
        0 => FaultKind::AddCore,
        1 => FaultKind::ReplaceReplicant(any_replicant(settings, rng)),
        _ => FaultKind::Restart(any_node(settings, rng)),
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::Plan;
    use crate::plan::tests::settings;

    #[test]
    fn schedule_is_deterministic_sequential_and_ends_before_load() {
        for seed in 0..200 {
            let settings = settings("all", "all", seed);
            let plan = Plan::new(settings.clone());
            assert_eq!(plan, Plan::new(settings.clone()));
            let mut previous_end_ms = 0;
            for fault in &plan.faults {
                let is_ordered = previous_end_ms < fault.start_ms && fault.start_ms < fault.end_ms;
                assert!(is_ordered, "{fault:?}");
                previous_end_ms = fault.end_ms;
            }
            assert!(previous_end_ms < settings.time * 1_000 && !plan.faults.is_empty());
        }
    }

    #[test]
    fn every_nemesis_supports_the_smallest_cluster() {
        for nemesis in super::NEMESES {
            for seed in 0..50 {
                let mut settings = settings("qos", nemesis.name, seed);
                (settings.cores, settings.replicants) = (1, 2);
                assert!(!Plan::new(settings).faults.is_empty());
            }
        }
    }
}
