//! Serves the feed RPCs of replicants: long polls, requests for snapshot chunks, and proposals to
//! relay to the leader. Polls also ask for lease renewals.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::Urgency;
use quorate_model::protocol::feed::{FeedPoll, FeedRefusal, FeedRequest, FeedResponse, FeedUpdate};
use quorate_model::protocol::wire;
use quorate_model::state::command::Request;
use quorate_model::state::permissions::may_replicant_propose;
use quorate_transport::{KnownPeer, RefusalLog};
use tokio::sync::watch;
use tokio::time::Instant;

use super::log::FeedLog;
use super::subscribers::FeedSubscribers;
use super::transfers::Transfers;
use crate::health::Health;
use crate::metrics::Role;
use crate::peers::cluster_time::ClusterTime;
use crate::state::core::Core;

/// How long a poll is held when there is nothing to send. Must stay well below the timeout after
/// which a replicant switches to another core.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// The same on a core that lags or may be cut off, so that the replicant can switch soon.
const LAGGING_POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// With this many routes, encoding a snapshot on the leader would delay commits.
const LARGE_SNAPSHOT_ROUTES: usize = 100_000;

pub(crate) struct FeedServer {
    core: Core,
    log: Arc<FeedLog>,
    subscribers: Arc<FeedSubscribers>,
    transfers: Transfers,
    watermark: watch::Receiver<Revision>,
    refusals: Arc<RefusalLog>,
    health: Arc<Health>,
    time: Arc<ClusterTime>,
}

impl FeedServer {
    pub(crate) fn new(
        core: Core,
        log: Arc<FeedLog>,
        subscribers: Arc<FeedSubscribers>,
        watermark: watch::Receiver<Revision>,
        refusals: Arc<RefusalLog>,
        health: Arc<Health>,
        time: Arc<ClusterTime>,
    ) -> Self {
        Self {
            core,
            log,
            subscribers,
            transfers: Transfers::default(),
            watermark,
            refusals,
            health,
            time,
        }
    }

