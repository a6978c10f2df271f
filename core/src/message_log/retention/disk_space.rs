//! Follows this core's disk: reports its room, and protects the core once it is nearly full. See
//! `docs/design/disk-space.md`.
//!
//! Below its *reserve*, the core raises its disk alarm, and its shards stop accepting messages from
//! their leaders. It keeps following the metadata group, and still installs shard snapshots, which
//! free the space of messages that the others have trimmed.
//!
//! If a shard has no majority without this core, it uses most of the reserve after all. The entries
//! that trim the shard could otherwise never commit. In case another program takes the reserve, the
//! core keeps a *ballast* file, which it can shrink.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_model::cluster::log_limits::{CoreDisk, LogLimitsUpdate};
use quorate_model::ids::NodeId;
use quorate_model::message_log::LogAlarm;
use quorate_model::state::command::Command;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::health::Health;
use crate::local::platform::{DiskError, DiskSpace, DiskUsage, Platform, run_blocking};
use crate::message_log::retention::budget;
use crate::message_log::shards::{DiskLevel, Shards};
use crate::peers::client::Peers;
use crate::state::core::Core;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The files are listed this often, and whenever the free space has changed by an eighth.
const USAGE_INTERVAL: Duration = Duration::from_secs(30);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const MIB: u64 = 1 << 20;
/// The part of the ballast that is kept for the next start, and the step in which it grows.
const BALLAST_UNIT: u64 = 16 * MIB;
/// With less free space than this, the rest of the ballast is released.
const BALLAST_RELEASE_BYTES: u64 = 24 * MIB;

#[derive(Clone, Copy, Debug)]
struct Disk {
    space: DiskSpace,
    reserve: u64,
}

impl Disk {
    fn measure(core: &Core, platform: &dyn Platform) -> Option<Self> {
        let space = platform.disk_space()?;
        let configured = core.config().storage.read().sessions.min_free_disk.bytes();
        let reserve = configured.min(space.size / 4);
        Some(Self { space, reserve })
    }

    fn level(self, previous: DiskLevel, has_budget: bool) -> DiskLevel {
        let free = self.space.free;
        // Hysteresis, so that an alarm does not flap around its limit.
        let is_below = |quarters: u64, level: DiskLevel| {
            free < self.reserve / 4 * (quarters + u64::from(previous >= level))
        };
        // Without a budget, only this level keeps the objects from taking the sessions' space.
        let short_quarters = if has_budget { 5 } else { 8 };
        if free < (self.reserve / 8).min(8 * MIB) {
            DiskLevel::Exhausted
        } else if free < (self.reserve / 2).min(32 * MIB) {
            DiskLevel::Critical
        } else if is_below(4, DiskLevel::Low) {
            DiskLevel::Low
        } else if is_below(short_quarters, DiskLevel::Short) {
            DiskLevel::Short
        } else {
            DiskLevel::Ample
        }
    }

    /// Lets a compaction copy two segments, whose size follows that of the log.
    fn full_ballast(self, usage: DiskUsage) -> u64 {
        let units = (3 + usage.messages / 4 / BALLAST_UNIT).min(11);
        (units * BALLAST_UNIT).min(self.space.size / 8)
    }

    /// The size that the ballast should have now.
    fn ballast(self, usage: DiskUsage) -> u64 {
        if self.space.free < BALLAST_RELEASE_BYTES {
            return usage.ballast.min(BALLAST_UNIT);
        }
        let full = self.full_ballast(usage);
        let growth = full.saturating_sub(usage.ballast);
        // It must not take back the space that a recovery is using.
        if self.space.free >= growth + self.reserve.max(2 * BALLAST_RELEASE_BYTES) {
            usage.ballast + growth
        } else if self.space.free >= BALLAST_UNIT + 2 * BALLAST_RELEASE_BYTES {
            usage.ballast.max(BALLAST_UNIT.min(full))
        } else {
            usage.ballast
        }
    }

    const fn usable(self) -> u64 {
        self.space.size - self.reserve
    }

