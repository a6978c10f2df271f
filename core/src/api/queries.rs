//! The methods of `CoreNode` that implement the admin API on a *core* (a node that is a Raft
//! member). They cover cluster status, membership history, join tokens (expiring credentials that
//! admit a node to the cluster) and statistics of the message log, which stores messages for
//! persistent sessions in one Raft group per shard.
//!
//! Status works without a quorum. History and token operations need one.
//!
//! `active_member()` returns the components that run only while the node is in a cluster. Among
//! them are `core`, the handle to the replicated cluster state, and `control`, which sends and
//! serves management requests between nodes. `core.read_stale` reads the local state, which may
//! lag, whereas `core.read_with_timeout` is linearizable.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::cluster::Cluster;
use quorate_model::cluster::event::Event;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::token::{Token, TokenRole};
use quorate_model::ids::{NodeId, Offset, Revision, Timestamp, TokenId};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Rejection;
use quorate_transport::{CaFingerprint, JoinToken};
use tokio::time::Instant;

use crate::api::control;
use crate::membership::names;
use crate::metrics::CoreMetrics;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::CoreNode;
use crate::raft::propose::proposer::ProposeError;
use crate::raft::read::reader::ReadError;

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

/// Why an admin query or command failed.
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

    /// The size of a majority of the voters.
    pub fn voters_needed(&self) -> usize {
        self.metrics.voters.len() / 2 + 1
    }

    /// Whether the report may be outdated, because no leader is known or no majority responded.
    pub fn is_stale(&self) -> bool {
        self.metrics.leader.is_none() || self.voters_alive() < self.voters_needed()
    }
}

