//! The trait that a node implements to back the admin API.
//!
//! A core is a node that runs Raft, and discovery is how a node finds the addresses of cores.

use futures::future::BoxFuture;

use crate::api::{
    ClusterStatus, CreateTokenRequest, DiscoveryStatus, HistoryEvent, JoinRequest, NewToken,
    Operation, Problem, TokenInfo,
};
use crate::client_service::ClientService;
use crate::metric::Metric;

/// The future returned by a service method. `Problem` is the API's error type.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, Problem>>;

/// The operations behind the admin API.
///
/// Each method must enforce its own timeout: the HTTP server waits for as long as the client does.
pub trait AdminService: Send + Sync + 'static {
    /// Returns the cluster status. Without a quorum the call still succeeds, but the status is
    /// marked stale.
    fn status(&self) -> Reply<'_, ClusterStatus>;

    /// Returns the last `limit` membership events, oldest first.
    fn history(&self, limit: u32) -> Reply<'_, Vec<HistoryEvent>>;

    /// Removes a node that is down. Its node ID can never rejoin.
    fn force_leave(&self, name: String) -> Reply<'_, ()>;

    /// Creates a single-node cluster and waits until it has formed.
    fn init(&self) -> Reply<'_, ()>;

    /// Starts joining a cluster. Once this succeeds, [`AdminService::operation`] reports this join
    /// and never an earlier operation.
    fn join(&self, request: JoinRequest) -> Reply<'_, ()>;

    /// Starts leaving the cluster. Progress is reported as for [`AdminService::join`].
    fn leave(&self) -> Reply<'_, ()>;

    /// Returns the running or most recent join or leave, or `None` if there has been none.
    fn operation(&self) -> Reply<'_, Option<Operation>>;

    /// Returns the status of core discovery, or `None` if the configured strategy is `manual`,
    /// which means that an operator joins each core by hand.
    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>>;

    /// Enables or disables core discovery. The setting survives restarts.
    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()>;

    /// Creates a join token: an expiring credential with which a node can join the cluster.
    fn create_token(&self, request: CreateTokenRequest) -> Reply<'_, NewToken>;

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>>;

    fn revoke_token(&self, id: String) -> Reply<'_, ()>;

    /// Creates a new certificate authority (CA) for node certificates, which is trusted alongside
    /// the old one.
    fn rotate_ca(&self) -> Reply<'_, ()>;

    /// Stops trusting the old CA. Fails while any node is unreachable or has no certificate from
    /// the new CA yet.
    fn finish_ca_rotation(&self) -> Reply<'_, ()>;

    /// Returns the operations that concern MQTT clients.
    fn clients(&self) -> &dyn ClientService;

    /// Returns the checks that determine readiness. Must be served from memory, so that a probe
    /// does not hang when the cluster does.
    fn health(&self) -> Vec<HealthCheck>;

    /// Returns the current metrics. Must be served from memory, like [`AdminService::health`].
    fn metrics(&self) -> Vec<Metric>;
}

/// The result of one readiness check, shown as one line of `/readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub name: String,
    pub ok: bool,
    pub detail: Option<String>,
}