    fn room(self, usage: DiskUsage) -> CoreDisk {
        // The next snapshot of the cluster state is written before the last one is deleted.
        let kept = self.reserve + usage.ballast + 2 * usage.metadata;
        let own = usage.messages + usage.metadata + usage.ballast;
        CoreDisk {
            usable: self.usable(),
            capacity: self.space.size.saturating_sub(kept),
            available: self.space.free.saturating_add(own).saturating_sub(kept),
        }
    }
}

/// This core's [`CoreDisk::usable`], which it does not report before cluster version 4.
pub(crate) fn usable_bytes(core: &Core, platform: &dyn Platform) -> Option<u64> {
    Disk::measure(core, platform).map(Disk::usable)
}

/// The room of a core that has stored nothing yet. It errs on the low side, by the ballast if that
/// exists already. `None` if the disk has no known size, or is too full to be reported.
pub(crate) fn initial_room(core: &Core, platform: &dyn Platform) -> Option<CoreDisk> {
    let mut disk = Disk::measure(core, platform)?;
    if disk.space.free < disk.reserve {
        return None;
    }
    let usage = DiskUsage {
        ballast: disk.full_ballast(DiskUsage::default()),
        ..DiskUsage::default()
    };
    disk.space.free = disk.space.free.saturating_sub(usage.ballast);
    Some(disk.room(usage))
}

pub(crate) async fn monitor(
    peers: Peers,
    platform: Arc<dyn Platform>,
    shards: Arc<Shards>,
    health: Arc<Health>,
) {
    let (room, measured) = watch::channel(None);
    tokio::join!(
        protect(peers.core(), &platform, &shards, &health, room),
        report(&peers, &shards, measured),
    );
}

/// Sets the disk level and resizes the ballast. Needs no quorum.
async fn protect(
    core: &Core,
    platform: &Arc<dyn Platform>,
    shards: &Shards,
    health: &Health,
    room: watch::Sender<Option<CoreDisk>>,
) {
    let mut usage = DiskUsage::default();
    // When the files were listed, and the free space at that time.
    let mut listed: Option<(Instant, u64)> = None;
    loop {
        let Some(disk) = Disk::measure(core, &**platform) else {
            core.sleep_aligned(REPORT_INTERVAL).await;
            continue;
        };
        set_level(core, shards, health, disk);
        let free = disk.space.free;
        let is_listing_due = listed.is_none_or(|(at, earlier)| {
            at.elapsed() >= USAGE_INTERVAL || earlier.abs_diff(free) > earlier / 8
        });
        if is_listing_due || disk.ballast(usage) < usage.ballast {
            listed = Some((Instant::now(), free));
            let maintain = move |platform: &dyn Platform| maintain(platform, disk);
            match run_blocking(platform, maintain).await {
                Ok((disk, new_usage)) => {
                    usage = new_usage;
                    room.send_replace(Some(disk.room(usage)));
                }
                Err(error) => {
                    usage = DiskUsage::default();
                    tracing::warn!(%error, "cannot measure the data directory; will retry");
                }
            }
        }
        core.sleep_aligned(budget::time_to_fill(free)).await;
    }
}

/// Resizes the ballast, and returns the state of the disk afterwards. Waits for the disk.
fn maintain(platform: &dyn Platform, mut disk: Disk) -> Result<(Disk, DiskUsage), DiskError> {
    let mut usage = platform.disk_usage()?;
    let ballast = disk.ballast(usage);
    if ballast != usage.ballast {
        match platform.resize_ballast(ballast) {
            Ok(()) => usage.ballast = ballast,
            Err(error) => tracing::warn!(%error, "cannot reserve disk space; will retry"),
        }
    }
    disk.space = platform.disk_space().unwrap_or(disk.space);
    Ok((disk, usage))
}

