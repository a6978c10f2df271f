//! How a core forms or joins its first cluster, and what that needs from a discovery backend.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

/// What a node does when it starts without a cluster.
pub enum BootstrapMode {
    SingleNode,
    /// Waits for an operator to run `quorate node init` or `quorate node join`.
    Manual,
    /// Discovers other cores, then joins their cluster or forms one with them.
    Discovery(Arc<dyn BootstrapDiscovery>),
}

impl BootstrapMode {
    pub(crate) const fn discovery(&self) -> Option<&Arc<dyn BootstrapDiscovery>> {
        match self {
            Self::Discovery(discovery) => Some(discovery),
            Self::SingleNode | Self::Manual => None,
        }
    }
}

/// A discovery backend as bootstrap sees it: it lists the addresses of possible cores, and may
/// record which cluster was formed.
pub trait BootstrapDiscovery: Send + Sync + 'static {
    /// The discovered `host:port` addresses. `None` while discovery is inactive or has no result
    /// yet.
    fn addresses(&self) -> watch::Receiver<Option<Vec<String>>>;

    /// How many cores are needed to form a cluster. `None` if this node only joins existing
    /// clusters.
    fn expected_cores(&self) -> Option<u16>;

    /// Why the lookup cannot have worked if it finds no address. `None` if a backend that works can
    /// lack even this core's own.
    fn empty_result_problem(&self) -> Option<String> {
        None
    }

    /// Whether the backend durably records the result of `claim`.
    fn stores_claims(&self) -> bool;

    /// Claims the right to form `cluster`, so that two sets of cores cannot form separate clusters.
    /// The first claim wins permanently. If the backend does not store claims, every claim
    /// succeeds.
    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>>;
}
