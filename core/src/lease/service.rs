//! Serves renewals and withdrawals from memory, and sends them to other cores.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse, RenewalOutcome};
use quorate_transport::{KnownPeer, Service, Supporter};
use tokio::time::Instant;

use crate::peers::client::Peers;

pub(crate) struct LeaseService {
    pub(crate) peers: Peers,
    pub(crate) supporter: Arc<Mutex<Supporter>>,
}

impl LeaseService {
    pub(crate) fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let response = match LeaseRequest::decode(request) {
            Ok(LeaseRequest::Withdraw(_)) if !from.roles.is_core() => LeaseResponse::Refused,
            Ok(request) => self.serve(from.node, request),
            Err(_) => LeaseResponse::Refused,
        };
        response.encode().into()
    }

    /// Sends `request` to `core`, which may be this one. Returns `None` if the call fails.
    pub(super) async fn call(
        &self,
        core: NodeId,
        request: LeaseRequest,
        timeout: Duration,
    ) -> Option<LeaseResponse> {
        if core == self.peers.core().node() {
            return Some(self.serve(core, request));
        }
        let transport = self.peers.transport();
        let call = transport.call(core, Service::Lease, request.encode().into(), timeout);
        LeaseResponse::decode(&call.await.ok()?).ok()
    }

    fn serve(&self, from: NodeId, request: LeaseRequest) -> LeaseResponse {
        let group = self.peers.core().replica().group();
        let stored_voters = group.stored_voters();
        let mut supporter = self.supporter.lock();
        let now = Instant::now();
        match request {
            LeaseRequest::Renew { lease, max_uptime } => {
                supporter.record_contact(from, now);
                let outcome = match lease {
                    Some(lease) => {
                        supporter.renew(from, lease, max_uptime, stored_voters.as_ref(), now)
                    }
                    None => RenewalOutcome::Unavailable,
                };
                let voters = supporter.voters().iter().copied().collect();
                LeaseResponse::Renewal {
                    outcome,
                    voters,
                    uptime: supporter.uptime(now),
                }
            }
            LeaseRequest::Withdraw(mut leases) => {
                leases.retain(|(node, id)| supporter.withdraw(*node, *id, now));
                LeaseResponse::Withdrawn {
                    nodes: leases.into_iter().map(|(node, _)| node).collect(),
                    incarnation: group.origin().incarnation,
                }
            }
        }
    }

    /// Whether a node has just missed a renewal. One that stays silent without being suspended does
    /// not count, because the other cores evidently hear it.
    pub(crate) fn expects_suspension(&self) -> bool {
        let timing = self.peers.core().config().timing;
        let min_silence = timing.lease_renewal() + timing.heartbeat_interval / 4;
        let max_silence = 2 * timing.lease();
        let supporter = self.supporter.lock();
        supporter
            .leases()
            .filter(|supported| !supported.lease.is_suspended)
            .filter_map(|supported| supported.heard_at)
            .any(|heard_at| (min_silence..max_silence).contains(&heard_at.elapsed()))
    }
}
