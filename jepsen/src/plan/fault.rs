//! The faults of a plan, as they appear in `plan.json`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::binary::Release;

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
    /// Kills the cores, and flips bits in different entries of the message log on each. The fault
    /// lasts until they have restarted, verified their data and repaired it.
    BitRot {
        cores: Vec<Target>,
        seed: u64,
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
    /// Starts changing the number of session shards. The fault lasts until that is complete.
    Resize {
        shards: u8,
    },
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

/// The faults applied to packets on one link. The default is a healthy link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkFaults {
    pub(crate) is_blocked: bool,
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
    pub(crate) delay_ms: u64,
    /// Maximum extra delay, drawn separately for each packet, which causes reordering.
    pub(crate) jitter_ms: u64,
}

/// `seed` selects one file of the kind, and the place in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Damage {
    FlipBits {
        file: FileKind,
        seed: u64,
    },
    Truncate {
        file: FileKind,
        seed: u64,
    },
    /// Deletes the whole directory.
    Wipe,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FileKind {
    /// The node's name, membership and keys: the only data that a replicant stores.
    Identity,
    /// sled's main file, with the Raft log of the cluster state.
    Database,
    /// sled's record of its own settings.
    DatabaseConfig,
    /// Raft snapshots of the cluster state, sled's snapshots of its page table and its blobs.
    Snapshot,
    Watermark,
    /// A part of the message log.
    Segment,
}

impl FileKind {
    pub(crate) const ALL: [Self; 6] = [
        Self::Identity,
        Self::Database,
        Self::DatabaseConfig,
        Self::Snapshot,
        Self::Watermark,
        Self::Segment,
    ];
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
            Self::BitRot { cores, .. } => cores.clone(),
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
            Self::Packet(_)
            | Self::AddCore
            | Self::Finalize
            | Self::Resize { .. }
            | Self::Restore => Vec::new(),
        }
    }

    /// Whether a leader hit by this fault is expected to lose its leadership.
    pub(crate) const fn deposes_leader(&self) -> bool {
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

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => write!(formatter, "the leader"),
            Self::Core(index) => write!(formatter, "core{}", index + 1),
            Self::Replicant(index) => write!(formatter, "rep{}", index + 1),
        }
    }
}
