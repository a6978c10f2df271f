//! How a node that never was in a cluster comes into one.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

pub enum BootstrapMode {
    /// It forms a cluster of its own.
    Alone,
    /// It waits until it is told.
    Told,
    /// It looks for others: joins their cluster, or forms one with them.
    Together(Arc<dyn BootstrapDiscovery>),
}

impl BootstrapMode {
    pub(crate) const fn lookout(&self) -> Option<&Arc<dyn BootstrapDiscovery>> {
        match self {
            Self::Together(lookout) => Some(lookout),
            Self::Alone | Self::Told => None,
        }
    }
}

/// What is known outside the cluster: where cores may be, and that one was formed.
pub trait BootstrapDiscovery: Send + Sync + 'static {
    /// Host and port of each. None while nobody looks, and until there is an answer.
    fn places(&self) -> watch::Receiver<Option<Vec<String>>>;

    /// With how many cores this node forms a cluster; none if it only joins one.
    fn expects(&self) -> Option<u16>;

    /// Whether something outside remembers what is claimed.
    fn remembers(&self) -> bool;

    /// Asked before a cluster is formed. Whichever is asked for first is the one, for ever;
    /// where nothing outside remembers that, all are.
    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>>;
}
