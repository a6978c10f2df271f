//! The operations behind a core's admin API: cluster status, membership history, join tokens and
//! CA rotation. Status works without a quorum; the others need one.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::admin::AuditRecord;
use quorate_model::cluster::Cluster;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::event::Event;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::token::{Token, TokenRole};
use quorate_model::ids::{NodeId, Revision, Timestamp, TokenId};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_transport::{CaFingerprint, CertificateAuthority, JoinToken};
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::config::millis;
use crate::local::context::NodeContext;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::FaultPoint;
use crate::metrics::CoreMetrics;
use crate::peers::client::Peers;
use crate::raft::propose::proposer::ProposeError;
use crate::raft::read::reader::ReadError;
use crate::state::members::name_or_id;

const CONTROL_CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits parallel report requests: a cluster may be large, and each may need a TLS handshake.
const MAX_CONCURRENT_REPORTS: usize = 16;
/// How long a command waits for a newly started node to form its cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster as one of its nodes sees it.
#[derive(Debug, Clone)]
pub struct ClusterReport {
    /// The cluster's identity. `None` until this node has applied the entry that formed the
    /// cluster.
    pub cluster: Option<Cluster>,
    /// This node's Raft metrics for the cluster state.
    pub metrics: CoreMetrics,
    pub members: Vec<Member>,
    /// Status reports of the members that responded, including this node.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// Serial number of the newest certificate authority (CA) that signs node certificates.
    pub newest_ca_serial: u32,
    /// Number of trusted CAs; more than one during a rotation.
    pub ca_count: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("this node is not in a cluster")]
    NotInCluster,
    #[error("{0}")]
    Propose(#[from] ProposeError),
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    Rejected(Rejection),
    #[error(
        "request timed out: the token {id}, whose secret is lost, may have been created or may \
         still be created"
    )]
    TokenOutcomeUnknown { id: TokenId },
    #[error("no CA rotation is in progress")]
    NoRotation,
    #[error("this node uses a certificate from an external CA, which the cluster cannot rotate")]
    ExternalCa,
    #[error("the old certificate authority is still needed by {nodes}")]
    OldCaStillNeeded { nodes: String },
    #[error("{0}")]
    Internal(String),
}

impl ClusterReport {
    /// The number of voters that returned a status report.
    pub fn voters_alive(&self) -> usize {
        let voters = self.metrics.voters.iter();
        voters
            .filter(|voter| self.reports.contains_key(voter))
            .count()
    }

    pub fn voters_needed(&self) -> usize {
        self.metrics.voters.len() / 2 + 1
    }

    /// Whether the report may be outdated, because no leader is known or no majority responded.
    pub fn is_stale(&self) -> bool {
        self.metrics.leader.is_none() || self.voters_alive() < self.voters_needed()
    }
}

pub(crate) struct Queries {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) peers: Peers,
    pub(crate) control: Arc<ControlService>,
}

