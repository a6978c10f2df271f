//! The nemesis generates a fault schedule from the run's seed, injects each fault, and confirms
//! that it took effect. This file defines the faults as they appear in `plan.json`.
//!
//! - `plan`: generates the schedule.
//! - `active_fault`: injects, confirms and heals one fault.
//! - `damage`: corrupts or deletes the files of a node.
//! - `impact`: computes which nodes a fault affects, for the checkers that verify the run.
//! - `links`: computes which network links a fault affects.

mod active_fault;
mod damage;
mod impact;
mod links;
mod plan;

use std::fmt;

use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_abuse::ABUSES;
use serde::{Deserialize, Serialize};

pub(crate) use self::active_fault::ActiveFault;
use self::damage::Damage;
pub(crate) use self::plan::{check_episode, check_settings, generate_faults};
use crate::binary::Release;
use crate::cluster::LinkFaults;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedFault {
    /// Milliseconds since the start of the load, like `end_ms`.
    pub(crate) start_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) kind: FaultKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultKind {
    /// Partitions the targets from all other nodes.
    Partition(Vec<Target>),
    /// Drops all packets sent to the target.
    DropInbound(Target),
    /// Drops all packets sent by the target.
    DropOutbound(Target),
    /// Partitions `side` from the other nodes, except for `bridge`, which still reaches both sides.
    Bridge {
        bridge: Target,
        side: Vec<Target>,
    },
    /// Drops, duplicates and delays packets on all links.
    Packet(LinkFaults),
    /// Kills the targets with SIGKILL and restarts them when the fault ends.
    Kill(Vec<Target>),
    /// Shuts the target down gracefully and restarts it when the fault ends.
    Restart(Target),
    /// Suspends the targets with SIGSTOP.
    Pause(Vec<Target>),
    /// Skews the target's wall clock.
    Clock {
        target: Target,
        offset_s: i64,
    },
    Disk {
        target: Target,
        mode: DiskFault,
    },
    /// Kills or stops the target and damages its data. The fault lasts beyond its planned end, when
    /// the node is restarted, until the node has recovered.
    Corrupt {
        target: Target,
        is_killed: bool,
        damage: Damage,
    },
    /// Runs one of the abuses of `quorate-abuse` against a replicant. The fault lasts until the
    /// abuser has cleaned up.
    Abuse {
        target: Target,
        name: String,
    },
    /// Adds a core, which leaves again when the fault ends.
    AddCore,
    /// Removes a replicant and wipes its data. It rejoins as a new member with the same name.
    ReplaceReplicant(Target),
    /// Shuts the target down gracefully, and restarts it with the binary of `release`. The fault
    /// lasts until the cluster is healthy again.
    Switch {
        target: Target,
        release: Release,
    },
    /// Finalizes an upgrade, and then uses a command that the old release lacks.
    Finalize,
    /// Takes a backup, and then kills and wipes all nodes. When the fault ends, the first core
    /// starts from the backup and the other nodes join it.
    Restore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiskFault {
    /// Delays each sync by `ms` milliseconds.
    Slow {
        ms: u64,
    },
    IoErrors,
    Full,
    /// Kills the node and discards its unsynced writes. Needs a loop device, and therefore root.
    PowerLoss,
}

/// A node that a fault applies to. Indices start at 0 within each role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    /// The core that is the leader when the fault starts.
    Leader,
    Core(u32),
    Replicant(u32),
}

impl FaultKind {
    /// The fault's targets. For a bridge fault, the bridge node comes first.
    pub(crate) fn targets(&self) -> Vec<Target> {
        match self {
            Self::Partition(targets) | Self::Kill(targets) | Self::Pause(targets) => {
                targets.clone()
            }
            Self::Bridge { bridge, side } => {
                let side = side.iter().filter(|target| *target != bridge);
                [bridge].into_iter().chain(side).copied().collect()
            }
            Self::DropInbound(target)
            | Self::DropOutbound(target)
            | Self::Restart(target)
            | Self::Clock { target, .. }
            | Self::Disk { target, .. }
            | Self::Corrupt { target, .. }
            | Self::Abuse { target, .. }
            | Self::Switch { target, .. }
            | Self::ReplaceReplicant(target) => vec![*target],
            Self::Packet(_) | Self::AddCore | Self::Finalize | Self::Restore => Vec::new(),
        }
    }

    /// Whether a leader hit by this fault is expected to lose its leadership.
    const fn deposes_leader(&self) -> bool {
        matches!(
            self,
            Self::Partition(_)
                | Self::DropOutbound(_)
                | Self::Kill(_)
                | Self::Pause(_)
                | Self::Restart(_)
                | Self::Disk {
                    mode: DiskFault::IoErrors | DiskFault::Full | DiskFault::PowerLoss,
                    ..
                }
        )
    }
}

/// The parser for `--nemesis`, with help for each value.
pub(crate) fn value_parser() -> PossibleValuesParser {
    let names = plan::NEMESES.iter().map(|kind| (kind.name, kind.help));
    let special = [
        (
            plan::ALL,
            "kill the leader and a replicant, then inject any fault but abuse, restore and upgrade",
        ),
        (
            plan::UPGRADE,
            "upgrade from --old-binary, roll back, upgrade and finalize, with faults in between",
        ),
        (plan::NONE, "no faults"),
    ];
    let values = names.chain(special);
    let values = values.map(|(name, help)| PossibleValue::new(name).help(help));
    values.collect::<Vec<_>>().into()
}

/// The parser for `--abuse`.
pub(crate) fn abuse_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(ABUSES.iter().map(|abuse| abuse.name))
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => write!(formatter, "the leader"),
            Self::Core(index) => write!(formatter, "core{}", index + 1),
            Self::Replicant(index) => write!(formatter, "rep{}", index + 1),
        }
    }
}
