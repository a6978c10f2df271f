//! Replicates the cluster view (this node's partial copy of the cluster state) by long-polling the
//! *feed*, or stream of changes, of one core (Raft member), the *upstream*. Switches to another
//! core when the upstream fails, and restores from a snapshot when the feed cannot be resumed.
//!
//! Progress is measured in *revisions* (Raft log indexes). Along with the changes come *notices*:
//! instructions for this node alone, such as to disconnect a client that was taken over. A revision
//! is *processed* once its changes are applied and its notices carried out. Each poll also requests
//! a renewal of this node's *lease*, its time-limited permission to serve clients.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::feed::{
    FeedPoll, FeedRequest, FeedResponse, FeedUpdate, ResyncReason,
};
use quorate_model::state::RestoringView;
use quorate_transport::{Backoff, Service, Transport};
use tokio::time::Instant;

use crate::core_selector::CoreSelector;
use crate::inner::{Inner, lock};
use crate::view_replica::{Divergence, PartialEntry, ViewReplica};

/// A core holds a poll for at most 300 ms, so a core that has not responded within this timeout is
/// considered failed.
const POLL_TIMEOUT: Duration = Duration::from_millis(750);
/// Timeout for a snapshot chunk, and the upper limit for the first poll after a failover, when many
/// replicants may reach the same core at once.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Short enough to try several cores within one lease.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// An upstream that obtains no lease renewal for this long may be cut off from the leader. The
/// timeout leaves time to switch cores before the lease expires.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Minimum interval between repeats of a log message. Metrics count every occurrence.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Why replication from a core stopped.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("{0}")]
    UpstreamFailed(String),
    /// The core cannot continue the feed from this node's revision.
    #[error("{0}")]
    SnapshotRequired(ResyncReason),
    /// The view no longer matches the core's, and has already been invalidated.
    #[error("{0}")]
    Diverged(Divergence),
}

/// Allows a log message at most once per `LOG_INTERVAL`.
#[derive(Debug, Default)]
struct LogThrottle(Option<Instant>);

impl LogThrottle {
    fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.0.is_none_or(|last| last + LOG_INTERVAL <= now);
        if is_due {
            self.0 = Some(now);
        }
        is_due
    }
}

/// Replicates until the caller drops the future, when the node is removed or stops. `inner` is the
/// state shared by the tasks of this replicant (a node outside Raft).
pub(crate) async fn run(inner: &Inner, transport: &Transport) {
    let node = inner.identity().node;
    let mut selector = CoreSelector::new(node);
    // Consecutive upstream failures since the last successful poll.
    let mut failures = 0;
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    let (mut snapshot_log, mut divergence_log) = (LogThrottle::default(), LogThrottle::default());
    loop {
        let cores = inner.cores();
        let Some(core) = selector.choose(&cores, Instant::now()) else {
            backoff.wait().await;
            continue;
        };
        let upstream = Some((core, transport.clone()));
        inner.upstream.send_replace(upstream);
        let interruption = replicate_from(
            inner,
            transport,
            core,
            &mut selector,
            &mut failures,
            &mut backoff,
        )
        .await;
        match interruption {
            // Nothing failed, so choose a core again without delay.
            None => {}
            Some(Interruption::SnapshotRequired(reason)) => {
                // After a history mismatch, for example because the cluster was restored to an
                // older state, even a snapshot that is older than the view may replace it.
                let is_history_mismatch = reason == ResyncReason::HistoryMismatch;
                if is_history_mismatch {
                    inner.divergences.fetch_add(1, Relaxed);
                    if divergence_log.is_due(Instant::now()) {
                        tracing::error!(
                            %core, %reason,
                            "view history differs from the core's; restoring from a snapshot"
                        );
                    }
                } else if snapshot_log.is_due(Instant::now()) {
                    tracing::warn!(%core, %reason, "cannot resume the feed; fetching a snapshot");
                }
                inner.invalidate_view(is_history_mismatch);
                backoff.wait().await;
            }
            Some(Interruption::UpstreamFailed(reason)) => {
                match failures {
                    0 => tracing::info!(
                        lost_core = inner.node_name(core), lost_core_id = %core, reason,
                        "lost the upstream core; looking for another"
                    ),
                    _ => tracing::debug!(%core, reason, "core unavailable; trying the next"),
                }
                failures += 1;
                selector.mark_failed(core, Instant::now());
                backoff.wait().await;
            }
            Some(Interruption::Diverged(divergence)) => {
                if divergence_log.is_due(Instant::now()) {
                    tracing::error!(
                        %core, %divergence,
                        "view diverged from the core's; switching cores and fetching a snapshot"
                    );
                }
                // The core may be the one that is wrong.
                selector.mark_failed(core, Instant::now());
                backoff.wait().await;
            }
        }
    }
}

