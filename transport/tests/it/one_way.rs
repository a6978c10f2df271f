//! Tests of one-way streams between nodes, over loopback sockets: ordering, backpressure, size
//! limits and termination.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::cluster::member::Roles;
use quorate_test_support::transport::{HANG_TIMEOUT, Node, SECOND};
use quorate_transport::{
    KnownPeer, LinkError, OneWayError, OneWayReceiver, OneWaySender, Service, TransportConfig,
};
use tokio::sync::{Semaphore, mpsc};

use crate::common::{assert_contains, on_stream, start_pair, start_pair_with};

#[derive(Debug, PartialEq)]
enum Event {
    Frames(KnownPeer, Vec<Bytes>),
    End(Result<(), OneWayError>),
}

/// Reports what arrives on `stream` as events. A test pauses it by taking the `read_permit`.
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
        let read_permit = Arc::new(Semaphore::new(1));
        let (sender, events) = mpsc::channel(10_000);
        let permit = Arc::clone(&read_permit);
        let handler = on_stream(move |from, _, stream| {
            read_all(from, stream, Arc::clone(&permit), sender.clone())
        });
        let (node1, node2) = start_pair_with(|node| node.handler = handler);
        Self {
            node1,
            node2,
            read_permit,
            events,
        }
    }

    async fn next_event(&mut self) -> Event {
        let event = tokio::time::timeout(HANG_TIMEOUT, self.events.recv());
        event.await.unwrap().unwrap()
    }
}

async fn open(from: &Node, to: &Node, service: Service) -> OneWaySender {
    let opening = from.transport.open_one_way(to.id, service, HANG_TIMEOUT);
    opening.await.unwrap()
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
    let mut stream = open(&pair.node1, &pair.node2, Service::Raft).await;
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
    let mut stream = open(&pair.node1, &pair.node2, Service::Raft).await;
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
    assert_contains(&error, "the stream is closed");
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
    let (node1, node2) = start_pair();
    let error = send_until_it_fails(open(&node1, &node2, Service::Control).await).await;
    assert_contains(&error, "stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_frame_is_rejected_without_closing_the_stream() {
    let pair = Pair::start();
    let mut stream = open(&pair.node1, &pair.node2, Service::Raft).await;
    let limit = TransportConfig::default().limits.max_one_way_frame_bytes;
    let body = Bytes::from(vec![b'.'; limit + 1]);
    let error = stream.send(&[body]).await.unwrap_err();
    assert!(matches!(error, LinkError::TooLarge { .. }), "{error}");
    stream.send(&[Bytes::from("still open")]).await.unwrap();
    stream.finish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_shutdown_interrupts_the_stream() {
    let mut pair = Pair::start();
    let mut stream = open(&pair.node1, &pair.node2, Service::Raft).await;
    stream.send(&[Bytes::from_static(b"last")]).await.unwrap();
    assert_matches!(pair.next_event().await, Event::Frames(..));
    pair.node1.transport.shutdown(SECOND / 5).await;
    let end = pair.next_event().await;
    assert!(
        matches!(end, Event::End(Err(OneWayError::Interrupted(_)))),
        "{end:?}"
    );
    assert!(stream.send(&[Bytes::from_static(b"more")]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_open_a_raft_stream() {
    let (core, replicant) = start_pair_with(|node| node.roles = Roles::Replicant);
    replicant.add_peer(&core);
    let error = send_until_it_fails(open(&replicant, &core, Service::Raft).await).await;
    assert_contains(&error, "not open to this node");
}
