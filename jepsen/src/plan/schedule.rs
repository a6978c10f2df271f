//! Generates the fault schedule of a run. The same settings and seed always give the same schedule.
//!
//! A schedule is a series of *episodes*, with time for recovery in between. An episode is one
//! fault, or two faults of which the second starts and ends during the first.

use anyhow::ensure;
use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_abuse::ABUSES;
use quorate_checkers::rng::Rng;

use super::fault::{Damage, DiskFault, FaultKind, FileKind, LinkFaults, PlannedFault, Target};
use super::settings::{Settings, ZONE_NEMESIS, ZONES};
use super::workload;
use crate::binary::Release;
use crate::tier::Tier;

const NONE: &str = "none";
const ALL: &str = "all";
const ABUSE: &str = "abuse";
const BIT_ROT: &str = "bit-rot";
const RESIZE: &str = "resize";
const UPGRADE: &str = "upgrade";
const RESTORE: &str = "restore";

/// A value of `--nemesis` and the generator for its faults.
struct Nemesis {
    name: &'static str,
    help: &'static str,
    generate: Generator,
}

enum Generator {
    One(fn(&Settings, &mut Rng) -> FaultKind),
    Overlapping(fn(&Settings, &mut Rng) -> [FaultKind; 2]),
}

const NEMESES: &[Nemesis] = &[
    Nemesis {
        name: "partition",
        help: "partition the nodes into two groups",
        generate: Generator::One(partition),
    },
    Nemesis {
        name: "oneway",
        help: "drop all packets to a node, or all packets from it",
        generate: Generator::One(oneway),
    },
    Nemesis {
        name: "bridge",
        help: "partition the nodes into two groups that both still reach one node",
        generate: Generator::One(bridge),
    },
    Nemesis {
        name: "kill",
        help: "kill nodes with SIGKILL, then restart them",
        generate: Generator::One(kill),
    },
    Nemesis {
        name: "pause",
        help: "suspend nodes with SIGSTOP, then resume them",
        generate: Generator::One(pause),
    },
    Nemesis {
        name: "clock",
        help: "skew a node's wall clock by up to 11 hours",
        generate: Generator::One(clock),
    },
    Nemesis {
        name: "disk",
        help: "make a core's disk slow, full or faulty, or cut its power",
        generate: Generator::One(disk),
    },
    Nemesis {
        name: "packet",
        help: "drop, duplicate, delay and reorder packets",
        generate: Generator::One(packet),
    },
    Nemesis {
        name: "member",
        help: "add, remove, replace and restart nodes",
        generate: Generator::One(member),
    },
    Nemesis {
        name: "overlap",
        help: "inject two faults at once, mostly on a core and a replicant or on two replicants",
        generate: Generator::Overlapping(overlap),
    },
    Nemesis {
        name: "corrupt",
        help: "stop a node, damage or delete its files, and start it again",
        generate: Generator::One(corrupt),
    },
    Nemesis {
        name: BIT_ROT,
        help: "kill all cores, and damage different entries of the message log on each",
        generate: Generator::One(|settings, rng| FaultKind::BitRot {
            cores: all_cores(settings),
            seed: rng.below(1_000_000),
        }),
    },
    Nemesis {
        name: ZONE_NEMESIS,
        help: "put the nodes in three zones, and kill, pause or cut off one zone at a time",
        generate: Generator::One(zone),
    },
    Nemesis {
        name: RESIZE,
        help: "change the number of session shards, and kill, pause or cut off a node meanwhile",
        generate: Generator::Overlapping(|settings, rng| {
            let shards = rng.between(2, 5) as u8;
            [
                FaultKind::Resize { shards },
                outage(any_node(settings, rng), rng),
            ]
        }),
    },
    Nemesis {
        name: RESTORE,
        help: "back up, destroy all nodes and restore; for session, fleet, stream, queue and sink",
        generate: Generator::One(|_, _| FaultKind::Restore),
    },
    Nemesis {
        name: ABUSE,
        help: "run abusive clients (see --abuse); meant for a release build",
        generate: Generator::One(abuse),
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
/// With less load than this, the leader and a replicant are killed together instead of in turn. It
/// fits two long faults and a gap.
const SEPARATE_KILLS_MS: u64 = 2 * LONG_FAULT_MS.1 + RECOVERY_GAP_MS.1;
/// Time that is set aside for a node to recover from corruption, or for an abuser to clean up. If
/// that takes longer, the following faults are postponed.
const AFTERMATH_MS: u64 = 4_000;
/// A core can be rebuilt only from a majority of the cores.
const MIN_CORES_TO_CORRUPT: u32 = 3;

/// About how long a resize takes without a fault.
const RESIZE_MS: u64 = 1_000;
/// The duration of one step of an upgrade, and the gap before the next step.
const SWITCH_MS: (u64, u64) = (500, 4_000);

/// The parser for `--nemesis`, with help for each value.
pub(crate) fn value_parser() -> PossibleValuesParser {
    let names = NEMESES.iter().map(|kind| (kind.name, kind.help));
    let special = [
        (
            ALL,
            "kill the leader and a replicant, then any fault but abuse, bit-rot, resize, \
             restore, upgrade and zone",
        ),
        (
            UPGRADE,
            "upgrade from --old-binary, roll back, upgrade and finalize, with faults in between",
        ),
        (NONE, "no faults"),
    ];
    let values = names.chain(special);
    let values = values.map(|(name, help)| PossibleValue::new(name).help(help));
    values.collect::<Vec<_>>().into()
}

/// The parser for `--abuse`.
pub(crate) fn abuse_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(ABUSES.iter().map(|abuse| abuse.name))
}

/// Rejects a nemesis that cannot work with the other settings.
pub(crate) fn check_settings(settings: &Settings, faults: &[PlannedFault]) -> anyhow::Result<()> {
    // The other workloads change subscriptions, rights or retained messages all the time, and their
    // checkers do not know which of those changes a restore undoes.
    ensure!(
        faults.iter().all(|fault| fault.kind != FaultKind::Restore)
            || ["session", "fleet", "stream", "queue", "sink"]
                .contains(&settings.workload.as_str()),
        "a restore needs the workload session, fleet, stream, queue or sink"
    );
    let needed_s = faults.last().map_or(0, |last| last.end_ms / 1_000) * 5 / 4;
    ensure!(
        settings.nemesis != UPGRADE || settings.time >= needed_s,
        "this upgrade needs --time {needed_s} or more"
    );
    Ok(())
}

/// Switches all nodes to the new release, back, and forth again, each time in another order and
/// with a fault while the releases are mixed. After finalizing, kills all cores.
fn upgrade(settings: &Settings, rng: &mut Rng) -> Vec<PlannedFault> {
    let mut steps = Vec::new();
    for release in [Release::New, Release::Old, Release::New] {
        let mut nodes = all_nodes(settings);
        rng.shuffle(&mut nodes);
        let fault_at = steps.len() + rng.between(1, nodes.len() as u64 - 1) as usize;
        steps.extend(
            nodes
                .into_iter()
                .map(|target| FaultKind::Switch { target, release }),
        );
        steps.insert(fault_at, outage(any_node(settings, rng), rng));
    }
    steps.extend([FaultKind::Finalize, FaultKind::Kill(all_cores(settings))]);
    let mut next_ms = workload::ramp_up_ms(settings) + FIRST_FAULT_MS;
    let schedule = |kind| {
        let (duration_ms, gap_ms) = match kind {
            FaultKind::Switch { .. } | FaultKind::Finalize => SWITCH_MS,
            _ => (
                rng.between(SHORT_FAULT_MS.1, LONG_FAULT_MS.1),
                RECOVERY_GAP_MS.1,
            ),
        };
        let start_ms = next_ms;
        let end_ms = next_ms + duration_ms;
        next_ms = end_ms + gap_ms;
        PlannedFault {
            start_ms,
            end_ms,
            kind,
        }
    };
    steps.into_iter().map(schedule).collect()
}

pub(crate) fn generate_faults(settings: &Settings, rng: &mut Rng) -> Vec<PlannedFault> {
    if settings.nemesis == UPGRADE {
        return upgrade(settings, rng);
    }
    let nemeses = NEMESES
        .iter()
        .filter(|nemesis| match settings.nemesis.as_str() {
            ALL if [ZONE_NEMESIS, BIT_ROT, RESIZE].contains(&nemesis.name) => false,
            ALL => nemesis.name != RESTORE && (settings.random || nemesis.name != ABUSE),
            name => nemesis.name == name,
        });
    let nemeses: Vec<&Nemesis> = nemeses.collect();
    let mut faults = Vec::new();
    let mut start_ms = workload::ramp_up_ms(settings) + FIRST_FAULT_MS;
    let deadline_ms = settings.time * 1_000 - FINAL_LOAD_MS;
    let mut required = if settings.nemesis == ALL {
        required_kills(settings, deadline_ms - start_ms, rng)
    } else {
        Vec::new()
    };
    // `--nemesis none` selects no nemesis. Otherwise, the loop ends when no further fault fits.
    while !nemeses.is_empty() {
        let (low_ms, high_ms) = if rng.percent(40) {
            LONG_FAULT_MS
        } else {
            SHORT_FAULT_MS
        };
        let duration_ms = rng.between(low_ms, high_ms);
        let (kind, second) = match required.pop() {
            Some(kind) => (kind, None),
            None => match rng.pick(&nemeses).generate {
                Generator::One(generate) => (generate(settings, rng), None),
                Generator::Overlapping(generate) => {
                    let [first, second] = generate(settings, rng);
                    (first, Some(second))
                }
            },
        };
        let kinds = || [&kind].into_iter().chain(&second);
        let min_duration_ms = kinds().map(shortest_duration_ms).max().unwrap_or_default();
        let has_aftermath = kinds().any(|kind| {
            matches!(
                kind,
                FaultKind::Corrupt { .. }
                    | FaultKind::BitRot { .. }
                    | FaultKind::Abuse { .. }
                    | FaultKind::Restore
            )
        });
        let end_ms = (start_ms + duration_ms.max(min_duration_ms)).min(deadline_ms);
        // Keep the first fault even if it is cut short, so that every run has one.
        if end_ms < start_ms + min_duration_ms && !faults.is_empty() {
            break;
        }
        let max_slack_ms = match kind {
            FaultKind::Resize { .. } => RESIZE_MS,
            _ => u64::MAX,
        };
        faults.push(PlannedFault {
            start_ms,
            end_ms,
            kind,
        });
        if let Some(kind) = second {
            let slack_ms = (end_ms - start_ms).saturating_sub(shortest_duration_ms(&kind)) / 2;
            let slack_ms = slack_ms.min(max_slack_ms);
            faults.push(PlannedFault {
                start_ms: start_ms + rng.between(0, slack_ms),
                end_ms: end_ms - rng.between(0, slack_ms),
                kind,
            });
        }
        start_ms = end_ms + rng.between(RECOVERY_GAP_MS.0, RECOVERY_GAP_MS.1);
        start_ms += u64::from(has_aftermath) * AFTERMATH_MS;
    }
    faults
}

const fn shortest_duration_ms(kind: &FaultKind) -> u64 {
    match kind {
        FaultKind::Disk { .. } => MIN_DISK_FAULT_MS,
        // Most abuses take seconds to build up.
        FaultKind::Abuse { .. } => LONG_FAULT_MS.0,
        _ => SHORT_FAULT_MS.0,
    }
}

/// The faults with which every run of `--nemesis all` starts.
fn required_kills(settings: &Settings, available_ms: u64, rng: &mut Rng) -> Vec<FaultKind> {
    let mut targets = vec![Target::Leader, any_replicant(settings, rng)];
    if available_ms < SEPARATE_KILLS_MS {
        return vec![FaultKind::Kill(targets)];
    }
    rng.shuffle(&mut targets);
    let kills = targets.into_iter().map(|node| FaultKind::Kill(vec![node]));
    kills.collect()
}

/// Rejects an episode that the harness cannot inject, or that would destroy data beyond repair.
pub(crate) fn check_episode(episode: &[PlannedFault], settings: &Settings) -> anyhow::Result<()> {
    let mut seen: Vec<Target> = Vec::new();
    let is_core = |target: &Target| !matches!(target, Target::Replicant(_));
    let targets = episode.iter().flat_map(|fault| fault.kind.targets());
    let core_count = targets.filter(is_core).count();
    for PlannedFault { start_ms, kind, .. } in episode {
        let targets = kind.targets();
        let may_overlap = !matches!(
            kind,
            FaultKind::AddCore
                | FaultKind::ReplaceReplicant(_)
                | FaultKind::Abuse { .. }
                | FaultKind::Switch { .. }
                | FaultKind::Finalize
                | FaultKind::Restore
        );
        ensure!(
            may_overlap || episode.len() == 1,
            "invalid plan: the fault at {start_ms} ms must not overlap another"
        );
        // The leader may be any core.
        let may_be_same = |a: &Target, b: &Target| {
            a == b || (is_core(a) && is_core(b) && [a, b].contains(&&Target::Leader))
        };
        ensure!(
            !targets
                .iter()
                .any(|a| seen.iter().any(|b| may_be_same(a, b))),
            "invalid plan: the fault at {start_ms} ms overlaps another on the same node"
        );
        seen.extend(targets);
        match kind {
            FaultKind::Corrupt { target, .. } if is_core(target) => ensure!(
                core_count == 1 && settings.cores >= MIN_CORES_TO_CORRUPT,
                "invalid plan: the corruption at {start_ms} ms needs two other, healthy cores"
            ),
            FaultKind::Abuse { target, .. } => ensure!(
                !is_core(target),
                "invalid plan: the abuse at {start_ms} ms must target a replicant"
            ),
            _ => {}
        }
    }
    Ok(())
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
    if rng.percent(40) {
        Target::Leader
    } else {
        Target::Core(rng.below(u64::from(settings.cores)) as u32)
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
    FaultKind::Partition(if rng.percent(50) {
        vec![any_node(settings, rng)]
    } else {
        random_subset(all_nodes(settings), rng)
    })
}

fn oneway(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let target = any_node(settings, rng);
    if rng.percent(50) {
        FaultKind::DropInbound(target)
    } else {
        FaultKind::DropOutbound(target)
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

fn zone(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let lost = rng.below(ZONES as u64) as usize;
    let nodes = all_nodes(settings).into_iter().enumerate();
    let in_zone = nodes.filter(|(node, _)| settings.zone(*node) == Some(lost));
    let targets = in_zone.map(|(_, target)| target).collect();
    match rng.below(3) {
        0 => FaultKind::Kill(targets),
        1 => FaultKind::Pause(targets),
        _ => FaultKind::Partition(targets),
    }
}

fn clock(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let skew_s = rng.between(60, MAX_CLOCK_SKEW_S) as i64;
    FaultKind::Clock {
        target: any_node(settings, rng),
        offset_s: if rng.percent(50) { skew_s } else { -skew_s },
    }
}

fn disk(settings: &Settings, rng: &mut Rng) -> FaultKind {
    disk_of(any_core(settings, rng), settings, rng)
}

fn disk_of(target: Target, settings: &Settings, rng: &mut Rng) -> FaultKind {
    let can_lose_power = settings.tier == Tier::Root;
    FaultKind::Disk {
        target,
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

/// Picks faults on two different nodes. Nine pairs in ten leave a majority of the cores intact.
fn overlap(settings: &Settings, rng: &mut Rng) -> [FaultKind; 2] {
    let mut cores = all_cores(settings);
    let mut replicants = all_nodes(settings).split_off(cores.len());
    rng.shuffle(&mut cores);
    rng.shuffle(&mut replicants);
    let mut pair = match rng.below(10) {
        0 if cores.len() > 1 => [outage(cores[0], rng), outage(cores[1], rng)],
        1 => [packet(settings, rng), outage(any_node(settings, rng), rng)],
        2..=4 => [outage(replicants[0], rng), outage(replicants[1], rng)],
        _ => {
            let core = any_core(settings, rng);
            let core_fault = match rng.below(6) {
                0 => disk_of(core, settings, rng),
                1 if settings.cores >= MIN_CORES_TO_CORRUPT => corruption_of(core, rng),
                _ => outage(core, rng),
            };
            [core_fault, outage(replicants[0], rng)]
        }
    };
    rng.shuffle(&mut pair);
    pair
}

/// Picks a fault that takes one node out of service.
fn outage(target: Target, rng: &mut Rng) -> FaultKind {
    match rng.below(8) {
        0..=2 => FaultKind::Kill(vec![target]),
        3 | 4 => FaultKind::Pause(vec![target]),
        5 => FaultKind::Partition(vec![target]),
        6 => FaultKind::DropInbound(target),
        _ => FaultKind::DropOutbound(target),
    }
}

fn corrupt(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let target = if settings.cores >= MIN_CORES_TO_CORRUPT && rng.percent(85) {
        any_core(settings, rng)
    } else {
        any_replicant(settings, rng)
    };
    corruption_of(target, rng)
}

fn corruption_of(target: Target, rng: &mut Rng) -> FaultKind {
    let file = match target {
        Target::Replicant(_) => FileKind::Identity,
        Target::Leader | Target::Core(_) => *rng.pick(&FileKind::ALL),
    };
    let seed = rng.below(1_000_000);
    FaultKind::Corrupt {
        target,
        is_killed: rng.percent(50),
        damage: match rng.below(7) {
            0 => Damage::Wipe,
            1..=3 => Damage::FlipBits { file, seed },
            _ => Damage::Truncate { file, seed },
        },
    }
}

fn abuse(settings: &Settings, rng: &mut Rng) -> FaultKind {
    let name = settings.abuse.as_deref().unwrap_or(rng.pick(ABUSES).name);
    FaultKind::Abuse {
        target: any_replicant(settings, rng),
        name: name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::plan::tests::settings;

    /// A plan without client scripts, which are slow to generate.
    fn schedule(settings: Settings) -> Plan {
        Plan {
            faults: generate_faults(&settings, &mut Rng::new(settings.seed)),
            settings,
            scripts: Vec::new(),
            rights: Vec::new(),
        }
    }

    #[test]
    fn schedule_is_deterministic_valid_and_ends_before_load() {
        for seed in 0..500 {
            let mut settings = settings("all", "all", seed);
            settings.random = true;
            settings.time = 300;
            let plan = schedule(settings.clone()).validated().unwrap();
            assert_eq!(plan, schedule(settings));
            for episode in plan.episodes() {
                assert!(episode.len() <= 2 && episode[0].end_ms < 300_000);
                assert!(episode[episode.len() - 1].end_ms <= episode[0].end_ms);
            }
        }
    }

    #[test]
    fn nemesis_all_always_kills_the_leader_and_a_replicant() {
        for seed in 0..500 {
            for (workload, time) in [5, 20, 35, 36, 37, 46, 60]
                .into_iter()
                .flat_map(|time| [("all", time), ("fleet", time)])
            {
                let mut settings = settings(workload, "all", seed);
                settings.time = time;
                let plan = schedule(settings).validated().unwrap();
                let kinds = plan.faults.iter().take(2).map(|fault| &fault.kind);
                let kills = kinds.filter(|kind| matches!(kind, FaultKind::Kill(_)));
                let killed: Vec<Target> = kills.flat_map(FaultKind::targets).collect();
                let is_replicant = |target: &Target| matches!(target, Target::Replicant(_));
                assert!(killed.contains(&Target::Leader), "{seed} {time}");
                assert!(killed.iter().any(is_replicant), "{seed} {time}");
            }
        }
    }

    #[test]
    fn overlap_always_injects_two_faults_at_once() {
        for seed in 0..200 {
            let plan = schedule(settings("qos", "overlap", seed));
            assert!(plan.episodes().iter().all(|episode| episode.len() == 2));
        }
    }

    #[test]
    fn corruption_must_not_overlap_a_fault_on_another_core() {
        let mut rng = Rng::new(1);
        for (other, is_valid) in [(Target::Replicant(0), true), (Target::Core(1), false)] {
            let kinds = [
                corruption_of(Target::Core(0), &mut rng),
                outage(other, &mut rng),
            ];
            let episode = kinds.map(|kind| PlannedFault {
                start_ms: 0,
                end_ms: 1,
                kind,
            });
            let result = check_episode(&episode, &settings("qos", "all", 1));
            assert_eq!(result.is_ok(), is_valid);
        }
    }

    #[test]
    fn every_nemesis_supports_the_smallest_cluster() {
        for nemesis in NEMESES {
            for seed in 0..50 {
                let mut settings = settings("qos", nemesis.name, seed);
                settings.cores = 1;
                settings.replicants = 2;
                assert!(!schedule(settings).validated().unwrap().faults.is_empty());
            }
        }
    }
}
