//! Detects that this core's disk is slow or nearly full, or that its replicas trail their groups,
//! and moves the leadership away from a bad disk.
//!
//! Delays are measured from the time at which a majority had committed an entry. They therefore
//! show only a core that is slower than the others, and stay small when all disks are slow. They
//! are counted in samples, so that a pause of the whole process does not look like a slow disk.
//!
//! See `docs/design/storage.md` for the invariants, and for what happens at each failure.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::Timestamp;
use quorate_model::protocol::control::DiskState;
use quorate_transport::aligned_delay;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::metrics::{CoreMetrics, Role};
use crate::peers::client::Peers;
use crate::raft::group::{Group, LogPosition};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Applies to a replica that has nothing to do, until it learns of an entry. The metadata group's is
/// sampled sooner, when it could first count as cut off.
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that takes this long to receive a committed entry, or to respond, is lagging.
const LAG_THRESHOLD: Duration = Duration::from_millis(200);
/// A replica that takes this long to sync a committed entry, or to respond, has a slow disk.
const SLOW_THRESHOLD: Duration = Duration::from_secs(1);
/// A replica of the metadata group that lags for this long is stalled, until `STALL_MEMORY` after it
/// has caught up. Its core renews no lease meanwhile, but the lease outlasts a brief stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(300);
const STALL_MEMORY: Duration = Duration::from_millis(400);
/// A replica of the metadata group that lags for this long is hung.
const HUNG_THRESHOLD: Duration = Duration::from_secs(10);
/// A core that has had no contact with the metadata group's majority for this long may be cut off.
const CUT_OFF_THRESHOLD: Duration = Duration::from_millis(400);
/// How long one observation of lag counts.
const LAG_MEMORY: Duration = Duration::from_secs(1);
/// How long one observation of a slow disk counts. No leadership returns to the core meanwhile,
/// which keeps it from moving back and forth.
const SLOW_MEMORY: Duration = Duration::from_secs(60);
/// The minimum interval between attempts to hand over a group, and the timeout of each.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(5);
/// A successor that lacks more entries could not catch up during the transfer.
const MAX_SUCCESSOR_LAG_ENTRIES: u64 = 32;

#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_disk_low: bool,
    is_hung: bool,
    may_be_cut_off: bool,
    followed_until: Option<Instant>,
    slow_until: Option<Instant>,
    lagging_until: Option<Instant>,
    stalled_until: Option<Instant>,
}

impl Health {
    pub(crate) fn disk(&self) -> DiskState {
        let state = self.0.lock();
        if state.is_disk_low {
            DiskState::Low
        } else if is_future(state.slow_until) {
            DiskState::Slow
        } else {
            DiskState::Ok
        }
    }

    pub(crate) fn set_disk_low(&self, is_low: bool) {
        self.0.lock().is_disk_low = is_low;
    }

    /// Whether any replica on this core trails its group.
    pub(crate) fn is_lagging(&self) -> bool {
        is_future(self.0.lock().lagging_until)
    }

    /// Whether this core has stopped following the cluster state.
    pub(crate) fn is_stalled(&self) -> bool {
        is_future(self.0.lock().stalled_until)
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.0.lock().is_hung
    }

    /// Whether this core is cut off from the majority, or the cluster has no leader. The core
    /// cannot tell which.
    pub(crate) fn may_be_cut_off(&self) -> bool {
        self.0.lock().may_be_cut_off
    }

    /// Until when this core counts as in touch with another core that leads the metadata group.
    /// That is in the future while it follows one.
    pub(crate) fn followed_until(&self) -> Option<Instant> {
        self.0.lock().followed_until
    }

    /// Without further contact, this core may be cut off once `time_left` has passed.
    fn record_contact(&self, metrics: &CoreMetrics, time_left: Duration) {
        let may_be_cut_off = time_left.is_zero();
        let mut state = self.0.lock();
        state.may_be_cut_off = may_be_cut_off;
        let has_other_leader = metrics.role != Role::Leader && metrics.leader.is_some();
        if has_other_leader && !may_be_cut_off {
            state.followed_until = Some(Instant::now() + time_left);
        }
    }

