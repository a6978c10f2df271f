//! Replicates the view from the feed that the upstream core pushes. Switches to another core when
//! the upstream fails, and restores from a snapshot when the feed cannot be resumed.
//!
//! Along with the changes come *notices*: instructions for this node alone, such as to disconnect a
//! client that was taken over. A revision is *processed* once its changes are applied and its
//! notices passed to the broker. The node's reports say how far that is.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::protocol::feed::{
    FeedReport, FeedRequest, FeedResponse, FeedStart, FeedUpdate, HEARTBEAT_INTERVAL, Heartbeat,
    ResyncReason,
};
use quorate_model::state::RestoringView;
use quorate_model::state::view::ClusterView;
use quorate_transport::{Backoff, ClusterClock, Service, Subscription, Transport, aligned_delay};
use tokio::time::Instant;

use crate::core_selector::CoreSelector;
use crate::identity_store::IdentityStore;
use crate::readiness::StageEvent;
use crate::reports::{ReportKind, ReportSchedule};
use crate::settings::ReplicantSettings;
use crate::status::Status;
use crate::upstream::Upstream;
use crate::view::View;
use crate::view_replica::{self, Divergence, PartialEntry};

const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(750);
/// Updates that wait for this node are merged up to about this size.
const MAX_MERGED_BYTES: usize = 1 << 20;
/// Timeout for a snapshot chunk, and the upper limit for subscribing after a failover, when many
/// replicants may reach the same core at once.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A snapshot transfer cannot continue on another core. From this chunk on, about 10 MB in, a
/// failed request is therefore repeated, up to `MAX_CHUNK_ATTEMPTS` times in all.
const FIRST_RETRIED_CHUNK: u32 = 100;
const MAX_CHUNK_ATTEMPTS: u32 = 5;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long to wait for the other cores' revisions. Short, because replication pauses meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The entries by which a preferred core may trail this node when it becomes the upstream.
const MAX_SWITCH_LAG: u64 = 32;
const HUNG_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// When the leader fails, all cores notice within about this time of each other.
const CUT_OFF_SKEW: Duration = Duration::from_millis(250);
/// Minimum interval between repeats of a log message. Metrics count every occurrence.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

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
    #[error("{}", RolledBack)]
    RolledBack,
}

/// The cores lack entries that this node has applied. A new view would not be enough: the broker's
/// epochs and log offsets are from the lost history too, so it would silently skip messages.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cores have lost history that this node has seen, so their data directories were probably \
     restored from copies; start this node again to continue from their state"
)]
pub(crate) struct RolledBack;

impl Interruption {
    fn upstream_failed(reason: impl ToString) -> Self {
        Self::UpstreamFailed(reason.to_string())
    }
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

pub(crate) struct Replication<'a> {
    pub(crate) settings: &'a ReplicantSettings,
    pub(crate) identity: &'a IdentityStore,
    pub(crate) view: &'a View,
    pub(crate) upstream: &'a Upstream,
    pub(crate) status: &'a Status,
    pub(crate) transport: &'a Transport,
    pub(crate) clock: &'a ClusterClock,
}

