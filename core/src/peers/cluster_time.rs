//! A core's part in keeping *cluster time*, the clock of Raft entries and of all stored deadlines.
//!
//! Cluster time advances with monotonic clocks, so no wall clock can make anything expire early
//! while the cluster runs. The leader keeps it, and the other cores follow the leader. The wall
//! clocks only measure an outage in which no core has kept it.
//!
//! See `docs/design/cluster-time.md` for the protocol and its invariants.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all};
use quorate_model::cluster::clock::millis_between;
use quorate_model::cluster::member::Member;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::protocol::control::{ClockReport, ControlRequest, ControlResponse};
use quorate_model::state::command::Command;
use quorate_transport::{Backoff, ClusterClock};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::TimeSource;
use crate::config::millis;
use crate::metrics::Role;
use crate::peers::client::{Peers, REPORT_TIMEOUT};
use crate::peers::clock_skew::SkewRecord;

/// Also the longest time for which a step of the wall clocks goes unrecorded.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Short, because a core writes no entries and obtains no lease until it knows the time.
const STARTUP_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The offset is committed again once it has changed by more than this.
const OFFSET_TOLERANCE_MS: u64 = 1_000;
/// A slower response could misstate the offset by more than the tolerance.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(OFFSET_TOLERANCE_MS / 2);

pub(crate) struct ClusterTime {
    clock: ClusterClock,
    wall_clock: Arc<dyn TimeSource>,
    /// How far `wall_clock` was ahead of those of most cores before this incarnation started.
    previous_skew_ms: u64,
    /// Whether `clock` has the time of this cluster.
    is_known: watch::Sender<bool>,
    /// From the last entry until this core resumed the time, if no other had kept it. Unset if all
    /// nodes had been marked down, as by the planned stop of a single node, or by a restore.
    outage: OnceLock<Range<Timestamp>>,
}

/// Another core's response.
struct Sample {
    report: ClockReport,
    requested_at: Instant,
    received_at: Instant,
}