impl Queries {
    pub(crate) async fn status(&self) -> ClusterReport {
        let core = self.peers.core();
        let (cluster, members, newest_ca_serial, ca_count) = core.read_local(|state| {
            let cluster = state.view().cluster().cloned();
            let members: Vec<Member> = state.view().members().cloned().collect();
            let newest = state.authorities().last().map_or(0, |(serial, _)| serial);
            (cluster, members, newest, state.authorities().count())
        });
        let peers = members.iter().map(|member| member.id);
        let peers: Vec<NodeId> = peers.filter(|id| *id != core.node()).collect();
        let requests = peers.into_iter().map(|node| {
            let peers = self.peers.clone();
            async move { Some((node, peers.fetch_report(node).await?)) }
        });
        let requests = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REPORTS);
        let mut reports: BTreeMap<_, _> = requests.filter_map(ready).collect().await;
        reports.insert(core.node(), self.control.report());
        ClusterReport {
            cluster,
            metrics: core.metrics(),
            members,
            reports,
            newest_ca_serial,
            ca_count,
        }
    }

    /// Like `status`, but reflects everything committed before the call.
    async fn confirmed_status(&self) -> Result<ClusterReport, QueryError> {
        self.read(|_| ()).await?;
        Ok(self.status().await)
    }

    async fn read<T>(&self, query: impl FnOnce(&ClusterState) -> T) -> Result<T, ReadError> {
        let timeout = self.context.settings.timing.query_timeout;
        let read = self.peers.core().read_with_timeout(timeout, query);
        Ok(read.await?.value)
    }

    pub(crate) async fn history(&self, limit: usize) -> Result<Vec<(Revision, Event)>, QueryError> {
        let events = self.read(|state| {
            let total = state.events().count();
            let skipped = total.saturating_sub(limit);
            let events = state.events().skip(skipped);
            events
                .map(|(revision, event)| (revision, event.clone()))
                .collect()
        });
        Ok(events.await?)
    }

    pub(crate) async fn create_token(
        &self,
        role: TokenRole,
        lifetime: Duration,
        audit: Option<AuditRecord>,
    ) -> Result<(JoinToken, Timestamp), QueryError> {
        let ca_fingerprint = self.token_ca_fingerprint()?;
        let token = JoinToken::generate(role, ca_fingerprint).map_err(internal)?;
        let command = Command::CreateToken {
            id: token.id,
            role,
            key: token.public_key().map_err(internal)?,
            lifetime_ms: millis(lifetime),
        };
        let id = token.id;
        // The caller cannot know the ID, so it is put in front of the caller's description.
        let audit = audit.map(|mut record| {
            record.target = format!("{id} ({})", record.target);
            record
        });
        let result = self.propose(command, audit).await;
        result.map_err(|error| match error {
            QueryError::Propose(ProposeError::Timeout | ProposeError::Stopped) => {
                QueryError::TokenOutcomeUnknown { id }
            }
            other => other,
        })?;
        // The expiry time is set when the command is applied, so read it back from the state.
        let expires = self.read(|state| state.token(id).map(|token| token.expires));
        let expires = expires
            .await
            .map_err(|_| QueryError::TokenOutcomeUnknown { id })?;
        let expires = expires
            .ok_or_else(|| internal("the token was revoked immediately after its creation"))?;
        Ok((token, expires))
    }

    /// The CA fingerprint to embed in a join token. The joining node uses it to verify the
    /// certificate of the core that it contacts.
    fn token_ca_fingerprint(&self) -> Result<CaFingerprint, QueryError> {
        if let Some(external_credentials) = &self.context.settings.pki {
            let trusted = external_credentials.trusted().first();
            return trusted
                .map(CaFingerprint::from_certificate)
                .ok_or_else(|| internal("no certificate authority is trusted"));
        }
        // Without an external CA (`pki`), use the cluster CA that signed this node's certificate,
        // which is the first in the list.
        let membership = self.identity.membership().ok_or(QueryError::NotInCluster)?;
        let signer = membership.credentials.authorities.first();
        let signer =
            signer.map(|(_, certificate)| CaFingerprint::from_certificate(&certificate[..].into()));
        signer.ok_or_else(|| internal("no certificate authority is trusted"))
    }

    pub(crate) async fn rotate_ca(&self, audit: Option<AuditRecord>) -> Result<(), QueryError> {
        let membership = self.identity.membership().ok_or(QueryError::NotInCluster)?;
        let status = self.confirmed_status().await?;
        let serial = status.newest_ca_serial + 1;
        let generated = CertificateAuthority::generate(
            membership.cluster,
            serial,
            self.context.wall_clock.now(),
        );
        let authority = generated.map_err(internal)?;
        let command = Command::AddAuthority {
            serial,
            certificate: authority.certificate().to_vec(),
            key: SecretKey::new(authority.key_bytes().to_vec()),
        };
        self.propose(command, audit).await
    }

    pub(crate) async fn finish_ca_rotation(
        &self,
        audit: Option<AuditRecord>,
    ) -> Result<(), QueryError> {
        let status = self.confirmed_status().await?;
        if status.ca_count < 2 {
            return Err(QueryError::NoRotation);
        }
        let newest = status.newest_ca_serial;
        let not_renewed = status.members.iter().filter(|member| {
            let report = status.reports.get(&member.id);
            report.is_none_or(|report| report.authority != newest)
        });
        let not_renewed: Vec<String> = not_renewed.map(|member| member.name.to_string()).collect();
        if !not_renewed.is_empty() {
            return Err(QueryError::OldCaStillNeeded {
                nodes: not_renewed.join(", "),
            });
        }
        self.context.fault_point(FaultPoint::OldCaRetiring);
        let command = Command::RemoveAuthority {
            serial: newest - 1,
            renewed: status.members.iter().map(|member| member.id).collect(),
        };
        let result = self.propose(command, audit).await;
        result.map_err(|error| match error {
            // The node was admitted after the check above, with a certificate from the old CA.
            QueryError::Rejected(Rejection::AuthorityInUse { node }) => {
                let core = self.peers.core();
                let nodes = core.read_local(|state| name_or_id(state, node));
                QueryError::OldCaStillNeeded { nodes }
            }
            other => other,
        })
    }

    pub(crate) async fn call_member(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        if node == self.peers.core().node() {
            let response = self.control.serve(node, request).await;
            return response.map_err(|refusal| refusal.to_string());
        }
        self.peers.call(node, &request, CONTROL_CALL_TIMEOUT).await
    }

    pub(crate) async fn tokens(&self) -> Result<(Timestamp, Vec<(TokenId, Token)>), QueryError> {
        let tokens = self.read(|state| {
            let tokens = state.tokens();
            tokens.map(|(id, token)| (id, token.clone())).collect()
        });
        Ok((self.context.cluster_clock.now(), tokens.await?))
    }

    pub(crate) async fn revoke_token(
        &self,
        id: TokenId,
        audit: Option<AuditRecord>,
    ) -> Result<(), QueryError> {
        self.propose(Command::RevokeToken { id }, audit).await
    }

    /// Waits briefly for a newly started node to form its cluster, so that a command issued right
    /// after startup does not have to be retried.
    async fn wait_formed(&self) {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        let core = self.peers.core();
        let is_formed = || core.read_local(|state| state.view().cluster().is_some());
        while !is_formed() && Instant::now() < deadline {
            tokio::time::sleep(FORMATION_TIMEOUT / 100).await;
        }
    }

    /// Proposes `command` and waits until it is applied. A rejection is returned as an error.
    async fn propose(
        &self,
        command: Command,
        audit: Option<AuditRecord>,
    ) -> Result<(), QueryError> {
        self.wait_formed().await;
        let timeout = self.context.settings.timing.query_timeout;
        let proposals = self.peers.core().proposals();
        let proposal = proposals.propose_with_timeout(command.audited(audit), timeout);
        match proposal.await?.replies.into_iter().next() {
            Some(Reply::Rejected(rejection)) => Err(QueryError::Rejected(rejection)),
            _ => Ok(()),
        }
    }
}

fn internal(error: impl ToString) -> QueryError {
    QueryError::Internal(error.to_string())
}