impl Replication<'_> {
    /// Replicates until the caller drops the future, or the cluster turns out to be rolled back.
    pub(crate) async fn run(&self) -> RolledBack {
        let node = self.identity.origin().node;
        let mut selector = CoreSelector::new(node);
        // Consecutive upstream failures since a core last answered a heartbeat.
        let mut failures = 0;
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut snapshot_log = LogThrottle::default();
        let mut divergence_log = LogThrottle::default();
        loop {
            let cores = self.view.cores(self.identity);
            selector.set_own_zone(self.in_own_zone(&cores));
            let Some(core) = selector.choose(&cores, Instant::now()) else {
                backoff.wait().await;
                continue;
            };
            self.upstream.switch_to(core, self.transport);
            let interruption = self
                .replicate_from(core, &mut selector, &mut failures, &mut backoff)
                .await;
            match interruption {
                // Nothing failed, so choose a core again without delay.
                None => {}
                Some(Interruption::RolledBack) => return RolledBack,
                Some(Interruption::SnapshotRequired(reason)) => {
                    if snapshot_log.is_due(Instant::now()) {
                        tracing::warn!(%core, %reason, "cannot resume the feed; fetching a snapshot");
                    }
                    self.invalidate_view();
                    backoff.wait().await;
                }
                Some(Interruption::UpstreamFailed(reason)) => {
                    let name = |view: &ClusterView| Some(view.member(core)?.name.to_string());
                    let lost_core = self.view.read(name).flatten();
                    match failures {
                        0 => tracing::info!(
                            lost_core, lost_core_id = %core, reason,
                            "lost the upstream core; looking for another"
                        ),
                        _ => tracing::debug!(%core, reason, "core unavailable; trying the next"),
                    }
                    failures += 1;
                    selector.mark_failed(core, Instant::now());
                    // New subscriptions on all nodes wait for this one, so it tries the first
                    // alternative without delay.
                    if failures > 1 {
                        backoff.wait().await;
                    }
                    self.pass_over_silent_core(&mut selector).await;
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

    /// Replicates from `core` until interrupted. Returns `None` if nothing failed, but `selector`
    /// now prefers another core or another task has invalidated the view.
    async fn replicate_from(
        &self,
        core: NodeId,
        selector: &mut CoreSelector,
        failures: &mut u32,
        backoff: &mut Backoff,
    ) -> Option<Interruption> {
        if self.view.needs_snapshot()
            && let Err(interruption) = self.restore_snapshot(core).await
        {
            return Some(interruption);
        }
        let start = self.view.feed_start()?;
        let mut feed = match Feed::subscribe(self, core, start, subscribe_timeout(*failures)).await
        {
            Ok(feed) => feed,
            Err(interruption) => return Some(interruption),
        };
        let mut observed_members = None;
        let mut cut_off_since: Option<Instant> = None;
        loop {
            // A hung node is marked down. It learns of that, and rejoins, only once the broker has
            // recovered.
            while self.settings.observer.is_broker_hung() {
                tokio::time::sleep(HUNG_CHECK_INTERVAL).await;
            }
            let update = match feed.next_update().await {
                Ok(update) => update,
                Err(interruption) => return Some(interruption),
            };
            if update.answers_heartbeat {
                *failures = 0;
            }
            let is_caught_up = update.revision >= update.core_revision;
            let is_core_lagging = update.is_core_lagging;
            let cut_off_at = update.may_core_be_cut_off.then_some(update.core_revision);
            if let Err(divergence) = self.process_update(update) {
                self.view.count_divergence();
                self.invalidate_view();
                return Some(Interruption::Diverged(divergence));
            }
            self.observe_members(&mut observed_members);
            if self.view.needs_snapshot() {
                return None;
            }
            // Only this core is sure to hold the changes that this node still lacks. Leaving it
            // earlier could force another snapshot, after which this node would be as far behind.
            if !is_caught_up {
                continue;
            }
            backoff.reset();
            if is_core_lagging
                && selector.avoid(core, &self.view.cores(self.identity), Instant::now())
            {
                tracing::info!(%core, "the upstream core is lagging; switching to another");
                return None;
            }
            cut_off_since = cut_off_at.map(|_| cut_off_since.unwrap_or_else(Instant::now));
            if let Some((revision, since)) = cut_off_at.zip(cut_off_since) {
                let ahead = self.cores_ahead_of(core, revision, since.elapsed()).await;
                if selector.move_ahead(core, &ahead, Instant::now()) {
                    tracing::info!(%core, "the upstream core has no leader; switching to another");
                    return None;
                }
            }
            if self.try_preferred_core(core, selector).await {
                return None;
            }
        }
    }

    fn in_own_zone(&self, cores: &[NodeId]) -> Vec<NodeId> {
        let Some(zone) = &self.settings.zone else {
            return Vec::new();
        };
        let is_near =
            |core: &NodeId| self.view.read(|view| view.zone(*core) == Some(zone)) == Some(true);
        cores.iter().copied().filter(is_near).collect()
    }

    /// Returns whether to leave `core`, which works, for the one that `selector` prefers. A core that
    /// has joined or restarted takes minutes to load a large state; `selector` is told to avoid it.
    async fn try_preferred_core(&self, core: NodeId, selector: &mut CoreSelector) -> bool {
        let cores = self.view.cores(self.identity);
        selector.set_own_zone(self.in_own_zone(&cores));
        let preferred = match selector.choose(&cores, Instant::now()) {
            Some(preferred) if preferred == core => return false,
            Some(preferred) if cores.contains(&core) => preferred,
            _ => return true,
        };
        let min_applied = self.view.applied().get().saturating_sub(MAX_SWITCH_LAG);
        let timeout = self.settings.timing.with_latency(PROBE_TIMEOUT);
        let call = self
            .upstream
            .call_control(preferred, ControlRequest::Report, timeout);
        if let Ok(ControlResponse::Report(report)) = call.await
            && report.applied >= min_applied
        {
            return true;
        }
        // The current core is the one that is ahead.
        selector.move_ahead(preferred, &[core], Instant::now());
        false
    }

    /// Replaces the next choice of `selector` if it is silent while another core responds. Cores
    /// fail together, as in a zone, and subscribing to a failed one takes `SUBSCRIBE_TIMEOUT`.
    async fn pass_over_silent_core(&self, selector: &mut CoreSelector) {
        let mut cores = self.view.cores(self.identity);
        let Some(next) = selector.choose(&cores, Instant::now()) else {
            return;
        };
        // A core that has failed may well respond to a probe, and would be chosen again and again.
        cores.retain(|core| !selector.has_failed(*core));
        if cores.len() < 2 {
            return;
        }
        let probe = |core| async move {
            let request = ControlRequest::Report;
            let call = self.upstream.call_control(core, request, PROBE_TIMEOUT);
            call.await.is_ok().then_some(core)
        };
        let mut probes: FuturesUnordered<_> = cores.into_iter().map(probe).collect();
        let mut responsive = Vec::new();
        while let Some(outcome) = probes.next().await {
            if outcome == Some(next) {
                return;
            }
            responsive.extend(outcome);
        }
        selector.move_ahead(next, &responsive, Instant::now());
    }

    /// The other cores that respond promptly and are ahead of `core`, which has applied `revision`
    /// and has reported being cut off for `cut_off_for`.
    async fn cores_ahead_of(
        &self,
        core: NodeId,
        revision: Revision,
        cut_off_for: Duration,
    ) -> Vec<NodeId> {
        let mut others = self.view.cores(self.identity);
        others.retain(|other| *other != core);
        let probes = others.into_iter().map(|other| async move {
            let request = ControlRequest::Report;
            let call = self.upstream.call_control(other, request, PROBE_TIMEOUT);
            let Ok(ControlResponse::Report(report)) = call.await else {
                return None;
            };
            let applied = Revision::new(report.applied);
            is_ahead((applied, report.may_be_cut_off), (revision, cut_off_for)).then_some(other)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Applies the changes in `update` to the view, and passes its notices to the broker.
    fn process_update(&self, mut update: FeedUpdate) -> Result<(), Divergence> {
        let removed = self.view.apply(&update, self.identity.origin().node)?;
        // Membership is checked only when a stream of messages is opened.
        for node in removed {
            self.transport.disconnect(node);
        }
        if !update.notices.is_empty() {
            let notices = std::mem::take(&mut update.notices);
            self.settings.observer.notices(notices);
        }
        self.view.record_processed(&update);
        Ok(())
    }

    /// Shows the members to the lease holder, unless it has `observed` this version of them.
    fn observe_members(&self, observed: &mut Option<u64>) {
        let origin = self.identity.origin();
        self.view.read(|view| {
            let version = view.members_version();
            if observed.replace(version) != Some(version) {
                self.status.lease().observe(view, origin);
            }
        });
    }

    /// Downloads a snapshot from `core` and installs it as the view.
    async fn restore_snapshot(&self, core: NodeId) -> Result<(), Interruption> {
        let node = self.identity.origin().node;
        let mut restoring = RestoringView::new(self.settings.hash_seed, node);
        let mut chunk = 0;
        loop {
            let (bytes, is_last) = match self.fetch_chunk(core, chunk).await? {
                FeedResponse::SnapshotChunk { bytes, is_last } => (bytes, is_last),
                other => {
                    return Err(Interruption::UpstreamFailed(format!(
                        "unexpected response to a snapshot request: {other:?}"
                    )));
                }
            };
            let pushed = restoring.push(&bytes);
            pushed.map_err(Interruption::upstream_failed)?;
            chunk += 1;
            if is_last {
                break;
            }
        }
        let restored = restoring.finish().map_err(Interruption::upstream_failed)?;
        self.status.advance(StageEvent::SnapshotFetched);
        self.status.update_readiness();
        let missing = self.view.members_missing_from(&restored.view);
        if !self.view.install(restored, node) {
            return Err(Interruption::UpstreamFailed(String::from(
                "the core's snapshot is older than this node's view",
            )));
        }
        // The snapshot has skipped their removal.
        for member in missing {
            self.transport.disconnect(member);
        }
        Ok(())
    }

    async fn fetch_chunk(&self, core: NodeId, chunk: u32) -> Result<FeedResponse, Interruption> {
        let mut attempt = 1;
        loop {
            let request = FeedRequest::Snapshot { chunk };
            let result = call_feed(self.transport, core, &request, MAX_REQUEST_TIMEOUT).await;
            if result.is_ok() || chunk < FIRST_RETRIED_CHUNK || attempt == MAX_CHUNK_ATTEMPTS {
                return result;
            }
            attempt += 1;
            tokio::time::sleep(MAX_RETRY_DELAY).await;
        }
    }

    fn invalidate_view(&self) {
        self.view.invalidate();
        self.status.update_readiness();
    }
}

/// A subscription to the feed of one core.
struct Feed<'a> {
    node: &'a Replication<'a>,
    subscription: Subscription,
    /// The response to the subscription itself, until it is taken.
    first_update: Option<FeedUpdate>,
    partial: PartialEntry,
    schedule: ReportSchedule,
    /// When the subscription or the last answered heartbeat was sent. The core has read the time of
    /// every later update since then.
    last_answered_request: Instant,
}

impl<'a> Feed<'a> {
    async fn subscribe(
        node: &'a Replication<'a>,
        core: NodeId,
        start: FeedStart,
        timeout: Duration,
    ) -> Result<Self, Interruption> {
        let requested_at = Instant::now();
        let subscribing =
            node.transport
                .subscribe(core, Service::Feed, start.encode().into(), timeout);
        let (response, subscription) = subscribing.await.map_err(Interruption::upstream_failed)?;
        let mut feed = Self {
            node,
            subscription,
            first_update: None,
            partial: PartialEntry::default(),
            schedule: ReportSchedule::new(
                Instant::now(),
                timeout,
                node.settings.timing.extra_latency(),
            ),
            last_answered_request: requested_at,
        };
        let update = feed.receive(&response)?;
        feed.first_update = Some(update);
        Ok(feed)
    }

    /// Waits for an update, and merges those that have arrived behind it. Each update locks the view
    /// against every reactor, so a busy node would never catch up one by one.
    async fn next_update(&mut self) -> Result<FeedUpdate, Interruption> {
        if let Some(update) = self.first_update.take() {
            return Ok(update);
        }
        let response = self.next_response().await?;
        let mut bytes = response.len();
        let mut update = self.receive(&response)?;
        while bytes < MAX_MERGED_BYTES
            && let Some(Some(response)) = self.subscription.next().now_or_never()
        {
            bytes += response.len();
            update = view_replica::merge(update, self.receive(&response)?);
        }
        Ok(update)
    }

    /// Sends the reports that become due while it waits.
    async fn next_response(&mut self) -> Result<Bytes, Interruption> {
        let mut awaited = self.node.view.watch_awaited();
        loop {
            self.send_due_report()?;
            let waiting_since = Instant::now();
            let deadline = self.schedule.deadline(waiting_since);
            let response = tokio::select! {
                biased;
                response = self.subscription.next() => Some(response.ok_or_else(stream_closed)?),
                Ok(()) = awaited.changed() => None,
                () = tokio::time::sleep_until(deadline) => None,
            };
            self.schedule.record_wait(waiting_since.elapsed());
            if let Some(response) = response {
                return Ok(response);
            }
            if self.schedule.has_timed_out() {
                return Err(Interruption::upstream_failed("no answer to a heartbeat"));
            }
        }
    }

    fn send_due_report(&mut self) -> Result<(), Interruption> {
        let node = self.node;
        let now = Instant::now();
        let progress = node.view.progress();
        let heartbeat_delay = aligned_delay(node.clock.now(), HEARTBEAT_INTERVAL);
        let heartbeat = match self.schedule.take_due(progress, now, heartbeat_delay) {
            None => return Ok(()),
            Some(ReportKind::Progress) => None,
            Some(ReportKind::Heartbeat) => Some(Heartbeat {
                cursors: node.upstream.cursors(),
            }),
        };
        let report = FeedReport {
            processed: progress.processed,
            awaited: progress.awaited,
            heartbeat,
        };
        if !self.subscription.report(report.encode().into()) {
            return Err(stream_closed());
        }
        Ok(())
    }

    fn receive(&mut self, response: &[u8]) -> Result<FeedUpdate, Interruption> {
        let mut update = decode_update(response)?;
        if let Some(sent_at) = self.schedule.record_update(&update) {
            self.last_answered_request = sent_at;
        }
        if let Some(cluster_time) = update.cluster_time {
            self.node
                .clock
                .observe(cluster_time, self.last_answered_request);
        }
        self.partial.reassemble(&mut update);
        Ok(update)
    }
}

fn decode_update(response: &[u8]) -> Result<FeedUpdate, Interruption> {
    match FeedResponse::decode(response).map_err(Interruption::upstream_failed)? {
        FeedResponse::Update(update) => Ok(update),
        FeedResponse::Resync(ResyncReason::HistoryMismatch) => Err(Interruption::RolledBack),
        FeedResponse::Resync(reason) => Err(Interruption::SnapshotRequired(reason)),
        FeedResponse::Refused(refusal) => Err(Interruption::upstream_failed(refusal)),
        FeedResponse::SnapshotChunk { .. } | FeedResponse::Proposed { .. } => Err(
            Interruption::upstream_failed("unexpected response in the feed"),
        ),
    }
}

fn stream_closed() -> Interruption {
    Interruption::upstream_failed("the stream to the core has closed")
}

/// Whether another core is ahead of a cut-off upstream. In an idle cluster no core applies more, so
/// contact with the majority counts too: the upstream cannot relay this node's proposals.
fn is_ahead(
    (applied, may_be_cut_off): (Revision, bool),
    (upstream_applied, cut_off_for): (Revision, Duration),
) -> bool {
    applied > upstream_applied
        || applied == upstream_applied && !may_be_cut_off && cut_off_for >= CUT_OFF_SKEW
}

/// The timeout for a subscription and its first heartbeat. Doubles with repeated failures, in case
/// the cores are merely overloaded.
fn subscribe_timeout(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(2);
    MAX_REQUEST_TIMEOUT.min(SUBSCRIBE_TIMEOUT * (1 << doublings))
}

async fn call_feed(
    transport: &Transport,
    core: NodeId,
    request: &FeedRequest,
    timeout: Duration,
) -> Result<FeedResponse, Interruption> {
    let call = transport.call(core, Service::Feed, request.encode().into(), timeout);
    let response = call.await.map_err(Interruption::upstream_failed)?;
    FeedResponse::decode(&response).map_err(Interruption::upstream_failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribe_timeout_doubles_up_to_the_limit() {
        let timeouts =
            [0, 1, 2, 3, 4, u32::MAX].map(|failures| subscribe_timeout(failures).as_millis());
        assert_eq!(timeouts, [750, 750, 1_500, 3_000, 3_000, 3_000]);
    }

    #[test]
    fn idle_core_in_contact_with_the_majority_is_ahead_of_a_cut_off_one() {
        let [older, same, newer] = [4, 5, 6].map(Revision::new);
        assert!(is_ahead((newer, true), (same, Duration::ZERO)));
        assert!(is_ahead((same, false), (same, CUT_OFF_SKEW)));
        assert!(!is_ahead((older, false), (same, CUT_OFF_SKEW)));
        // The leader has failed, which the other core has noticed or is about to notice.
        assert!(!is_ahead((same, true), (same, CUT_OFF_SKEW)));
        assert!(!is_ahead((same, false), (same, Duration::ZERO)));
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