impl CoreNode {
    /// Returns the cluster status from the local state and the members' reports. Works without a
    /// quorum. Returns `None` if this node is not in a cluster.
    pub async fn status(&self) -> Option<ClusterReport> {
        let active = self.inner.active_member()?;
        let core = &active.core;
        let local_read = core.read_stale(|state| {
            let members: Vec<Member> = state.view().members().cloned().collect();
            let newest_ca_serial = state.authorities().last().map_or(0, |(serial, _)| serial);
            let ca_count = state.authorities().count();
            (
                state.view().cluster().cloned(),
                members,
                newest_ca_serial,
                ca_count,
            )
        });
        let (cluster, members, newest_ca_serial, ca_count) = local_read.value;
        let peers = members.iter().map(|member| member.id);
        let peers: Vec<NodeId> = peers.filter(|id| *id != active.node).collect();
        let requests = peers.into_iter().map(|node| {
            let control = Arc::clone(&active.control);
            async move { Some((node, control.fetch_report(node).await?)) }
        });
        let requests = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REPORTS);
        let mut reports: BTreeMap<_, _> = requests.filter_map(ready).collect().await;
        reports.insert(active.node, active.control.report());
        Some(ClusterReport {
            cluster,
            metrics: core.metrics(),
            members,
            reports,
            newest_ca_serial,
            ca_count,
        })
    }

    /// Like `status`, but reflects everything committed before the call. Needs a quorum.
    pub(crate) async fn confirmed_status(&self) -> Result<ClusterReport, QueryError> {
        let active = self.inner.active_member().ok_or(QueryError::NotInCluster)?;
        active
            .core
            // An empty linearizable read brings the local state up to date.
            .read_with_timeout(self.timing().query_timeout, |_| ())
            .await?;
        self.status().await.ok_or(QueryError::NotInCluster)
    }

    /// For each shard of the message log, the offsets stored on this core and their size in bytes.
    pub fn message_log_usage(&self) -> Vec<(Range<Offset>, u64)> {
        let active = self.inner.active_member();
        let shards = active.map_or_else(Vec::new, |active| active.shards.all());
        let usage = shards
            .iter()
            .map(|shard| (shard.retained(), shard.retained_bytes()));
        usage.collect()
    }

    /// Number of messages that this node has dropped from sessions that had more unconsumed
    /// messages than their quota allows.
    pub fn dropped_messages(&self) -> u64 {
        let active = self.inner.active_member();
        active.map_or(0, |active| active.shards.dropped.load(Relaxed))
    }

    /// Raft metrics of this core's replica of each message log shard. Empty until the shards are
    /// open.
    pub fn shards(&self) -> Vec<CoreMetrics> {
        let active = self.inner.active_member();
        let shards = active.map_or_else(Vec::new, |active| active.shards.all());
        shards.iter().map(|shard| shard.replica.metrics()).collect()
    }

    /// Returns the last `limit` membership events, oldest first, each with the revision (Raft log
    /// index) at which it was committed.
    pub async fn history(&self, limit: usize) -> Result<Vec<(Revision, Event)>, QueryError> {
        let active = self.inner.active_member().ok_or(QueryError::NotInCluster)?;
        let events = active
            .core
            .read_with_timeout(self.timing().query_timeout, |state| {
                let total = state.events().count();
                let skipped = total.saturating_sub(limit);
                let events = state.events().skip(skipped);
                events
                    .map(|(revision, event)| (revision, event.clone()))
                    .collect()
            });
        Ok(events.await?.value)
    }

    /// Creates a token with which a node can join, and returns it with its expiry time.
    pub async fn create_token(
        &self,
        role: TokenRole,
        lifetime: Duration,
    ) -> Result<(JoinToken, Timestamp), QueryError> {
        let active = self.inner.active_member().ok_or(QueryError::NotInCluster)?;
        let ca_fingerprint = self.token_ca_fingerprint()?;
        let token = JoinToken::generate(role, ca_fingerprint).map_err(internal)?;
        let command = Command::CreateToken {
            id: token.id,
            role,
            key: token.public_key().map_err(internal)?,
            lifetime_ms: u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX),
        };
        let id = token.id;
        self.propose(command).await.map_err(|error| match error {
            QueryError::Propose(ProposeError::Timeout | ProposeError::Stopped) => {
                QueryError::TokenOutcomeUnknown { id }
            }
            other => other,
        })?;
        // The expiry time is set when the command is applied, so read it back from the state.
        let expires = active
            .core
            .read_with_timeout(self.timing().query_timeout, |state| {
                state.token(id).map(|token| token.expires)
            });
        let expires = expires.await;
        let expires = expires
            .map_err(|_| QueryError::TokenOutcomeUnknown { id })?
            .value;
        let expires = expires
            .ok_or_else(|| internal("the token was revoked immediately after its creation"))?;
        Ok((token, expires))
    }

    /// The CA fingerprint to embed in a join token. The joining node uses it to verify the
    /// certificate of the core that it contacts.
    fn token_ca_fingerprint(&self) -> Result<CaFingerprint, QueryError> {
        if let Some(external_credentials) = &self.inner.context.settings.pki {
            let trusted = external_credentials.trusted().first();
            return trusted
                .map(CaFingerprint::from_certificate)
                .ok_or_else(|| internal("no certificate authority is trusted"));
        }
        // Without an external CA (`pki`), use the cluster CA that signed this node's certificate,
        // which is the first in the list.
        let identity = self.inner.identity();
        let membership = identity.membership().ok_or(QueryError::NotInCluster)?;
        let signer = membership.credentials.authorities.first();
        let signer =
            signer.map(|(_, certificate)| CaFingerprint::from_certificate(&certificate[..].into()));
        signer.ok_or_else(|| internal("no certificate authority is trusted"))
    }

    /// Sends one control request to a member, which may be this node.
    pub async fn call_member(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        let active = self
            .inner
            .active_member()
            .ok_or("this node is not in a cluster")?;
        if node == active.node {
            let response = active.control.serve(node, request).await;
            return response.map_err(|refusal| refusal.to_string());
        }
        let transport = active.control.transport.get();
        let transport = transport.ok_or("this node is still starting")?;
        control::call(transport, node, &request, CONTROL_CALL_TIMEOUT).await
    }

    /// Returns the current time, against which to compare expiry times, and all join tokens.
    pub async fn tokens(&self) -> Result<(Timestamp, Vec<(TokenId, Token)>), QueryError> {
        let active = self.inner.active_member().ok_or(QueryError::NotInCluster)?;
        let tokens = active
            .core
            .read_with_timeout(self.timing().query_timeout, |state| {
                state
                    .tokens()
                    .map(|(id, token)| (id, token.clone()))
                    .collect()
            });
        Ok((self.inner.context.clock.now(), tokens.await?.value))
    }

    pub async fn revoke_token(&self, id: TokenId) -> Result<(), QueryError> {
        self.propose(Command::RevokeToken { id }).await
    }

    /// Returns the name of `node`, or `None` if it is not a member.
    pub fn member_name(&self, node: NodeId) -> Option<String> {
        let active = self.inner.active_member()?;
        active
            .core
            .read_stale(|state| names::member_name(state, node))
            .value
    }

    /// Waits briefly for a newly started node to form its cluster, so that a command issued right
    /// after startup does not have to be retried.
    async fn wait_formed(&self, active: &ActiveMember) {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        let is_formed = || {
            active
                .core
                .read_stale(|state| state.view().cluster().is_some())
                .value
        };
        while !is_formed() && Instant::now() < deadline {
            tokio::time::sleep(FORMATION_TIMEOUT / 100).await;
        }
    }

    /// Proposes `command` and waits until it is applied. A rejection is returned as an error.
    pub(crate) async fn propose(&self, command: Command) -> Result<(), QueryError> {
        let active = self.inner.active_member().ok_or(QueryError::NotInCluster)?;
        self.wait_formed(&active).await;
        match active
            .core
            .propose_with_timeout(command, self.timing().query_timeout)
            .await?
            .reply
            .into_result()
        {
            Err(rejection) => Err(QueryError::Rejected(rejection)),
            Ok(_) => Ok(()),
        }
    }
}

fn internal(error: impl ToString) -> QueryError {
    QueryError::Internal(error.to_string())
}
