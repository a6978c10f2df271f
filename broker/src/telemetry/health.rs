//! The broker's health: its memory pressure, and the conditions that keep it from serving clients.
//! The monitor writes it; the reactors and the node's probes read it.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;

use crate::util::ids::ReactorNumber;

/// A level of pressure ends this many percentage points below where it starts.
const HYSTERESIS_PERCENT: u64 = 5;
/// The *reserve* has one connection for this much of the limit. At 16 KiB each, which is the most
/// that a client can hold without being shed, they take 3% of it.
const LIMIT_BYTES_PER_RESERVED_CLIENT: u64 = 512 << 10;

/// How close the node is to its memory limit. Each level includes the measures of the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Normal,
    /// The clients that hold the most memory are disconnected.
    Elevated,
    /// New connections and subscriptions are refused, beyond a reserve.
    High,
    /// Publishers are paused, apart from a trickle for those that may free memory.
    Critical,
}

impl Pressure {
    const ALL: [Self; 4] = [Self::Normal, Self::Elevated, Self::High, Self::Critical];

    /// The percentage of the limit at which the level starts.
    const fn start_percent(self) -> u64 {
        match self {
            Self::Normal => 0,
            Self::Elevated => 70,
            Self::High => 85,
            Self::Critical => 92,
        }
    }

    /// The level that follows this one at `usage`.
    fn next(self, usage: MemoryUsage) -> Self {
        let has_reached = |level: &Self| {
            let margin = if *level <= self {
                HYSTERESIS_PERCENT
            } else {
                0
            };
            usage.percent() + margin >= level.start_percent()
        };
        Self::ALL
            .into_iter()
            .rfind(has_reached)
            .unwrap_or(Self::Normal)
    }
}

/// A sample of the node's memory use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUsage {
    pub used: u64,
    pub limit: u64,
}

impl MemoryUsage {
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.limit.max(1)
    }

    /// Whether a node that has been under no pressure would now start to shed clients.
    pub fn causes_pressure(self) -> bool {
        Pressure::Normal.next(self) > Pressure::Normal
    }

    /// What must be freed for the pressure to end.
    pub(crate) const fn excess(self) -> u64 {
        let percent = Pressure::Elevated.start_percent() - HYSTERESIS_PERCENT - 1;
        self.used.saturating_sub(self.limit / 100 * percent)
    }
}

/// Something that keeps the broker from serving its clients properly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Condition {
    #[error("broker thread {reactor} has not responded for {seconds}s")]
    StuckReactor { reactor: usize, seconds: u64 },
    #[error("no write to shard {shard} of the message log has completed for {seconds}s")]
    StalledWrites { shard: usize, seconds: u64 },
    #[error("no read from shard {shard} of the message log has completed for {seconds}s")]
    StalledReads { shard: usize, seconds: u64 },
    #[error("{percent}% of node.max_memory is in use; limiting connections and subscriptions")]
    LowMemory {
        percent: u64,
        /// Whether the reserve has room for any client.
        has_room: bool,
    },
    #[error("refusing messages for persistent sessions: the disks of the message log are full")]
    LogFull,
}

/// How long ago this node last succeeded in using a shard. `None` if it never has.
#[derive(Clone, Copy, Debug)]
pub struct ShardSuccesses {
    pub since_write: Option<Duration>,
    pub since_read: Option<Duration>,
}

#[derive(Debug, Default)]
pub struct Health {
    /// An index into `Pressure::ALL`.
    pressure: AtomicU8,
    /// `None` without a limit.
    memory: Mutex<Option<MemoryUsage>>,
    /// The fewest clients that the node has had since it began to refuse. Any more use the reserve.
    unreserved_clients: AtomicUsize,
    /// Clients disconnected to free memory.
    pub shed_clients: AtomicU64,
    /// One bit for each reactor that has yet to handle its latest probe.
    unanswered_probes: AtomicU64,
    /// One bit for each reactor that has not completed a turn since the monitor's latest tick.
    awaited_turns: AtomicU64,
    /// Whether a reactor has work, but has long stopped completing turns.
    pub(crate) is_hung: AtomicBool,
    pub(crate) is_log_full: AtomicBool,
    conditions: Mutex<Vec<Condition>>,
    /// The shards that have long been slower than this node's publishers.
    saturated_shards: Mutex<Vec<u8>>,
    /// Indexed by shard number.
    shard_successes: Mutex<Vec<ShardSuccesses>>,
}

