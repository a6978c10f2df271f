//! The lease agent: the background tasks with which a core renews leases and reports progress to
//! the leader. The core does both for itself and for its replicants.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{Origin, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_transport::{Backoff, TaskGroup};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::TimeSource;
use crate::feed::{FeedSubscribers, LeaseRequests};
use crate::health::Health;
use crate::lease::service::LeaseService;
use crate::lease::table::raise_watermark;
use crate::peers::client::Peers;
use crate::state::observer::ApplyObserver;

/// Limits the rate of renewal requests when many replicants arrive at once.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a lease renewal may be unanswered before the request is sent a second time.
const RENEWAL_HEDGE_DELAY: Duration = Duration::from_millis(500);
/// Retries of progress reports and watermark polls are frequent, because their delay adds to that
/// of a SUBACK after an election.
const WATERMARK_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(50));

pub(crate) struct LeaseAgent {
    peers: Peers,
    /// Serves the requests while this core is the leader.
    service: Arc<LeaseService>,
    subscribers: Arc<FeedSubscribers>,
    /// This node's ID and incarnation, if it serves MQTT clients itself.
    local_origin: Option<Origin>,
    observer: Arc<dyn ApplyObserver>,
    health: Arc<Health>,
    watermark: watch::Sender<Revision>,
    /// The leader's response to the latest successful renewal. It may not be in effect yet.
    latest_grant: watch::Sender<Option<Arc<LeaseGrant>>>,
    /// The number of entries that this node has applied and acted on, if it serves clients.
    processed_entries: watch::Sender<u64>,
    lease_deadline: watch::Sender<Option<Instant>>,
    /// Never sends; the channel closes with the agent.
    running: watch::Sender<()>,
}

/// Leases granted by the leader to this node and its replicants. A grant takes effect only once
/// this core has caught up to `required_revision`, because earlier entries may have moved clients
/// to other nodes.
#[derive(Debug)]
struct LeaseGrant {
    /// When the renewal was sent. This node's lease is counted from here.
    requested_at: Instant,
    /// The replicants whose renewal was requested, each with the sequence number of its latest
    /// request.
    requests: LeaseRequests,
    renewed: Vec<Origin>,
    required_revision: Revision,
}

impl LeaseGrant {
    /// Waits for a new grant, then until `entry_count` covers its required revision. Grants that
    /// arrive during the wait do not extend it. Returns `None` on shutdown.
    async fn next_effective(
        grants: &mut watch::Receiver<Option<Arc<Self>>>,
        entry_count: &mut watch::Receiver<u64>,
    ) -> Option<Arc<Self>> {
        grants.changed().await.ok()?;
        let grant = grants.borrow_and_update().clone()?;
        // Revisions start at 0, so covering revision N takes N + 1 entries.
        let is_caught_up = |entries: &u64| *entries > grant.required_revision.get();
        entry_count.wait_for(is_caught_up).await.ok()?;
        Some(grant)
    }
}

impl LeaseAgent {
    pub(crate) fn new(
        peers: Peers,
        service: Arc<LeaseService>,
        subscribers: Arc<FeedSubscribers>,
        local_origin: Option<Origin>,
        observer: Arc<dyn ApplyObserver>,
        health: Arc<Health>,
    ) -> Self {
        Self {
            peers,
            service,
            subscribers,
            local_origin,
            observer,
            health,
            watermark: watch::Sender::default(),
            latest_grant: watch::Sender::default(),
            processed_entries: watch::Sender::default(),
            lease_deadline: watch::Sender::default(),
            running: watch::Sender::default(),
        }
    }

    /// The channel closes when the agent's tasks have stopped.
    pub(crate) fn watch_watermark(&self) -> watch::Receiver<Revision> {
        self.watermark.subscribe()
    }

    /// The channel closes when the agent's tasks have stopped, and never changes before.
    pub(crate) fn watch_running(&self) -> watch::Receiver<()> {
        self.running.subscribe()
    }

    pub(crate) fn watch_lease_deadline(&self) -> watch::Receiver<Option<Instant>> {
        self.lease_deadline.subscribe()
    }

