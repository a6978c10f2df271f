//! A wall clock for Raft entries that follows the majority of the voters' clocks.
//!
//! One machine's clock may be days ahead. If it became leader and its clock were trusted, sessions,
//! tokens and retained messages would expire early, irreversibly.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_transport::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::WallClock;
use crate::config::millis;
use crate::peers::client::{Peers, REPORT_TIMEOUT};

/// Clock drift over this interval is negligible.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct ClusterTime {
    /// The most recently agreed time. Between syncs it advances with the local monotonic clock.
    agreed: watch::Sender<Option<ClockSample>>,
}

/// A wall-clock reading and the local instant at which it was taken.
type ClockSample = (Instant, Timestamp);

impl ClusterTime {
    /// A node that is creating a cluster passes its own time as `initial`. Other nodes pass `None`,
    /// and write no entries as leader until a majority of the voters has reported the time.
    pub(crate) fn new(initial: Option<Timestamp>) -> Self {
        Self {
            agreed: watch::Sender::new(initial.map(|time| (Instant::now(), time))),
        }
    }

    /// Polls the other voters' clocks periodically and updates the agreed time. Never returns.
    pub(crate) async fn run(self: Arc<Self>, peers: Peers, clock: Arc<dyn WallClock>) {
        let mut backoff = Backoff::default();
        loop {
            let voters = peers.core().metrics().voters;
            let other_voters = voters.iter().filter(|voter| **voter != peers.core().node());
            let samples = join_all(other_voters.map(|voter| fetch_time(&peers, *voter))).await;
            let now = Instant::now();
            let times = samples
                .into_iter()
                .flatten()
                .map(|sample| extrapolate(now, sample));
            let mut times: Vec<Timestamp> = times.collect();
            times.push(clock.now());
            let previous = self.agreed.borrow().map(|sample| extrapolate(now, sample));
            let Some(time) = majority_time(times, voters.len(), previous) else {
                backoff.wait().await;
                continue;
            };
            backoff.reset();
            self.agreed.send_replace(Some((now, time)));
            tokio::time::sleep(SYNC_INTERVAL).await;
        }
    }
}

impl WallClock for ClusterTime {
    fn now(&self) -> Timestamp {
        let agreed = *self.agreed.borrow();
        // Before the first sync, report zero. This acts as a clock that is behind, which is safe:
        // it can only delay an expiry.
        agreed.map_or_else(Timestamp::default, |sample| {
            extrapolate(Instant::now(), sample)
        })
    }

    fn ready(&self) -> BoxFuture<'static, ()> {
        let mut agreed = self.agreed.subscribe();
        async move {
            // Fails only if the clock was dropped, when this node stops or rejoins the cluster.
            let _ = agreed.wait_for(Option::is_some).await;
        }
        .boxed()
    }
}

/// The time that the sampled clock shows at `now`.
fn extrapolate(now: Instant, (sampled_at, time): ClockSample) -> Timestamp {
    time.plus_millis(millis(now.saturating_duration_since(sampled_at)))
}

async fn fetch_time(peers: &Peers, node: NodeId) -> Option<ClockSample> {
    match peers
        .call(node, &ControlRequest::Time, REPORT_TIMEOUT)
        .await
    {
        Ok(ControlResponse::Time(time)) => Some((Instant::now(), time)),
        _ => None,
    }
}

/// Picks the median or an earlier time, or returns `None` unless a majority of the voters reported.
/// If most clocks are correct, the result is never ahead of all the correct ones, whichever voters
/// are missing.
///
/// While voters are missing, the reports cannot show whether one clock is behind or another ahead.
/// The `previous` estimate is then kept if it lies between them. Falling behind would not be safe:
/// deadlines set meanwhile would expire early once the time caught up.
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