fn set_level(core: &Core, shards: &Shards, health: &Health, disk: Disk) {
    let previous = shards.disk_level();
    let has_budget = core.read_local(|state| state.view().log_limits().budget.is_some());
    let level = disk.level(previous, has_budget);
    shards.set_disk_level(level);
    health.set_disk_low(level >= DiskLevel::Low);
    let free_bytes = disk.space.free;
    // A backup must be possible on a full disk too, to which little is appended.
    let spare_bytes = free_bytes.saturating_sub(disk.reserve).max(MIB);
    for shard in shards.all() {
        shard.spare_disk_bytes.store(spare_bytes, Ordering::Relaxed);
    }
    match (previous >= DiskLevel::Low, level >= DiskLevel::Low) {
        (false, true) => tracing::warn!(
            free_bytes,
            "disk nearly full; leaving messages for persistent sessions to the other cores until \
             free space is back above sessions.min_free_disk"
        ),
        (true, false) => tracing::info!(free_bytes, "disk space recovered"),
        _ => {}
    }
}

/// Keeps this core's room and its alarm current in the cluster state.
async fn report(peers: &Peers, shards: &Shards, measured: watch::Receiver<Option<CoreDisk>>) {
    let core = peers.core();
    let node = core.node();
    let full_disk = LogAlarm::FullDisk(node);
    loop {
        core.sleep_aligned(REPORT_INTERVAL).await;
        let is_low = shards.disk_level() >= DiskLevel::Low;
        shards.set_needed(is_low && is_needed(peers, shards).await);
        let room = *measured.borrow();
        let mut commands = Vec::new();
        core.read_local(|state| {
            let view = state.view();
            let reported = view.log_limits().disk_of(node);
            // A disk that is suddenly full refuses messages, and leaves the budgets as they are.
            let may_report = !is_low && view.cluster_version() >= 4 && view.member(node).is_some();
            if let Some(room) = room.filter(|_| may_report)
                && reported.is_none_or(|reported| has_changed(reported, room))
            {
                let update = LogLimitsUpdate::Disk(node, room);
                commands.push(Command::UpdateLogLimits(Box::new(update)));
            }
            match (view.has_alarm(&full_disk), is_low) {
                (false, true) => commands.push(Command::RaiseAlarm(full_disk.clone())),
                (true, false) => commands.push(Command::ClearAlarm(full_disk.clone())),
                _ => {}
            }
        });
        for command in commands {
            if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "failed to report this core's disk; will retry");
            }
        }
    }
}

const fn has_changed(old: CoreDisk, new: CoreDisk) -> bool {
    old.usable.abs_diff(new.usable) > old.usable / 16
        || old.capacity.abs_diff(new.capacity) > old.capacity / 16
        || old.available.abs_diff(new.available) > old.available / 16
}

/// Whether, in any shard, the other voters that are reachable and have room are not a majority.
async fn is_needed(peers: &Peers, shards: &Shards) -> bool {
    let core = peers.core();
    let shard_voters = shards.all().into_iter();
    let shard_voters = shard_voters.map(|shard| shard.replica.metrics().voters);
    let shard_voters: Vec<BTreeSet<NodeId>> = shard_voters.collect();
    let voters: BTreeSet<NodeId> = shard_voters.iter().flatten().copied().collect();
    let mut available = BTreeSet::new();
    for voter in voters {
        let is_full = core.read_local(|state| state.view().has_alarm(&LogAlarm::FullDisk(voter)));
        if voter != core.node() && !is_full && peers.is_reachable(voter).await {
            available.insert(voter);
        }
    }
    shard_voters.iter().any(|voters| {
        voters.contains(&core.node()) && voters.intersection(&available).count() <= voters.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_released_on_a_full_disk_and_returns_only_beyond_the_reserve() {
        let ballast = |free: u64, current: u64| {
            let space = DiskSpace {
                size: 2_000 * MIB,
                free: free * MIB,
            };
            let usage = DiskUsage {
                ballast: current * MIB,
                ..DiskUsage::default()
            };
            let reserve = 500 * MIB;
            Disk { space, reserve }.ballast(usage) / MIB
        };
        assert_eq!(ballast(2_000, 0), 48);
        assert_eq!(ballast(100, 48), 48);
        assert_eq!(ballast(0, 48), 16);
        assert_eq!(ballast(531, 16), 16);
        assert_eq!(ballast(532, 16), 48);
    }
}
