//! Who carries the messages of clients between nodes.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::Origin;
use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;

use crate::endpoint::Transport;
use crate::rpc::service::{KnownPeer, Service};
use crate::stream::one_way::OneWayReceiver;
use crate::stream::relay::carried_from;

/// How a flow has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamRoute {
    Direct,
    /// Its sender does not reach this node.
    ByCore,
}

/// A node's part in the messages between nodes, for all of its lives.
pub trait ForwardHandler: Send + Sync + 'static {
    /// From now on this node has that end of the network, and no other.
    fn begin(&self, transport: &Transport);

    /// Takes in what a node sends; returns when that is over.
    fn receive(
        &self,
        from: Origin,
        way: StreamRoute,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()>;

    /// What is to be said of those clients that this node serves.
    fn describe(&self, clients: Vec<ClientId>) -> BoxFuture<'static, Vec<ClientReport>>;
}

/// Has the courier take in a flow that was opened to this node, or carried here.
pub async fn hand_over(
    courier: Arc<dyn ForwardHandler>,
    peer: KnownPeer,
    service: Service,
    mut flow: OneWayReceiver,
) {
    let from = match service {
        Service::Messages => Some((peer.life(), StreamRoute::Direct)),
        Service::Carried => carried_from(&mut flow)
            .await
            .map(|from| (from, StreamRoute::ByCore)),
        _ => None,
    };
    if let Some((from, way)) = from {
        courier.receive(from, way, flow).await;
    }
}

/// Sends nothing, and takes nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoForwarding;

impl ForwardHandler for NoForwarding {
    fn begin(&self, _: &Transport) {}

    fn receive(&self, _: Origin, _: StreamRoute, _: OneWayReceiver) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }

    fn describe(&self, _: Vec<ClientId>) -> BoxFuture<'static, Vec<ClientReport>> {
        std::future::ready(Vec::new()).boxed()
    }
}
