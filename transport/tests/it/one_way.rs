//! Tests of one-way streams between nodes, over loopback sockets: ordering, backpressure, size
//! limits and termination.
//!
//! Unlike a call, a one-way stream carries frames that get no response. Each node has a certificate
//! from a test CA, which states its role: a core is a Raft member, and a replicant is not.
//! `new_ca` takes a cluster ID, and `NodeBuilder::new` a node ID; nodes are cores by default.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_test_support::transport::{HANG_TIMEOUT, Node, NodeBuilder, SECOND, new_ca};
use quorate_transport::{
    Caller, KnownPeer, LinkError, OneWayError, OneWayReceiver, OneWaySender, Serve, Service,
    TransportConfig,
};
use tokio::sync::{Semaphore, mpsc};

/// Reports what arrives on one-way streams as events. A test pauses it by taking the `read_permit`.
struct RecordingHandler {
    read_permit: Arc<Semaphore>,
    events: mpsc::Sender<Event>,
}

#[derive(Debug, PartialEq)]
enum Event {
    Frames(KnownPeer, Vec<Bytes>),
    End(Result<(), OneWayError>),
}

impl Serve for RecordingHandler {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        from: KnownPeer,
        _: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        let (read_permit, events) = (Arc::clone(&self.read_permit), self.events.clone());
        read_all(from, stream, read_permit, events).boxed()
    }
}

async fn read_all(
    from: KnownPeer,
    mut stream: OneWayReceiver,
    read_permit: Arc<Semaphore>,
    events: mpsc::Sender<Event>,
) {
    loop {
        let _permit = read_permit.acquire().await.unwrap();
        let mut frames = Vec::new();
        let event = match stream.receive(&mut frames).await {
            Ok(0) => Event::End(Ok(())),
            Ok(_) => Event::Frames(from.clone(), frames),
            Err(error) => Event::End(Err(error)),
        };
        let is_end = matches!(event, Event::End(_));
        events.send(event).await.unwrap();
        if is_end {
            return;
        }
    }
}

/// Two nodes, of which the second records the streams that it receives.
struct Pair {
    node1: Node,
    node2: Node,
    read_permit: Arc<Semaphore>,
    events: mpsc::Receiver<Event>,
}

impl Pair {
    fn start() -> Self {
        let ca = new_ca(1);
        let read_permit = Arc::new(Semaphore::new(1));
        let (sender, events) = mpsc::channel(10_000);
        let handler = RecordingHandler {
            read_permit: Arc::clone(&read_permit),
            events: sender,
        };
        let node1 = NodeBuilder::new(1, &ca).start();
        let node2 = NodeBuilder {
            handler: Arc::new(handler),
            ..NodeBuilder::new(2, &ca)
        };
        let node2 = node2.start();
        node1.add_peer(&node2);
        Self {
            node1,
            node2,
            read_permit,
            events,
        }
    }

    async fn open_stream(&self) -> OneWaySender {
        let opening = self
            .node1
            .transport
            .open_one_way(self.node2.id, Service::Raft, HANG_TIMEOUT);
        opening.await.unwrap()
    }

    async fn next_event(&mut self) -> Event {
        let event = tokio::time::timeout(HANG_TIMEOUT, self.events.recv());
        event.await.unwrap().unwrap()
    }
}