impl ClusterTime {
    /// `is_known` is set if an earlier incarnation has left this cluster's time in `clock`.
    pub(crate) fn new(
        clock: ClusterClock,
        is_known: bool,
        wall_clock: Arc<dyn TimeSource>,
        previous_skew_ms: u64,
    ) -> Self {
        Self {
            clock,
            wall_clock,
            previous_skew_ms,
            is_known: watch::Sender::new(is_known),
            outage: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self) -> Option<Timestamp> {
        let is_known = *self.is_known.borrow();
        is_known.then(|| self.clock.now())
    }

    pub(crate) fn outage(&self) -> Option<Range<Timestamp>> {
        self.outage.get().cloned()
    }

    /// A report without the cluster time may be used to measure an outage, so the previous skew is
    /// subtracted from its wall time.
    pub(crate) fn report(&self) -> ClockReport {
        let cluster_time = self.get();
        let mut wall_time = self.wall_clock.now();
        if cluster_time.is_none() {
            wall_time = wall_time.minus_millis(self.previous_skew_ms);
        }
        ClockReport {
            wall_time,
            cluster_time,
        }
    }

    /// Learns the time, and then keeps it. Never returns.
    pub(crate) async fn run(self: Arc<Self>, peers: Peers, skew: SkewRecord) {
        let mut backoff = STARTUP_BACKOFF;
        while self.get().is_none() && !self.learn(&peers).await {
            backoff.wait().await;
        }
        self.is_known.send_replace(true);
        // Separate loops, because one can wait for an unreachable peer and the other for the disk.
        join(self.keep_time(&peers), self.record_skew(&peers, skew)).await;
    }

    async fn record_skew(&self, peers: &Peers, mut skew: SkewRecord) {
        let core = peers.core();
        loop {
            core.sleep_aligned(SYNC_INTERVAL).await;
            let offset = core.read_local(|state| state.view().clock_offset());
            let expected = offset.to_wall(self.clock.now());
            skew.update(self.wall_clock.now(), expected).await;
        }
    }

    async fn keep_time(&self, peers: &Peers) {
        loop {
            let metrics = peers.core().metrics();
            if metrics.role == Role::Leader {
                self.lead(peers).await;
            } else if let Some(leader) = metrics.leader
                && let Some(sample) = fetch(peers, leader).await
                && let Some(time) = sample.report.cluster_time
            {
                self.clock.observe(time, sample.requested_at);
            }
            peers.core().sleep_aligned(SYNC_INTERVAL).await;
        }
    }

    /// Takes the time from a core that has kept it. If there is none, the leader resumes it from
    /// the wall clocks. Returns whether the clock has been set.
    async fn learn(&self, peers: &Peers) -> bool {
        let core = peers.core();
        let other_leader = core.metrics().leader.filter(|node| *node != core.node());
        let samples = match other_leader {
            Some(leader) => Vec::from_iter(fetch(peers, leader).await),
            None => fetch_from_voters(peers).await,
        };
        if let Some(time) = samples.iter().filter_map(Sample::cluster_time).min() {
            self.clock.set(time);
            return true;
        }
        if core.metrics().role != Role::Leader {
            return false;
        }
        let read = core.read_with_timeout(COMMIT_TIMEOUT, |state| {
            // No entry is written without the time, so this is the state from before the stop.
            let was_any_up = state.view().members().any(Member::is_up);
            (state.time(), state.view().clock_offset(), was_any_up)
        });
        let Ok(read) = read.await else {
            return false;
        };
        let (state_time, offset, was_any_up) = read.value;
        let Some(wall_time) = self.majority_wall_time(peers, &samples, None) else {
            return false;
        };
        let time = offset.resume_at(wall_time).max(state_time);
        self.clock.set(time);
        if state_time != Timestamp::default() {
            if was_any_up {
                self.outage.get_or_init(|| state_time..time);
            }
            let since_last_entry_s = time.millis_since(state_time) / 1_000;
            tracing::info!(
                since_last_entry_s,
                "resumed cluster time from the wall clocks"
            );
        }
        true
    }

    /// Keeps the time from falling behind the state's, and records its offset from the wall clocks.
    async fn lead(&self, peers: &Peers) {
        let core = peers.core();
        let mut samples = fetch_from_voters(peers).await;
        samples.retain(|sample| sample.received_at - sample.requested_at <= MAX_ROUND_TRIP);
        // A starting core subtracts its previous skew, even if its clock has been corrected since.
        samples.retain(|sample| sample.report.cluster_time.is_some());
        let (state_time, offset) =
            core.read_local(|state| (state.time(), state.view().clock_offset()));
        if self.clock.now() < state_time {
            self.clock.set(state_time);
        }
        let now = self.clock.now();
        let expected = offset.to_wall(now);
        let Some(wall_time) = self.majority_wall_time(peers, &samples, Some(expected)) else {
            return;
        };
        let step_ms = millis_between(expected, wall_time);
        if step_ms.unsigned_abs() <= OFFSET_TOLERANCE_MS {
            return;
        }
        let millis = millis_between(wall_time, now);
        let command = Command::SetClockOffset { millis };
        match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            Ok(_) => tracing::info!(step_ms, "the cores' wall clocks moved; no deadline changes"),
            Err(error) => tracing::debug!(%error, "failed to record the clock offset; will retry"),
        }
    }

    fn majority_wall_time(
        &self,
        peers: &Peers,
        samples: &[Sample],
        expected: Option<Timestamp>,
    ) -> Option<Timestamp> {
        let mut times: Vec<Timestamp> = samples.iter().map(Sample::wall_time).collect();
        times.push(self.report().wall_time);
        majority_time(times, peers.core().metrics().voters.len(), expected)
    }
}

impl TimeSource for ClusterTime {
    /// Zero until the time is known, which can only delay an expiry.
    fn now(&self) -> Timestamp {
        self.get().unwrap_or_default()
    }