    pub(crate) fn spawn(self, tasks: &TaskGroup, time: Arc<dyn TimeSource>) {
        let agent = Arc::new(self);
        tasks.spawn(Arc::clone(&agent).renew_leases(time));
        tasks.spawn(Arc::clone(&agent).grant_replicant_leases());
        tasks.spawn(Arc::clone(&agent).extend_local_lease());
        tasks.spawn(Arc::clone(&agent).report_progress());
        tasks.spawn(Arc::clone(&agent.service).advance_watermark());
        tasks.spawn(agent.poll_watermark());
    }

    /// Asks the leader to renew leases, at the renewal interval and whenever a new replicant
    /// arrives.
    async fn renew_leases(self: Arc<Self>, time: Arc<dyn TimeSource>) {
        // A node with a lease sets deadlines, so it must know the cluster time.
        time.ready().await;
        let interval = self.peers.core().config().timing.lease_renewal;
        let mut backoff = Backoff::default();
        let mut may_own_clients = false;
        loop {
            // A core whose broker hangs lets its lease expire, so that its clients can move. It
            // then rejoins as a new incarnation. If the broker has been hung ever since, it has no
            // clients, so the core renews as usual. Otherwise its lease would expire again and
            // again, and each expiry restarts its Raft groups.
            let is_hung = self.observer.is_broker_hung();
            may_own_clients |= !is_hung;
            let strands_clients = is_hung && may_own_clients;
            let requests = self.subscribers.pending_renewals();
            let replicants = requests.iter().map(|(origin, _)| *origin);
            // A stalled core, which has stopped following the cluster state, could not use its
            // lease, but would hold back the visibility watermark for as long as it renewed it.
            let local_origin = self
                .local_origin
                .filter(|_| !self.health.is_stalled() && !strands_clients);
            let incarnations: Vec<Origin> = replicants.chain(local_origin).collect();
            if !incarnations.is_empty() {
                let requested_at = Instant::now();
                let request = ControlRequest::RenewLeases { incarnations };
                let response = hedge(|| self.call_leader(request.clone())).await;
                let Some(ControlResponse::LeasesRenewed {
                    incarnations: renewed,
                    committed: required_revision,
                }) = response
                else {
                    backoff.wait().await;
                    continue;
                };
                backoff.reset();
                self.latest_grant.send_replace(Some(Arc::new(LeaseGrant {
                    requested_at,
                    requests,
                    renewed,
                    required_revision,
                })));
                tokio::time::sleep(MIN_RENEWAL_INTERVAL).await;
            }
            tokio::select! {
                () = self.subscribers.arrived.notified() => {}
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// Makes each effective grant available to the replicants' next updates.
    async fn grant_replicant_leases(self: Arc<Self>) {
        let mut grants = self.latest_grant.subscribe();
        let mut applied = self.peers.core().watch_applied();
        while let Some(grant) = LeaseGrant::next_effective(&mut grants, &mut applied).await {
            self.subscribers
                .grant_leases(&grant.requests, &grant.renewed);
        }
    }

    async fn extend_local_lease(self: Arc<Self>) {
        let lease_duration = self.peers.core().config().timing.lease;
        let mut grants = self.latest_grant.subscribe();
        let mut processed_entries = self.processed_entries.subscribe();
        while let Some(grant) =
            LeaseGrant::next_effective(&mut grants, &mut processed_entries).await
        {
            if self
                .local_origin
                .is_some_and(|local_origin| grant.renewed.contains(&local_origin))
            {
                let deadline = grant.requested_at + lease_duration;
                self.lease_deadline.send_replace(Some(deadline));
                self.health.set_lease(deadline);
            }
        }
    }

    /// Reports the processed revisions of this node and its replicants to the leader whenever they
    /// change.
    async fn report_progress(self: Arc<Self>) {
        let mut applied = self.peers.core().watch_applied();
        let mut backoff = WATERMARK_BACKOFF;
        loop {
            let mut progress = self.subscribers.take_progress();
            if let Some(local_origin) = self.local_origin {
                let entries = *applied.borrow_and_update();
                self.observer.wait_until_processed().await;
                self.processed_entries.send_replace(entries);
                // Revisions start at 0, so the last one is the entry count minus one.
                progress.push((local_origin.node, Revision::new(entries.saturating_sub(1))));
            }
            if !progress.is_empty() {
                let response = self
                    .call_leader(ControlRequest::Progress { applied: progress })
                    .await;
                let Some(ControlResponse::Watermark(revision)) = response else {
                    backoff.wait().await;
                    // `take_progress` marked the replicants' progress as reported. Undo that, so
                    // that the next report includes it again.
                    self.subscribers.reset_reported();
                    continue;
                };
                backoff.reset();
                raise_watermark(&self.watermark, revision);
            }
            tokio::select! {
                () = self.subscribers.progressed.notified() => {}
                changed = applied.changed(), if self.local_origin.is_some() => if changed.is_err() { return },
            }
        }
    }

    async fn poll_watermark(self: Arc<Self>) {
        let mut backoff = WATERMARK_BACKOFF;
        loop {
            let known = *self.watermark.borrow();
            match self.call_leader(ControlRequest::Watermark { known }).await {
                Some(ControlResponse::Watermark(revision)) => {
                    backoff.reset();
                    raise_watermark(&self.watermark, revision);
                }
                _ => {
                    backoff.wait().await;
                    // The leader may have changed. A new leader knows nothing of the replicants'
                    // progress, so report all of it again.
                    self.subscribers.reset_reported();
                }
            }
        }
    }

    /// Returns `None` if there is no leader, the call fails or another leader is elected meanwhile.
    async fn call_leader(&self, request: ControlRequest) -> Option<ControlResponse> {
        let core = self.peers.core();
        let leader = core.metrics().leader?;
        let call = async {
            if leader == core.node() {
                self.service.serve(request).await.ok()
            } else {
                self.peers
                    .call(leader, &request, REQUEST_TIMEOUT)
                    .await
                    .ok()
            }
        };
        tokio::select! {
            biased;
            response = call => response,
            () = core.replica().group().wait_for_other_leader(leader) => None,
        }
    }
}

/// Runs `call`, and starts a second call if the first has not finished after `RENEWAL_HEDGE_DELAY`.
/// Returns the first result, even a failure, and drops the other call.
///
/// After this process has been paused, the first call can be stuck on a connection whose
/// retransmission timer the pause has inflated, and waiting for its timeout could cost the lease.
/// The second call uses the newest connection. The first continues, because the leader may just be
/// slow.
async fn hedge<F: Future>(call: impl Fn() -> F) -> F::Output {
    let second = async {
        tokio::time::sleep(RENEWAL_HEDGE_DELAY).await;
        call().await
    };
    tokio::select! {
        biased;
        result = call() => result,
        result = second => result,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    /// Hedges calls that take the given times. Returns the index of the call that won, and the
    /// number of calls made.
    async fn race(durations: [Duration; 2]) -> (usize, usize) {
        let calls = Cell::new(0);
        let call = || {
            let index = calls.replace(calls.get() + 1);
            tokio::time::sleep(durations[index]).map(move |()| index)
        };
        (hedge(call).await, calls.get())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_renewal_is_sent_again_without_being_cancelled() {
        let fast = RENEWAL_HEDGE_DELAY / 10;
        let slow = RENEWAL_HEDGE_DELAY * 2;
        assert_eq!(race([fast, fast]).await, (0, 1));
        assert_eq!(race([REQUEST_TIMEOUT, fast]).await, (1, 2));
        assert_eq!(race([slow, slow]).await, (0, 2));
    }

    #[test]
    fn grant_takes_effect_once_earlier_entries_are_applied() {
        let grant_tx = watch::Sender::default();
        let entry_count = watch::Sender::new(3);
        let grant = |required_revision| {
            grant_tx.send_replace(Some(Arc::new(LeaseGrant {
                requested_at: Instant::now(),
                requests: Vec::new(),
                renewed: Vec::new(),
                required_revision: Revision::new(required_revision),
            })));
        };
        let mut grants = grant_tx.subscribe();
        let mut entries = entry_count.subscribe();
        let mut next = pin!(LeaseGrant::next_effective(&mut grants, &mut entries));
        assert!(next.as_mut().now_or_never().is_none());
        // Only entries 0 to 2 have been applied.
        grant(3);
        assert!(next.as_mut().now_or_never().is_none());
        // A later grant does not raise the revision being waited for.
        grant(9);
        entry_count.send_replace(4);
        let effective = next.now_or_never().flatten().unwrap();
        assert_eq!(effective.required_revision, Revision::new(3));
    }
}
