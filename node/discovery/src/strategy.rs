//! The interface that every discovery strategy implements.

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::node_name::NodeName;

use crate::error::DiscoveryError;

/// The core running in this process, for strategies in which cores register themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalCore {
    pub name: NodeName,
    /// Advertised transport address, as `host:port`.
    pub address: String,
}

/// The result of a successful lookup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LookupResult {
    /// Candidate core addresses, as `host:port`. Whether a core responds there is not known yet.
    pub addresses: Vec<String>,
    /// Explains why the result may be incomplete, or why other nodes cannot find this one.
    pub warning: Option<DiscoveryError>,
}

pub trait Strategy: Send + Sync + 'static {
    /// The strategy's name, as in `cluster.discovery_strategy`.
    fn name(&self) -> &'static str;

    /// Performs one lookup. An empty list means that there are no cores, whereas an error leaves
    /// open whether there are any.
    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>>;

    /// Keeps the local core discoverable for as long as the future is polled. Never completes.
    fn register(&self) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    /// Removes the registration made by [`Self::register`].
    fn deregister(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// Whether [`Self::claim_cluster`] is backed by external storage.
    fn stores_claims(&self) -> bool {
        false
    }

    /// Records permanently that the cluster with this ID is being formed, and fails if a different
    /// ID was recorded first. This prevents two groups of cores from forming separate clusters.
    ///
    /// Strategies without external storage accept every claim.
    fn claim_cluster(&self, _cluster: String) -> BoxFuture<'_, Result<(), DiscoveryError>> {
        std::future::ready(Ok(())).boxed()
    }
}

impl LookupResult {
    pub fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            warning: None,
        }
    }
}
