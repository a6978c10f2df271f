//! The control RPC service of a core: status reports, leave requests, lease renewal, certificate
//! renewal, and client and session listings for other cluster members. Cores are the Raft members;
//! *replicants* only serve MQTT clients. Besides the cluster state, cores replicate the *message
//! log*, which stores messages for persistent sessions in *shards*, each a separate Raft group.
//!
//! A node may serve clients only while it holds a *lease*, granted to one *incarnation* (run) of
//! that node; an `Origin` names both. The *watermark* is the highest revision (Raft index) that all
//! nodes with a lease have applied.
//!
//! Only the Raft leader removes members or renews leases, and it first confirms that a majority of
//! the voters is reachable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{VoterHealth, check_force_leave, check_leave};
use quorate_model::ids::{NodeId, Origin};
use quorate_model::protocol::control::{
    ClientReports, ControlRefusal, ControlRequest, ControlResponse, NodeReport,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_transport::{ForwardHandler, KnownPeer, Service, Transport};
use tokio::time::Instant;

use crate::lease::table::LeaseTable;
use crate::membership::certificates::renew_for_replicant;
use crate::message_log::shards::{self, Shards};
use crate::metrics::Role;
use crate::node::platform::{FaultPoint, Platform};
use crate::sessions::list::{self, SessionOrder};
use crate::state::clock::WallClock;
use crate::state::core::Core;

/// Timeout for fetching a node's status report. A core that misses it counts as down in the quorum
/// check for a leave, and has no report in the cluster status.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
/// Maximum number of clients in one response: the admin API's largest page, plus one to tell
/// whether another page follows.
pub(crate) const MAX_CLIENTS_PER_RESPONSE: u32 = 1_001;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the leader may take to confirm its leadership with a majority.
const LEADERSHIP_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a watermark request is held open while the watermark does not advance.
const WATERMARK_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for relaying a leave request to the leader. Shorter than the requester's own timeout.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves control requests. Background tasks also use it to reach the state and other nodes.
pub(crate) struct ControlService {
    /// Handle to Raft and the replicated cluster state. Its `read_stale` reads the local copy of
    /// that state, which may miss recent commits.
    pub(crate) core: Core,
    pub(crate) name: NodeName,
    pub(crate) version: String,
    /// Serial of the certificate authority (CA) that signed this node's certificate. Each rotation
    /// adds a CA with a higher serial.
    pub(crate) signing_ca_serial: AtomicU32,
    /// Serial of the newest CA that this node trusts.
    pub(crate) newest_trusted_ca_serial: AtomicU32,
    /// Set once the transport has started, which happens after this service is created.
    pub(crate) transport: std::sync::OnceLock<Transport>,
    pub(crate) platform: Arc<dyn Platform>,
    /// Returns the number of connected MQTT clients, or `None` if this node has no broker.
    pub(crate) client_count: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    /// This node's broker, which supplies the details of its clients.
    pub(crate) forward_handler: Arc<dyn ForwardHandler>,
    /// While this core is the leader: each node's lease deadline and progress.
    pub(crate) leases: LeaseTable,
    /// This core's replicas of the message log shards.
    pub(crate) shards: Arc<Shards>,
    pub(crate) clock: Arc<dyn WallClock>,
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

    /// Checks the peer's role. Any node may act on its own behalf; only cores may act on others.
    fn is_authorized(&self, from: &KnownPeer, request: &ControlRequest) -> bool {
        match request {
            ControlRequest::Report => true,
            ControlRequest::Leave { node } => *node == from.node || from.roles.is_core(),
            ControlRequest::ForceLeave { .. } => from.roles.is_core(),
            ControlRequest::RenewLeases { .. }
            | ControlRequest::Progress { .. }
            | ControlRequest::Watermark { .. } => from.roles.is_core(),
            ControlRequest::RenewCertificate { .. }
            | ControlRequest::Clients { .. }
            | ControlRequest::Sessions { .. }
            | ControlRequest::SessionsByBacklog { .. }
            | ControlRequest::DescribeClients { .. } => true,
            ControlRequest::LedShards | ControlRequest::Time => from.roles.is_core(),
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
            ControlRequest::Report
            | ControlRequest::RenewLeases { .. }
            | ControlRequest::Progress { .. }
            | ControlRequest::Watermark { .. }
            | ControlRequest::RenewCertificate { .. }
            | ControlRequest::Clients { .. }
            | ControlRequest::Sessions { .. }
            | ControlRequest::SessionsByBacklog { .. }
            | ControlRequest::DescribeClients { .. }
            | ControlRequest::LedShards
            | ControlRequest::Time => false,
        };
        // Only a current member may remove another node. The certificate does not prove membership:
        // with an external CA, it stays valid after its node has left the cluster.
        if targets_other_node
            && self
                .find_member(|member| member.id == from)
                .await?
                .is_none()
        {
            return Err(not_allowed(
                "the requesting node is not a member of the cluster",
            ));
        }
        let is_own_leave = request == ControlRequest::Leave { node: from };
        match self.serve(from, request).await {
            Err(ControlRefusal::NotLeader {
                leader: Some(leader),
            }) if is_own_leave => self.relay_leave(leader, from).await,
            response => response,
        }
    }

    /// Forwards a node's own leave request to the leader. A redirect would not be enough, because
    /// the leader may not accept that node's certificate.
    async fn relay_leave(
        &self,
        leader: NodeId,
        node: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        let transport = self.transport.get();
        let transport = transport.ok_or_else(|| unavailable("this node is still starting"))?;
        let request = ControlRequest::Leave { node };
        match call(transport, leader, &request, RELAY_TIMEOUT).await {
            Ok(ControlResponse::Refused(refusal)) => Err(refusal),
            Ok(response) => Ok(response),
            Err(detail) => Err(unavailable(detail)),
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
            ControlRequest::Leave { node } => self.leave(node).await,
            ControlRequest::ForceLeave { name } => self.force_leave(from, &name).await,
            ControlRequest::RenewLeases { incarnations } => self.renew_leases(&incarnations).await,
            ControlRequest::Progress {
                applied: applied_revisions,
            } => {
                let term = self.leader_term()?;
                // Record how far the reported nodes have got, which may raise the watermark.
                let leases = &self.leases;
                self.core
                    .read_stale(|state| leases.record_progress(term, &applied_revisions, state));
                Ok(ControlResponse::Watermark(*leases.watermark().borrow()))
            }
            ControlRequest::Watermark {
                known: known_watermark,
            } => {
                self.leader_term()?;
                let mut watermark = self.leases.watermark();
                let advanced = watermark.wait_for(|watermark| *watermark > known_watermark);
                // Respond on timeout too: it tells the caller that there is still a leader.
                let _ = tokio::time::timeout(WATERMARK_POLL_TIMEOUT, advanced).await;
                Ok(ControlResponse::Watermark(*watermark.borrow()))
            }
            ControlRequest::RenewCertificate { held: credentials } => {
                renew_for_replicant(self, from, &credentials)
                    .map(ControlResponse::Credentials)
                    .map_err(unavailable)
            }
            ControlRequest::Clients {
                from: start_id,
                limit,
            } => Ok(ControlResponse::Clients(
                self.list_clients(&start_id, limit),
            )),
            ControlRequest::Sessions {
                from: start_id,
                limit,
            } => {
                let listing = list::list(self, SessionOrder::ByClientIdFrom(start_id), limit);
                Ok(ControlResponse::Sessions(listing.await?))
            }
            ControlRequest::SessionsByBacklog { limit } => {
                let listing = list::list(self, SessionOrder::ByBacklog, limit);
                Ok(ControlResponse::Sessions(listing.await?))
            }
            // Reports on the shards of which this core is the Raft leader.
            ControlRequest::LedShards => {
                Ok(ControlResponse::LedShards(self.shards.leader_reports()))
            }
            ControlRequest::Time => Ok(ControlResponse::Time(self.clock.now())),
            ControlRequest::DescribeClients { clients } => {
                let reports = self.forward_handler.describe_clients(clients).await;
                Ok(ControlResponse::ClientDetails(reports))
            }
        }
    }

    /// Lists clients and the nodes that own them, from client ID `start_id` on. Reads the local
    /// state, which may be stale.
    fn list_clients(&self, start_id: &str, limit: u32) -> ClientReports {
        // An empty string is not a valid client ID; it means "from the beginning".
        let start_id = ClientId::new(start_id).ok();
        let limit = limit.min(MAX_CLIENTS_PER_RESPONSE) as usize;
        let listing = self.core.read_stale(|state| ClientReports {
            clients: state
                .owners_from(start_id.as_ref())
                .take(limit)
                .map(|(client, owner)| (client.clone(), owner.node))
                .collect(),
            total: state.owner_count() as u64,
        });
        listing.value
    }

    /// Returns the current term if this core is the leader, and `NotLeader` otherwise.
    fn leader_term(&self) -> Result<u64, ControlRefusal> {
        let metrics = self.core.metrics();
        match metrics.role {
            Role::Leader => Ok(metrics.term),
            _ => Err(ControlRefusal::NotLeader {
                leader: metrics.leader,
            }),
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
                let incarnations = incarnations.iter().filter(|origin| {
                    let member = state.view().member(origin.node);
                    member.is_some_and(|member| {
                        member.is_up() && member.incarnation == origin.incarnation
                    })
                });
                (incarnations.copied().collect(), state.revision())
            });
        let (up_incarnations, committed_revision) = quorum_read.await.map_err(unavailable)?.value;
        if self.leader_term()? != term {
            return Err(unavailable(
                "the leader changed while the request was being served",
            ));
        }
        let incarnations = self.leases.renew(term, up_incarnations, Instant::now());
        Ok(ControlResponse::LeasesRenewed {
            incarnations,
            committed: committed_revision,
        })
    }

    /// Whether a majority confirms right now that this core is the leader in `term`.
    pub(crate) async fn confirm_leadership(&self, term: u64) -> bool {
        let quorum_read = self
            .core
            .read_with_timeout(LEADERSHIP_CHECK_TIMEOUT, |_| ())
            .await;
        quorum_read.is_ok()
            && self
                .leader_term()
                .is_ok_and(|current_term| current_term == term)
    }

    /// Returns this node's own status report.
    pub(crate) fn report(&self) -> NodeReport {
        let metrics = self.core.metrics();
        let to_index = |revision: Option<quorate_model::ids::Revision>| {
            revision.map_or(0, |revision| revision.get())
        };
        NodeReport {
            node: metrics.node,
            name: self.name.clone(),
            role: metrics.role,
            term: metrics.term,
            leader: metrics.leader,
            applied: to_index(metrics.applied),
            last_log: to_index(metrics.last_log),
            version: self.version.clone(),
            authority: self.signing_ca_serial.load(Relaxed),
            trusted: self.newest_trusted_ca_serial.load(Relaxed),
            clients: (self.client_count)(),
        }
    }

    /// Starts the voluntary removal of `node`, unless that would lose the quorum. The leader cannot
    /// remove itself: it is told to transfer leadership first.
    async fn leave(&self, node: NodeId) -> Result<ControlResponse, ControlRefusal> {
        let voter_health = self.voter_health().await?;
        let Some(member) = self.find_member(|member| member.id == node).await? else {
            return Ok(ControlResponse::Removed);
        };
        // An earlier request has already started the removal.
        if member.retiring {
            return Ok(ControlResponse::Leaving);
        }
        check_leave(&voter_health, node).map_err(not_allowed)?;
        if node == self.core.node() {
            return Ok(ControlResponse::MustTransferLeader);
        }
        self.retire(node, node).await
    }

    /// Starts the removal of an unreachable node. Refused if the node still responds, or if the
    /// remaining cores lack a quorum for the cluster state or for a shard of the message log.
    pub(crate) async fn force_leave(
        &self,
        from: NodeId,
        name: &NodeName,
    ) -> Result<ControlResponse, ControlRefusal> {
        let voter_health = self.voter_health().await?;
        let Some(member) = self.find_member(|member| member.name == *name).await? else {
            return Err(ControlRefusal::UnknownNode { name: name.clone() });
        };
        let is_reachable =
            member.id == self.core.node() || self.fetch_report(member.id).await.is_some();
        check_force_leave(&voter_health, member.id, is_reachable).map_err(not_allowed)?;
        let leaderless_shards = match member.roles.is_core() {
            true => shards::leaderless(self).await,
            false => Vec::new(),
        };
        if !leaderless_shards.is_empty() {
            return Err(unavailable(format_args!(
                "message log shards {leaderless_shards:?} have no quorum among the reachable cores; \
                 start the unreachable cores first"
            )));
        }
        self.retire(member.id, from).await
    }

    /// Marks `node` as retiring (being removed) in the cluster state. A background task on the
    /// leader then removes it from the Raft groups.
    async fn retire(
        &self,
        node: NodeId,
        requested_by: NodeId,
    ) -> Result<ControlResponse, ControlRefusal> {
        let command = Command::RetireMember { node, requested_by };
        let committed = self
            .core
            .propose_with_timeout(command, COMMIT_TIMEOUT)
            .await;
        match committed.map_err(unavailable)?.reply.into_result() {
            Err(rejection) => Err(not_allowed(rejection)),
            Ok(_) => {
                // Tests may crash or pause the node here.
                self.platform.fault_point(FaultPoint::LeaveMarked);
                Ok(ControlResponse::Leaving)
            }
        }
    }

    /// Probes the voters and returns which of them are reachable. Fails unless this core is the
    /// leader.
    pub(crate) async fn voter_health(&self) -> Result<VoterHealth, ControlRefusal> {
        let metrics = self.core.metrics();
        if metrics.role != Role::Leader {
            let leader = metrics.leader;
            return Err(ControlRefusal::NotLeader { leader });
        }
        // Members that are already leaving do not count towards the quorum.
        let retiring: BTreeSet<NodeId> = self
            .core
            .read_stale(|state| {
                let members = state.view().members().filter(|member| member.retiring);
                members.map(|member| member.id).collect()
            })
            .value;
        let voters: BTreeSet<NodeId> = metrics.voters.difference(&retiring).copied().collect();
        let probes = voters.iter().map(|node| async move {
            let is_reachable = *node == metrics.node || self.fetch_report(*node).await.is_some();
            is_reachable.then_some(*node)
        });
        let alive: BTreeSet<NodeId> = join_all(probes).await.into_iter().flatten().collect();
        Ok(VoterHealth { voters, alive })
    }

    /// Looks up a member with a linearizable read.
    async fn find_member(
        &self,
        predicate: impl Fn(&Member) -> bool,
    ) -> Result<Option<Member>, ControlRefusal> {
        let read = self.core.read_with_timeout(COMMIT_TIMEOUT, |state| {
            state
                .view()
                .members()
                .find(|member| predicate(member))
                .cloned()
        });
        Ok(read.await.map_err(unavailable)?.value)
    }

    /// Fetches another node's status report. Returns `None` if it does not respond in time.
    pub(crate) async fn fetch_report(&self, node: NodeId) -> Option<NodeReport> {
        let transport = self.transport.get()?;
        match call(transport, node, &ControlRequest::Report, REPORT_TIMEOUT).await {
            Ok(ControlResponse::Report(report)) => Some(report),
            _ => None,
        }
    }
}

/// Sends one control request to `node` and decodes the response.
pub(crate) async fn call(
    transport: &Transport,
    node: NodeId,
    request: &ControlRequest,
    timeout: Duration,
) -> Result<ControlResponse, String> {
    let pending_call = transport.call(node, Service::Control, request.encode().into(), timeout);
    let response = pending_call.await.map_err(|error| error.to_string())?;
    ControlResponse::decode(&response).map_err(|error| error.to_string())
}

fn not_allowed(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::NotAllowed {
        detail: reason.to_string(),
    }
}

/// Builds the refusal for a transient failure, such as a missing quorum. The caller may retry.
pub(crate) fn unavailable(reason: impl ToString) -> ControlRefusal {
    ControlRefusal::Unavailable {
        detail: reason.to_string(),
    }
}
