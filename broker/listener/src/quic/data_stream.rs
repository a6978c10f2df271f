//! The task that serves one data stream: it forwards the client's packets to the reactor and writes
//! the packets queued for the stream. A *response* is any packet for the client other than a
//! PUBLISH.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream, WriteError};
use tokio::sync::oneshot;

use super::bridge::{Bridge, Stage};
use super::demux::{StreamKey, StreamRef};
use super::stream_queues::StreamReceiver;
use super::uplink::relay_packets;

/// Serves the stream that `key` identifies, and returns when both directions have finished.
/// `receiver` holds the packets queued for the client on this stream.
pub(super) async fn run(
    bridge: Arc<Bridge>,
    key: StreamKey,
    to_client: SendStream,
    mut from_client: RecvStream,
    receiver: StreamReceiver,
) {
    let (writer_guard, stop) = oneshot::channel();
    let writing = async {
        write_queued(&bridge, key, to_client, receiver).await;
        // Stop reading too: a stream that cannot carry responses must not accept requests.
        drop(writer_guard);
    };
    let reading = async {
        // While the control stream is the only one, its bytes are relayed without regard to packet
        // boundaries. Wait until the control stream is relayed in whole packets, so that this
        // stream's packets cannot land in the middle of one.
        bridge.wait_for_stage(Stage::MultiStream).await;
        let source = StreamRef::Data(key);
        let _ = relay_packets(&bridge, source, &mut from_client, Bytes::new(), stop).await;
        // Only the client's sending side has ended; the stream may still carry packets to the
        // client.
        bridge.on_stream_finished(key);
    };
    tokio::join!(writing, reading);
}

/// Writes queued packets until the queue closes, then waits for the client to acknowledge them.
async fn write_queued(
    bridge: &Bridge,
    key: StreamKey,
    mut to_client: SendStream,
    mut receiver: StreamReceiver,
) {
    let mut stopped = pin!(to_client.stopped());
    loop {
        let chunk = tokio::select! {
            biased;
            chunk = receiver.queue.recv() => chunk,
            result = &mut stopped => {
                if let Ok(Some(_)) = result {
                    // The client has stopped reading the stream. No write was in progress, so no
                    // response was cut off.
                    on_stopped(bridge, key, receiver, false).await;
                }
                return;
            }
        };
        // Borrow the chunk, so that it holds its queue capacity until it has been written.
        let Some(chunk) = &chunk else {
            break;
        };
        match to_client.write_chunk(chunk.bytes.clone()).await {
            Ok(()) => {}
            Err(WriteError::Stopped(_)) => {
                return on_stopped(bridge, key, receiver, chunk.has_responses).await;
            }
            // The connection or the stream is already closed.
            Err(_) => return,
        }
    }
    if to_client.finish().is_ok() {
        let _ = stopped.await;
    }
}

/// Closes the stream after the client has stopped reading it, and tells the bridge whether
/// responses were lost. If so, the bridge closes the connection, so that the client reconnects and
/// recovers them. `lost_current_response` is set if an interrupted write contained a response.
async fn on_stopped(
    bridge: &Bridge,
    key: StreamKey,
    mut receiver: StreamReceiver,
    lost_current_response: bool,
) {
    let mut has_lost_responses = lost_current_response;
    // Later packets are sent on the control stream.
    receiver.queue.close();
    while let Ok(chunk) = receiver.queue.try_recv() {
        has_lost_responses |= chunk.has_responses;
    }
    bridge.on_stream_stopped(key, has_lost_responses).await;
}