    fn ready(&self) -> BoxFuture<'static, ()> {
        let mut is_known = self.is_known.subscribe();
        async move {
            // Fails only if the clock was dropped, when this node stops or rejoins the cluster.
            let _ = is_known.wait_for(|is_known| *is_known).await;
        }
        .boxed()
    }
}

/// What the core's clocks show now, or earlier by up to one round trip.
impl Sample {
    fn wall_time(&self) -> Timestamp {
        self.report.wall_time.plus_millis(self.age_ms())
    }

    fn cluster_time(&self) -> Option<Timestamp> {
        Some(self.report.cluster_time?.plus_millis(self.age_ms()))
    }

    fn age_ms(&self) -> u64 {
        millis(self.received_at.elapsed())
    }
}

async fn fetch_from_voters(peers: &Peers) -> Vec<Sample> {
    let voters = peers.core().metrics().voters;
    let others = voters.iter().filter(|voter| **voter != peers.core().node());
    let samples = join_all(others.map(|voter| fetch(peers, *voter))).await;
    samples.into_iter().flatten().collect()
}

async fn fetch(peers: &Peers, node: NodeId) -> Option<Sample> {
    let requested_at = Instant::now();
    let response = peers.call(node, &ControlRequest::Time, REPORT_TIMEOUT);
    let Ok(ControlResponse::Time(report)) = response.await else {
        return None;
    };
    Some(Sample {
        report,
        requested_at,
        received_at: Instant::now(),
    })
}

/// Picks the median or an earlier time, or returns `None` unless a majority of the voters reported.
/// If most clocks are correct, the result is never ahead of all the correct ones, whichever voters
/// are missing.
///
/// While voters are missing, the reports cannot show whether one clock is behind or another ahead.
/// The `previous` estimate is then kept if it lies between them.
fn majority_time(
    mut times: Vec<Timestamp>,
    voters: usize,
    previous: Option<Timestamp>,
) -> Option<Timestamp> {
    times.sort_unstable();
    if voters == 0 || times.len() * 2 <= voters {
        return None;
    }
    // Up to `max_faulty` clocks may be ahead, so skip at least that many of the latest times.
    let last_index = times.len() - 1;
    let max_faulty = (voters - 1) / 2;
    let index = (last_index / 2).min(last_index - max_faulty);
    let earliest = times[index];
    let latest = times[index.max(max_faulty)];
    Some(previous.map_or(earliest, |previous| previous.clamp(earliest, latest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minority_of_wrong_clocks_is_ignored() {
        for (times, voters, expected) in [
            (&[7][..], 0, None),
            (&[7], 1, Some(7)),
            (&[900], 3, None),
            (&[900, 7], 3, Some(7)),
            (&[900, 7, 8], 3, Some(8)),
            (&[1, 7, 8], 3, Some(7)),
            (&[900, 901, 7, 8, 9], 5, Some(9)),
            (&[900, 901], 5, None),
            (&[900, 901, 7], 5, Some(7)),
            (&[900, 7, 8], 4, Some(8)),
        ] {
            let clocks = times.iter().copied().map(Timestamp::new).collect();
            assert_eq!(
                majority_time(clocks, voters, None),
                expected.map(Timestamp::new),
                "{times:?}"
            );
        }
    }

    #[test]
    fn previous_estimate_is_kept_only_while_reports_are_ambiguous() {
        for (times, previous, expected) in [
            (&[1, 501][..], 500, 500),
            (&[499, 900], 500, 500),
            (&[1, 400], 500, 400),
            (&[600, 900], 500, 600),
            (&[1, 400, 900], 500, 400),
        ] {
            let clocks = times.iter().copied().map(Timestamp::new).collect();
            let time = majority_time(clocks, 3, Some(Timestamp::new(previous)));
            assert_eq!(time, Some(Timestamp::new(expected)), "{times:?}");
        }
    }
}