/// Replicates from `core` until interrupted. Returns `None` if nothing failed, but `selector` now
/// prefers another core or another task has invalidated the view.
async fn replicate_from(
    inner: &Inner,
    transport: &Transport,
    core: NodeId,
    selector: &mut CoreSelector,
    failures: &mut u32,
    backoff: &mut Backoff,
) -> Option<Interruption> {
    if inner.needs_snapshot()
        && let Err(interruption) = restore_snapshot(inner, transport, core).await
    {
        return Some(interruption);
    }
    let mut timeout = first_poll_timeout(*failures);
    // The sequence number of the last poll that renewed the lease, and when this node learnt of the
    // renewal.
    let mut last_renewal = (lock(&inner.lease).granted_seq(), Instant::now());
    // Collects an entry that is too large for one response.
    let mut partial = PartialEntry::default();
    loop {
        let poll = inner.next_poll(partial.offset())?;
        let response = call_feed(transport, core, &FeedRequest::Poll(poll), timeout).await;
        let mut update = match response {
            Ok(FeedResponse::Update(update)) => update,
            Ok(FeedResponse::Resync(reason)) => {
                return Some(Interruption::SnapshotRequired(reason));
            }
            Ok(other) => {
                return Some(Interruption::UpstreamFailed(format!(
                    "unexpected response to a poll: {other:?}"
                )));
            }
            Err(interruption) => return Some(interruption),
        };
        timeout = POLL_TIMEOUT;
        *failures = 0;
        partial.reassemble(&mut update);
        // The update brings the view to `revision`; `core_revision` is the latest that the core
        // has.
        let is_caught_up = update.revision >= update.core_revision;
        if let Err(divergence) = process_update(inner, update).await {
            inner.divergences.fetch_add(1, Relaxed);
            // Pass `false` because this is not a history mismatch: the snapshot that replaces the
            // view must be at least as recent as the view.
            inner.invalidate_view(false);
            return Some(Interruption::Diverged(divergence));
        }
        let granted_seq = lock(&inner.lease).granted_seq();
        if granted_seq != last_renewal.0 {
            last_renewal = (granted_seq, Instant::now());
        } else if last_renewal.1.elapsed() >= RENEWAL_TIMEOUT {
            return Some(Interruption::UpstreamFailed(String::from(
                "no lease renewal through this core; it may be cut off from the leader",
            )));
        }
        if is_caught_up {
            backoff.reset();
        }
        // Only this core is sure to hold the changes that this node still lacks, so switch to a
        // preferred core only after catching up.
        let should_rebalance =
            is_caught_up && selector.choose(&inner.cores(), Instant::now()) != Some(core);
        if should_rebalance || inner.needs_snapshot() {
            return None;
        }
    }
}

/// The timeout for the first poll to a core. Doubles with repeated failures, in case the cores are
/// merely overloaded.
fn first_poll_timeout(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(2);
    MAX_REQUEST_TIMEOUT.min(POLL_TIMEOUT * (1 << doublings))
}

/// Applies the changes in `update` to the view, has the broker carry out the notices, and records
/// any lease renewal.
async fn process_update(inner: &Inner, update: FeedUpdate) -> Result<(), Divergence> {
    inner.apply_update(&update)?;
    if !update.notices.is_empty() {
        // The notices must be carried out before the next poll reports this revision as processed.
        inner.settings.observer.notices(update.notices).await;
    }
    inner.set_processed(update.revision);
    // `leased_poll_seq` is the latest poll for which the leader has granted a lease. The grant
    // takes effect once this node has processed everything up to `core_revision`.
    lock(&inner.lease).record_response(
        update.leased_poll_seq,
        update.core_revision,
        update.revision,
    );
    inner.record_progress(update.watermark, update.core_revision);
    Ok(())
}