    /// Samples this core's replica of `group` until it stops, and hands over its leadership while
    /// the disk is bad.
    pub(crate) async fn watch(self: Arc<Self>, peers: Peers, group: Arc<Group>) {
        // A handover waits for the slow disk, and the replica must be seen to stall meanwhile.
        let handover_due = Notify::new();
        let handovers = async {
            loop {
                handover_due.notified().await;
                let _ = timeout(HANDOVER_INTERVAL, hand_over(&peers, &group)).await;
            }
        };
        tokio::select! {
            biased;
            () = self.sample(&peers, &group, &handover_due) => {}
            () = handovers => {}
        }
    }

    async fn sample(&self, peers: &Peers, group: &Arc<Group>, handover_due: &Notify) {
        let is_metadata = Arc::ptr_eq(group, peers.core().replica().group());
        let timing = group.config.timing;
        let mut receipt = Delay::default();
        let mut sync = Delay::default();
        // Kept across elections, during which openraft reports no synced entry.
        let mut synced: Option<u64> = None;
        let mut previous_synced: Option<u64> = None;
        let mut blocked_for = Duration::ZERO;
        let mut next_handover = Instant::now();
        // Set while the replica has nothing to do: where it stands, and the time to its next sample.
        let mut idle: Option<(LogPosition, Duration)> = None;
        loop {
            if let Some((position, delay)) = idle.take() {
                let first_entry = async {
                    group.wait_for_entry_after(position.synced).await;
                    peers.core().sleep_aligned(SAMPLE_INTERVAL).await;
                };
                tokio::select! {
                    biased;
                    () = first_entry => {}
                    () = sleep(delay) => {}
                }
            } else {
                peers.core().sleep_aligned(SAMPLE_INTERVAL).await;
            }
            let (lag, disk_delay) = match timeout(LAG_THRESHOLD, group.log_position()).await {
                Ok(Some(position)) => {
                    tracing::trace!(node = %group.node(), is_metadata, ?position, "sampled the log");
                    let was_blocked_for = mem::take(&mut blocked_for);
                    // Losing contact with the majority shows in no log index.
                    let mut contact_left = None;
                    if is_metadata {
                        let metrics = peers.core().metrics();
                        let silence = silence(&metrics, position.leader_silence);
                        let threshold = timing.with_latency(CUT_OFF_THRESHOLD);
                        let time_left = threshold.saturating_sub(silence);
                        self.record_contact(&metrics, time_left);
                        if !is_sole_voter(&metrics) {
                            contact_left = Some(time_left);
                        }
                    }
                    let indexes = [position.committed, position.received, position.synced];
                    if indexes == [previous_synced; 3] {
                        let now = peers.core().replica().entry_time();
                        idle = Some((position, idle_delay(now, contact_left)));
                    }
                    previous_synced = position.synced;
                    // Entries that were committed at the first sample may predate this process.
                    synced = position.synced.max(synced.or(position.received));
                    receipt.sample(position.committed, position.received);
                    (
                        receipt.add_blocked_time(was_blocked_for),
                        sync.sample(position.received, synced),
                    )
                }
                Ok(None) => return,
                Err(_) => {
                    blocked_for += SAMPLE_INTERVAL + LAG_THRESHOLD;
                    (blocked_for, blocked_for)
                }
            };
            let now = Instant::now();
            let lag = lag.saturating_sub(timing.extra_latency());
            self.record(lag, disk_delay, is_metadata, now);
            let leads = group.leader() == Some(group.node());
            if leads && now >= next_handover && self.disk() != DiskState::Ok {
                next_handover = now + HANDOVER_INTERVAL;
                handover_due.notify_one();
            }
        }
    }

    fn record(&self, lag: Duration, disk_delay: Duration, is_metadata: bool, now: Instant) {
        let mut state = self.0.lock();
        if is_metadata {
            state.is_hung = lag >= HUNG_THRESHOLD;
        }
        if is_metadata && lag >= STALL_THRESHOLD {
            state.stalled_until = Some(now + STALL_MEMORY);
        }
        if lag >= LAG_THRESHOLD {
            state.lagging_until = Some(now + LAG_MEMORY);
        }
        if disk_delay >= SLOW_THRESHOLD && !is_future(state.slow_until.replace(now + SLOW_MEMORY)) {
            drop(state);
            let delay_ms = disk_delay.as_millis() as u64;
            tracing::warn!(delay_ms, "disk is slow; avoiding Raft leadership");
        }
    }
}

