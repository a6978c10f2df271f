//! An in-process implementation of [`Link`], the interface for calls to other nodes, for tests and
//! benchmarks. It carries the same bytes as the real transport and can isolate nodes to simulate
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use quorate_model::ids::NodeId;

use crate::rpc::link::{Link, LinkError};

/// A network of nodes in this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    shared: Arc<RwLock<Nodes>>,
}

/// The link through which one node calls the others in a [`MemoryNetwork`].
#[derive(Debug, Clone)]
pub struct MemoryLink {
    from: NodeId,
    network: MemoryNetwork,
}

type Handler = Arc<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

#[derive(Default)]
struct Nodes {
    handlers: BTreeMap<NodeId, Handler>,
    isolated: BTreeSet<NodeId>,
}

impl MemoryNetwork {
    pub fn link(&self, from: NodeId) -> Arc<MemoryLink> {
        let network = self.clone();
        Arc::new(MemoryLink { from, network })
    }

    /// Registers `handler` to serve calls to `node`. It receives the caller's ID and the request.
    pub fn attach<F>(
        &self,
        node: NodeId,
        handler: impl Fn(NodeId, Bytes) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Bytes> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |from, request| Box::pin(handler(from, request)));
        self.shared.write().handlers.insert(node, handler);
    }

    pub fn detach(&self, node: NodeId) {
        self.shared.write().handlers.remove(&node);
    }

    /// Partitions `node` from all other nodes, or heals the partition.
    pub fn set_isolated(&self, node: NodeId, is_isolated: bool) {
        let mut nodes = self.shared.write();
        if is_isolated {
            nodes.isolated.insert(node);
        } else {
            nodes.isolated.remove(&node);
        }
    }

    fn reachable_handler(&self, from: NodeId, to: NodeId) -> Result<Handler, LinkError> {
        let nodes = self.shared.read();
        let is_isolated = nodes.isolated.contains(&from) || nodes.isolated.contains(&to);
        let handler = nodes.handlers.get(&to).filter(|_| !is_isolated);
        handler.cloned().ok_or_else(|| LinkError::Unreachable {
            to,
            detail: String::from("isolated or not attached"),
        })
    }
}

impl Link for MemoryLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let from = self.from;
        let network = self.network.clone();
        Box::pin(async move {
            let handler = network.reachable_handler(from, to)?;
            let response = tokio::time::timeout(timeout, handler(from, request)).await;
            let response = response.map_err(|_| LinkError::timeout(to, timeout))?;
            // A partition also drops the responses to calls in flight.
            network.reachable_handler(from, to)?;
            Ok(response)
        })
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryNetwork")
    }
}
