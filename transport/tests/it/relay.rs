//! Tests of one-way streams relayed between two nodes that cannot reach each other.
//!
//! The source opens a stream to a core (a Raft member), which opens a second one to the destination
//! and names the origin: the source's node ID and incarnation (restart counter). Only cores are
//! trusted to do so, not replicants, the nodes that merely serve MQTT clients.
//!
//! The handlers here deal only with streams, in `receive`. Their other trait methods are stubs.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{Incarnation, NodeId, Origin};
use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;
use quorate_test_support::transport::{HANG_TIMEOUT, NodeBuilder, SECOND, new_ca};
use quorate_transport::{
    Caller, ForwardHandler, KnownPeer, OneWayReceiver, OneWaySender, Serve, Service, StreamRoute,
    Transport, dispatch_forwarded,
};
use tokio::sync::mpsc;

/// A core's handler that relays every incoming stream. It is given the core's transport once that
/// has started.
#[derive(Default)]
struct RelayHandler(OnceLock<Transport>);

impl Serve for RelayHandler {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        from: KnownPeer,
        _: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        let transport = self.0.get().unwrap().clone();
        transport.relay(from, stream).boxed()
    }
}

/// Sends each received frame, with its origin, to a channel.
struct FrameRecorder(mpsc::Sender<(Origin, Bytes)>);

impl ForwardHandler for FrameRecorder {
    fn set_transport(&self, _: &Transport) {}

    fn describe_clients(&self, _: Vec<ClientId>) -> BoxFuture<'static, Vec<ClientReport>> {
        std::future::ready(Vec::new()).boxed()
    }

    fn receive(
        &self,
        from: Origin,
        route: StreamRoute,
        mut stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        assert_eq!(route, StreamRoute::Relayed);
        let sender = self.0.clone();
        async move {
            let mut frames = Vec::new();
            while matches!(stream.receive(&mut frames).await, Ok(1..)) {
                for frame in frames.drain(..) {
                    sender.send((from, frame)).await.unwrap();
                }
            }
        }
        .boxed()
    }
}

/// The destination node's handler, which passes incoming streams to a `FrameRecorder`.
struct DestinationHandler(Arc<FrameRecorder>);

impl Serve for DestinationHandler {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        from: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        dispatch_forwarded(Arc::clone(&self.0) as _, from, service, stream).boxed()
    }
}

async fn assert_closes(stream: &OneWaySender) {
    tokio::time::timeout(HANG_TIMEOUT, stream.closed())
        .await
        .expect("the stream should close");
}

#[tokio::test(flavor = "multi_thread")]
async fn relayed_frames_keep_their_order_and_origin() {
    // The CA of cluster 1. The first argument of `NodeBuilder::new` is the node ID.
    let ca = new_ca(1);
    let (sender, mut received) = mpsc::channel(100);
    let source = NodeBuilder {
        roles: Roles::Replicant,
        incarnation: 7,
        ..NodeBuilder::new(1, &ca)
    };
    let source = source.start();
    let relay_handler = Arc::<RelayHandler>::default();
    // A node is a core by default.
    let core = NodeBuilder {
        handler: Arc::clone(&relay_handler) as _,
        ..NodeBuilder::new(2, &ca)
    };
    let core = core.start();
    relay_handler.0.set(core.transport.clone()).unwrap();
    let destination = NodeBuilder {
        roles: Roles::Replicant,
        handler: Arc::new(DestinationHandler(Arc::new(FrameRecorder(sender)))),
        ..NodeBuilder::new(3, &ca)
    };
    let destination = destination.start();
    // `add_peer` makes another node known. The source and the destination do not know each other.
    source.add_peer(&core);
    core.add_peer(&source);
    core.add_peer(&destination);
    let opening = source
        .transport
        .open_relayed(core.id, destination.id, HANG_TIMEOUT);
    let mut stream = opening.await.unwrap();
    let frames: Vec<Bytes> = (0..50_u8).map(|number| vec![number; 100].into()).collect();
    stream.send(&frames[..20]).await.unwrap();
    stream.send(&frames[20..]).await.unwrap();
    for frame in frames {
        let expected = Origin {
            node: source.id,
            incarnation: Incarnation::new(7),
        };
        assert_eq!(received.recv().await, Some((expected, frame)));
    }
    // Losing the second hop closes the first, so the sender notices.
    destination.transport.shutdown(SECOND).await;
    assert_closes(&stream).await;
    // A stream to a node that the core cannot reach opens successfully, and then closes.
    let to_unknown_node = source
        .transport
        .open_relayed(core.id, NodeId::new(9), HANG_TIMEOUT);
    assert_closes(&to_unknown_node.await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_act_as_a_relay() {
    // The CA of cluster 1. The first argument of `NodeBuilder::new` is the node ID.
    let ca = new_ca(1);
    let (sender, mut received) = mpsc::channel(100);
    let source = NodeBuilder {
        roles: Roles::Replicant,
        ..NodeBuilder::new(1, &ca)
    };
    let source = source.start();
    let destination = NodeBuilder {
        handler: Arc::new(DestinationHandler(Arc::new(FrameRecorder(sender)))),
        ..NodeBuilder::new(2, &ca)
    };
    let destination = destination.start();
    source.add_peer(&destination);
    // `Service::Relayed` is the second hop, so this replicant poses as a relay.
    let opening = source
        .transport
        .open_one_way(destination.id, Service::Relayed, HANG_TIMEOUT);
    let mut stream = opening.await.unwrap();
    // A forged origin, then a payload frame. The send fails if the stream is already closed.
    let _ = stream.send(&[vec![1; 16].into(), vec![2].into()]).await;
    assert_closes(&stream).await;
    assert!(received.try_recv().is_err());
}