/// The time until an idle replica is sampled again. One that counts as cut off after `contact_left`
/// skips only the samples that could not show this yet.
fn idle_delay(now: Timestamp, contact_left: Option<Duration>) -> Duration {
    let longest = aligned_delay(now, IDLE_SAMPLE_INTERVAL);
    let Some(contact_left) = contact_left else {
        return longest;
    };
    // An aligned delay is at least a quarter of its interval.
    let skipped_ms = contact_left.saturating_sub(SAMPLE_INTERVAL / 4).as_millis() as u64;
    let rest = aligned_delay(now.plus_millis(skipped_ms), SAMPLE_INTERVAL);
    longest.min(Duration::from_millis(skipped_ms) + rest)
}

/// The time since a follower last heard from its leader, or a leader from a majority.
fn silence(metrics: &CoreMetrics, leader_silence: Duration) -> Duration {
    match metrics.role {
        Role::Leader if is_sole_voter(metrics) => Duration::ZERO,
        Role::Leader => Duration::from_millis(metrics.millis_since_quorum.unwrap_or_default()),
        _ => leader_silence,
    }
}

fn is_sole_voter(metrics: &CoreMetrics) -> bool {
    metrics.role == Role::Leader && metrics.voters.len() == 1
}

fn is_future(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() < deadline)
}

/// Transfers the leadership to an up-to-date voter with a good disk, if there is one.
async fn hand_over(peers: &Peers, group: &Group) {
    for (successor, lag) in group.successors() {
        if lag <= MAX_SUCCESSOR_LAG_ENTRIES && peers.has_good_disk(successor).await {
            tracing::info!(%successor, "handing over Raft leadership because of the local disk");
            return group.transfer_leadership_to(successor).await;
        }
    }
}

/// Measures how long one log index takes to reach another, by following one entry at a time.
#[derive(Debug, Default)]
struct Delay {
    /// The index being waited for, and for how long.
    awaited: Option<(u64, Duration)>,
}

impl Delay {
    /// Returns how long `reached` has been below an earlier value of `target`.
    fn sample(&mut self, target: Option<u64>, reached: Option<u64>) -> Duration {
        self.awaited = match (self.awaited, target) {
            (Some((index, delay)), _) if reached < Some(index) => {
                Some((index, delay + SAMPLE_INTERVAL))
            }
            (_, Some(index)) if reached < target => Some((index, Duration::ZERO)),
            _ => None,
        };
        self.awaited.map_or(Duration::ZERO, |(_, delay)| delay)
    }

    /// Adds the time without samples before the last one, and returns the new delay. A replica that
    /// responds again but still trails would otherwise seem to have caught up.
    fn add_blocked_time(&mut self, blocked_for: Duration) -> Duration {
        let Some((_, delay)) = &mut self.awaited else {
            return Duration::ZERO;
        };
        *delay += blocked_for;
        *delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_replica_is_sampled_as_soon_as_it_could_be_cut_off() {
        for (contact_left_ms, expected_ms) in [
            (Some(0), 100),
            (Some(100), 100),
            (Some(300), 300),
            (Some(301), 400),
            (Some(400), 400),
            (Some(4_000), 1_000),
            (None, 1_000),
        ] {
            let contact_left = contact_left_ms.map(Duration::from_millis);
            let delay = idle_delay(Timestamp::new(5_000), contact_left);
            assert_eq!(delay.as_millis(), expected_ms, "{contact_left:?}");
        }
    }

    #[test]
    fn blocked_time_counts_until_the_replica_has_caught_up() {
        let mut delay = Delay::default();
        delay.sample(Some(20), Some(10));
        delay.add_blocked_time(STALL_THRESHOLD);
        assert!(delay.sample(Some(21), Some(10)) > STALL_THRESHOLD);
        delay.sample(Some(22), Some(22));
        assert_eq!(delay.add_blocked_time(STALL_THRESHOLD), Duration::ZERO);
    }

    #[test]
    fn delay_grows_only_while_one_entry_is_awaited() {
        let mut delay = Delay::default();
        // A busy replica is always behind, but normally reaches each entry by the next sample.
        let samples = [(10, 9), (20, 19), (30, 19), (40, 19), (40, 40), (40, 40)];
        let delays =
            samples.map(|(target, reached)| delay.sample(Some(target), Some(reached)).as_millis());
        assert_eq!(delays, [0, 0, 100, 200, 0, 0]);
    }
}