/// Downloads a snapshot from `core` and installs it as the view.
async fn restore_snapshot(
    inner: &Inner,
    transport: &Transport,
    core: NodeId,
) -> Result<(), Interruption> {
    // The lease holds only for a node that processes every entry, and a snapshot skips some.
    lock(&inner.lease).revoke();
    let mut restoring = RestoringView::default();
    let mut chunk = 0;
    loop {
        // The core counts a snapshot request as a poll for the purposes of the lease.
        let poll_seq = lock(&inner.lease).record_poll(Instant::now());
        let request = FeedRequest::Snapshot { chunk, poll_seq };
        let (bytes, is_last) =
            match call_feed(transport, core, &request, MAX_REQUEST_TIMEOUT).await? {
                FeedResponse::SnapshotChunk { bytes, is_last } => (bytes, is_last),
                other => {
                    return Err(Interruption::UpstreamFailed(format!(
                        "unexpected response to a snapshot request: {other:?}"
                    )));
                }
            };
        let pushed = restoring.push(&bytes);
        pushed.map_err(|error| Interruption::UpstreamFailed(error.to_string()))?;
        chunk += 1;
        if is_last {
            break;
        }
    }
    let restored = restoring.finish(inner.settings.hash_seed);
    let restored = restored.map_err(|error| Interruption::UpstreamFailed(error.to_string()))?;
    let replica = ViewReplica::restored(restored, inner.identity().node);
    // A snapshot carries no notices, so this node may have missed takeovers. It must register its
    // clients with the cluster again, and `is_synced` stays false until it has done so.
    inner.is_synced.send_replace(false);
    if !inner.install_view(replica) {
        return Err(Interruption::UpstreamFailed(String::from(
            "the core's snapshot is older than this node's view",
        )));
    }
    inner.snapshots.fetch_add(1, Relaxed);
    Ok(())
}

async fn call_feed(
    transport: &Transport,
    core: NodeId,
    request: &FeedRequest,
    timeout: Duration,
) -> Result<FeedResponse, Interruption> {
    let call = transport.call(core, Service::Feed, request.encode().into(), timeout);
    let response = call
        .await
        .map_err(|error| Interruption::UpstreamFailed(error.to_string()))?;
    FeedResponse::decode(&response).map_err(|error| Interruption::UpstreamFailed(error.to_string()))
}

impl Inner {
    /// Builds the next poll and records it as a lease request. `offset` is how many bytes of the
    /// next entry have already arrived. Returns `None` without a view.
    fn next_poll(&self, offset: u64) -> Option<FeedPoll> {
        // The chain hash covers all entries so far, and lets the core detect a different history.
        let (after, chain_hash) = {
            let replica = self.replica();
            let replica = replica.as_ref()?;
            (replica.revision(), replica.chain_hash())
        };
        Some(FeedPoll {
            after,
            chain_hash,
            offset,
            processed: self.processed(),
            watermark: *self.watermark.borrow(),
            poll_seq: lock(&self.lease).record_poll(Instant::now()),
        })
    }

    /// Records the visibility watermark (the highest revision that every node with a lease has
    /// applied) and the upstream's latest revision.
    fn record_progress(&self, watermark: Revision, upstream_revision: Revision) {
        self.watermark.send_if_modified(|current| {
            let advanced = watermark > *current;
            *current = watermark.max(*current);
            advanced
        });
        self.set_upstream_revision(upstream_revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_poll_timeout_doubles_up_to_the_limit() {
        let timeouts =
            [0, 1, 2, 3, 4, u32::MAX].map(|failures| first_poll_timeout(failures).as_millis());
        assert_eq!(timeouts, [750, 750, 1_500, 3_000, 3_000, 3_000]);
    }

    #[test]
    fn log_throttle_allows_one_message_per_interval() {
        let start = Instant::now();
        let mut throttle = LogThrottle::default();
        assert!(throttle.is_due(start));
        assert!(!throttle.is_due(start + LOG_INTERVAL / 2));
        assert!(throttle.is_due(start + LOG_INTERVAL));
        assert!(!throttle.is_due(start + LOG_INTERVAL));
    }
}