impl Health {
    #[inline]
    pub fn pressure(&self) -> Pressure {
        Pressure::ALL[usize::from(self.pressure.load(Ordering::Relaxed))]
    }

    /// Whether new connections and subscriptions are refused, beyond the reserve.
    pub(crate) fn is_refusing(&self) -> bool {
        self.pressure() >= Pressure::High
    }

    /// Whether a node with `clients` clients has memory for another. Stored data is freed only by
    /// the clients that consume or clear it, so refusing them all would make the pressure
    /// permanent. Half of the reserve is for those that ask to resume a session.
    pub(crate) fn has_room(&self, clients: usize, is_clean_start: bool) -> bool {
        if !self.is_refusing() {
            return true;
        }
        let limit = self.memory().map_or(0, |usage| usage.limit);
        let reserve = (limit / LIMIT_BYTES_PER_RESERVED_CLIENT) as usize;
        let usable = if is_clean_start { reserve / 2 } else { reserve };
        clients < self.unreserved_clients.load(Ordering::Relaxed) + usable
    }

    /// The latest sample, or `None` if the node has no memory limit.
    pub fn memory(&self) -> Option<MemoryUsage> {
        *self.memory.lock()
    }

    pub(crate) fn set_memory(&self, usage: Option<MemoryUsage>, clients: usize) {
        if self.is_refusing() {
            self.unreserved_clients
                .fetch_min(clients, Ordering::Relaxed);
        } else {
            self.unreserved_clients.store(clients, Ordering::Relaxed);
        }
        *self.memory.lock() = usage;
        let pressure = usage.map_or(Pressure::Normal, |usage| self.pressure().next(usage));
        self.pressure.store(pressure as u8, Ordering::Relaxed);
    }

    pub fn conditions(&self) -> Vec<Condition> {
        self.conditions.lock().clone()
    }

    pub(crate) fn set_conditions(&self, conditions: Vec<Condition>) {
        *self.conditions.lock() = conditions;
    }

    pub fn saturated_shards(&self) -> Vec<u8> {
        self.saturated_shards.lock().clone()
    }

    pub(crate) fn set_saturated_shards(&self, shards: Vec<u8>) {
        *self.saturated_shards.lock() = shards;
    }

    pub fn shard_successes(&self) -> Vec<ShardSuccesses> {
        self.shard_successes.lock().clone()
    }

    pub(crate) fn set_shard_successes(&self, successes: Vec<ShardSuccesses>) {
        *self.shard_successes.lock() = successes;
    }

    /// Returns whether the reactor has answered its previous probe, so that another is to be sent.
    pub(crate) fn start_probe(&self, reactor: ReactorNumber) -> bool {
        let bit = 1_u64 << reactor.index();
        self.unanswered_probes.fetch_or(bit, Ordering::AcqRel) & bit == 0
    }

    pub(crate) fn answer_probe(&self, reactor: ReactorNumber) {
        let bit = 1_u64 << reactor.index();
        self.unanswered_probes.fetch_and(!bit, Ordering::AcqRel);
    }

    /// Returns whether the reactor has completed a turn since the previous call.
    pub(crate) fn take_turn(&self, reactor: ReactorNumber) -> bool {
        let bit = 1_u64 << reactor.index();
        self.awaited_turns.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    pub(crate) fn record_turn(&self, reactor: ReactorNumber) {
        let bit = 1_u64 << reactor.index();
        // Most turns only read, so that the reactors do not contend for the cache line.
        if self.awaited_turns.load(Ordering::Relaxed) & bit != 0 {
            self.awaited_turns.fetch_and(!bit, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Pressure::{Critical, Elevated, High, Normal};
    use super::*;

    #[test]
    fn pressure_rises_at_once_and_falls_with_hysteresis() {
        let health = Health::default();
        for (used, expected) in [
            (69, Normal),
            (70, Elevated),
            (65, Elevated),
            (95, Critical),
            (87, Critical),
            (86, High),
            (80, High),
            (79, Elevated),
            (84, Elevated),
            (64, Normal),
        ] {
            health.set_memory(Some(MemoryUsage { used, limit: 100 }), 0);
            assert_eq!(health.pressure(), expected, "{used}");
        }
    }
}
