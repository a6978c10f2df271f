//! Serves the feed to replicants: their subscriptions and reports, requests for snapshot chunks, and
//! proposals to relay to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::Urgency;
use quorate_model::protocol::feed::{
    FeedRefusal, FeedReport, FeedRequest, FeedResponse, FeedStart, FeedUpdate, ResyncReason,
};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::permissions::may_replicant_propose;
use quorate_transport::{KnownPeer, RefusalLog, ServedSubscription};
use tokio::sync::watch;

use super::cursors::ReportedCursors;
use super::log::{FeedLog, SentPosition};
use super::subscribers::FeedSubscribers;
use super::transfers::Transfers;
use crate::health::Health;
use crate::metrics::Role;
use crate::peers::cluster_time::ClusterTime;
use crate::state::connectors::foreign_connectors;
use crate::state::core::Core;

/// How often a core that lags or may be cut off says so, so that the replicant can switch soon.
const LAGGING_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// An update waits for the check of the history, which is repeated until it succeeds.
const HISTORY_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

/// With this many routes, encoding a snapshot on the leader would delay commits.
const LARGE_SNAPSHOT_ROUTES: usize = 100_000;

pub(crate) struct FeedServer {
    pub(crate) core: Core,
    pub(crate) log: Arc<FeedLog>,
    pub(crate) subscribers: Arc<FeedSubscribers>,
    pub(crate) cursors: Arc<ReportedCursors>,
    pub(crate) transfers: Transfers,
    pub(crate) watermark: watch::Receiver<Revision>,
    /// Closes when the watermark agent stops, which it does first when the core shuts down. The
    /// replicants' progress then no longer reaches the leader, so they must switch to another core.
    pub(crate) agent_running: watch::Receiver<()>,
    pub(crate) refusals: Arc<RefusalLog>,
    pub(crate) health: Arc<Health>,
    pub(crate) time: Arc<ClusterTime>,
}