    pub(crate) async fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let response = match FeedRequest::decode(request) {
            Ok(_) if !self.is_current_member(from) => {
                FeedResponse::Refused(FeedRefusal::unavailable(
                    "this core does not know this node yet, or its incarnation is superseded",
                ))
            }
            Ok(FeedRequest::Poll(poll)) => self.poll(from, poll).await,
            Ok(FeedRequest::Snapshot { chunk: 0, .. })
                if self.should_redirect_snapshot(from.node) =>
            {
                FeedResponse::Refused(FeedRefusal::LeaderBusy)
            }
            Ok(FeedRequest::Snapshot { chunk, poll_seq }) => {
                // A snapshot request counts as a poll for the lease, but reports no progress.
                self.subscribers
                    .record_poll(from.origin(), Some(poll_seq), None);
                // Keep the entries after the snapshot in the buffer until the replicant polls for
                // them.
                self.log.renew_pin(from.node);
                let capture_snapshot = || {
                    self.core
                        .read_local(|state| self.log.begin_snapshot(from.node, state))
                };
                self.transfers.chunk(from.node, chunk, capture_snapshot)
            }
            Ok(FeedRequest::Propose { request }) => match self.propose(from.node, &request).await {
                Ok(outcome) => FeedResponse::Proposed { outcome },
                Err(refusal) => FeedResponse::Refused(refusal),
            },
            Err(error) => FeedResponse::Refused(FeedRefusal::malformed(error)),
        };
        if let FeedResponse::Refused(refusal) = &response
            && matches!(
                refusal,
                FeedRefusal::Malformed { .. } | FeedRefusal::NotAllowed { .. }
            )
        {
            let node = from.name.as_str();
            self.refusals.record_request(node, &refusal.to_string());
        }
        response.encode().into()
    }

    /// Whether the caller is a member whose incarnation has not been superseded. Authentication
    /// alone does not show this: a removed node may still have a valid certificate, and an old
    /// incarnation may still have a connection. A stale read is enough, because the leader checks
    /// membership and incarnation again before it renews a lease.
    fn is_current_member(&self, from: &KnownPeer) -> bool {
        let current = self.core.read_local(|state| {
            // A certificate from an external CA proves only the name, and the handshake cannot
            // check the ID of a member that this core learns of later.
            let member = state.view().member(from.node);
            let member = member.filter(|member| member.name == from.name);
            member.map(|member| member.incarnation)
        });
        let is_superseded = current.is_some_and(|current| current > from.incarnation);
        if is_superseded {
            let detail = format!("incarnation {} has been superseded", from.incarnation);
            self.refusals.record_request(from.name.as_str(), &detail);
        }
        current.is_some() && !is_superseded
    }

    /// Whether the leader should refuse a large snapshot so that another core serves it. A
    /// replicant that asks again soon has found no other core: `try_redirect` then returns `false`,
    /// and the leader serves the snapshot after all.
    fn should_redirect_snapshot(&self, replicant: NodeId) -> bool {
        let metrics = self.core.metrics();
        let leads_other_voters = metrics.role == Role::Leader && metrics.voters.len() > 1;
        let routes = self.core.read_local(|state| state.view().route_count());
        leads_other_voters
            && routes >= LARGE_SNAPSHOT_ROUTES
            && self.transfers.try_redirect(replicant)
    }

    /// Long poll: returns on new entries, on a higher visibility watermark, or after
    /// `LONG_POLL_TIMEOUT`. A poll that asks for no lease returns at once. Quiet entries, and the
    /// watermark's passing them, are sent with whatever comes next.
    async fn poll(&self, from: &KnownPeer, poll: FeedPoll) -> FeedResponse {
        let processed = Some(poll.processed);
        self.subscribers
            .record_poll(from.origin(), poll.poll_seq, processed);
        self.subscribers
            .signal_progress(from.node, &self.log.quiet_revisions());
        // A replicant that polls no longer needs its snapshot.
        self.transfers.finish(from.node);
        let deadline = if self.health.is_lagging() || self.health.may_be_cut_off() {
            Instant::now() + LAGGING_POLL_TIMEOUT
        } else {
            Instant::now() + LONG_POLL_TIMEOUT
        };
        let mut announced = self.log.watch_announced();
        let mut watermark = self.watermark.clone();
        loop {
            // The lease agent stops first when the core shuts down. The replicant's progress then
            // no longer reaches the leader, so it must switch to another core.
            if watermark.has_changed().is_err() {
                return FeedResponse::Refused(FeedRefusal::unavailable("this core is stopping"));
            }
            let announced_revision = *announced.borrow_and_update();
            let visible = *watermark.borrow_and_update();
            // Read before the log, so that `core_revision` covers every entry that the lease
            // depends on.
            let granted_seq = self.subscribers.granted_seq(from.node);
            let range = match self.log.read_after(from.node, &poll) {
                Ok(range) => range,
                Err(reason) => return FeedResponse::Resync(reason),
            };
            let timed_out = Instant::now() >= deadline;
            let has_entries = range.is_some() && announced_revision > poll.after;
            let has_watermark = visible.min(announced_revision) > poll.watermark;
            if has_entries || has_watermark || timed_out || poll.poll_seq.is_none() {
                let empty_update = FeedUpdate {
                    revision: poll.after,
                    chain_hash: poll.chain_hash,
                    digest: None,
                    changes: Vec::new(),
                    partial: Vec::new(),
                    notices: Vec::new(),
                    core_revision: self.log.last_revision().unwrap_or(poll.after),
                    watermark: visible,
                    leased_poll_seq: granted_seq,
                    is_core_lagging: self.health.is_lagging(),
                    may_core_be_cut_off: self.health.may_be_cut_off(),
                    cluster_time: self.time.get(),
                };
                return FeedResponse::Update(match range {
                    None => empty_update,
                    Some(range) => FeedUpdate {
                        revision: range.end.revision,
                        chain_hash: range.end.chain_hash,
                        digest: Some(range.end.digest),
                        changes: range.changes,
                        partial: range.partial,
                        notices: range.notices,
                        ..empty_update
                    },
                });
            }
            tokio::select! {
                Ok(()) = announced.changed() => {}
                _ = watermark.changed() => {}
                () = tokio::time::sleep_until(deadline) => {}
            }
        }
    }

    /// Relays a replicant's request to the leader. Retries are deduplicated and get the original
    /// outcome.
    async fn propose(&self, from: NodeId, bytes: &[u8]) -> Result<Vec<u8>, FeedRefusal> {
        let request: Request = wire::decode_request(bytes).map_err(FeedRefusal::malformed)?;
        if request.origin.node != from {
            let detail = format!("node {from} cannot propose on behalf of {}", request.origin);
            return Err(FeedRefusal::NotAllowed { detail });
        }
        let is_allowed = |command| may_replicant_propose(from, command);
        if !request.commands.iter().all(is_allowed) {
            let detail = String::from("only cores may propose this command");
            return Err(FeedRefusal::NotAllowed { detail });
        }
        self.core
            .replica()
            .relay(request, bytes, Urgency::Immediate)
            .await
    }
}
