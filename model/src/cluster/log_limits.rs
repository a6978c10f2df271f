//! The limits of the message log that are in force, and what they are derived from. Needs cluster
//! version 4. See `docs/design/disk-space.md`.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::NodeId;
use crate::table::Row;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogLimits {
    /// A core's configuration can relax these, but not tighten them.
    pub sessions: Option<SessionLimits>,
    /// The leader is configured with stricter ones, which would discard messages.
    pub awaits_confirmation: bool,
    /// At most one for each core. A former member's stays until the next update.
    pub disks: Vec<(NodeId, CoreDisk)>,
    /// `None` until a core has reported its disk.
    pub budget: Option<DiskBudget>,
    /// The shards in which the budget holds some object below its own size limit, each at most once.
    pub capping_shards: Vec<u8>,
    /// The shards whose heavy publishers must wait for retention, each at most once.
    pub overfull_shards: Vec<u8>,
}

/// The `sessions.*` keys that can discard messages. `u64::MAX` stands for no limit.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionLimits {
    pub log_bytes: u64,
    pub message_age_ms: u64,
    pub backlog_messages: u64,
    pub backlog_bytes: u64,
    /// The patterns of `sessions.refuse_when_full`, sorted and distinct.
    pub protected: Vec<String>,
}

/// How many bytes the files of all shards may take on one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CoreDisk {
    /// The disk without its reserve. Unlike the other fields, it does not shrink as data is stored.
    pub usable: u64,
    /// If the core had its file system to itself.
    pub capacity: u64,
    /// Next to the files of other programs.
    pub available: u64,
}

/// What the cores' disks have room for, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DiskBudget {
    /// Applies if `sessions.max_log_bytes` is higher.
    pub sessions: u64,
    pub objects: u64,
    /// The disks call for less, but that would discard messages.
    pub is_overcommitted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogLimitsUpdate {
    Sessions(SessionLimits),
    AwaitsConfirmation(bool),
    Disk(NodeId, CoreDisk),
    Budget(DiskBudget),
    Capping { shard: u8, is_capping: bool },
    Overfull { shard: u8, is_overfull: bool },
}

pub(crate) static NO_LOG_LIMITS: LogLimits = LogLimits {
    sessions: None,
    awaits_confirmation: false,
    disks: Vec::new(),
    budget: None,
    capping_shards: Vec::new(),
    overfull_shards: Vec::new(),
};

impl LogLimits {
    pub fn disk_of(&self, core: NodeId) -> Option<CoreDisk> {
        let (_, disk) = self.disks.iter().find(|(node, _)| *node == core)?;
        Some(*disk)
    }

    pub(crate) fn update(&mut self, update: LogLimitsUpdate) {
        match update {
            LogLimitsUpdate::Sessions(limits) => self.sessions = Some(limits),
            LogLimitsUpdate::AwaitsConfirmation(awaits) => self.awaits_confirmation = awaits,
            LogLimitsUpdate::Disk(core, disk) => {
                self.disks.retain(|(node, _)| *node != core);
                self.disks.push((core, disk));
            }
            LogLimitsUpdate::Budget(budget) => self.budget = Some(budget),
            LogLimitsUpdate::Capping { shard, is_capping } => {
                self.capping_shards.retain(|other| *other != shard);
                if is_capping {
                    self.capping_shards.push(shard);
                }
            }
            LogLimitsUpdate::Overfull { shard, is_overfull } => {
                self.overfull_shards.retain(|other| *other != shard);
                if is_overfull {
                    self.overfull_shards.push(shard);
                }
            }
        }
    }
}

impl SessionLimits {
    /// The limits that discard only what both of these would.
    #[must_use]
    pub fn relaxed_by(mut self, other: &Self) -> Self {
        self.protected.extend_from_slice(&other.protected);
        self.protected.sort();
        self.protected.dedup();
        Self {
            log_bytes: self.log_bytes.max(other.log_bytes),
            message_age_ms: self.message_age_ms.max(other.message_age_ms),
            backlog_messages: self.backlog_messages.max(other.backlog_messages),
            backlog_bytes: self.backlog_bytes.max(other.backlog_bytes),
            protected: self.protected,
        }
    }
}

impl LogLimitsUpdate {
    /// An upper bound on the encoded size.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let mut bytes = 128;
        if let Self::Sessions(limits) = self {
            for pattern in &limits.protected {
                bytes += 16 + pattern.len();
            }
        }
        bytes
    }
}

impl Row for LogLimits {
    const TAG: u8 = 191;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(self.sessions.is_some()));
        if let Some(limits) = &self.sessions {
            hasher.write_u64(limits.log_bytes);
            hasher.write_u64(limits.message_age_ms);
            hasher.write_u64(limits.backlog_messages);
            hasher.write_u64(limits.backlog_bytes);
            hasher.write_u64(limits.protected.len() as u64);
            for pattern in &limits.protected {
                hasher.write_str(pattern);
            }
        }
        hasher.write_u64(u64::from(self.awaits_confirmation));
        hasher.write_u64(self.disks.len() as u64);
        for (core, disk) in &self.disks {
            hasher.write_u64(core.get());
            hasher.write_u64(disk.usable);
            hasher.write_u64(disk.capacity);
            hasher.write_u64(disk.available);
        }
        hasher.write_u64(u64::from(self.budget.is_some()));
        if let Some(budget) = self.budget {
            hasher.write_u64(budget.sessions);
            hasher.write_u64(budget.objects);
            hasher.write_u64(u64::from(budget.is_overcommitted));
        }
        hasher.write_bytes(&self.capping_shards);
        hasher.write_bytes(&self.overfull_shards);
    }
}