impl FeedServer {
    pub(crate) async fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let response = match FeedRequest::decode(request) {
            Ok(_) if !self.is_current_member(from) => not_a_member(),
            Ok(FeedRequest::Snapshot { chunk: 0 }) if self.should_redirect_snapshot(from.node) => {
                FeedResponse::Refused(FeedRefusal::LeaderBusy)
            }
            Ok(FeedRequest::Snapshot { chunk }) => {
                // Keep the entries after the snapshot until the replicant subscribes to them.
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
    /// incarnation may still have a connection. A stale read is enough, because membership and
    /// incarnation are checked again when a command is applied.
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

    pub(crate) fn subscribe(
        self: Arc<Self>,
        from: KnownPeer,
        request: &[u8],
    ) -> ServedSubscription {
        let start = match FeedStart::decode(request) {
            Ok(_) if !self.is_current_member(&from) => return only_response(&not_a_member()),
            Ok(_) if from.roles.is_core() => {
                let detail = String::from("a core has no use for the feed");
                return only_response(&FeedResponse::Refused(FeedRefusal::NotAllowed { detail }));
            }
            Ok(start) => start,
            Err(error) => {
                self.refusals
                    .record_request(from.name.as_str(), &error.to_string());
                return only_response(&FeedResponse::Refused(FeedRefusal::malformed(error)));
            }
        };
        self.log.pin(from.node, start.after);
        let demand = watch::Sender::new(Demand::default());
        let pusher = Pusher::new(Arc::clone(&self), from.clone(), start, demand.subscribe());
        let responses = futures::stream::unfold(Some(pusher), |pusher| async move {
            let mut pusher = pusher?;
            let response = pusher.next_response().await;
            let is_open = matches!(response, FeedResponse::Update(_));
            Some((Bytes::from(response.encode()), is_open.then_some(pusher)))
        });
        let on_report = move |report: &[u8]| match FeedReport::decode(report) {
            Ok(report) => {
                demand.send_if_modified(|demand| demand.update(&report));
                self.record_report(&from, report);
            }
            Err(error) => self
                .refusals
                .record_request(from.name.as_str(), &error.to_string()),
        };
        ServedSubscription {
            responses: responses.boxed(),
            on_report: Box::new(on_report),
        }
    }

    fn record_report(&self, from: &KnownPeer, report: FeedReport) {
        if !self.is_current_member(from) {
            return;
        }
        let origin = from.origin();
        self.subscribers.record_progress(origin, report.processed);
        self.subscribers
            .signal_progress(from.node, &self.log.unawaited_revisions());
        self.log.pin(from.node, report.processed);
        if let Some(heartbeat) = report.heartbeat {
            self.transfers.finish(from.node);
            self.cursors.record(&self.core, origin, heartbeat.cursors);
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
        self.check_source_positions(from, &request.commands).await?;
        self.core
            .replica()
            .relay(request, bytes, Urgency::Immediate)
            .await
    }

    /// The refusal is permanent, because retries would hold up the node's other proposals.
    async fn check_source_positions(
        &self,
        from: NodeId,
        commands: &[Command],
    ) -> Result<(), FeedRefusal> {
        let mut sources = Vec::new();
        for command in commands {
            match command {
                Command::SaveSourcePosition { source, .. } => sources.push(*source),
                Command::RecordBirths(batch) => sources.push(batch.partition),
                _ => {}
            }
        }
        if sources.is_empty() {
            return Ok(());
        }
        let foreign = foreign_connectors(&self.core, from, &sources).await?;
        if foreign.is_empty() {
            Ok(())
        } else {
            let detail = String::from("the sink or source is assigned to another node");
            Err(FeedRefusal::NotAllowed { detail })
        }
    }
}

fn not_a_member() -> FeedResponse {
    FeedResponse::Refused(FeedRefusal::unavailable(
        "this core does not know this node yet, or its incarnation is superseded",
    ))
}

fn only_response(response: &FeedResponse) -> ServedSubscription {
    ServedSubscription::new(futures::stream::iter([response.encode().into()]))
}

/// What the reports of a subscription have asked for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Demand {
    heartbeats: u64,
    /// See [`FeedReport::awaited`].
    awaited: Revision,
}

impl Demand {
    /// Returns whether the report has changed the demand.
    fn update(&mut self, report: &FeedReport) -> bool {
        let before = *self;
        self.heartbeats += u64::from(report.heartbeat.is_some());
        self.awaited = report.awaited;
        *self != before
    }
}

/// Produces the responses of one subscription. It keeps a position and no queue, so a slow
/// replicant gets larger updates without delaying others.
struct Pusher {
    server: Arc<FeedServer>,
    replicant: KnownPeer,
    sent: SentPosition,
    sent_watermark: Revision,
    /// The `Demand::heartbeats` that the last update has answered. `None` before the first update.
    answered_heartbeats: Option<u64>,
    demand: watch::Receiver<Demand>,
    announced: watch::Receiver<Revision>,
    proposed: watch::Receiver<Revision>,
    watermark: watch::Receiver<Revision>,
    agent_running: watch::Receiver<()>,
}

impl Pusher {
    fn new(
        server: Arc<FeedServer>,
        replicant: KnownPeer,
        start: FeedStart,
        demand: watch::Receiver<Demand>,
    ) -> Self {
        Self {
            sent: SentPosition {
                revision: start.after,
                chain_hash: start.chain_hash,
                paged_bytes: 0,
            },
            sent_watermark: Revision::default(),
            answered_heartbeats: None,
            demand,
            announced: server.log.watch_announced(),
            proposed: server.log.watch_proposed_by(replicant.node),
            watermark: server.watermark.clone(),
            agent_running: server.agent_running.clone(),
            server,
            replicant,
        }
    }

    async fn next_response(&mut self) -> FeedResponse {
        let health = &self.server.health;
        if health.is_lagging() || health.may_be_cut_off() {
            let _ = tokio::time::timeout(LAGGING_UPDATE_INTERVAL, self.wait_until_due()).await;
        } else {
            self.wait_until_due().await;
        }
        if self.agent_running.has_changed().is_err() {
            return FeedResponse::Refused(FeedRefusal::unavailable("this core is stopping"));
        }
        if !self.server.is_current_member(&self.replicant) {
            return not_a_member();
        }
        if self.is_ahead_of_cluster().await {
            return FeedResponse::Resync(ResyncReason::HistoryMismatch);
        }
        match self.next_update() {
            Ok(update) => FeedResponse::Update(update),
            Err(reason) => FeedResponse::Resync(reason),
        }
    }

    /// Whether the replicant has applied entries that the cores have since lost. Usually it is only
    /// ahead of this core, which then catches up.
    async fn is_ahead_of_cluster(&self) -> bool {
        let core = &self.server.core;
        let last_revision = self.server.log.last_revision();
        if last_revision.is_none_or(|last| self.sent.revision <= last) {
            return false;
        }
        let timeout = core.config().timing.with_latency(HISTORY_CHECK_TIMEOUT);
        let committed = core.read_with_timeout(timeout, |_| ()).await;
        committed.is_ok_and(|committed| committed.revision < self.sent.revision)
    }

    /// Waits until the replicant needs an update, or the core stops. Other nodes' quiet entries, and
    /// a watermark that the replicant does not wait for, are sent with whatever comes next.
    async fn wait_until_due(&mut self) {
        loop {
            let demand = *self.demand.borrow_and_update();
            let announced = *self.announced.borrow_and_update();
            let proposed = *self.proposed.borrow_and_update();
            let watermark = *self.watermark.borrow_and_update();
            let has_heartbeat = self.answered_heartbeats != Some(demand.heartbeats);
            let has_entries = announced.max(proposed) > self.sent.revision;
            let awaits_watermark = demand.awaited > self.sent_watermark;
            let has_watermark = awaits_watermark && watermark > self.sent_watermark;
            if has_heartbeat || has_entries || has_watermark {
                return;
            }
            tokio::select! {
                biased;
                _ = self.agent_running.changed() => return,
                Ok(()) = self.demand.changed() => {}
                Ok(()) = self.announced.changed() => {}
                Ok(()) = self.proposed.changed() => {}
                Ok(()) = self.watermark.changed(), if awaits_watermark => {}
            }
        }
    }

    fn next_update(&mut self) -> Result<FeedUpdate, ResyncReason> {
        let server = &self.server;
        let node = self.replicant.node;
        let heartbeats = self.demand.borrow().heartbeats;
        let answered_heartbeats = self.answered_heartbeats.replace(heartbeats);
        self.sent_watermark = *self.watermark.borrow();
        let range = server.log.read_after(node, self.sent)?;
        if let Some(range) = &range {
            self.sent.advance(range);
        }
        let core_revision = server.log.last_revision().unwrap_or(self.sent.revision);
        let announced = *self.announced.borrow();
        let mut update = FeedUpdate {
            revision: self.sent.revision,
            chain_hash: self.sent.chain_hash,
            digest: None,
            changes: Vec::new(),
            partial: Vec::new(),
            notices: Vec::new(),
            core_revision,
            announced,
            watermark: self.sent_watermark,
            answers_heartbeat: answered_heartbeats.unwrap_or(0) != heartbeats,
            is_core_lagging: server.health.is_lagging(),
            may_core_be_cut_off: server.health.may_be_cut_off(),
            cluster_time: server.time.get(),
        };
        if let Some(range) = range {
            update.digest = Some(range.end.digest);
            update.changes = range.changes;
            update.partial = range.partial;
            update.notices = range.notices;
        }
        Ok(update)
    }
}
