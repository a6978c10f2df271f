//! The interface between the transport and the broker for MQTT messages that other nodes forward to
//! this one.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::Origin;

use crate::endpoint::Transport;
use crate::rpc::one_way::OneWayReceiver;
use crate::rpc::relay::read_origin;
use crate::rpc::service::{KnownPeer, Service};

/// The path by which a stream reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamRoute {
    Direct,
    /// Relayed by a core, because the sender cannot reach this node.
    Relayed,
}

/// The broker's side of message forwarding between nodes. The handler outlives the transport, which
/// may be replaced when the node rejoins the cluster.
pub trait ForwardHandler: Send + Sync + 'static {
    /// Makes the handler use `transport`, replacing any previous one.
    fn set_transport(&self, transport: &Transport);

    /// Consumes a stream of messages from another node. Completes when the stream ends.
    fn receive(
        &self,
        from: Origin,
        route: StreamRoute,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()>;
}

/// Passes an incoming stream, direct or relayed, to `handler` together with its original sender.
/// Streams for other services are dropped.
pub async fn dispatch_forwarded(
    handler: Arc<dyn ForwardHandler>,
    peer: KnownPeer,
    service: Service,
    mut stream: OneWayReceiver,
) {
    let source = match service {
        Service::Messages => Some((peer.origin(), StreamRoute::Direct)),
        // Here `peer` is the relaying core, and the stream's first frame names the original sender.
        Service::Relayed => read_origin(&mut stream)
            .await
            .map(|from| (from, StreamRoute::Relayed)),
        _ => None,
    };
    if let Some((from, route)) = source {
        handler.receive(from, route, stream).await;
    }
}

/// A handler that drops incoming streams .
#[derive(Debug, Clone, Copy, Default)]
pub struct NoForwarding;

impl ForwardHandler for NoForwarding {
    fn set_transport(&self, _: &Transport) {}

    fn receive(&self, _: Origin, _: StreamRoute, _: OneWayReceiver) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }
}
