//! The control RPC service of a core: authorises the requests of other members and passes each to
//! the component that serves it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{NodeId, TenantId};

use quorate_model::protocol::control::{
    ClientSelector, ControlRefusal, ControlRequest, ControlResponse, NodeReport, SessionOrder,
};
use quorate_model::state::ClusterState;
use quorate_transport::KnownPeer;
use quorate_transport::LeaseHolder;

use crate::health::Health;
use crate::local::context::NodeContext;
use crate::membership::certificates::Certificates;
use crate::membership::removal::RemovalService;
use crate::message_log::server::LogServer;
use crate::metrics::Role;
use crate::peers::client::{Peers, not_allowed, unavailable};
use crate::peers::cluster_time::ClusterTime;
use crate::sessions::list::{self, MAX_CLIENTS_PER_RESPONSE};
use crate::watermark::service::WatermarkService;

/// Timeout for relaying a leave request to the leader. Shorter than the requester's own timeout.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct ControlService {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) peers: Peers,
    pub(crate) log: Arc<LogServer>,
    pub(crate) watermark: Arc<WatermarkService>,
    pub(crate) lease: Arc<LeaseHolder>,
    pub(crate) removals: Arc<RemovalService>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) health: Arc<Health>,
    pub(crate) time: Arc<ClusterTime>,
}

impl ControlService {
    /// Decodes, authorises and serves a peer's request, and returns the encoded response.
    pub(crate) async fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let response = match ControlRequest::decode(request) {
            Ok(request) if !self.is_authorized(from, &request) => Err(not_allowed(
                "the requesting node is not authorised to make this request",
            )),
            Ok(request) => self.serve_peer(from.node, request).await,
            Err(error) => Err(ControlRefusal::Malformed {
                detail: error.to_string(),
            }),
        };
        Bytes::from(response.unwrap_or_else(ControlResponse::Refused).encode())
    }

    /// Checks the peer's role. A replicant may only read, and renew its own certificate.
    fn is_authorized(&self, from: &KnownPeer, request: &ControlRequest) -> bool {
        match request {
            ControlRequest::Leave { .. }
            | ControlRequest::ForceLeave { .. }
            | ControlRequest::CheckReplacement { .. }
            | ControlRequest::Progress { .. }
            | ControlRequest::Watermark { .. }
            | ControlRequest::LedShards
            | ControlRequest::Time => from.roles.is_core(),
            ControlRequest::Report
            | ControlRequest::RenewCertificate { .. }
            | ControlRequest::Clients { .. }
            | ControlRequest::Sessions { .. }
            | ControlRequest::TenantSessions(_)
            | ControlRequest::SessionsByBacklog { .. } => true,
        }
    }

    async fn serve_peer(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        let targets_other_node = match &request {
            ControlRequest::Leave { node } => *node != from,
            ControlRequest::ForceLeave { .. } => true,
            _ => false,
        };
        // Only a current member may remove another node. The certificate does not prove membership:
        // with an external CA, it stays valid after its node has left the cluster.
        let requester = self.removals.find_member(|member| member.id == from);
        if targets_other_node && requester.await?.is_none() {
            return Err(not_allowed(
                "the requesting node is not a member of the cluster",
            ));
        }
        let is_own_leave = request == ControlRequest::Leave { node: from };
        match self.serve(from, request).await {
            // A redirect would not be enough: the leader may not accept the node's certificate.
            Err(ControlRefusal::NotLeader {
                leader: Some(leader),
            }) if is_own_leave => {
                let request = ControlRequest::Leave { node: from };
                self.peers.request(leader, &request, RELAY_TIMEOUT).await
            }
            response => response,
        }
    }

    /// Serves a request from an authorised peer or from this node itself.
    pub(crate) async fn serve(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, ControlRefusal> {
        match request {
            ControlRequest::Report => Ok(ControlResponse::Report(self.report())),
            ControlRequest::Leave { node } => self.removals.leave(node).await,
            ControlRequest::ForceLeave { name } => self.removals.force_leave(from, &name).await,
            ControlRequest::CheckReplacement { node } => {
                self.removals.check_replacement(node).await
            }
            ControlRequest::Progress { .. } | ControlRequest::Watermark { .. } => {
                self.watermark.serve(request).await
            }
            ControlRequest::RenewCertificate { held: credentials } => self
                .certificates
                .renew_for_replicant(from, &credentials)
                .map(ControlResponse::Credentials)
                .map_err(unavailable),
            ControlRequest::Clients {
                selector,
                from,
                limit,
            } => self.list_clients(*selector, from, limit).await,
            ControlRequest::Sessions {
                search,
                from,
                limit,
            } => {
                let order = SessionOrder::ByName { search, from };
                self.list_sessions(TenantId::DEFAULT, order, limit).await
            }
            ControlRequest::SessionsByBacklog { limit } => {
                let order = SessionOrder::ByBacklog;
                self.list_sessions(TenantId::DEFAULT, order, limit).await
            }
            ControlRequest::TenantSessions(query) => {
                self.list_sessions(query.tenant, query.order, query.limit)
                    .await
            }
            ControlRequest::LedShards => Ok(ControlResponse::LedShards(
                self.log.shards.leader_reports().await,
            )),
            ControlRequest::Time => Ok(ControlResponse::Time(self.time.report())),
        }
    }

    async fn list_sessions(
        &self,
        tenant: TenantId,
        order: SessionOrder,
        limit: u32,
    ) -> Result<ControlResponse, ControlRefusal> {
        let listing = list::list(&self.log, tenant, order, limit);
        Ok(ControlResponse::Sessions(listing.await?))
    }

    /// Lists clients and the nodes that own them, from the client ID `from` on. Reads the local
    /// state, which may be stale.
    async fn list_clients(
        &self,
        selector: ClientSelector,
        from: String,
        limit: u32,
    ) -> Result<ControlResponse, ControlRefusal> {
        let limit = limit.min(MAX_CLIENTS_PER_RESPONSE) as usize;
        let owners = self
            .peers
            .core()
            .read_complete(ClusterState::owners_snapshot);
        let owners = owners.map_err(unavailable)?.value;
        if limit == 1 {
            return Ok(ControlResponse::Clients(owners.look_up(&from)));
        }
        // A search visits every client, and there may be millions.
        let task = tokio::task::spawn_blocking(move || owners.list(&selector, &from, limit));
        let mut listing = task.await.map_err(unavailable)?;
        list::truncate_by_size(&mut listing.clients, |(client, _)| client.plain().len());
        Ok(ControlResponse::Clients(listing))
    }

    pub(crate) fn report(&self) -> NodeReport {
        let core = self.peers.core();
        let metrics = core.metrics();

        // A core adds to the cluster's fault tolerance only once it votes in its shards too.
        let role = match metrics.role {
            Role::Follower if !self.log.shards.is_voter_where_needed(core) => Role::Learner,
            role => role,
        };
        NodeReport {
            node: metrics.node,
            name: self.context.settings.name.clone(),
            role,
            term: metrics.term,
            leader: metrics.leader,
            applied: metrics.applied.unwrap_or(0),
            last_log: metrics.last_log.unwrap_or(0),
            version: self.context.settings.version.clone(),
            authority: self.certificates.signing_ca_serial(),
            trusted: self.certificates.newest_trusted_ca_serial(),
            clients: (self.context.settings.client_count)(),
            lease_left_ms: self.lease.time_left().as_millis() as u64,
            may_be_cut_off: self.health.may_be_cut_off(),
            disk: Some(self.health.disk()),
            broker_problems: (self.context.settings.broker_problems)(),
        }
    }
}
