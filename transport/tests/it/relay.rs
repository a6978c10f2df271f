//! Tests of one-way streams relayed between two nodes that cannot reach each other.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{Incarnation, NodeId, Origin};

use quorate_test_support::transport::{HANG_TIMEOUT, SECOND, new_ca};
use quorate_transport::{
    ForwardHandler, OneWayReceiver, OneWaySender, Serve, Service, StreamRoute, Transport,
    dispatch_forwarded,
};
use tokio::sync::mpsc;

use crate::common::{on_stream, start_with};

/// Sends each received frame, with its origin, to a channel.
struct FrameRecorder(mpsc::Sender<(Origin, Bytes)>);

impl ForwardHandler for FrameRecorder {
    fn set_transport(&self, _: &Transport) {}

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

fn record_frames(sender: mpsc::Sender<(Origin, Bytes)>) -> Arc<dyn Serve> {
    let recorder: Arc<dyn ForwardHandler> = Arc::new(FrameRecorder(sender));
    on_stream(move |from, service, stream| {
        dispatch_forwarded(Arc::clone(&recorder), from, service, stream)
    })
}

async fn assert_closes(stream: &OneWaySender) {
    tokio::time::timeout(HANG_TIMEOUT, stream.closed())
        .await
        .expect("the stream should close");
}

#[tokio::test(flavor = "multi_thread")]
async fn relayed_frames_keep_their_order_and_origin() {
    let ca = new_ca(1);
    let (sender, mut received) = mpsc::channel(100);
    let source = start_with(1, &ca, |node| {
        node.roles = Roles::Replicant;
        node.incarnation = 7;
    });
    let core_transport = Arc::<OnceLock<Transport>>::default();
    let transport = Arc::clone(&core_transport);
    let relay =
        on_stream(move |from, _, stream| transport.get().unwrap().clone().relay(from, stream));
    let core = start_with(2, &ca, |node| node.handler = relay);
    core_transport.set(core.transport.clone()).unwrap();
    let destination = start_with(3, &ca, |node| {
        node.roles = Roles::Replicant;
        node.handler = record_frames(sender);
    });
    // The source and the destination do not know each other.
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
    let ca = new_ca(1);
    let (sender, mut received) = mpsc::channel(100);
    let source = start_with(1, &ca, |node| node.roles = Roles::Replicant);
    let destination = start_with(2, &ca, |node| node.handler = record_frames(sender));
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
