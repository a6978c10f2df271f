//! The leader's side of leases: renews them, marks a node down once its lease has expired, and
//! serves the visibility watermark.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Origin;
use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use quorate_model::state::command::Command;
use tokio::time::Instant;

use crate::lease::table::LeaseTable;
use crate::metrics::Role;
use crate::peers::client::{not_allowed, unavailable};
use crate::state::core::Core;
use crate::state::members::{is_live, member_name};

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may take to confirm its leadership with a majority.
const LEADERSHIP_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a watermark request is held open while the watermark does not advance.
const WATERMARK_POLL_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct LeaseService {
    core: Core,
    leases: LeaseTable,
}

impl LeaseService {
    pub(crate) fn new(core: Core) -> Self {
        let leases = LeaseTable::new(core.config().timing.lease_expiry);
        Self { core, leases }
    }

    /// Serves a lease agent's request. Fails unless this core is the leader.
    pub(crate) async fn serve(
        &self,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        match request {
            ControlRequest::RenewLeases { incarnations } => self.renew_leases(&incarnations).await,
            ControlRequest::Progress { applied } => {
                let term = self.leader_term()?;
                let leases = &self.leases;
                self.core
                    .read_local(|state| leases.record_progress(term, &applied, state));
                Ok(ControlResponse::Watermark(*leases.watermark().borrow()))
            }
            ControlRequest::Watermark { known } => {
                self.leader_term()?;
                let mut watermark = self.leases.watermark();
                let advanced = watermark.wait_for(|watermark| *watermark > known);
                // Respond on timeout too: it tells the caller that there is still a leader.
                let _ = tokio::time::timeout(WATERMARK_POLL_TIMEOUT, advanced).await;
                Ok(ControlResponse::Watermark(*watermark.borrow()))
            }
            _ => Err(not_allowed("the request is not about leases")),
        }
    }

    /// Renews the leases of those `incarnations` that are still up. The response also names the
    /// committed revision, which a node must apply before it relies on its renewed lease.
    ///
    /// Leadership is confirmed with a majority first, so that a deposed leader cannot let a node go
    /// on serving clients.
    async fn renew_leases(
        &self,
        incarnations: &[Origin],
    ) -> Result<ControlResponse, ControlRefusal> {
        let term = self.leader_term()?;
        let quorum_read = self
            .core
            .read_with_timeout(LEADERSHIP_CHECK_TIMEOUT, |state| {
                let origins = incarnations.iter().copied();
                let live = origins.filter(|origin| is_live(state, *origin));
                (live.collect(), state.revision())
            });
        let (up_incarnations, committed_revision) = quorum_read.await.map_err(unavailable)?.value;
        if self.leader_term()? != term {
            return Err(unavailable(
                "the leader changed while the request was being served",
            ));
        }
        let incarnations = self.leases.renew(term, up_incarnations);
        Ok(ControlResponse::LeasesRenewed {
            incarnations,
            committed: committed_revision,
        })
    }

    /// While this core is the leader, re-evaluates the watermark after each applied entry. The
    /// watermark never passes this core's own revision, and other nodes can report an entry before
    /// this core has applied it.
    pub(crate) async fn advance_watermark(self: Arc<Self>) {
        let mut applied = self.core.watch_applied();
        while applied.changed().await.is_ok() {
            if let Ok(term) = self.leader_term() {
                self.core
                    .read_local(|state| self.leases.record_progress(term, &[], state));
            }
        }
    }

    /// While this core is the leader, marks nodes down whose leases have expired.
    pub(crate) async fn expire_leases(self: Arc<Self>) {
        let core = &self.core;
        loop {
            let last_check = Instant::now();
            core.sleep_aligned(EXPIRY_CHECK_INTERVAL).await;
            let metrics = core.metrics();
            if metrics.role != Role::Leader {
                continue;
            }
            let leases = &self.leases;
            let is_leader = core.replica().group().is_recently_acknowledged()
                || self.confirm_leadership(metrics.term).await;
            if !is_leader
                || metrics.has_lost_quorum()
                || last_check.elapsed() > 4 * EXPIRY_CHECK_INTERVAL
            {
                // This leader was cut off or stalled and may have missed renewals, so restart all
                // lease timers.
                leases.reset_deadlines(metrics.term);
                continue;
            }
            // A stale read is safe: `ExpireLease` is rejected if the node has a new incarnation, or
            // if another term begins after `decided_at`.
            let (expired, decided_at) =
                core.read_local(|state| (leases.expired(metrics.term, state), state.revision()));
            // Confirm leadership now that the deadlines have been read: a leader that was
            // deposed in the meantime has missed renewals.
            if expired.is_empty() || !self.confirm_leadership(metrics.term).await {
                continue;
            }
            leases.revoke(metrics.term, &expired);
            for Origin { node, incarnation } in expired {
                let name = core.read_local(|state| member_name(state, node));
                let name = name.unwrap_or_default();
                let timeout_s = core.config().timing.lease_expiry.as_secs_f32();
                tracing::warn!(
                    name, %incarnation, timeout_s, "lease expired; marking the node down"
                );
                let command = Command::ExpireLease {
                    node,
                    incarnation,
                    decided_at,
                };
                match core.propose(command).await {
                    Ok(committed) => {
                        if let Err(rejection) = committed.reply.into_result() {
                            tracing::warn!(name, %rejection, "lease expiry was rejected");
                        }
                    }
                    Err(error) => {
                        tracing::warn!(name, %error, "failed to mark the node down; will retry");
                    }
                }
            }
        }
    }

    /// Whether a majority confirms right now that this core is the leader in `term`.
    async fn confirm_leadership(&self, term: u64) -> bool {
        let read = self
            .core
            .read_with_timeout(LEADERSHIP_CHECK_TIMEOUT, |_| ());
        read.await.is_ok() && self.leader_term().is_ok_and(|current| current == term)
    }

    fn leader_term(&self) -> Result<u64, ControlRefusal> {
        let metrics = self.core.metrics();
        match metrics.role {
            Role::Leader => Ok(metrics.term),
            _ => Err(ControlRefusal::NotLeader {
                leader: metrics.leader,
            }),
        }
    }
}