/// Sends until the receiver's rejection of the stream arrives, and returns the error message.
async fn send_until_it_fails(mut stream: OneWaySender) -> String {
    for _ in 0..1_000 {
        if let Err(error) = stream.send(&[Bytes::from_static(b"?")]).await {
            return error.to_string();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("sending never failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_of_any_size_arrive_in_order_before_a_clean_end() {
    let mut pair = Pair::start();
    let mut stream = pair.open_stream().await;
    let sizes = [0, 1, 300, 4_096, 4_097, 70_000, 1 << 20];
    let bodies: Vec<Bytes> = (0_u32..2_000)
        .map(|number| {
            let size = if number % 100 == 0 {
                sizes[number as usize / 100 % 7]
            } else {
                300
            };
            let mut body = number.to_le_bytes().to_vec();
            body.resize(body.len() + size, number as u8);
            body.into()
        })
        .collect();
    for batch in bodies.chunks(64) {
        stream.send(batch).await.unwrap();
    }
    stream.send(&[]).await.unwrap();
    stream.finish().await.unwrap();
    let mut received = Vec::new();
    loop {
        match pair.next_event().await {
            Event::Frames(from, frames) => {
                assert_eq!((from.node, from.roles), (pair.node1.id, Roles::Core));
                received.extend(frames);
            }
            Event::End(end) => {
                assert_eq!(end, Ok(()));
                break;
            }
        }
    }
    assert!(received == bodies);
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_receiver_applies_backpressure() {
    let mut pair = Pair::start();
    let read_permit = Arc::clone(&pair.read_permit);
    let pause_guard = read_permit.acquire().await.unwrap();
    let mut stream = pair.open_stream().await;
    let body = Bytes::from(vec![b'.'; 1 << 20]);
    let mut sent = 0;
    let sent_before_blocking = loop {
        // The first frame always fits in the flow control window.
        let wait = if sent == 0 { HANG_TIMEOUT } else { SECOND };
        match tokio::time::timeout(wait, stream.send(std::slice::from_ref(&body))).await {
            Ok(result) => result.unwrap(),
            Err(_) => break sent,
        }
        sent += 1;
        assert!(sent < 1_000, "the sender was never blocked");
    };
    assert!(sent_before_blocking > 0);
    drop(pause_guard);
    // The send that timed out left a partial frame on the stream, so no more can be sent. The
    // earlier frames are intact.
    let error = stream.send(&[body]).await.unwrap_err();
    assert!(
        error.to_string().contains("the stream is closed"),
        "{error}"
    );
    drop(stream);
    let mut received = 0;
    let end = loop {
        match pair.next_event().await {
            Event::Frames(_, frames) => received += frames.len(),
            Event::End(end) => break end,
        }
    };
    assert_eq!(received, sent_before_blocking);
    assert!(matches!(end, Err(OneWayError::Interrupted(_))), "{end:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn default_handler_stops_the_stream() {
    let pair = Pair::start();
    // Node 1 handles only calls, not one-way streams.
    pair.node2.add_peer(&pair.node1);
    let stream = pair
        .node2
        .transport
        .open_one_way(pair.node1.id, Service::Control, HANG_TIMEOUT);
    let error = send_until_it_fails(stream.await.unwrap()).await;
    assert!(error.contains("stopped"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_frame_is_rejected_without_closing_the_stream() {
    let pair = Pair::start();
    let mut stream = pair.open_stream().await;
    let limit = TransportConfig::default().limits.max_one_way_frame_bytes;
    let body = Bytes::from(vec![b'.'; limit + 1]);
    let error = stream.send(&[body]).await.unwrap_err();
    assert!(matches!(error, LinkError::TooLarge { .. }), "{error}");
    stream
        .send(&[Bytes::from_static(b"still open")])
        .await
        .unwrap();
    stream.finish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_shutdown_interrupts_the_stream() {
    let mut pair = Pair::start();
    let mut stream = pair.open_stream().await;
    stream.send(&[Bytes::from_static(b"last")]).await.unwrap();
    assert!(matches!(pair.next_event().await, Event::Frames(..)));
    pair.node1
        .transport
        .shutdown(Duration::from_millis(200))
        .await;
    let end = pair.next_event().await;
    assert!(
        matches!(end, Event::End(Err(OneWayError::Interrupted(_)))),
        "{end:?}"
    );
    assert!(stream.send(&[Bytes::from_static(b"more")]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_open_a_raft_stream() {
    let ca = new_ca(1);
    let core = NodeBuilder::new(1, &ca).start();
    let replicant = NodeBuilder {
        roles: Roles::Replicant,
        ..NodeBuilder::new(2, &ca)
    };
    let replicant = replicant.start();
    replicant.add_peer(&core);
    let stream = replicant
        .transport
        .open_one_way(core.id, Service::Raft, HANG_TIMEOUT);
    let error = send_until_it_fails(stream.await.unwrap()).await;
    assert!(error.contains("not open to this node"), "{error}");
}
